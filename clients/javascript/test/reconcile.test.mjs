// Reconciling beside another kind of documents, and beside other collections with the same names.
// tests/contrib/javascript/test_reconcile.py runs this file.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, test } from "node:test";
import { MongoClient } from "mongodb";
import { Client, UniqueNames } from "namestore";
import { mongodb } from "namestore/mongodb";
import { thrown, unique } from "./support.mjs";

const client = new Client(process.env.NAMESTORE_URL, { timeoutMs: 60_000, waitForSettle: true });
const mongo = new MongoClient(process.env.MONGODB_URL);
after(() => mongo.close());
const warnings = [];
console.warn = (text) => warnings.push(text);

/** Returns a new collection, whose kinds of documents share one label and one namespace. */
async function site({ scope, namespace = unique("u"), registry = client } = {}) {
  const database = unique("db");
  const collection = await mongo.db(unique("test_")).createCollection("users");
  const field = scope ? { namespace, scope } : namespace;
  function kind(path, label = database) {
    const [store, fields] = [mongodb(collection), { [path]: field }];
    return new UniqueNames({ client: registry, store, database: label, fields });
  }
  /** Returns whether the label has a comparison, on which a restored registry would open. */
  async function isCompared() {
    const identity = await kind("username").identity();
    const { namespaces } = await registry.databases.report(database, identity, { dryRun: true });
    return namespaces.some((each) => each.comparison);
  }
  async function held() {
    const owners = {};
    for await (const record of registry.list(`${namespace}:`)) {
      owners[record.name.split(/[:/]/).at(-1)] = [record, ...record.sharedWith].map((r) => r.owner);
    }
    return owners;
  }
  return { collection, database, namespace, kind, held, isCompared };
}

for (const [path, team, scope] of [
  ["slug", { slug: "acme" }],
  ["slug", { slug: "acme", username: "alice" }],
  ["team.slug", { team: { slug: "acme" } }, "site"],
]) {
  test(`reconciling the users keeps the name of the team ${JSON.stringify(team)}`, async () => {
    const { collection, kind, held, isCompared } = await site({ scope });
    const users = kind("username");
    await kind(path).create({ _id: "team", site: "x", ...team });
    for (const name of ["alice", "deleted", "renamed", "emptied"]) {
      await users.create({ _id: name, site: "x", username: name });
    }
    await collection.deleteOne({ _id: "deleted" });
    await collection.updateOne({ _id: "renamed" }, { $set: { username: "new", was: "renamed" } });
    await collection.updateOne({ _id: "emptied" }, { $rename: { username: "was" } });

    await users.reconcile({ fix: true, release: true });
    assert.deepEqual(Object.keys(await held()), ["acme", "alice", "new"]);
    assert.equal(await isCompared(), false);
  });
}

test("a comparison counts again once the other kind has no document", async () => {
  const { database, kind, isCompared } = await site();
  const [users, teams] = [kind("username"), kind("slug")];
  await teams.create({ _id: "team", slug: "acme" });
  await users.reconcile({ fix: true });
  assert.ok(warnings.some((each) => each.endsWith(`cluster open --without ${database}`)));
  await teams.delete("team");
  await users.reconcile({ fix: true });
  assert.equal(await isCompared(), true);
});

test("a kind with its own label does not keep a comparison from counting", async () => {
  const { kind, isCompared } = await site();
  const teams = kind("slug", unique("teams"));
  await teams.protect();
  await teams.create({ slug: "acme" });
  await kind("username").reconcile({ fix: true });
  assert.equal(await isCompared(), true);
});

test("a protected field of an earlier version keeps its names", async () => {
  const { collection, kind, held, isCompared } = await site();
  const [users, teams] = [kind("username"), kind("slug")];
  await teams.protect();
  await teams.create({ _id: "team", slug: "acme" });
  await collection.db.dropCollection("namestore_state"); // earlier versions store no fields
  await users.create({ _id: "1", username: "alice" });
  await users.reconcile({ fix: true, release: true });
  assert.deepEqual(await held(), { acme: ["team"], alice: ["1"] });
  assert.equal(await isCompared(), false);
});

test("unprotect retires a field until a process with that field sweeps", async () => {
  const { collection, database, kind } = await site();
  const [former, present] = [kind("username"), kind("handle")];
  await former.create({ username: "alice" });
  await collection.updateMany({}, { $set: { handle: "alice" } });
  await present.unprotect();
  await former.sweep(); // this first sweep compares the only document
  await collection.insertOne({ handle: "bob" });
  async function comparedRows() {
    const identity = await present.identity();
    const { namespaces } = await client.databases.report(database, identity, { dryRun: true });
    return namespaces[0].comparison.rows;
  }
  await present.reconcile({ fix: true });
  assert.equal(await comparedRows(), "1");
  await present.unprotect();
  await present.reconcile({ fix: true });
  assert.equal(await comparedRows(), "2");
});

test("the stored fields have their released form", async () => {
  const { collection, kind } = await site({ namespace: "user" });
  for (const path of ["username", "team.slug", "username"]) await kind(path, "eu").protect();
  const stored = await collection.db.collection("namestore_state").find().toArray();
  const golden = JSON.parse(readFileSync(process.env.GOLDEN_FIELDS, "utf8"));
  assert.equal(JSON.stringify(stored), JSON.stringify([golden])); // also the order of the keys
});

/** Returns three collections that each have the document `seeded`, and have reconciled it. */
async function seededSites({ holder, registry = client }) {
  const namespace = unique("u");
  if (holder) await registry.register(`${namespace}:admin`, { owner: holder });
  const sites = [];
  for (const region of ["eu", "us", "jp"]) {
    const each = await site({ namespace, registry });
    const users = each.kind("username");
    const admin = { _id: "seeded", username: "admin" };
    await each.collection.insertMany([admin, { _id: region, username: region }]);
    await users.reconcile({ fix: true });
    sites.push({ ...each, users });
  }
  return sites;
}

for (const holder of [undefined, "stranger"]) {
  for (const last of [0, 1, 2]) {
    test(`copy ${last} keeps a seeded name, if ${holder ?? "its key"} has held it`, async () => {
      const sites = await seededSites({ holder });
      const [{ users, namespace, held }] = sites.splice(last, 1);
      const release = { fix: true, release: true };
      await users.reconcile(release);
      if (holder) await client.release(`${namespace}:admin`, { owner: holder });
      for (const each of sites) {
        await each.users.delete("seeded");
        await each.users.reconcile(release);
      }
      await thrown(sites[0].users.create({ username: "admin" }), "NameRefused", {
        refusal: "TAKEN",
      });

      await users.reconcile(release);
      assert.deepEqual((await held()).admin, ["seeded"]);
      await users.delete("seeded");
      assert.equal((await held()).admin, undefined);
    });
  }
}

test("a copy that was deleted plainly loses only its own label", async () => {
  const [eu, us] = await seededSites({});
  await eu.collection.deleteOne({ _id: "seeded" });
  await eu.users.reconcile({ fix: true, release: true });
  const { owner, database, movingFrom } = await client.lookup(`${eu.namespace}:admin`);
  assert.deepEqual([owner, database, movingFrom], ["seeded", us.database, ""]);
});

test("a rebuild from documents records the copies, and shares the other names", async () => {
  const registry = new Client(process.env.CLOSED_URL, { timeoutMs: 60_000 });
  const [eu, us, jp] = await seededSites({ registry });
  await us.collection.insertOne({ _id: "namesake", username: "eu" });
  await us.users.reconcile({ fix: true });
  const { admin, eu: shared } = await eu.held();
  assert.deepEqual(shared, ["eu", "namesake"]);
  assert.deepEqual(admin, ["seeded", `namestore.copy.${jp.database}`]);
  const { database, movingFrom } = await registry.lookup(`${eu.namespace}:admin`);
  assert.deepEqual([database, movingFrom], [us.database, eu.database]);
});

/** Returns a site with the old document judy. Its sweeps return whether they have read all. */
async function oldSite(onScan = () => {}) {
  const old = await site();
  const { collection, database, namespace } = old;
  await collection.insertOne({ _id: "j", username: "judy" });
  const store = mongodb(collection);
  let scans = 0;
  function scan(...given) {
    scans++;
    onScan(database);
    return store.scan(...given);
  }
  const fields = { username: namespace };
  const users = new UniqueNames({ client, store: { ...store, scan }, database, fields });
  const message = /:judy.*reconcile\(\{ fix: true \}\)/;
  async function readsAll(work) {
    const before = scans;
    await work();
    return scans > before;
  }
  const passes = () => readsAll(() => users.sweep());
  const fails = () => readsAll(() => thrown(users.sweep(), "ConfigError", { message }));
  return { ...old, users, passes, fails };
}

test("sweeps fail until the old documents are registered, and read them only twice", async (t) => {
  const { users, held, passes, fails } = await oldSite();
  await users.create({ _id: "c", username: "carol" });
  assert.deepEqual([await fails(), await fails()], [true, false]);
  const compacted = () => Promise.reject({ reason: "REVISION_COMPACTED" });
  t.mock.method(client.databases, "changes", compacted);
  await fails();
  t.mock.restoreAll();
  assert.deepEqual(await held(), { carol: ["c"] });
  await users.reconcile({ fix: true });
  assert.deepEqual([await passes(), await passes()], [true, false]);
});

test("a process runs one check at a time, and all sweeps that wait for it get its result", async () => {
  const scanned = [];
  const note = (label) => scanned.push(label);
  const [alone, one, other] = [await oldSite(note), await oldSite(note), await oldSite(note)];
  await alone.fails();
  const scansOfCheck = scanned.splice(0).length;
  await Promise.all([one, other, one, other, one].map((each) => each.fails()));
  const turns = [scanned[0], scanned.at(-1)];
  assert.deepEqual(turns.toSorted(), [one.database, other.database].toSorted());
  assert.deepEqual(
    scanned,
    turns.flatMap((label) => Array(scansOfCheck).fill(label)),
  );
});

test("sweeps that overlap share an undecided check, also after a check has thrown", async () => {
  const broken = await oldSite(() => assert.fail("the scan is broken"));
  await assert.rejects(broken.users.sweep(), /the scan is broken/);

  const { collection, database, namespace } = await oldSite();
  const claim = { database: unique("us"), owner: "other", names: [`${namespace}:judy`] };
  await client.claims.claim(unique("c"), claim);
  const store = mongodb(collection);
  /** Returns the number of scans. The first begins once each sweep has read the stored result. */
  async function scansOf(sweeps) {
    const haveRead = Array.from({ length: sweeps }, () => Promise.withResolvers());
    let scans = 0;
    async function* scan(...given) {
      await Promise.all(haveRead.map(({ promise }) => promise));
      scans++;
      yield* store.scan(...given);
    }
    function sweep({ resolve }) {
      async function get(key) {
        const value = await store.positions.get(key);
        if (key.startsWith("checked.")) resolve();
        return value;
      }
      const own = { ...store, scan, positions: { ...store.positions, get } };
      return new UniqueNames({
        client,
        store: own,
        database,
        fields: { username: namespace },
      }).sweep();
    }
    await Promise.all(haveRead.map(sweep));
    return scans;
  }
  assert.equal(await scansOf(3), await scansOf(1));
});

test("a sweep fails for a document whose name is recorded under another label", async () => {
  const { namespace, fails } = await oldSite();
  await client.databases.adopt([{ name: `${namespace}:judy`, owner: "j" }], {
    database: unique("eu"),
  });
  await fails();
});

test("sweeps check again while the name of an old document is undecided", async () => {
  const { namespace, passes, fails } = await oldSite();
  const database = unique("us");
  await client.claims.claim("c", { database, owner: "other", names: [`${namespace}:judy`] });
  await passes();
  await client.claims.settle(database, { rolledBack: ["c"] });
  await fails();
});

test("a taken name neither fails sweeps nor makes them read again", async () => {
  const { namespace, passes } = await oldSite();
  await client.register(`${namespace}:judy`, { owner: "other" });
  assert.deepEqual([await passes(), await passes()], [true, false]);
});

test("a lacking name hides no damaged document", async () => {
  const { collection, users, fails } = await oldSite();
  await collection.insertOne({ _id: "l", username: ["a", "list"] });
  await thrown(users.sweep(), "DocumentsSkipped");
  await fails();
});
