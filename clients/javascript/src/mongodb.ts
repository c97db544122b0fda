/** The store for MongoDB. It needs the package `mongodb`, which has `collection.db` since 6.20. */

import type { Collection, Document, ObjectId, UUID } from "mongodb";
import { ConfigError, InconsistentStore, WrongCollection } from "./errors.js";
import { keyOf, soleMatch } from "./keys.js";
import { type Key, SIGN_UP, STAMP, type Store } from "./store.js";
import { checkKeys } from "./transport.js";
import { COPY, checkIndex, SEAL, setRules } from "./validator.js";

export { COPY, STAMP };

/** The filter for the documents whose sign-up has ended. Add it to your queries. */
export const FINISHED = { [STAMP]: { $not: new RegExp(`^${SIGN_UP}`) } };
// Any other stamp begins with a hexadecimal digit. A partial index cannot use a regular expression.
const UNFINISHED = { [STAMP]: { $gte: SIGN_UP } };
/** The keys and options of the index with which a sweep finds the sign-ups that have not ended. */
export const UNFINISHED_INDEX: [Record<string, 1>, Document] = [
  { [STAMP]: 1 },
  { name: "namestore_unfinished", partialFilterExpression: UNFINISHED },
];

const DUPLICATE_KEY = 11000;
// Without a majority, a linearizable read and a write would wait for ever.
const TIMEOUT_MS = 10_000;
// With `promoteBuffers`, a UUID would arrive as bytes, which are another key.
const PRIMARY = { readPreference: "primary", promoteBuffers: false } as const;
const READ = { ...PRIMARY, readConcern: { level: "linearizable" }, maxTimeMS: TIMEOUT_MS } as const;
// Small batches, because the server closes a cursor that is idle for ten minutes.
const SCAN = { ...PRIMARY, readConcern: "majority", sort: { _id: 1 }, batchSize: 1000 } as const;
const WRITE = { writeConcern: { w: "majority", journal: true, wtimeoutMS: TIMEOUT_MS } } as const;

export interface MongoStore extends Store {
  /** Returns what `update` sends to MongoDB, for a `write` that adds to it. */
  updateOf(...change: Parameters<Store["update"]>): {
    filter: Document;
    update: { $set: Document; $unset: Document };
    options: typeof WRITE;
  };
}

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
): MongoStore {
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
  const state = collection.db.collection<{ _id: string; value: string | null }>("namestore_state");
  let bson: Bson | undefined;
  const known = () => {
    if (bson) return bson;
    throw new ConfigError("call origin() of the store first");
  };

  const updateOf: MongoStore["updateOf"] = (key, stamp, values) => {
    const update = { $set: {} as Document, $unset: {} as Document };
    for (const [path, value] of Object.entries(values)) {
      const operator = value === null ? update.$unset : update.$set;
      operator[path] = operator[`${COPY}.${path}`] = value ?? "";
      update.$set[`${COPY}._id`] = key._id;
      update.$set[`${COPY}.${SEAL}`] = known().seal;
    }
    return { filter: where(key, stamp), update, options: WRITE };
  };

  const store: MongoStore = {
    updateOf,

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
      const { uuid } = await describe(collection);
      bson = bsonOf(hello.topologyVersion.processId, uuid);
      const digits = uuid.toHexString(false);
      return {
        text: `mongodb/${hello.setName ?? ""}/${digits}/${keyFields.join()}`,
        key: keyFields,
      };
    },

    async read(key, fields) {
      const found = collection.find(key, { ...READ, projection: only(fields ?? []), limit: 2 });
      return soleMatch(key, await found.toArray());
    },

    async insert(document) {
      if (!bson) await store.origin();
      const complete = { ...document, _id: (document._id ?? new (known().ObjectId)()) as ObjectId };
      keyOf(keyFields, complete); // MongoDB would accept a document without its shard key
      await describe(collection); // an insert would create a collection that was dropped or renamed
      const copy = { _id: complete._id, [STAMP]: document[STAMP], [SEAL]: known().seal };
      try {
        await collection.insertOne({ ...complete, [COPY]: copy }, WRITE);
        return complete;
      } catch (error) {
        const { code, keyPattern } = Object(error);
        if (code === DUPLICATE_KEY && keyPattern?._id && document._id) return null;
        throw error;
      }
    },

    async update(key, stamp, values) {
      if (!bson) await store.origin();
      const { filter, update, options } = updateOf(key, stamp, values);
      return (await collection.updateOne(filter, update, options)).matchedCount > 0;
    },

    delete: async (key, stamp) =>
      (await collection.deleteOne(where(key, stamp), WRITE)).deletedCount > 0,

    scan: (fields) => collection.find({}, { ...SCAN, projection: only(fields) }),

    unfinished: (fields) => collection.find(UNFINISHED, { ...PRIMARY, projection: only(fields) }),

    async checkOptional(paths) {
      for await (const index of collection.listIndexes(PRIMARY)) checkIndex(index, paths);
    },

    async protect(fields) {
      const { options: present } = await describe(collection);
      await setRules(collection, fields, { present, seal: known().seal, write: WRITE });
      if (fields) await collection.createIndex(...UNFINISHED_INDEX);
    },

    positions: {
      get: async (_id) => (await state.findOne({ _id }, PRIMARY))?.value ?? null,

      async move(_id, before, value) {
        const options = { ...WRITE, upsert: before === null };
        try {
          await state.updateOne({ _id, value: before }, { $set: { value } }, options);
        } catch (error) {
          if (Object(error).code !== DUPLICATE_KEY) throw error; // another sweep was faster
        }
      },
    },

    decode: (type, text) => new (known()[type === "oid" ? "ObjectId" : "UUID"])(text),
  };
  return store;
}

interface Bson {
  ObjectId: typeof ObjectId;
  UUID: typeof UUID;
  seal: Document;
}

/**
 * Takes the classes from values that the collection's driver has returned. An import could find
 * another version of the driver, whose values this one refuses.
 */
function bsonOf(id: ObjectId, uuid: UUID): Bson {
  const base = Object.getPrototypeOf(id.constructor.prototype); // BSONValue
  const symbol = Object.create(base, { _bsontype: { value: "BSONSymbol" }, value: { value: "" } });
  return { ObjectId: id.constructor, UUID: uuid.constructor, seal: { symbol } } as unknown as Bson;
}

/** Returns the collection's UUID and options, or throws `WrongCollection`. */
async function describe({ db, collectionName: name, namespace }: Collection) {
  const exact = { promoteValues: false, bsonRegExp: true }; // `protect` writes the validator back
  const listing = await db.command(
    { listCollections: 1, filter: { name } },
    { ...PRIMARY, ...exact },
  );
  const [found] = listing.cursor.firstBatch;
  if (!found?.info?.uuid) {
    throw new WrongCollection(
      `the collection ${namespace} does not exist; check its name, or create it first`,
    );
  }
  return { uuid: found.info.uuid as UUID, options: found.options as Document };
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
