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

/**
 * Returns the sum of the results.
 *
 * @throws {MongoBulkWriteError} A write was refused. If `ordered`, no later write was made.
 */
export async function inTurn(
  writes: readonly Write[],
  { ordered }: Document,
  { mongo, Error: errors }: Mongoose,
) {
  const total = {
    insertedCount: 0,
    matchedCount: 0,
    modifiedCount: 0,
    deletedCount: 0,
    upsertedCount: 0,
    upsertedIds: {} as Document,
    insertedIds: {} as Document,
  };
  const writeErrors: Document[] = [];
  for (const [index, { op, run }] of writes.entries()) {
    try {
      const result = await run();
      for (const count of COUNTS) total[count] += result[count] ?? 0;
      if (result.upsertedCount) total.upsertedIds[index] = result.upsertedId;
      if ("insertedId" in result) {
        total.insertedIds[index] = result.insertedId;
        total.insertedCount++;
      }
    } catch (cause) {
      // MongoDB gives an index only to an error that concerns one document.
      const isRefusal = cause instanceof mongo.MongoServerError && "index" in cause;
      if (!isRefusal && !(cause instanceof errors.ValidationError)) throw cause;
      const { code = VALIDATION_FAILED, message: errmsg, keyPattern, keyValue } = Object(cause);
      const err = { index, code, errmsg, keyPattern, keyValue, op };
      // Mongoose corrects err.index if it has left out invalid documents.
      writeErrors.push({
        code,
        errmsg,
        err,
        cause,
        getOperation: () => op,
        get index() {
          return err.index;
        },
      });
      if (ordered !== false) break;
    }
  }
  const upserted = Object.entries(total.upsertedIds).map(([at, _id]) => ({
    index: Number(at),
    _id,
  }));
  const result = Object.defineProperties(total, {
    ok: { value: 1 },
    isOk: { value: () => true },
    hasWriteErrors: { value: () => writeErrors.length > 0 },
    getWriteErrors: { value: () => writeErrors },
    getWriteErrorCount: { value: () => writeErrors.length },
    getWriteErrorAt: { value: (place: number) => writeErrors[place] },
    getWriteConcernError: { value: () => undefined }, // such an error is thrown
    getUpsertedIdAt: { value: (place: number) => upserted[place] },
  });
  if (!writeErrors[0]) return result;
  const { errmsg: message, code, keyPattern, keyValue } = writeErrors[0].err;
  throw new mongo.MongoBulkWriteError(
    { message, code, keyPattern, keyValue, writeErrors } as never,
    result as never,
  );
}
