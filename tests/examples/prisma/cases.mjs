// The store for Prisma on PostgreSQL. tests/examples/test_prisma.py runs this file.

import assert from "node:assert/strict";
import { after, afterEach, test } from "node:test";
import { Client, slug, UniqueNames } from "namestore";
import { prisma } from "namestore/prisma";
import { users as eu } from "./accounts.mjs";
import { connect, db } from "./db.mjs";

const { NAMESTORE_URLS, EU_URL, US_URL, STANDBY_URL } = process.env;
const client = new Client(NAMESTORE_URLS, { timeoutMs: 60_000 });
const usDb = connect(US_URL);
const fields = { username: "user", email: "email" };
const namesIn = (store, options) =>
  new UniqueNames({ client, store, database: "eu-users", fields, ...options });
const us = namesIn(prisma(usDb, "user"), { database: "us-users" });
const refused = { name: "NameRefused" };
const sweep = (users) => users.sweep({ graceMs: 0 });

/** Returns names whose writer pauses at a step: before or after a call of the store or registry. */
function pausing(isStep) {
  let reach, resume;
  const paused = new Promise((done) => (reach = done));
  const resumed = new Promise((done) => (resume = done));
  const step = async (name) => {
    if (!isStep(name)) return;
    reach(true);
    await resumed;
  };
  const stepped =
    (name, call) =>
    async (...values) => {
      await step(`before ${name}`);
      const result = await call(...values);
      await step(`after ${name}`);
      return result;
    };
  const store = prisma(db, "user");
  for (const name of ["read", "insert", "update", "delete"])
    store[name] = stepped(name, store[name]);
  const slow = new Client(NAMESTORE_URLS, { timeoutMs: 60_000, fetch: stepped("call", fetch) });
  return { users: namesIn(store, { client: slow }), paused, resume };
}

/** Returns the rows of both databases, after checking that no two have one name. */
async function rows() {
  const all = [...(await db.user.findMany()), ...(await usDb.user.findMany())];
  for (const field of Object.keys(fields)) {
    const names = all.map((row) => row[field]).filter(Boolean);
    assert.equal(new Set(names).size, names.length, `two rows have one ${field}: ${names}`);
  }
  return all;
}

/** After one sweep, the registry equals the rows. */
async function check() {
  await Promise.all([sweep(eu), sweep(us)]);
  const stored = (await rows()).flatMap((row) =>
    Object.entries(fields).flatMap(([field, space]) =>
      row[field] ? `${space}:${row[field]} ${row.id} false` : [],
    ),
  );
  const { records } = await (await fetch(`${NAMESTORE_URLS}/v1/names`)).json();
  const held = records.map(({ name, owner, pending }) => `${name} ${owner} ${pending}`);
  assert.deepEqual(held.sort(), stored.sort());
}

async function checkAndClear() {
  await check();
  for (const row of await db.user.findMany()) await eu.delete(row);
  for (const row of await usDb.user.findMany()) await us.delete(row);
}

afterEach(checkAndClear);
after(() => Promise.all([db.$disconnect(), usDb.$disconnect()]));

test("a sign-up, a rename and a deletion change the row and the registry", async () => {
  const ann = await eu.create({ username: "alice", email: "ann@example.org" });
  await assert.rejects(us.create({ username: "bob", email: ann.email }), {
    ...refused,
    field: "email",
  });
  await assert.rejects(eu.create({ id: ann.id, username: "bob" }), { name: "DocumentExists" });
  assert.equal((await rows()).length, 1);
  assert.deepEqual(await eu.set(ann.id, { username: "alicia", email: null }), {
    username: "alicia",
    email: null,
  });
  await us.create({ username: "alice", email: ann.email });
  await eu.delete(ann.id);
  await assert.rejects(eu.set(ann.id, { username: "bob" }), { name: "DocumentMissing" });
});

test("a row without a stamp is a condition too, although Prisma ignores undefined", async () => {
  const { id } = await db.user.create({ data: {} });
  const writer = pausing((name) => name === "before update");
  const late = writer.users.set(id, { username: "alice" });
  await writer.paused;
  assert.equal((await sweep(eu)).rolledBack, 1);
  await us.create({ username: "alice" });
  writer.resume();
  await assert.rejects(late, refused);

  const other = await db.user.create({ data: {} });
  const deleter = pausing((name) => name === "before delete");
  const deleted = deleter.users.delete(other.id);
  await deleter.paused;
  await eu.set(other.id, { username: "bob" });
  deleter.resume();
  await deleted; // it must have given up the new name
});

test("a key that is undefined, or a filter, matches no row", async () => {
  await eu.create({ username: "alice" });
  for (const key of [undefined, {}, { id: undefined }, { id: { not: "" } }]) {
    await assert.rejects(eu.delete(key), { name: "InvalidRequest" });
    await assert.rejects(eu.set(key, { username: "bob" }), { name: "InvalidRequest" });
  }
  assert.equal((await rows())[0].username, "alice");
});

test("a write that waits for a lock checks the stamp afterwards", async () => {
  const store = prisma(db, "user");
  const isWaiting = async () =>
    (
      await db.$queryRaw`SELECT 1 FROM pg_locks JOIN pg_stat_activity USING (pid)
       WHERE NOT granted AND datname = current_database()`
    ).length;
  for (const write of [
    (key) => store.update(key, null, { username: "late" }),
    (key) => store.delete(key, null),
  ]) {
    const { id } = await db.user.create({ data: {} });
    let written;
    const fence = async (transaction) => {
      await transaction.user.update({ where: { id }, data: { namestore_stamp: "fence" } });
      written = write({ id });
      while (!(await isWaiting()));
    };
    await db.$transaction(fence, { timeout: 60_000, maxWait: 60_000 });
    assert.equal(await written, false);
    await db.user.delete({ where: { id } });
  }
});

test("of concurrent sign-ups and renames, one gets each name", async () => {
  const signUp = (_, number) =>
    [eu, us][number % 2].create({ username: "alice", email: `${number}@example.org` });
  const results = await Promise.allSettled(Array.from({ length: 20 }, signUp));
  assert.deepEqual(
    results.flatMap(({ reason }) => reason?.name ?? []),
    Array(19).fill("NameRefused"),
  );
  const { id } = await eu.create({ username: "bob" });
  const renames = ["carol", "dave", "erin"].map((username) => eu.set(id, { username }));
  await Promise.all([...renames, sweep(eu), sweep(eu)]);
  assert.equal((await rows()).length, 2);
});

const changes = {
  "sign-up": (users) => users.create({ username: "bob", email: "ben@example.org" }),
  rename: (users, id) => users.set(id, { username: "bob", email: "ben@example.org" }),
  deletion: (users, id) => users.delete(id),
};
for (const [name, change] of Object.entries(changes)) {
  test(`a ${name} pauses after each step, while others sweep and compete`, async () => {
    for (let step = 1; ; step++) {
      const { id } = await eu.create({ username: "alice" });
      let count = 0;
      const writer = pausing((each) => each.startsWith("after") && ++count === step);
      const ended = change(writer.users, id).catch((error) =>
        assert.equal(error.name, "NameRefused"),
      );
      if ((await Promise.race([writer.paused, ended])) !== true) return assert.ok(step > 4);
      await check(); // as if the writer had died
      await Promise.allSettled([us.create({ username: "alice" }), us.create({ username: "bob" })]);
      writer.resume();
      await ended;
      await checkAndClear();
    }
  });
}

test("a sweep in another database or schema rolls no claim back", async () => {
  const writer = pausing((name) => name === "after update");
  writer.users.create({ username: "alice" });
  await writer.paused;
  await assert.rejects(sweep(namesIn(prisma(usDb, "user"))), { name: "WrongCollection" });

  const staging = connect(EU_URL, { schema: "staging" });
  await db.$executeRaw`CREATE SCHEMA staging`;
  try {
    await db.$executeRaw`CREATE TABLE staging."User" (LIKE "User")`;
    const copy = prisma(staging, "user");
    await assert.rejects(sweep(namesIn(copy)), { message: /identity/ });
  } finally {
    await db.$executeRaw`DROP SCHEMA staging CASCADE`;
    await staging.$disconnect();
  }
  assert.equal((await sweep(eu)).committed, 1);
});

test("a standby, a transaction and a missing table or model are refused", async () => {
  const standby = connect(STANDBY_URL);
  await assert.rejects(sweep(namesIn(prisma(standby, "user"))), { name: "InconsistentStore" });
  await standby.$disconnect();
  await db.$transaction(async (transaction) =>
    assert.throws(() => prisma(transaction, "user"), /transaction/),
  );
  assert.throws(() => prisma(db, "users"), /no model/);
  const empty = connect(EU_URL, { schema: "empty" });
  for (const options of [{}, { address: "host:5432/eu" }]) {
    const missing = { name: "WrongCollection", message: /does not exist/ };
    await assert.rejects(sweep(namesIn(prisma(empty, "user", options))), missing);
  }
  await empty.$disconnect();
});

test("a mapped, partitioned table with a compound key is imported, gets slugs, and is swept", async () => {
  const store = prisma(db, "post", { key: ["blog", "id"] });
  const options = {
    database: "eu-posts",
    fields: { slug: slug("post", { populateFrom: "title" }) },
  };
  const posts = namesIn(store, options);
  // More than a page of rows; only the last have names.
  const old = (_, id) => ({ blog: id % 2, id: -id, slug: id < 2 ? `old-${id}` : null });
  await db.post.createMany({ data: Array.from({ length: 1200 }, old) });
  await posts.reconcile({ fix: true });
  await assert.rejects(posts.create({ blog: 1, slug: "old-1" }), refused);
  assert.equal((await posts.create({ blog: 2n ** 60n, title: "Old 0" })).slug, "old-0-2");

  await db.$executeRaw`CREATE TABLE later PARTITION OF posts FOR VALUES IN (7)`; // the same identity
  const lost = async (...values) => {
    await store.update(...values);
    throw new Error("the answer is lost");
  };
  await assert.rejects(
    namesIn({ ...store, update: lost }, options).create({ blog: 2n ** 60n + 1n, slug: "new" }),
    /lost/,
  );
  assert.equal((await sweep(posts)).committed, 1);
  for (const post of await db.post.findMany({ where: { slug: { not: null } } }))
    await posts.delete(post);
});

test("a part of the primary key does not give one name to two rows", async () => {
  const posts = namesIn(prisma(db, "post"), { database: "eu-posts", fields: { slug: "post" } });
  await db.post.createMany({ data: [1, 2].map((blog) => ({ blog, id: 5000 })) });
  const error = await posts.set({ blog: 1, id: 5000 }, { slug: "twin" }).catch((each) => each);
  assert.equal(await db.post.count({ where: { slug: "twin" } }), 0);
  assert.equal(error.name, "ConfigError");
});
