/**
 * What makes MongoDB refuse other writers. See "Protection" in docs/documents.md.
 *
 * Invariant: Python builds the same rules, so either language can repeat or undo the other's work.
 */

import type { Collection, Document } from "mongodb";
import { ConfigError, DocumentsSkipped } from "./errors.js";
import { type Guarded, STAMP } from "./store.js";

/** The field of a document that has the copies of its `_id`, names, scopes and stamp. */
export const COPY = "namestore_copy";
/** The member of the copy that drivers do not write back as it is stored. */
export const SEAL = "namestore_seal";

const LABEL = "namestore: only UniqueNames may write ";
const NAMED_MAX = 100;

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
  const theirs = before.filter((each) => !String(each.$comment).startsWith(LABEL));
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
  const copies = Object.fromEntries(paths.map((path) => [`${COPY}.${path}`, `$${path}`]));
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
  const value = (path: string) => ({ $ifNull: [`$${path}`, null] });
  const isAbsent = (path: string) => ({ $eq: [value(path), null] });
  // Hashes, because a collection's collation can take two names for equal.
  const isCopied = (path: string) => ({
    $eq: [path, `${COPY}.${path}`].map((each) => ({ $toHashedIndexKey: value(each) })),
  });
  const isSealed = { $eq: [{ $type: `$${COPY}.${SEAL}.symbol` }, "symbol"] };
  const rule = (path: string, ...all: Document[]) => ({
    $comment: LABEL + path,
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

/**
 * Returns the options with which documents without names do not collide in an index, and the
 * first name in it. Undefined: they do not collide.
 */
export function repairOf(
  index: Document,
  names: readonly string[],
): { field: string; options: Document } | undefined {
  const paths = Object.keys(index.key);
  const field = paths.find((each) => names.includes(each));
  if (!index.unique || !field || paths.includes("_id")) return undefined;
  if (index.sparse && paths.every((each) => names.includes(each))) return undefined;
  const filter = index.partialFilterExpression ?? {};
  const operators = ["$exists", "$type", "$gt", "$gte"];
  const needsName = (each: Document) =>
    names.some((name) => operators.some((operator) => (each[name]?.[operator] ?? null) !== null));
  if ([filter, ...(filter.$and ?? [])].some(needsName)) return undefined;
  const partialFilterExpression = { ...filter, [field]: { $exists: true } };
  const isSimple = paths.length === 1 && !index.partialFilterExpression;
  return { field, options: isSimple ? { sparse: true } : { partialFilterExpression } };
}

/** Throws `ConfigError` for a unique index in which documents without names would collide. */
export function checkIndex(index: Document, names: readonly string[]): void {
  const repair = repairOf(index, names);
  if (!repair) return;
  const { field } = repair;
  const right = { unique: true, ...repair.options };
  throw new ConfigError(
    `sign-ups would collide in the unique index ${index.name}, because a new document has no ` +
      `${field} at first; replace it: dropIndex("${index.name}"), and then ` +
      `createIndex(${JSON.stringify(index.key)}, ${JSON.stringify(right)})`,
    { field },
  );
}
