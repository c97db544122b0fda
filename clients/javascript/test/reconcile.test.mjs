// Names that reconciling must keep, although it finds no document with them in its field.
// tests/contrib/javascript/test_reconcile.py runs this file.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { MongoClient } from "mongodb";
import { Client, UniqueNames } from "namestore";
import { mongodb } from "namestore/mongodb";
import { unique } from "./support.mjs";

const client = new Client(process.env.NAMESTORE_URL, { timeoutMs: 60_000, waitForSettle: true });
const mongo = new MongoClient(process.env.MONGODB_URL);
after(() => mongo.close());
console.warn = () => {};

/** Returns a new collection, whose kinds of documents share one label and one namespace. */
async function site(scope) {
  const [database, namespace] = [unique("db"), unique("u")];
  const collection = await mongo.db(unique("test_")).createCollection("accounts");
  const field = scope ? { namespace, scope } : namespace;
  const kind = (path) =>
    new UniqueNames({ client, store: mongodb(collection), database, fields: { [path]: field } });
  async function held() {
    const owners = {};
    for await (const record of client.list(`${namespace}:`)) {
      owners[record.name.split(/[:/]/).at(-1)] = [record, ...record.sharedWith].map((r) => r.owner);
    }
    return owners;
  }
  return { collection, database, namespace, kind, held };
}

for (const [path, team, scope] of [
  ["slug", { slug: "acme" }],
  ["team.slug", { team: { slug: "acme" } }, "site"],
]) {
  test(`reconciling the users keeps the name in a team's ${path}`, async () => {
    const { collection, kind, held } = await site(scope);
    const users = kind("username");
    await kind(path).create({ _id: "team", site: "x", ...team });
    for (const name of ["alice", "deleted", "renamed", "emptied"]) {
      await users.create({ _id: name, site: "x", username: name });
    }
    await collection.deleteOne({ _id: "deleted" });
    await collection.updateOne({ _id: "renamed" }, { $set: { username: "new", was: "renamed" } });
    await collection.updateOne({ _id: "emptied" }, { $unset: { username: "" } });

    const problems = [];
    const onDifference = ({ owner, problem }) => problem && problems.push(`${owner}: ${problem}`);
    await users.reconcile({ fix: true, release: true, onDifference });
    assert.match(problems.join("\n"), /^team: .* its own label\.$/);
    assert.deepEqual(await held(), { acme: ["team"], alice: ["alice"], new: ["renamed"] });
  });
}

for (const holder of ["seeded", "stranger"]) {
  test(`reconciling keeps the stand-in of a third copy, if ${holder} holds the name`, async () => {
    const { collection, database, namespace, kind, held } = await site();
    const users = kind("username");
    await users.create({ _id: "ann", username: "ann" });
    await collection.insertOne({ _id: "seeded", username: "admin" });
    const standIn = `namestore.copy.${database}`;
    const adopt = (owner, database, identity) =>
      client.databases.adopt([{ name: `${namespace}:admin`, owner }], { database, identity });
    await adopt(holder, "us");
    if (holder === "stranger") for (const label of ["us", "jp"]) await adopt("seeded", label);
    await adopt(standIn, database, await users.identity());

    await users.reconcile({ fix: true, release: true });
    assert.ok((await held()).admin.includes(standIn));
  });
}
