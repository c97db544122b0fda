/**
 * What makes MongoDB refuse other writers. Python's contrib/documents/_validator.py explains it.
 *
 * Invariant: Python builds the same rules, so either language can repeat or undo the other's work.
 */

import { createHash } from "node:crypto";
import type { Collection, Document } from "mongodb";
import { ConfigError, DocumentsSkipped } from "./errors.js";
import { isPlain } from "./fields.js";
import { type Guarded, STAMP } from "./store.js";

/** The field of a document that has the hashes of its `_id`, names, scopes and stamp. */
export const COPY = "namestore_copy";
/** The member of the copy that drivers do not write back as it is stored. */
export const SEAL = "namestore_seal";

const COMMENT_START = "namestore: only UniqueNames may write ";
const NAMED_MAX = 100;
// What MongoDB hashes before the length of a string: the seed 0, and its number for the type.
const HASH_PREFIX = Buffer.from([0, 0, 0, 0, 15, 0, 0, 0]);

/** Returns what `COPY` has for a value. For a string, that is MongoDB's `$toHashedIndexKey`. */
export function copyOf(value: unknown): unknown {
  if (typeof value !== "string") return value;
  const [length, text] = [Buffer.alloc(4), Buffer.from(`${value}\0`)];
  length.writeInt32LE(text.length);
  return createHash("md5")
    .update(Buffer.concat([HASH_PREFIX, length, text]))
    .digest()
    .readBigInt64LE();
}

/** Like `copyOf`, as an expression for MongoDB. */
function copyAt(path: string): Document {
  const value = `$${path}`;
  const isHashed = { $in: [{ $type: value }, ["string", "array", "object"]] };
  return { $cond: [isHashed, { $toHashedIndexKey: value }, value] };
}

/**
 * Replaces the rules for these fields in the validator. Null removes all rules of namestore.
 *
 * @param present The options of the collection.
 * @param seal The value for `SEAL`.
 * @param write The options for writes.
 */
export async function setRules(
  collection: Collection,
  fields: readonly Guarded[] | null,
  { present, seal, write }: { present: Document; seal: Document; write: Document },
): Promise<void> {
  const before = clausesOf(present.validator ?? {});
  const theirs = before.filter((each) => !String(each.$comment).startsWith(COMMENT_START));
  const install = (clauses: Document[], more = {}) => {
    const validator = clauses.length > 1 ? { $and: clauses } : (clauses[0] ?? {});
    return collection.db.command({
      collMod: collection.collectionName,
      validator,
      ...more,
      writeConcern: { w: "majority" },
    });
  };
  if (!fields) {
    if (theirs.length < before.length) await install(theirs);
    return;
  }
  const { validationLevel = "strict", validationAction = "error" } = present;
  const isEnforced = validationLevel === "strict" && validationAction !== "warn";
  if (theirs.length && !isEnforced) {
    throw new ConfigError(
      `the validator of ${collection.namespace} lets some writes pass; use collMod to set its ` +
        'validationLevel to "strict" and its validationAction to "error"',
    );
  }

  const rules = rulesFor(fields);
  const unprepared = { $nor: [{ $and: rules }] };
  const guarded = fields.flatMap(({ path, scope }) => (scope ? [path, scope] : path));
  const paths = ["_id", STAMP, ...guarded];
  const copies = Object.fromEntries(paths.map((path) => [`${COPY}.${path}`, copyAt(path)]));
  const copying = [{ $set: { ...copies, [`${COPY}.${SEAL}`]: { $literal: seal } } }];
  // MongoDB would end the whole update at a document that the other validator refuses.
  const prepare = () => collection.updateMany({ $and: [unprepared, ...theirs] }, copying, write);

  await prepare();
  if (theirs.length) {
    const options = {
      readPreference: "primary",
      projection: { _id: 1 },
      limit: NAMED_MAX,
    } as const;
    const left = collection.find({ $and: [unprepared, { $nor: [{ $and: theirs }] }] }, options);
    const error = new ConfigError(
      "it fails the collection's validator, so protect cannot write it",
    );
    const documents = (await left.toArray()).map(({ _id }) => ({ key: String(_id), error }));
    if (documents.length) throw new DocumentsSkipped(documents, undefined);
  }
  const texts = before.map((each) => JSON.stringify(each));
  if (isEnforced && rules.every((each) => texts.includes(JSON.stringify(each)))) return;
  const kept = before.filter((each) => rules.every(({ $comment }) => $comment !== each.$comment));
  await install([...kept, ...rules], { validationLevel: "strict", validationAction: "error" });
  await prepare(); // what other writers have changed meanwhile
}

function clausesOf(validator: Document): Document[] {
  const keys = Object.keys(validator);
  return keys.join() === "$and" ? validator.$and : keys.length ? [validator] : [];
}

function rulesFor(fields: readonly Guarded[]): Document[] {
  const orNull = (value: unknown) => ({ $ifNull: [value, null] });
  const isAbsent = (path: string) => ({ $eq: [orNull(`$${path}`), null] });
  const isCopied = (path: string) => ({
    $eq: [copyAt(path), `$${COPY}.${path}`].map((each) => ({ $toHashedIndexKey: orNull(each) })),
  });
  const isSealed = { $eq: [{ $type: `$${COPY}.${SEAL}.symbol` }, "symbol"] };
  const rule = (path: string, ...all: Document[]) => ({
    $comment: COMMENT_START + path,
    $expr: { $and: [isCopied(path), ...all] },
  });
  // A clone that MongoDB itself makes, as with $merge, keeps the seal, but has another _id.
  const isOwn = { $and: [isSealed, isCopied("_id")] };
  return [
    rule(STAMP, { $or: [isAbsent(COPY), isOwn] }),
    ...fields.map(({ path, scope }) =>
      scope ? rule(path, { $or: [isAbsent(path), isCopied(scope)] }) : rule(path),
    ),
  ];
}

/** Throws `ConfigError` for a unique index that lets some documents share a name. */
export function checkIndex(
  { key, unique, partialFilterExpression: filter }: Document,
  names: readonly string[],
): void {
  const indexed = Object.keys(key).filter((each) => names.includes(each));
  const [field] = indexed;
  if (!unique || !field || coversAllNames(filter ?? {}, indexed)) return;
  throw new ConfigError(
    `the unique index on ${field} applies only to ${JSON.stringify(filter)}, but namestore ` +
      "keeps a name unique among all documents; replace that filter with " +
      `{"${field}":{"$type":"string"}}, and unset ${field} to free a document's name`,
    { field },
  );
}

/** Returns whether the filter of an index leaves out only documents that lack these names. */
function coversAllNames({ $and = [], ...rest }: Document, names: readonly string[]): boolean {
  const passes = ([operator, value]: [string, unknown]) =>
    operator === "$exists" || operator === "$type" || (operator.startsWith("$gt") && value === "");
  return (
    $and.every((each: Document) => coversAllNames(each, names)) &&
    Object.entries(rest).every(
      ([path, each]) => names.includes(path) && isPlain(each) && Object.entries(each).every(passes),
    )
  );
}
