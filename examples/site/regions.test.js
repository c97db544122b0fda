// Needs the protected databases eu and us. Each test takes new names, and deletes nothing.
import assert from "node:assert/strict";
import { test } from "node:test";
import pg from "pg";
import { connect } from "./names.js";
import { site } from "./site.js";

const names = connect(process.env);
const regions = { eu: "http://eu", us: "http://us" };
const [eu, us] = ["eu", "us"].map((region) => {
  const db = new pg.Pool({ database: region, allowExitOnIdle: true });
  return site({ db, names, region, regions });
});

const newName = () => `ann${crypto.randomUUID().slice(-12)}`;
const redirectOf = async (app, path) => (await app.request(path)).headers.get("location");

async function send(app, method, path, body) {
  const response = await app.request(path, { method, body: JSON.stringify(body) });
  return response.json();
}

test("only one region gives a name, in any spelling", async () => {
  const username = newName();
  assert.equal((await send(eu, "POST", "/users", { username })).username, username);
  const refusal = await send(us, "POST", "/users", { username: username.toUpperCase() });
  assert.equal(refusal.message, "This name is already taken.");
});

test("an old link leads to the new name, in the author's region", async (t) => {
  const [before, after] = [newName(), newName()];
  const { id } = await send(eu, "POST", "/users", { username: before });
  await send(eu, "PATCH", `/users/${id}`, { username: after });
  // The redirect begins a moment after the commit.
  await t.waitFor(
    async () => assert.equal(await redirectOf(us, `/${before}/hi/`), `http://eu/${after}/hi/`),
    { timeout: 30_000 },
  );
});

test("each region leads to an anonymous post", async (t) => {
  const { slug } = await send(us, "POST", "/posts", { msg: "Hello." });
  assert.equal((await (await us.request(`/${slug}/`)).json()).msg, "Hello.");
  await t.waitFor(
    async () => assert.equal(await redirectOf(eu, `/${slug}/`), `http://us/${slug}/`),
    { timeout: 30_000 },
  );
});
