// Reconciling asks the registry only about the documents that differ from its list of names.
// tests/contrib/javascript/test_reconcile.py runs this file.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { MongoClient } from "mongodb";
import { Client, UniqueNames } from "namestore";
import { mongodb } from "namestore/mongodb";
import { Listing } from "../dist/listing.js";
import { Tally } from "../dist/summaries.js";
import { unique } from "./support.mjs";

const NAMES = ["ann", "bob", "cid"];

const mongo = new MongoClient(process.env.MONGODB_URL);
after(() => mongo.close());
console.warn = () => {}; // the namespaces have no policy

/** Returns a site with a document for each name. `calls` notes its lists and the names it sends. */
async function site(names, namespace = unique("u")) {
  const calls = [];
  function noting(url, init) {
    if (url.includes("/v1/names?")) calls.push("list");
    if (url.includes(":adopt"))
      calls.push(...NAMES.filter((name) => init.body.includes(`:${name}"`)));
    return fetch(url, init);
  }
  const options = { fetch: noting, timeoutMs: 60_000, waitForSettle: true };
  const client = new Client(process.env.NAMESTORE_URL, options);
  const collection = await mongo.db(unique("test_")).createCollection("users");
  const [store, fields] = [mongodb(collection), { username: namespace }];
  const users = new UniqueNames({ client, store, database: unique("db"), fields });
  for (const name of names) await users.create({ _id: name, username: name });
  async function differences() {
    const found = [];
    calls.length = 0;
    await users.reconcile({ onDifference: ({ kind, owner }) => found.push(`${kind} ${owner}`) });
    return found;
  }
  return { collection, users, calls, differences };
}

test("reconciling lists matching names once, and sends none of them", async () => {
  const { users, calls, differences } = await site(NAMES);
  assert.deepEqual(await differences(), []);
  assert.deepEqual(calls, ["list"]);
  const { rows, matching } = (await users.reconcile({ fix: true })).username;
  assert.deepEqual([rows, matching, calls], [3, 3, ["list", "list"]]);
});

test("a listed name does not match the document of another owner", async () => {
  const { collection, differences } = await site(NAMES);
  await collection.updateOne({ _id: "ann" }, { $set: { username: "bob" } });
  assert.deepEqual(await differences(), ["shared ann", "without a row ann"]);
});

test("names beyond the memory of the listing are compared, too", async (t) => {
  const { collection, calls, differences } = await site(NAMES);
  t.mock.getter(Listing.prototype, "isFull", () => true);
  assert.deepEqual(await differences(), []);
  assert.deepEqual(calls, ["list", "ann", "bob", "cid", "ann", "bob", "cid"]);
  await collection.updateOne({ _id: "bob" }, { $set: { username: "rob" } });
  assert.deepEqual(await differences(), ["missing bob", "without a row bob"]);
});

test("equal hashes hide no missing name", async (t) => {
  const [listed, missing] = ["0a26980b", "509b33bf"];
  const tally = new Tally();
  tally.add(`twins:${listed}`, "1", -1);
  tally.add(`twins:${missing}`, "1", 1);
  assert.ok(tally.isEmpty(), "the two names must have equal hashes");

  const { collection, users } = await site([], "twins");
  await users.create({ _id: "1", username: listed });
  await collection.updateOne({ _id: "1" }, { $set: { username: missing } });
  for (const isFull of [false, true]) {
    t.mock.getter(Listing.prototype, "isFull", () => isFull);
    const { matching, groups } = (await users.reconcile()).username;
    assert.deepEqual([matching, groups[0].kind], [0, "missing"]);
    t.mock.restoreAll();
  }
});
