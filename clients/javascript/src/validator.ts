/**
 * Builds the validator with which MongoDB refuses other writers of names.
 *
 * A script that sets a username directly would bypass the registry. But a validator sees only the
 * document after a write: neither the old document, nor who writes it. So the document carries
 * proof. Each write of the protocol copies the `_id`, the names, their scopes and the stamp into
 * `COPY`, and the validator refuses a document in which one of these differs from its copy. The
 * copy of a string is its hash, so a query that leaves out an address does not show it.
 *
 *     { _id: 1, username: "alice", namestore_copy: { _id: 1, username: 6450718316706728257n } }
 *
 * (A *scope* is the field within whose value a name is unique, and the *stamp* is the field with
 * the claim ids of the last change.) The validator is a list of *clauses*, joined by `$and`: one
 * *rule* of namestore for each field, recognized by its `$comment`, and any of the application.
 *
 * A program that saves a whole document would write an old name together with its old copy. So the
 * copy has a `SEAL` of BSON's obsolete type symbol. Drivers write that type back as a string, which
 * the validator refuses. A dump keeps the seal, so it can be restored.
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
// How many of the documents that fail the application's validator an error lists.
const LISTED_DOCUMENTS_MAX = 100;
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

/** `copyOf` as an expression. In an old document, a list or an object can have names, too. */
function copyAt(path: string): Document {
  const value = `$${path}`;
  const isHashed = { $in: [{ $type: value }, ["string", "array", "object"]] };
  return { $cond: [isHashed, { $toHashedIndexKey: value }, value] };
}

/**
 * Gives all documents their copies, and then puts the rules for some fields into the validator.
 *
 * In that order, because under the rules a document without its copy refuses every update. The
 * application's clauses stay, and so do the rules for other fields.
 *
 * @param fields Null removes all rules of namestore.
 * @param present The present options of the collection, which include its validator.
 * @param seal The value for `SEAL`.
 * @param write The options for writes.
 */
export async function setRules(
  collection: Collection,
  fields: readonly Guarded[] | null,
  { present, seal, write }: { present: Document; seal: Document; write: Document },
): Promise<void> {
  const installed = clausesOf(present.validator ?? {});
  const applicationClauses = installed.filter((each) => !isRule(each));
  if (!fields) {
    if (applicationClauses.length < installed.length) await install(collection, applicationClauses);
    return;
  }
  const { validationLevel = "strict", validationAction = "error" } = present;
  const isEnforced = validationLevel === "strict" && validationAction !== "warn";
  // The rules need strict validation, which would also tighten the application's own clauses.
  if (applicationClauses.length && !isEnforced) {
    throw new ConfigError(
      `the validator of ${collection.namespace} lets some writes pass; use collMod to set its ` +
        'validationLevel to "strict" and its validationAction to "error"',
    );
  }

  const rules = rulesFor(fields);
  const lacksCopy = { $nor: [{ $and: rules }] };
  // MongoDB would end the whole update at a document that the application's clauses refuse.
  const needsAndAllowsCopy = { $and: [lacksCopy, ...applicationClauses] };
  const copying = copyingUpdate(fields, seal);
  await collection.updateMany(needsAndAllowsCopy, copying, write);
  if (applicationClauses.length) {
    await refuseInvalidDocuments(collection, lacksCopy, applicationClauses);
  }

  const texts = installed.map((each) => JSON.stringify(each));
  if (isEnforced && rules.every((rule) => texts.includes(JSON.stringify(rule)))) return;
  const comments = rules.map((rule) => rule.$comment);
  const kept = installed.filter((each) => !comments.includes(each.$comment));
  const strict = { validationLevel: "strict", validationAction: "error" };
  await install(collection, [...kept, ...rules], strict);
  // Until the line above, other programs could still write names without copies.
  await collection.updateMany(needsAndAllowsCopy, copying, write);
}

function isRule(clause: Document): boolean {
  return String(clause.$comment).startsWith(COMMENT_START);
}

/** Returns the pipeline with which MongoDB itself computes a document's `COPY`. */
function copyingUpdate(fields: readonly Guarded[], seal: Document): Document[] {
  const guarded = fields.flatMap(({ path, scope }) => (scope ? [path, scope] : path));
  const paths = ["_id", STAMP, ...guarded];
  const copies = Object.fromEntries(paths.map((path) => [`${COPY}.${path}`, copyAt(path)]));
  return [{ $set: { ...copies, [`${COPY}.${SEAL}`]: { $literal: seal } } }];
}

/** Throws `DocumentsSkipped` for documents that the application's clauses kept from a copy. */
async function refuseInvalidDocuments(
  collection: Collection,
  lacksCopy: Document,
  applicationClauses: Document[],
): Promise<void> {
  const invalid = collection.find(
    { $and: [lacksCopy, { $nor: [{ $and: applicationClauses }] }] },
    { readPreference: "primary", projection: { _id: 1 }, limit: LISTED_DOCUMENTS_MAX },
  );
  const error = new ConfigError("it fails the collection's validator, so protect cannot write it");
  const documents = (await invalid.toArray()).map(({ _id }) => ({ key: String(_id), error }));
  if (documents.length) throw new DocumentsSkipped(documents, undefined);
}

async function install(collection: Collection, clauses: Document[], more = {}): Promise<void> {
  await collection.db.command({
    collMod: collection.collectionName,
    validator: clauses.length > 1 ? { $and: clauses } : (clauses[0] ?? {}),
    ...more,
    writeConcern: { w: "majority" },
  });
}

function clausesOf(validator: Document): Document[] {
  const keys = Object.keys(validator);
  if (keys.join() === "$and") return validator.$and;
  return keys.length ? [validator] : [];
}

/**
 * Returns a rule for the stamp, and one for each field with a name.
 *
 * Each rule demands that its field equals its copy. A document without names needs no `COPY`,
 * because an absent field equals an absent copy.
 */
function rulesFor(fields: readonly Guarded[]): Document[] {
  const orNull = (value: unknown) => ({ $ifNull: [value, null] });
  const isAbsent = (path: string) => ({ $eq: [orNull(`$${path}`), null] });
  // Compares hashes of both sides, to which the collection's collation does not apply.
  const isCopied = (path: string) => ({
    $eq: [copyAt(path), `$${COPY}.${path}`].map((side) => ({ $toHashedIndexKey: orNull(side) })),
  });
  const rule = (path: string, ...more: Document[]) => ({
    $comment: COMMENT_START + path,
    $expr: { $and: [isCopied(path), ...more] },
  });
  const isSealed = { $eq: [{ $type: `$${COPY}.${SEAL}.symbol` }, "symbol"] };
  // A clone that MongoDB itself makes, as with $merge, keeps the seal, but has another _id.
  const isOriginal = { $and: [isSealed, isCopied("_id")] };
  const rules = [rule(STAMP, { $or: [isAbsent(COPY), isOriginal] })];
  for (const { path, scope } of fields) {
    // A new scope would make it another name, unless the field is empty.
    if (scope) rules.push(rule(path, { $or: [isAbsent(path), isCopied(scope)] }));
    else rules.push(rule(path));
  }
  return rules;
}

/**
 * Throws `ConfigError` for a unique index that lets some documents share a name.
 *
 * With the filter { deleted: false }, the application expects that marking Alice as deleted frees
 * her name. The registry would keep it taken.
 */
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

/** Returns whether an index's filter leaves out only documents without a name in these fields. */
function coversAllNames({ $and = [], ...conditions }: Document, names: readonly string[]): boolean {
  if (!$and.every((each: Document) => coversAllNames(each, names))) return false;
  return Object.entries(conditions).every(
    ([path, condition]) => names.includes(path) && onlyAsksForAName(condition),
  );
}

/** As { $exists: true }, { $type: "string" } and { $gt: "" } do. */
function onlyAsksForAName(condition: unknown): boolean {
  if (!isPlain(condition)) return false;
  return Object.entries(condition).every(
    ([operator, value]) =>
      ["$exists", "$type"].includes(operator) || (operator.startsWith("$gt") && value === ""),
  );
}
