/**
 * The store for MongoDB. It needs the package `mongodb`, which has `collection.db` since 6.20.
 *
 * Provisional: a minor release may change this module; see docs/public-api.md.
 *
 * It has the operations from which stamps.ts builds the protocol; store.ts describes each one.
 *
 * - A `stamp` is the field with the claim ids of a document's last change. An update or a deletion
 *   works only if the stamp is still the one that the caller has read.
 * - A `lock` is the open transaction of a sign-up; see locks.ts.
 * - Each write of a name also writes a *copy* of it, the `_id` and a *seal* into the field `COPY`.
 *   The rules in validator.ts demand these, and so refuse all other writers. A copy needs the
 *   collection's *secret*, which the store learns before each sign-up and each change.
 * - The *origin* is a text that tells the collection from any other, and from a restored dump.
 */

import type { ClientSession, Collection, Document, ObjectId, UUID } from "mongodb";
import { COPY, copyOf, SEAL } from "./copies.js";
import { ConfigError, InconsistentStore, WrongCollection } from "./errors.js";
import { withValue } from "./fields.js";
import { soleMatch } from "./keys.js";
import {
  createCollection,
  isTransient,
  LOCKS_IN_MEMORY,
  locksIn,
  TIMEOUT_MS,
  WRITE,
} from "./locks.js";
import { type Key, type Lock, STAMP, type Store, type StoredField } from "./store.js";
import { checkKeys } from "./transport.js";
import {
  checkIndex,
  type Described,
  protectedFields,
  renewCopies,
  secretForWrites,
  setRules,
} from "./validator.js";

export { COPY, STAMP };

const STATE = "namestore_state";
const DUPLICATE_KEY = 11000;
// With `promoteBuffers`, a UUID would arrive as bytes, which are another key.
const PRIMARY = { readPreference: "primary", promoteBuffers: false } as const;
const READ = { ...PRIMARY, readConcern: { level: "linearizable" }, maxTimeMS: TIMEOUT_MS } as const;
// Small batches, because the server closes a cursor that is idle for ten minutes.
const SCAN = { ...PRIMARY, readConcern: "majority", batchSize: 1000 } as const;

export interface MongoStore extends Store {
  /** Returns what `update` sends to MongoDB, for a `write` that adds to it. */
  updateOf(
    key: Key,
    stamp: string | null,
    values: Document,
    lock?: Lock,
  ): {
    filter: Document;
    update: { $set: Document; $unset: Document };
    options: typeof WRITE | { session: ClientSession };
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
  const withStamp = (key: Key, stamp: string | null) => ({ ...key, [STAMP]: stamp });
  const positions = () => collection.db.collection<{ _id: string; value: string | null }>(STATE);
  const fieldLists = () => collection.db.collection<{ _id: string; value: StoredField[] }>(STATE);
  const ownFields = { _id: `fields.${collection.collectionName}` };
  let isForTests = false;
  let lastOrigin = "";
  let storedLocks = locksIn(() => collection.db);
  const locks = () => (isForTests ? LOCKS_IN_MEMORY : storedLocks);
  let bson: Bson | undefined; // from the first answer to `origin`
  const knownBson = () => {
    if (bson) return bson;
    throw new ConfigError("call origin() of the store first");
  };

  let secret: string | null = null;
  const learnSecret = (described: Described) => {
    secret = secretForWrites(described);
    return described;
  };

  const updateOf: MongoStore["updateOf"] = (key, stamp, values, lock) => {
    const update = { $set: {} as Document, $unset: {} as Document };
    for (const [path, value] of Object.entries(values)) {
      const operator = value === null ? update.$unset : update.$set; // $unset ignores its ""
      operator[path] = value ?? "";
      operator[`${COPY}.${path}`] = copyOf(value, secret) ?? "";
      update.$set[`${COPY}._id`] = copyOf(key._id, secret);
      update.$set[`${COPY}.${SEAL}`] = knownBson().seal;
    }
    const session = lock?.session as ClientSession | undefined;
    return { filter: withStamp(key, stamp), update, options: session ? { session } : WRITE };
  };

  const store: MongoStore = {
    updateOf,

    async origin() {
      const hello = await collection.db.command({ hello: 1 }, PRIMARY);
      const isSharded = hello.msg === "isdbgrid";
      if (!hello.setName && !isSharded && !isForTests) {
        throw new InconsistentStore(
          "MongoDB runs as a standalone server, which has no linearizable reads; run it as a " +
            "replica set, which can have one member. In tests, you can use a TestRegistry",
        );
      }
      if (!hello.isWritablePrimary) {
        throw new InconsistentStore(
          "this MongoDB server is not the primary; connect without directConnection",
        );
      }
      if (isSharded) await checkShardKey(collection, keyFields);
      if (isForTests) await createCollection(collection.db, collection.collectionName);
      const { uuid } = learnSecret(await describe(collection));
      // Any ObjectId would do, and `hello` always has this one.
      bson = bsonOf(hello.topologyVersion.processId, uuid);
      const digits = uuid.toHexString(false);
      // A sharded cluster has no `setName`. Other key fields would give documents other owners.
      const text = `mongodb/${hello.setName ?? ""}/${digits}/${keyFields.join()}`;
      // If the whole database was dropped, the collection of the locks must be created again.
      if (text !== lastOrigin) storedLocks = locksIn(() => collection.db);
      lastOrigin = text;
      return { text, key: keyFields };
    },

    async read(key, fields) {
      const how = isForTests ? PRIMARY : READ;
      const found = collection.find(key, {
        ...how,
        projection: projectionOf(fields ?? []),
        limit: 2,
      });
      return soleMatch(key, await found.toArray());
    },

    async insert(document, guarded = {}, lock) {
      if (!bson) await store.origin();
      // The new document needs the same copies as an update of these values would write.
      const { update, options } = updateOf(
        document,
        null,
        { ...guarded, [STAMP]: document[STAMP] ?? null },
        lock,
      );
      let complete = document;
      for (const [path, value] of Object.entries(update.$set)) {
        complete = withValue(complete, path, value);
      }
      try {
        await collection.insertOne(complete, options);
        return document;
      } catch (error) {
        const { code, keyPattern } = Object(error);
        if (code === DUPLICATE_KEY && keyPattern?._id) return null;
        throw error; // perhaps for another unique index of the application
      }
    },

    async readSecret() {
      learnSecret(await describe(collection));
    },

    async update(key, stamp, values) {
      if (!bson) await store.origin();
      const { filter, update, options } = updateOf(key, stamp, values);
      return (await collection.updateOne(filter, update, options)).matchedCount > 0;
    },

    delete: async (key, stamp) =>
      (await collection.deleteOne(withStamp(key, stamp), WRITE)).deletedCount > 0,

    scan: (fields) => collection.find({}, { ...SCAN, projection: projectionOf(fields) }),

    transactions: {
      async hasOrigin(text) {
        const found = await listed(collection);
        if (found) learnSecret(found);
        return found !== undefined && text.includes(found.uuid.toHexString(false));
      },
      withKey: (document) => ({ ...document, _id: document._id ?? new (knownBson().ObjectId)() }),
      lock: (ids) => locks().lock(ids),
      hasEnded: (id) => locks().hasEnded(id),
      isTransient,
    },

    useForTests() {
      isForTests = true;
    },

    expires: async () =>
      (await collection.listIndexes(PRIMARY).toArray()).some(
        (each) => "expireAfterSeconds" in each,
      ),

    async check(paths) {
      if ((await describe(collection)).options.capped) {
        throw new ConfigError(
          `${collection.namespace} is capped, so it has no transactions; use an ordinary collection`,
        );
      }
      for await (const index of collection.listIndexes(PRIMARY)) checkIndex(index, paths);
    },

    async protect(fields) {
      const described = await describe(collection);
      await setRules(collection, fields, { described, seal: knownBson().seal, write: WRITE });
      await store.renewCopies();
      return secretForWrites(described) === null;
    },

    async renewCopies() {
      const described = await describe(collection);
      await renewCopies(collection, { described, seal: knownBson().seal, write: WRITE });
    },

    positions: {
      get: async (_id) => (await positions().findOne({ _id }, PRIMARY))?.value ?? null,

      async move(_id, before, value) {
        const options = { ...WRITE, upsert: before === null };
        try {
          await positions().updateOne({ _id, value: before }, { $set: { value } }, options);
        } catch (error) {
          if (Object(error).code !== DUPLICATE_KEY) throw error; // another sweep was faster
        }
      },
    },

    fields: {
      stored: async () => (await fieldLists().findOne(ownFields, PRIMARY))?.value ?? [],

      async add(fields) {
        const change = { $addToSet: { value: { $each: [...fields] } } };
        await fieldLists().updateOne(ownFields, change, { ...WRITE, upsert: true });
      },

      async forget(label) {
        await fieldLists().updateOne(ownFields, { $pull: { value: { label } } }, WRITE);
      },

      protectedPaths: async () =>
        protectedFields(await describe(collection)).map(({ path }) => path),
    },

    decode: (type, text) => new (knownBson()[type === "oid" ? "ObjectId" : "UUID"])(text),
  };
  return store;
}

interface Bson {
  ObjectId: typeof ObjectId;
  UUID: typeof UUID;
  seal: Document;
}

/**
 * Returns the driver's classes for keys, and the seal: an empty value of BSON's type symbol.
 *
 * It takes the classes from values that the collection's driver has returned. An import could find
 * another version of the driver, whose values this one refuses.
 */
function bsonOf(id: ObjectId, uuid: UUID): Bson {
  const base = Object.getPrototypeOf(id.constructor.prototype); // BSONValue
  const symbol = Object.create(base, { _bsontype: { value: "BSONSymbol" }, value: { value: "" } });
  return { ObjectId: id.constructor, UUID: uuid.constructor, seal: { symbol } } as unknown as Bson;
}

/** Returns the collection's UUID and options, or throws `WrongCollection`. */
async function describe(collection: Collection) {
  const found = await listed(collection);
  if (found) return found;
  throw new WrongCollection(
    `the collection ${collection.namespace} does not exist; check its name, or create it first`,
  );
}

/** Like `describe`, but returns undefined if there is no such collection. */
async function listed({ db, collectionName: name }: Collection) {
  // `protect` writes the validator back, so its numbers and patterns must keep their BSON types.
  const exact = { promoteValues: false, bsonRegExp: true };
  const listing = await db.command(
    { listCollections: 1, filter: { name } },
    { ...PRIMARY, ...exact },
  );
  const [found] = listing.cursor.firstBatch;
  if (!found?.info?.uuid) return undefined; // a view is listed, but has no UUID
  return { uuid: found.info.uuid as UUID, options: found.options as Document };
}

/** Refuses a key without the shard key: two shards could each have a document for it. */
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

function projectionOf(fields: readonly string[]): Document {
  return Object.fromEntries(fields.map((field) => [field, 1]));
}
