// Owners and identities are those of every other language: see design/documents.json.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { Binary, Decimal128, Double, Long, ObjectId, UUID } from "mongodb";
import { Collection } from "../dist/collection.js";
import { copyOf } from "../dist/copies.js";
import { keyOf, ownerOf } from "../dist/keys.js";

const file = new URL("../../../design/documents.json", import.meta.url);
const examples = JSON.parse(readFileSync(file));
const store = { decode: (type, text) => TYPES[type](text) };
const TYPES = {
  string: String,
  int: BigInt,
  oid: (text) => new ObjectId(text),
  uuid: (text) => new UUID(text),
  bytes: (text) => Buffer.from(text, "hex"),
};

test("a key has the documented owner, and the owner leads back to it", () => {
  for (const { key, owner } of examples.owners) {
    const values = key.flatMap(Object.entries).map(([type, text]) => TYPES[type](text));
    assert.equal(ownerOf({ ...values }), owner);
    assert.equal(ownerOf(keyOf(owner, Object.keys(values), store)), owner);
  }
  for (const owner of examples.not_owners) {
    for (const fields of [["a"], ["a", "b"]]) assert.equal(keyOf(owner, fields, store), undefined);
  }
});

test("all types of a whole number have one owner, and other values have none", () => {
  for (const id of [17, 17n, new Long(17), new Double(17), new Decimal128("17.0")]) {
    assert.equal(ownerOf({ id }), "int:17");
  }
  const forged = { _bsontype: "ObjectId", $ne: null };
  const md5 = new Binary(new Uint8Array(16), 5);
  for (const id of [
    "",
    "\ud800",
    "x".repeat(257),
    1.5,
    2 ** 53,
    2n ** 63n,
    null,
    true,
    forged,
    md5,
    new Date(),
  ]) {
    assert.throws(() => ownerOf({ id }), { name: "InvalidRequest" });
  }
});

test("an origin has the documented identity", async () => {
  for (const { origin: text, identity } of examples.identities) {
    const collection = new Collection({ origin: async () => ({ text, key: [] }) }, [], []);
    assert.equal((await collection.identify()).identity, identity);
  }
});

test("a name has the documented hash", () => {
  for (const { text, hash } of examples.hashes) assert.equal(copyOf(text, null), BigInt(hash));
});
