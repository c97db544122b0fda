/**
 * Computes the copies with which a document proves to the validator that the protocol wrote it.
 *
 * A page that leaves out a user's address often shows all other fields, and so the address's copy.
 * That copy must not reveal the address, and must not confirm a guess either. So the copy of a
 * string is a list with a *keyed hash*: [the id of the secret, a salt, the hash].
 *
 * - The hash depends on the collection's *secret*, which is in no document.
 * - It also depends on the random *salt*. Without that, a visitor could put the guess into a field
 *   of their own document, and compare the two copies.
 *
 * A dump can be loaded into a collection that is protected with another secret. Its copies are
 * *foreign* there, as their id shows. The validator cannot check them. It accepts them until they
 * are renewed, because `mongorestore` would skip the refused documents, and exit with 0.
 *
 * Format 1 has *bare hashes* instead: numbers that anyone can compute. Its validator accepts
 * nothing else, so a writer uses them until `protect` has converted the collection.
 *
 * Any other value, such as an ObjectId, is its own copy. _copies.py is the same in Python.
 */

import { createHash } from "node:crypto";
import type { Document } from "mongodb";
import { randomDigits } from "./random.js";

/** The field of a document that has the copies of its `_id`, names, scopes and stamp. */
export const COPY = "namestore_copy";
/** The member of the copy that drivers do not write back as it is stored. */
export const SEAL = "namestore_seal";

// A secret begins with its id, which is public. 32 further hexadecimal digits follow.
const ID_DIGITS = 8;
// What MongoDB hashes besides the values: a seed, and its numbers for types and for a list's end.
const [SEED, STRING, LIST, END] = [int32(0), int32(15), int32(25), int32(0)];

/**
 * Returns the secret of a collection whose validator has none.
 *
 * The UUID is random, and in no document. Deriving the secret from it lets all processes agree
 * without a write, also while several of them call `protect`.
 */
export function firstSecret(uuidDigits: string): string {
  return createHash("sha256")
    .update(`secret/${uuidDigits}`)
    .digest("hex")
    .slice(0, ID_DIGITS + 32);
}

/** Returns what `COPY` has for a value. Without a secret, a string gets a bare hash. */
export function copyOf(value: unknown, secret: string | null): unknown {
  if (typeof value !== "string") return value;
  if (secret === null) return hashOf(STRING, encoded(value));
  const salt = randomDigits(16);
  const items = [secret, salt, value].flatMap((item, position) => [
    STRING,
    Buffer.from(`${position}\0`),
    encoded(item),
  ]);
  return [secret.slice(0, ID_DIGITS), salt, hashOf(LIST, ...items, END)];
}

function int32(number: number): Buffer {
  const bytes = Buffer.alloc(4);
  bytes.writeInt32LE(number);
  return bytes;
}

function encoded(value: string): Buffer {
  const text = Buffer.from(`${value}\0`);
  return Buffer.concat([int32(text.length), text]);
}

/** MongoDB's `$toHashedIndexKey`, which a validator can compute. */
function hashOf(...typedValue: Buffer[]): bigint {
  return createHash("md5")
    .update(Buffer.concat([SEED, ...typedValue]))
    .digest()
    .readBigInt64LE();
}

/**
 * Returns the expression for the copy that a field must have.
 *
 * That depends on the stored copy. A keyed hash must be right for its own salt, a foreign copy can
 * stay as it is, and any other copy of a string must be the bare hash.
 *
 * Test any further operator in a validator: `$toString` and `$split` crash MongoDB 8.3.7 there.
 */
export function expectedCopy(path: string, secret: string): Document {
  const [value, stored] = [`$${path}`, `$${COPY}.${path}`];
  const keyed = keyedCopy(value, secret, { $arrayElemAt: [stored, 1] });
  const keyedOrForeign = { $cond: [isForeign(stored, secret), stored, keyed] };
  return { $cond: [{ $isArray: stored }, keyedOrForeign, bareCopy(value)] };
}

/** Returns the pipeline with which MongoDB itself writes the copies of these fields. */
export function copyingUpdate(
  paths: readonly string[],
  secret: string | null,
  seal: Document,
): Document[] {
  const salt = { $toHashedIndexKey: { $multiply: [{ $rand: {} }, 1e15] } };
  const copies: Document = { [`${COPY}.${SEAL}`]: { $literal: seal } };
  for (const path of paths) {
    const value = `$${path}`;
    if (secret === null) {
      copies[`${COPY}.${path}`] = bareCopy(value);
    } else {
      const salted = { $let: { vars: { salt }, in: keyedCopy(value, secret, "$$salt") } };
      copies[`${COPY}.${path}`] = { $cond: [hasText(value), salted, value] };
    }
  }
  return [{ $set: copies }];
}

/**
 * Returns a query for the documents that may have a bare hash or a foreign copy.
 *
 * @param paths The fields that need a copy. `COPY` can have further members: those of a title, or
 *   of a field that once had names.
 */
export function hasOutdatedCopy(paths: readonly string[], secret: string): Document {
  const conditions: Document[] = paths.map((path) => {
    const stored = `$${COPY}.${path}`;
    const isBare = { $and: [hasType(stored, "long"), { $ne: [stored, `$${path}`] }] };
    return { $cond: [{ $isArray: stored }, isForeign(stored, secret), isBare] };
  });
  const needed = [SEAL, ...paths.map((path) => path.split(".")[0])];
  const isFurther = { $not: { $in: ["$$this.k", { $literal: needed }] } };
  const isFurtherHash = { $and: [isFurther, hasType("$$this.v", "long", "object")] };
  const members = { $objectToArray: { $cond: [hasType(`$${COPY}`, "object"), `$${COPY}`, {}] } };
  conditions.push({ $anyElementTrue: { $map: { input: members, in: isFurtherHash } } });
  return { $expr: { $or: conditions } };
}

function bareCopy(value: string): Document {
  return { $cond: [hasText(value), { $toHashedIndexKey: value }, value] };
}

function keyedCopy(value: string, secret: string, salt: unknown): unknown[] {
  return [secret.slice(0, ID_DIGITS), salt, { $toHashedIndexKey: [secret, salt, value] }];
}

/** MongoDB throws an error unless the stored copy is a list. */
function isForeign(stored: string, secret: string): Document {
  return { $ne: [{ $arrayElemAt: [stored, 0] }, secret.slice(0, ID_DIGITS)] };
}

/** In a document from before namestore, a list or an object can have names, too. */
function hasText(value: string): Document {
  return hasType(value, "string", "array", "object");
}

function hasType(value: string, ...types: string[]): Document {
  return { $in: [{ $type: value }, types] };
}
