// Needs only PostgreSQL. Each test file has its own database, which is not protected.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, beforeEach, test } from "node:test";
import { TestRegistry } from "namestore/testing";
import pg from "pg";
import { site } from "./site.js";

const database = `test_${process.pid}`;
const admin = new pg.Pool({ database: "postgres", allowExitOnIdle: true });
await admin.query(`CREATE DATABASE ${database}`);
const db = new pg.Pool({ database });
await db.query(readFileSync(new URL("schema.sql", import.meta.url), "utf8"));
after(async () => {
  await db.end();
  await admin.query(`DROP DATABASE ${database}`);
});

const names = new TestRegistry({ article: { preset: "slug", scoped: true } });
beforeEach(async () => {
  names.clear();
  await db.query("TRUNCATE users, posts");
});

const app = site({ db, names });

async function post(path, body) {
  const response = await app.request(path, { method: "POST", body: JSON.stringify(body) });
  return response.json();
}

test("a username is given once", async () => {
  assert.equal((await post("/users", { username: "ann" })).username, "ann");
  assert.equal((await post("/users", { username: "ann" })).message, "This name is already taken.");
});

test("a post is under its author and its title", async () => {
  const { id: author } = await post("/users", { username: "ann" });
  for (const msg of ["first", "second"]) await post("/posts", { author, title: "Hello!", msg });
  assert.equal((await (await app.request("/ann/hello-2/")).json()).msg, "second");
  assert.equal((await app.request("/ann/hello-3/")).status, 404);
});

test("a chosen slug that is taken is refused", async () => {
  assert.equal((await post("/posts", { slug: "notes" })).slug, "notes");
  assert.equal((await post("/posts", { slug: "notes" })).message, "This name is already taken.");
});

test("a SHA that is taken is generated again", async () => {
  const first = await post("/posts", {});
  const second = await post("/posts", { slug: first.slug });
  assert.match(second.slug, /^[0-9a-f]{40}$/);
  assert.notEqual(second.slug, first.slug);
});
