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
  return { db, app: site({ db, names, region, regions }) };
});

const newName = () => `ann${crypto.randomUUID().slice(-12)}`;

async function send({ app }, method, path, body) {
  const response = await app.request(path, { method, body: JSON.stringify(body) });
  return response.json();
}

/** Follows redirects as a browser does, and returns the address of the page. */
async function visit(url, redirectsLeft = 2) {
  const { app } = url.startsWith(regions.eu) ? eu : us;
  const { status, headers } = await app.request(url);
  if (status === 302 && redirectsLeft) return visit(headers.get("location"), redirectsLeft - 1);
  assert.equal(status, 200, url);
  return url;
}

async function assertLeads(path, url) {
  for (const start of Object.values(regions)) assert.equal(await visit(start + path), url);
}

async function newPost() {
  const user = await send(eu, "POST", "/users", { username: newName() });
  return [user, await send(eu, "POST", "/posts", { author: user.id, title: "Hi" })];
}

test("only one region gives a name, in any spelling", async () => {
  const username = newName();
  assert.equal((await send(eu, "POST", "/users", { username })).username, username);
  const refusal = await send(us, "POST", "/users", { username: username.toUpperCase() });
  assert.deepEqual(refusal, { field: "username", message: "This name is already taken." });
});

test("a title that the other region has gets the next slug", async () => {
  const title = newName();
  assert.equal((await send(eu, "POST", "/posts", { title })).slug, title);
  assert.equal((await send(us, "POST", "/posts", { title })).slug, `${title}-2`);
});

test("a link survives a new username, a new slug and another spelling", async () => {
  const [user, post] = await newPost();
  const { username } = await send(eu, "PATCH", `/users/${user.id}`, { username: newName() });
  await assertLeads(`/${user.username}/hi/`, `http://eu/${username}/hi/`);
  await send(eu, "PATCH", `/posts/${post.id}`, { title: "Bye" });
  await assertLeads(`/${user.username}/hi/`, `http://eu/${username}/bye/`);
  await assertLeads(`/${username.toUpperCase()}/Bye/`, `http://eu/${username}/bye/`);
});

test("a link survives a new author", async () => {
  const [user, post] = await newPost();
  const heir = await send(eu, "POST", "/users", { username: newName() });
  await eu.db.query("UPDATE posts SET author = $1 WHERE id = $2", [heir.id, post.id]);
  await assertLeads(`/${user.username}/hi/`, `http://eu/${heir.username}/hi/`);
});

test("each region leads to an anonymous post, in any script", async () => {
  for (const title of [undefined, `Новый год ${Date.now()}`]) {
    const slug = encodeURIComponent((await send(us, "POST", "/posts", { title })).slug);
    await assertLeads(`/${slug}/`, `http://us/${slug}/`);
  }
});
