/** The store for MongoDB. It needs the package `mongodb`, which has `collection.db` since 6.20. */

import { type Collection, type Document, ObjectId, UUID } from "mongodb";
import { ConfigError, InconsistentStore, WrongCollection } from "./errors.js";
import { keyOf, soleMatch } from "./keys.js";
import { type Key, STAMP, type Store } from "./store.js";
import { checkKeys } from "./transport.js";

const DUPLICATE_KEY = 11000;
// Without a majority, a linearizable read and a write would wait for ever.
const TIMEOUT_MS = 10_000;
// With `promoteBuffers`, a UUID would arrive as bytes, which are another key.
const PRIMARY = { readPreference: "primary", promoteBuffers: false } as const;
const READ = { ...PRIMARY, readConcern: { level: "linearizable" }, maxTimeMS: TIMEOUT_MS } as const;
const WRITE = { writeConcern: { w: "majority", journal: true, wtimeoutMS: TIMEOUT_MS } } as const;

/**
 * Returns the store for a collection of a replica set or a sharded cluster. It must exist.
 *
 * The store sets the read and write concerns itself, whatever the client's are.
 *
 * @param options `key` has the fields of the shard key, and then `_id`. Default: `["_id"]`. All
 *   programs must give the same list.
 * @throws {ConfigError} An argument is invalid.
 */
export function mongodb<Schema extends Document>(
  given: Collection<Schema>,
  options: { key?: readonly string[] } = {},
): Store {
  checkKeys(options, ["key"], ConfigError);
  const { key: keyFields = ["_id"] } = options;
  const collection = given as unknown as Collection;
  if (!collection?.db?.command) {
    throw new ConfigError(
      "give db.collection(name) of the package mongodb, 6.20 or newer; with Mongoose, db is " +
        "mongoose.connection.db",
    );
  }
  const isPlain = (field: string) => /^[^.$,]+$/.test(field);
  if (!Array.isArray(keyFields) || !keyFields.includes("_id") || !keyFields.every(isPlain)) {
    const message = 'key must list fields that are not nested, with _id, such as ["region", "_id"]';
    throw new ConfigError(message, { field: "key" });
  }
  const where = (key: Key, stamp: string | null) => ({ ...key, [STAMP]: stamp });

  return {
    async origin() {
      const hello = await collection.db.command({ hello: 1 }, PRIMARY);
      if (!hello.setName && hello.msg !== "isdbgrid") {
        throw new InconsistentStore(
          "MongoDB runs as a standalone server, which has no linearizable reads; run it as a " +
            "replica set, which can have one member",
        );
      }
      if (!hello.isWritablePrimary) {
        throw new InconsistentStore(
          "this MongoDB server is not the primary; connect without directConnection",
        );
      }
      if (!hello.setName) await checkShardKey(collection, keyFields);
      const uuid = await uuidOf(collection);
      return { text: `mongodb/${hello.setName ?? ""}/${uuid}/${keyFields.join()}`, key: keyFields };
    },

    async read(key, fields) {
      const found = collection.find(key, { ...READ, projection: only(fields), limit: 2 });
      return soleMatch(key, await found.toArray());
    },

    async insert(document) {
      const complete = { ...document, _id: (document._id ?? new ObjectId()) as ObjectId };
      keyOf(keyFields, complete); // MongoDB would accept a document without its shard key
      await uuidOf(collection); // an insert would create a collection that was dropped or renamed
      try {
        await collection.insertOne(complete, WRITE);
        return complete;
      } catch (error) {
        const { code, keyPattern } = Object(error);
        if (code === DUPLICATE_KEY && keyPattern?._id && document._id) return null;
        throw error;
      }
    },

    async update(key, stamp, values) {
      const entries = Object.entries(values);
      const $set = Object.fromEntries(entries.filter(([, value]) => value !== null));
      const $unset = Object.fromEntries(entries.filter(([, value]) => value === null));
      const result = await collection.updateOne(where(key, stamp), { $set, $unset }, WRITE);
      return result.matchedCount > 0;
    },

    delete: async (key, stamp) =>
      (await collection.deleteOne(where(key, stamp), WRITE)).deletedCount > 0,

    scan: (fields) =>
      collection.find({}, { ...PRIMARY, readConcern: "majority", projection: only(fields) }),

    decode: (type, text) => (type === "oid" ? new ObjectId(text) : new UUID(text)),
  };
}

/** Returns the collection's UUID in hexadecimal digits, or throws `WrongCollection`. */
async function uuidOf({ db, collectionName: name, namespace }: Collection): Promise<string> {
  const found = await db.listCollections({ name }, { ...PRIMARY, nameOnly: false }).next();
  if (!found?.info?.uuid) {
    throw new WrongCollection(
      `the collection ${namespace} does not exist; check its name, or create it first`,
    );
  }
  return found.info.uuid.toString("hex").replaceAll("-", "");
}

/** Without the shard key, two shards can have a document for one key. */
async function checkShardKey({ db, namespace }: Collection, fields: readonly string[]) {
  const sharded = db.client.db("config").collection<{ _id: string; key: Document }>("collections");
  // Most applications may not read the configuration.
  const found = await sharded.findOne({ _id: namespace }, PRIMARY).catch(() => null);
  const shardKey = Object.keys(found?.key ?? {});
  if (shardKey.every((field) => fields.includes(field))) return;
  const key = JSON.stringify([...new Set([...shardKey, "_id"])]);
  throw new ConfigError(`the key lacks a field of the shard key; set key: ${key}`, {
    field: "key",
  });
}

function only(fields: readonly string[]): Document {
  return Object.fromEntries(fields.map((field) => [field, 1]));
}
