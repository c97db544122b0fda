// UniqueNames on a real store, with a real node. tests/javascript/test_package.py runs this file.
// Kills, and pauses at every step, are in tests/documents.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { Client, slug, UniqueNames } from "namestore";
import { thrown, unique } from "./support.mjs";

const { url, closed } = JSON.parse(process.env.NODES);
const client = new Client(url, { timeoutMs: 60_000 });

// `id` is the field of the key. `open(name)` returns a store, and `create(name)` its collection.
const { id, open, create, insertRepeatedly } = await (process.env.MONGODB_URL
  ? onMongodb()
  : onDynamodb());

async function onMongodb() {
  const { mongodb } = await import("namestore/mongodb");
  const mongo = new (await import("mongodb")).MongoClient(process.env.MONGODB_URL);
  const db = mongo.db(unique("test_"));
  after(() => mongo.close());
  return {
    id: "_id",
    open: (name) => mongodb(db.collection(name)),
    create: (name) => db.createCollection(name),
    insertRepeatedly: async (store, item) => (await store.insert(item)) && store.insert(item),
  };
}

async function onDynamodb() {
  const { dynamodb } = await import("namestore/dynamodb");
  const db = new (await import("@aws-sdk/client-dynamodb")).DynamoDB();
  let failures = 0;
  const timeOut = (next) => async (request) => {
    if (failures-- > 0) throw Object.assign(new Error("no answer"), { name: "TimeoutError" });
    return next(request);
  };
  db.middlewareStack.add(timeOut, { step: "deserialize" });
  return {
    id: "key", // a reserved word
    insertRepeatedly(store, item) {
      failures = 1;
      return store.insert(item);
    },
    open: (name) => dynamodb(db, name),
    create: (TableName) =>
      db.createTable({
        TableName,
        KeySchema: [{ AttributeName: "key", KeyType: "HASH" }],
        AttributeDefinitions: [{ AttributeName: "key", AttributeType: "S" }],
        BillingMode: "PAY_PER_REQUEST",
      }),
  };
}

/** Returns a new collection with its own namespaces, and ways to look at it. */
async function site() {
  const [database, user, email] = [unique("db"), unique("u"), unique("e")];
  await create(database);
  const store = open(database);
  const options = { client, store, database, fields: { name: user, email } };
  const documents = async (from = store) => {
    const found = {};
    for await (const each of from.scan([id, "name"])) found[each[id]] = each.name ?? null;
    return found;
  };
  const held = async (namespace = user) => {
    const found = {};
    for await (const { name, owner, pending } of client.list(`${namespace}:`)) {
      found[name.split(":")[1]] = pending ? `${owner}?` : owner;
    }
    return found;
  };
  const changed = (more) => new UniqueNames({ ...options, ...more });
  const faulty = (methods) => changed({ store: { ...store, ...methods } });
  const crashing = faulty({ update: crash, delete: crash });
  return {
    users: changed(),
    changed,
    faulty,
    crashing,
    store,
    user,
    email,
    database,
    documents,
    held,
  };
}

async function crash() {
  throw new Error("crash");
}

/** Stops the clock by which claims get old. Returns a function that moves it. */
function stopClock(t) {
  let now = Date.now();
  t.mock.method(Date, "now", () => now);
  return (ms) => (now += ms);
}

test("names change together, or not at all", async () => {
  const { users, documents, held, email } = await site();
  const more = { age: 3, tags: ["x", { y: true }] };
  const ann = await users.create({ [id]: "a", name: "ann", email: "a@x", ...more });
  assert.deepEqual(ann, { [id]: "a", name: "ann", email: "a@x", ...more });
  const refusal = { field: "email", refusal: "TAKEN", message: "This name is already taken." };
  await thrown(users.create({ [id]: "b", name: "bob", email: "a@x" }), "NameRefused", refusal);
  await users.create({ [id]: "c", name: "cid" });
  await thrown(users.set("c", { name: "cy", email: "a@x" }), "NameRefused", refusal);
  assert.deepEqual(await documents(), { a: "ann", c: "cid" });
  assert.deepEqual(await held(), { ann: "a", cid: "c" });

  assert.deepEqual(await users.set(ann, { name: "anna", email: null }), {
    name: "anna",
    email: null,
  });
  await users.delete("c");
  assert.deepEqual(
    [await documents(), await held(), await held(email)],
    [{ a: "anna" }, { anna: "a" }, {}],
  );
});

test("one of several sign-ups with the same names gets them", async () => {
  const { users, documents, held } = await site();
  await Promise.allSettled(
    [..."abcdef"].map((key) => users.create({ [id]: key, name: "x", email: "y" })),
  );
  const { x: winner } = await held();
  assert.deepEqual(await documents(), { [winner]: "x" });
});

test("a slug is generated if it is empty, and replaced only if it is a whole SHA", async () => {
  const { changed, user } = await site();
  const posts = changed({ fields: { name: slug(user, { populateFrom: "title" }) } });
  const post = async (fields) => (await posts.create({ [id]: unique(), ...fields })).name;
  assert.deepEqual([await post({ title: "Hi!" }), await post({ title: "Hi?" })], ["hi", "hi-2"]);
  await thrown(post({ name: "hi" }), "NameRefused");
  const sha = "a".repeat(40);
  assert.equal(await post({ name: sha }), sha);
  assert.match(await post({ name: sha, title: "你好" }), /^[0-9a-f]{7}$/);
  await post({ [id]: "p", name: "mine", title: "Hi" });
  assert.deepEqual(await posts.set("p", { name: "" }), { name: "hi-3" });
});

test("bad input changes nothing", async () => {
  const { users, changed, documents, held, user } = await site();
  await users.create({ [id]: "a", name: "ann" });
  await thrown(users.create({ [id]: "a", name: "bob" }), "DocumentExists");
  await thrown(users.set("b", { name: "bob" }), "DocumentMissing");
  await thrown(users.delete("b"), "DocumentMissing");
  await thrown(users.delete({ $ne: null }), "InvalidRequest");
  await thrown(users.create({ [id]: 1.5, name: "bob" }), "InvalidRequest", { field: id });
  await thrown(users.set("a", { nam: "bob" }), "InvalidRequest", { field: "nam" });
  await thrown(users.set("a", { name: { $gt: "" } }), "InvalidRequest", { field: "name" });
  // The last is like a document of Mongoose.
  for (const hidden of [new FormData(), Promise.resolve({}), Object.create({ toObject() {} })]) {
    await thrown(users.create(hidden), "InvalidRequest");
    await thrown(users.set("a", hidden), "InvalidRequest");
  }
  for (const name of ["a\n", "\ud800", "x".repeat(100_000)]) {
    const refusal = { field: "name", refusal: "INVALID_BY_POLICY" };
    await thrown(users.create({ [id]: unique(), name }), "NameRefused", refusal);
  }
  await thrown(changed({ fields: { [id]: user } }).set("a", {}), "ConfigError");
  for (const fields of [{}, { name: "user:" }, { a: "x", b: "x" }, { "a.b": "x" }]) {
    assert.throws(() => changed({ fields }), { name: "ConfigError" });
  }
  assert.deepEqual([await documents(), await held()], [{ a: "ann" }, { ann: "a" }]);
});

test("without the registry, no name changes", async () => {
  const { users, changed, documents, held } = await site();
  await users.create({ [id]: "a", name: "ann" });
  const alone = changed({ client: new Client(closed, { timeoutMs: 100 }) });
  const calls = [
    alone.create({ [id]: "b", name: "bob" }),
    alone.set("a", { name: "al" }),
    alone.delete("a"),
    alone.sweep(),
  ];
  await Promise.all(calls.map((call) => thrown(call, "RegistryUnavailable")));
  assert.deepEqual([await documents(), await held()], [{ a: "ann" }, { ann: "a" }]);
});

test("a change stands although its last call fails, and the next writer settles it", async () => {
  const { users, changed, held } = await site();
  const refusing = async (target, init) =>
    target.includes(":settle") ? new Response("", { status: 403 }) : fetch(target, init);
  await changed({ client: new Client(url, { fetch: refusing, timeoutMs: 60_000 }) }).create({
    [id]: "a",
    name: "ann",
  });
  assert.deepEqual(await held(), { ann: "a?" });
  await users.set("a", { email: "a@x" });
  assert.deepEqual(await held(), { ann: "a" });
});

test("a sweep spares young claims, and then fences a paused writer", async (t) => {
  stopClock(t);
  const { users, faulty, store, documents, held } = await site();
  const swept = [];
  const paused = faulty({
    async update(...write) {
      if (!swept.length) {
        swept.push(await users.sweep(), await users.sweep({ graceMs: 0 }));
        await users.create({ [id]: "b", name: "ann" });
      }
      return store.update(...write);
    },
  });
  await thrown(paused.create({ [id]: "a", name: "ann" }), "NameRefused");
  assert.deepEqual(swept, [
    { committed: 0, rolledBack: 0, open: 1 },
    { committed: 0, rolledBack: 1, open: 0 },
  ]);
  assert.deepEqual([await documents(), await held()], [{ b: "ann" }, { ann: "b" }]);
});

test("a writer clears the claims of a crashed one, without a sweep", async (t) => {
  const advance = stopClock(t);
  const { users, crashing, held } = await site();
  await assert.rejects(crashing.create({ [id]: "a", name: "ann" }), /crash/);
  await assert.rejects(crashing.create({ [id]: "b", name: "bob" }), /crash/);
  await users.set("a", { name: "ann" });
  await thrown(users.create({ [id]: "c", name: "bob" }), "NameRefused");
  advance(120_000);
  await users.create({ [id]: "d", name: "bob" });
  assert.deepEqual(await held(), { ann: "a", bob: "d" });
});

test("a write that a driver repeats is a success", async () => {
  const { faulty, store, documents, held } = await site();
  const twice =
    (method) =>
    async (...write) =>
      (await store[method](...write)) && store[method](...write);
  const users = faulty({
    insert: twice("insert"),
    update: twice("update"),
    delete: twice("delete"),
  });
  await users.create({ [id]: "a", name: "ann" });
  await users.create({ [id]: "b", name: "bob" });
  await users.delete("b");
  assert.deepEqual([await documents(), await held()], [{ a: "ann" }, { ann: "a" }]);
});

test("a late copy of an insert does not let a paused writer pass its fence", async () => {
  const { users, faulty, store, documents } = await site();
  let late;
  const paused = faulty({
    insert(document) {
      late = () => store.insert(document);
      return insertRepeatedly(store, document);
    },
    async update(key, stamp, values) {
      if (values.name) {
        await users.sweep({ graceMs: 0 });
        await users.delete("a");
        await users.create({ [id]: "b", name: "ann" });
        await late();
      }
      return store.update(key, stamp, values);
    },
  });
  await thrown(paused.create({ [id]: "a", name: "ann" }), "NameRefused");
  assert.deepEqual(await documents(), { b: "ann" });
});

test("a store that returns old documents is refused", async () => {
  const { users, faulty, store, documents, held } = await site();
  await users.create({ [id]: "a", name: "ann" });
  const old = await store.read({ [id]: "a" }, [id, "name", "namestore_stamp"]);
  await users.set("a", { name: "anna" });
  await thrown(faulty({ read: async () => old }).set("a", { name: "al" }), "InconsistentStore");
  await users.sweep({ graceMs: 0 });
  assert.deepEqual([await documents(), await held()], [{ a: "anna" }, { anna: "a" }]);
});

test("a missing collection and a copy free no name, unless the copy replaces the original", async () => {
  const { users, changed, crashing, store, held } = await site();
  await users.create({ [id]: "a", name: "ann" });
  await assert.rejects(crashing.create({ [id]: "b", name: "bob" }), /crash/);
  const name = unique("copy");
  const copy = changed({ store: open(name) });
  await thrown(copy.create({ [id]: "c", name: "cid" }), "WrongCollection", {
    message: /not exist/,
  });
  await create(name);
  await thrown(copy.sweep({ graceMs: 0 }), "WrongCollection", { message: /replaces/ });
  await open(name).insert(await store.read({ [id]: "a" }, [id, "name", "namestore_stamp"]));
  await open(name).insert({ [id]: "nameless", namestore_stamp: `${await users.identity()}.0` });
  await thrown(copy.delete("a"), "WrongCollection");
  await thrown(copy.reconcile({ fix: true }), "WrongCollection");
  assert.deepEqual(await held(), { ann: "a", bob: "b?" });

  const successor = changed({ store: open(name), replaces: [await users.identity()] });
  assert.deepEqual(await successor.sweep(), { committed: 0, rolledBack: 1, open: 0 });
  await successor.reconcile({ fix: true });
  await copy.delete("a"); // it no longer needs the option
  await copy.delete("nameless");
  assert.deepEqual(await held(), {});
});

test("reconciling imports documents, and reports what it must not repair", async () => {
  const { users, store, held, user } = await site();
  const existing = { a: "ann", b: "bob", c: "bad\n", d: null, e: "eve" };
  for (const [key, name] of Object.entries(existing)) await store.insert({ [id]: key, name });
  await client.register(`${user}:bob`, { owner: "another" });
  await users.create({ [id]: "f", name: "fay" });
  const { namestore_stamp: stamp } = await store.read({ [id]: "f" }, ["namestore_stamp"]);
  await store.delete({ [id]: "f" }, stamp);
  const found = async (options) => {
    const { matching, differences } = (await users.reconcile(options)).name;
    return [
      matching,
      ...differences.map((each) => `${each.kind} ${each.owner} ${each.fixed}`).sort(),
    ];
  };
  const unfixed = ["without a document undefined false", "wrong owner b false"];
  assert.deepEqual(await found(), [
    0,
    "missing a false",
    "missing c false",
    "missing e false",
    ...unfixed,
  ]);
  assert.deepEqual(await found({ fix: true }), [
    0,
    "missing a true",
    "missing c false",
    "missing e true",
    ...unfixed,
  ]);
  assert.deepEqual(await found(), [2, "missing c false", ...unfixed]);
  await users.set("b", { name: "bo" });
  await users.set("c", { name: "cid" });
  assert.deepEqual(await held(), {
    ann: "a",
    bo: "b",
    bob: "another",
    cid: "c",
    eve: "e",
    fay: "f",
  });
});

test("reconciling takes an owner's reservation, but not its name in another collection", async () => {
  const { users, store, user } = await site();
  for (const name of ["ann", "bob"]) await store.insert({ [id]: name, name });
  await client.register(`${user}:ann`, { owner: "ann", ttlMs: 600_000 });
  const claimId = unique();
  await client.claims.claim(claimId, { database: "us", owner: "bob", names: [`${user}:bob`] });
  await client.claims.settle("us", { committed: [claimId] });
  const { differences } = (await users.reconcile({ fix: true })).name;
  const found = differences.map(({ kind, fixed }) => `${kind} ${fixed}`);
  assert.deepEqual(found.sort(), ["missing true", "wrong database false"]);
  assert.equal((await client.lookup(`${user}:ann`)).expireTime, undefined);
});

test("reconciling does not register a name that its document has just given up", async () => {
  const { users, faulty, store, held } = await site();
  await store.insert({ [id]: "a", name: "ann" });
  async function* scan(fields) {
    yield* store.scan(fields);
    await users.set("a", { name: "anna" });
  }
  assert.deepEqual((await faulty({ scan }).reconcile({ fix: true })).name.differences, []);
  assert.deepEqual(await held(), { anna: "a" });
});

test("a stored value that cannot be a name stops no import, rename or deletion", async () => {
  const { users, store, held } = await site();
  const existing = { a: "ann", b: 17, c: false, d: "x".repeat(100_000) };
  for (const [key, name] of Object.entries(existing)) await store.insert({ [id]: key, name });
  await users.reconcile({ fix: true });
  await users.set("b", { name: "bob" });
  await users.delete("c");
  assert.deepEqual(await held(), { ann: "a", bob: "b" });
});

if (process.env.MONGODB_URL) {
  test("a sign-up does not create a collection that was renamed", async (t) => {
    const { mongodb } = await import("namestore/mongodb");
    const mongo = new (await import("mongodb")).MongoClient(process.env.MONGODB_URL);
    t.after(() => mongo.close());
    const { changed, held } = await site();
    const collection = await mongo.db(unique("test_")).createCollection("users");
    const users = changed({ store: mongodb(collection) });
    await users.create({ _id: "a", name: "ann" });
    await collection.rename("people");
    await thrown(users.create({ _id: "b", name: "bob" }), "WrongCollection");
    assert.deepEqual(await held(), { ann: "a" });
  });

  test("a key does not depend on how the application's client decodes values", async (t) => {
    const { MongoClient, UUID } = await import("mongodb");
    const { mongodb } = await import("namestore/mongodb");
    const mongo = new MongoClient(process.env.MONGODB_URL, { promoteBuffers: true });
    t.after(() => mongo.close());
    const { changed, held } = await site();
    const store = mongodb(await mongo.db(unique("test_")).createCollection("users"));
    const users = changed({ store });
    const ann = await users.create({ _id: new UUID(), name: "ann" });
    assert.equal((await users.reconcile()).name.matching, 1);
    await users.delete(ann);
    assert.deepEqual(await held(), {});
  });
}
