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

beforeEach(() => db.query("TRUNCATE users, posts"));

const app = site({ db, names: new TestRegistry() });

async function send(method, path, body) {
  const response = await app.request(path, { method, body: JSON.stringify(body) });
  return response.json();
}

const post = (path, body) => send("POST", path, body);

test("a username and an address are given once", async () => {
  const email = "ann@example.org";
  assert.equal((await post("/users", { username: "ann", email })).username, "ann");
  assert.equal((await post("/users", { username: "ann" })).field, "username");
  assert.equal((await post("/users", { username: "ben", email })).field, "email");
});

test("a post is under its author and its title", async () => {
  const { id: author } = await post("/users", { username: "ann" });
  for (const msg of ["first", "second"]) await post("/posts", { author, title: "Hello!", msg });
  assert.equal((await (await app.request("/ann/hello-2/")).json()).msg, "second");
  assert.equal((await app.request("/ann/hello-3/")).status, 404);
});

test("an edit changes the slug only if it changes the words of the title", async () => {
  const first = await post("/posts", { title: "Hello" });
  const second = await post("/posts", { title: "Hello" });
  assert.equal((await send("PATCH", `/posts/${first.id}`, { title: "Bye" })).slug, "bye");
  assert.equal((await send("PATCH", `/posts/${second.id}`, { title: "Hello!" })).slug, "hello-2");
});

test("a chosen slug that is taken is refused", async () => {
  assert.equal((await post("/posts", { slug: "notes" })).slug, "notes");
  assert.equal((await post("/posts", { slug: "notes" })).message, "This name is already taken.");
});

test("a post that has failed leaves its slug free for the retry", async (t) => {
  t.mock.method(console, "error", () => {});
  const failed = await post("/posts", { slug: "launch", msg: "\0" }); // PostgreSQL refuses NUL
  assert.equal(failed.message, "Something went wrong.");
  assert.equal((await post("/posts", { slug: "launch" })).slug, "launch");
});

test("a SHA that is taken is generated again", async () => {
  const first = await post("/posts", {});
  const second = await post("/posts", { slug: first.slug });
  assert.match(second.slug, /^[0-9a-f]{40}$/);
  assert.notEqual(second.slug, first.slug);
});
