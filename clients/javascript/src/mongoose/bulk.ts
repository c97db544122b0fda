/** Makes the writes of `insertMany` or `bulkWrite` one by one, and reports as the driver does. */

import type { Document } from "mongodb";
import type { Mongoose } from "mongoose";

const VALIDATION_FAILED = 121;
const COUNTS = ["matchedCount", "modifiedCount", "deletedCount", "upsertedCount"] as const;

export interface Write {
  /** The document or the operation, for an error. */
  op: Document;
  /** Returns the driver's result for a single write. */
  run(): Promise<Document>;
}

type Totals = Record<(typeof COUNTS)[number] | "insertedCount", number> &
  Record<"upsertedIds" | "insertedIds", Document>;

/**
 * Makes the writes one after another, and returns the sum of their results.
 *
 * @throws {MongoBulkWriteError} A write was refused. If `ordered`, no later write was made.
 */
export async function inTurn(
  writes: readonly Write[],
  { ordered }: Document,
  { mongo, Error: errors }: Mongoose,
) {
  const totals: Totals = {
    insertedCount: 0,
    matchedCount: 0,
    modifiedCount: 0,
    deletedCount: 0,
    upsertedCount: 0,
    upsertedIds: {},
    insertedIds: {},
  };
  const writeErrors: Document[] = [];
  for (const [index, { op, run }] of writes.entries()) {
    try {
      addResult(totals, index, await run());
    } catch (cause) {
      // Only an error that concerns one document is collected. MongoDB gives such an error an
      // index, and a refused name is a ValidationError. An outage ends the whole call.
      const isRefusal = cause instanceof mongo.MongoServerError && "index" in cause;
      if (!isRefusal && !(cause instanceof errors.ValidationError)) throw cause;
      writeErrors.push(asWriteError(cause, index, op));
      if (ordered !== false) break;
    }
  }
  const result = asBulkWriteResult(totals, writeErrors);
  if (!writeErrors[0]) return result;
  const { errmsg: message, code, keyPattern, keyValue } = writeErrors[0].err;
  throw new mongo.MongoBulkWriteError(
    { message, code, keyPattern, keyValue, writeErrors } as never,
    result as never,
  );
}

function addResult(totals: Totals, index: number, result: Document): void {
  for (const count of COUNTS) totals[count] += result[count] ?? 0;
  if (result.upsertedCount) totals.upsertedIds[index] = result.upsertedId;
  if ("insertedId" in result) {
    totals.insertedIds[index] = result.insertedId;
    totals.insertedCount++;
  }
}

/** Imitates the driver's `WriteError`, for the write at this index. */
function asWriteError(cause: unknown, index: number, op: Document): Document {
  const { code = VALIDATION_FAILED, message: errmsg, keyPattern, keyValue } = Object(cause);
  const err = { index, code, errmsg, keyPattern, keyValue, op };
  return {
    code,
    errmsg,
    err,
    cause,
    getOperation: () => op,
    // A getter, because Mongoose corrects err.index if it has left out invalid documents.
    get index() {
      return err.index;
    },
  };
}

/** Imitates the driver's `BulkWriteResult`, in which only the totals are enumerable. */
function asBulkWriteResult(totals: Totals, writeErrors: Document[]): Totals {
  const upserted = Object.entries(totals.upsertedIds).map(([index, _id]) => ({
    index: Number(index),
    _id,
  }));
  return Object.defineProperties(totals, {
    ok: { value: 1 },
    isOk: { value: () => true },
    hasWriteErrors: { value: () => writeErrors.length > 0 },
    getWriteErrors: { value: () => writeErrors },
    getWriteErrorCount: { value: () => writeErrors.length },
    getWriteErrorAt: { value: (position: number) => writeErrors[position] },
    getWriteConcernError: { value: () => undefined }, // such an error is thrown
    getUpsertedIdAt: { value: (position: number) => upserted[position] },
  });
}
