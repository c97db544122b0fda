/** Replaces the methods of Mongoose's collection: each one is safe for names, or refuses. */

import type { Document } from "mongodb";
import { InvalidRequest } from "../errors.js";
import { COPY, FINISHED, STAMP } from "../mongodb.js";
import { namesIn, type Update } from "./updates.js";
import { finished, type Send, type Writer } from "./writer.js";

// biome-ignore lint/suspicious/noExplicitAny: the driver's methods have many signatures
type Method = (...given: any[]) => unknown;

const MUST_BE_FIRST =
  /^\$(match|geoNear|search|\w+Search|searchMeta|\w+Fusion|\w+Stats|list\w+|changeStream)$/;
const CAN_USE_INDEXES = /^\$(match|sort|skip|limit|sample)$/;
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
  const namesOf = (update: Update, { upsert }: Document) => {
    if (upsert) refuse("an upsert", "create a document", "use findOne, and then create");
    return namesIn(update, writer().names.fields, writer().key);
  };
  const refuseNames = (what: string, update: Update, options: Document) => {
    const [field] = Object.keys(namesOf(update, options) ?? {});
    if (field) refuse(what, `change ${field}`, "use save or updateOne for each document");
  };

  for (const name of ["find", "findOne", "countDocuments"]) {
    replace(name, (plain, filter: Document, ...rest) => plain(finished(filter), ...rest));
  }
  replace("distinct", (plain, field, filter: Document, ...rest) =>
    plain(field, finished(filter), ...rest),
  );
  replace("aggregate", (plain, stages: Document[], ...rest) => plain(hiding(stages), ...rest));

  replace("insertOne", (_, document: Document, options: Document = {}) =>
    writer().insert(document, options),
  );

  for (const name of ["updateOne", "findOneAndUpdate"] as const) {
    const send: Send = async (driver, { filter, update, options }) =>
      ifMatched(name, options, await driver[name](filter, update, options));
    replace(
      name,
      async (plain, filter: Document, update: Document, options: Document = {}, ...rest) => {
        const given = namesOf(update, options);
        if (!given || options.explain) return plain(finished(filter), update, options, ...rest);
        const result = await writer().update(filter, update, options, given, send);
        return result ?? (name === "updateOne" ? { ...NOT_UPDATED } : notFound(options));
      },
    );
  }
  replace(
    "updateMany",
    async (plain, filter: Document, update: Update, options: Document = {}, ...rest) => {
      refuseNames("updateMany", update, options);
      return plain(finished(filter), update, options, ...rest);
    },
  );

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

  replace("insertMany", async () =>
    refuse("insertMany", "create documents", "give create a list of documents"),
  );
  for (const name of ["replaceOne", "findOneAndReplace"]) {
    replace(name, async () => refuse(name, "replace a document", "use overwrite and save"));
  }
  replace("bulkWrite", async (plain, operations: Document[], ...rest) => {
    const checked = operations.flatMap(Object.entries).map(([name, each]) => {
      if (name !== "updateOne" && name !== "updateMany") {
        refuse("bulkWrite", `have ${name}`, "use create, save and deleteMany");
      }
      refuseNames("bulkWrite", each.update, each);
      return { [name]: { ...each, filter: finished(each.filter) } };
    });
    return plain(checked, ...rest);
  });
}

/** Returns a pipeline without unfinished sign-ups, and without the copies of the names. */
function hiding(given: Document[] = []): Document[] {
  const stages = [...given];
  const nameAt = (place: number) => Object.keys(stages[place] ?? {}).join();
  let place = MUST_BE_FIRST.test(nameAt(0)) ? 1 : 0;
  stages.splice(place, 0, { $match: FINISHED });
  while (CAN_USE_INDEXES.test(nameAt(place))) place++;
  stages.splice(place, 0, { $unset: [STAMP, COPY] });
  return stages;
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
