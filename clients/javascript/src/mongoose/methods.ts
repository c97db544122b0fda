/**
 * Replaces the writing methods of Mongoose's collection, so that none bypasses the registry.
 *
 * | call                                    | what happens                                     |
 * |-----------------------------------------|--------------------------------------------------|
 * | an update that changes no name or scope | the original method makes it                     |
 * | any other update, an insert, a deletion | the `Writer` makes it, one document at a time    |
 * | an upsert                               | an update and, if nothing matches, an insert     |
 * | `replaceOne`; a name in `updateMany`    | refused                                          |
 *
 * Each method returns what the driver would have returned.
 */

import type { Document } from "mongodb";
import { DocumentBusy, InvalidRequest } from "../errors.js";
import { inTurn } from "./bulk.js";
import { namesIn, type Update } from "./updates.js";
import { DUPLICATE_KEY, type Send, type Writer } from "./writer.js";

// biome-ignore lint/suspicious/noExplicitAny: the driver's methods have many signatures
type Method = (...given: any[]) => unknown;

// How long an upsert waits for another sign-up. That writer may be dead.
const WAIT_MS_MAX = 5000;
const NOT_UPDATED = {
  acknowledged: true,
  matchedCount: 0,
  modifiedCount: 0,
  upsertedCount: 0,
  upsertedId: null,
};

type Methods = Record<string, Method>;

/** Replaces the methods of a collection. `writer` returns its `Writer`, which can change. */
export function intercept(collection: object, writer: () => Writer): void {
  const methods = collection as Methods;
  interceptInserts(methods, writer);
  for (const name of ["updateOne", "updateMany", "findOneAndUpdate"] as const) {
    interceptUpdate(methods, name, writer);
  }
  for (const name of ["deleteOne", "deleteMany", "findOneAndDelete"] as const) {
    interceptDeletion(methods, name, writer);
  }
  for (const name of ["replaceOne", "findOneAndReplace"]) {
    replace(methods, name, async () =>
      refuse(name, "replace a document", "use overwrite and save"),
    );
  }
  interceptBulkWrite(methods, writer);
}

/**
 * Replaces one method. The replacement gets the original method before the caller's arguments.
 *
 * Until Mongoose is connected, the original method only queues a call. Mongoose later repeats that
 * call through the replacement, perhaps with more arguments. So a replacement must pass further
 * arguments on, and must accept a call that it has already changed.
 */
function replace(
  methods: Methods,
  name: string,
  replacement: (original: Method, ...given: never[]) => unknown,
): void {
  const original = (methods[name] as Method).bind(methods);
  methods[name] = (...given) => replacement(original, ...(given as never[]));
}

function interceptInserts(methods: Methods, writer: () => Writer): void {
  replace(methods, "insertOne", (_, document: Document, options: Document = {}) =>
    writer().insert(document, options),
  );
  replace(methods, "insertMany", async (_, documents: Document[], options: Document = {}) => {
    const writes = documents.map((op) => ({ op, run: () => writer().insert(op, options) }));
    const { insertedCount, insertedIds } = await inTurn(writes, options, writer().mongoose);
    return { acknowledged: true, insertedCount, insertedIds };
  });
}

/**
 * Replaces an updating method. An upsert is split in two, because a new document needs a sign-up
 * even if the update has no name: first an update without `upsert`, and then perhaps an insert.
 */
function interceptUpdate(
  methods: Methods,
  name: "updateOne" | "updateMany" | "findOneAndUpdate",
  writer: () => Writer,
): void {
  const forOneDocument = name === "updateMany" ? "updateOne" : name;
  const sendUpsert: Send = (driver, { filter, update, options }) =>
    driver[forOneDocument](filter, update, options);
  const sendUpdate: Send = async (driver, call) =>
    ifMatched(name, call.options, await sendUpsert(driver, call));
  replace(
    methods,
    name,
    async (original, filter: Document, update: Document, options: Document = {}, ...rest) => {
      const names = checkedNamesIn(name, update, writer());
      if (options.explain || !(names || options.upsert)) {
        return original(filter, update, options, ...rest);
      }
      const withoutUpsert: Document = { ...options, upsert: false };
      // Without an acknowledgement, an upsert would not learn that its document exists.
      if ((options.writeConcern?.w ?? options.w) === 0) withoutUpsert.writeConcern = { w: 1 };
      const updateExisting = async () =>
        names
          ? writer().update(filter, update, withoutUpsert, names, sendUpdate)
          : ifMatched(name, withoutUpsert, await original(filter, update, withoutUpsert));
      const result = await updateExisting();
      if (result) return result;
      if (!options.upsert) return name === "updateOne" ? { ...NOT_UPDATED } : notFound(options);
      const insertNew = () => writer().upsert(filter, update, options, sendUpsert);
      return insertOrUpdate(insertNew, updateExisting);
    },
  );
}

function interceptDeletion(
  methods: Methods,
  name: "deleteOne" | "deleteMany" | "findOneAndDelete",
  writer: () => Writer,
): void {
  const forOneDocument = name === "deleteMany" ? "deleteOne" : name;
  const send: Send = async (driver, { filter, options }) =>
    ifMatched(forOneDocument, options, await (driver[forOneDocument] as Method)(filter, options));
  replace(
    methods,
    name,
    async (original, filter: Document = {}, options: Document = {}, ...rest) => {
      if (options.explain) return original(filter, options, ...rest); // it deletes nothing
      if (name === "deleteMany") return deleted(await writer().deleteAll(filter, options, send));
      const result = await writer().delete(filter, options, send);
      return result ?? (name === "deleteOne" ? deleted(0) : notFound(options));
    },
  );
}

/** If any operation of a `bulkWrite` needs the writer, all go through the methods above. */
function interceptBulkWrite(methods: Methods, writer: () => Writer): void {
  const needsWriter = ([name, op]: [string, Document]) => {
    if (["insertOne", "deleteOne", "deleteMany"].includes(name)) return true;
    if (name === "updateOne" || name === "updateMany") {
      return checkedNamesIn(name, op.update, writer()) || op.upsert;
    }
    return refuse("bulkWrite", `have ${name}`, "use updateOne");
  };
  replace(
    methods,
    "bulkWrite",
    async (original, operations: Document[], options: Document = {}, ...rest) => {
      const all = operations.flatMap(Object.entries);
      // Not `some`: every operation is checked, so that a refusal comes before the first write.
      if (!all.filter(needsWriter).length) return original(operations, options, ...rest);
      const writes = all.map(([name, op]) => {
        const { document, filter, update, ...opOptions } = op;
        // Leaves (document, options), (filter, options) or (filter, update, options).
        const given = [document, filter, update, { ...options, ...opOptions }].filter(Boolean);
        return {
          op: document ?? op,
          run: async () => (methods[name] as Method)(...given) as Document,
        };
      });
      return inTurn(writes, options, writer().mongoose);
    },
  );
}

/** Returns the names and scopes that an update changes, if any. Refuses them in `updateMany`. */
function checkedNamesIn(method: string, update: Update, writer: Writer): Document | undefined {
  const names = namesIn(update, writer.names.fields, writer.key);
  if (names && method === "updateMany") {
    refuse(method, `change ${Object.keys(names)[0]}`, "use save or updateOne for each document");
  }
  return names;
}

/**
 * Inserts an upsert's document. If another writer is faster, updates that one, as MongoDB does.
 *
 * Two upserts for "alice" both find no document, and both try to insert it. The slower one meets a
 * duplicate if the faster one has committed, and a pending name if that is still running. It then
 * waits. Any other duplicate, in a document that does not match the filter, is the caller's error.
 */
async function insertOrUpdate(insert: () => Promise<unknown>, update: () => Promise<unknown>) {
  const deadline = performance.now() + WAIT_MS_MAX;
  for (let pauseMs = 10; ; pauseMs *= 2) {
    try {
      return await insert();
    } catch (error) {
      const { code, errors = {} } = Object(error);
      const isPending =
        error instanceof DocumentBusy ||
        Object.values<Document>(errors).some((each) => each.reason?.record?.pending);
      if (!isPending && code !== DUPLICATE_KEY) throw error;
      if (isPending) await new Promise((done) => setTimeout(done, pauseMs));
      const result = await update();
      if (result) return result;
      if (!isPending || performance.now() >= deadline) throw error;
    }
  }
}

/** Returns the driver's result, or undefined if the write has matched no document. */
function ifMatched(name: string, options: Document, given: unknown): unknown {
  const result = given as Document | null;
  if (name.startsWith("find")) {
    const document = options.includeResultMetadata ? result?.value : result;
    return document ? result : undefined;
  }
  return result?.matchedCount || result?.deletedCount ? result : undefined;
}

function notFound({ includeResultMetadata }: Document): Document | null {
  return includeResultMetadata ? { value: null, lastErrorObject: { n: 0 }, ok: 1 } : null;
}

function deleted(deletedCount: number): Document {
  return { acknowledged: true, deletedCount };
}

function refuse(what: string, action: string, remedy: string): never {
  throw new InvalidRequest(`${what} cannot ${action} in a model with unique names; ${remedy}`);
}
