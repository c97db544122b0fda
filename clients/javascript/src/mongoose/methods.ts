/** Replaces the writes of Mongoose's collection: each one is safe for names, or refuses. */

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

export function intercept(collection: object, writer: () => Writer): void {
  const methods = collection as Record<string, Method>;
  // Until it is connected, Mongoose queues a call, and then repeats it here, perhaps with more
  // arguments. So those pass through, and each change of a call can be made twice.
  const replace = (name: string, method: (plain: Method, ...given: never[]) => unknown) => {
    const plain = (methods[name] as Method).bind(collection);
    methods[name] = (...given) => method(plain, ...(given as never[]));
  };
  /** Returns the names in an update. */
  const namesOf = (method: string, update: Update) => {
    const given = namesIn(update, writer().names.fields, writer().key);
    if (given && method === "updateMany") {
      refuse(method, `change ${Object.keys(given)[0]}`, "use save or updateOne for each document");
    }
    return given;
  };

  replace("insertOne", (_, document: Document, options: Document = {}) =>
    writer().insert(document, options),
  );
  replace("insertMany", async (_, documents: Document[], options: Document = {}) => {
    const writes = documents.map((op) => ({ op, run: () => writer().insert(op, options) }));
    const { insertedCount, insertedIds } = await inTurn(writes, options, writer().mongoose);
    return { acknowledged: true, insertedCount, insertedIds };
  });

  for (const name of ["updateOne", "updateMany", "findOneAndUpdate"] as const) {
    const one = name === "updateMany" ? "updateOne" : name;
    const write: Send = (driver, { filter, update, options }) =>
      driver[one](filter, update, options);
    const send: Send = async (driver, call) =>
      ifMatched(name, call.options, await write(driver, call));
    replace(
      name,
      async (plain, filter: Document, update: Document, options: Document = {}, ...rest) => {
        const given = namesOf(name, update);
        if (options.explain || !(given || options.upsert))
          return plain(filter, update, options, ...rest);
        const only: Document = { ...options, upsert: false };
        // Without an acknowledgement, an upsert would not learn that its document exists.
        if ((options.writeConcern?.w ?? options.w) === 0) only.writeConcern = { w: 1 };
        const existing = async () =>
          given
            ? writer().update(filter, update, only, given, send)
            : ifMatched(name, only, await plain(filter, update, only));
        const result = await existing();
        if (result) return result;
        if (!options.upsert) return name === "updateOne" ? { ...NOT_UPDATED } : notFound(options);
        return insertOrUpdate(() => writer().upsert(filter, update, options, write), existing);
      },
    );
  }

  for (const name of ["deleteOne", "deleteMany", "findOneAndDelete"] as const) {
    const one = name === "deleteMany" ? "deleteOne" : name;
    const send: Send = async (driver, { filter, options }) =>
      ifMatched(one, options, await (driver[one] as Method)(filter, options));
    replace(name, async (plain, filter: Document = {}, options: Document = {}, ...rest) => {
      if (options.explain) return plain(filter, options, ...rest);
      if (name === "deleteMany") return deleted(await writer().deleteAll(filter, options, send));
      const result = await writer().delete(filter, options, send);
      return result ?? (name === "deleteOne" ? deleted(0) : notFound(options));
    });
  }

  for (const name of ["replaceOne", "findOneAndReplace"]) {
    replace(name, async () => refuse(name, "replace a document", "use overwrite and save"));
  }
  replace("bulkWrite", async (plain, operations: Document[], options: Document = {}, ...rest) => {
    const all = operations.flatMap(Object.entries);
    const withNames = all.filter(([name, op]) => {
      if (/^update(One|Many)$/.test(name)) return namesOf(name, op.update) || op.upsert;
      return (
        /^(insertOne|deleteOne|deleteMany)$/.test(name) ||
        refuse("bulkWrite", `have ${name}`, "use updateOne")
      );
    });
    if (!withNames.length) return plain(operations, options, ...rest);
    const writes = all.map(([name, op]) => {
      const { document, filter, update, ...own } = op;
      const given = [document, filter, update, { ...options, ...own }].filter(Boolean);
      return {
        op: document ?? op,
        run: async () => (methods[name] as Method)(...given) as Document,
      };
    });
    return inTurn(writes, options, writer().mongoose);
  });
}

/** Inserts an upsert's document. If another writer is faster, updates it, as MongoDB does. */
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
    return (options.includeResultMetadata ? result?.value : result) ? result : undefined;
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
