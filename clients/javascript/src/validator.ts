/**
 * Builds the validator with which MongoDB refuses other writers of names.
 *
 * A script that sets a username directly would bypass the registry. But a validator sees only the
 * document after a write: neither the old document, nor who writes it. So the document carries
 * proof. Each write of the protocol copies the `_id`, the names, their scopes and the stamp into
 * `COPY`, and the validator refuses a document in which one of these differs from its copy. The
 * copy of a string is a hash with a *secret*, which the rules contain; see copies.ts.
 *
 *     { _id: 1, username: "alice", namestore_copy: { _id: 1, username: [..., 6450718316n] } }
 *
 * (A *scope* is the field within whose value a name is unique, and the *stamp* is the field with
 * the claim ids of the last change.) The validator is a list of *clauses*, joined by `$and`: one
 * *rule* of namestore for each field, recognized by its `$comment`, and any of the application.
 *
 * A program that saves a whole document would write an old name together with its old copy. So the
 * copy has a `SEAL` of BSON's obsolete type symbol. Drivers write that type back as a string, which
 * the validator refuses. A dump keeps the seal, so it can be restored.
 *
 * The rules also accept the bare hashes of format 1. So a collection works at every point of its
 * conversion, also with a process or a dump from before it.
 *
 * Invariant: Python builds the same rules, so either language can repeat or undo the other's work.
 */

import type { Collection, Document, UUID } from "mongodb";
import { COPY, copyingUpdate, expectedCopy, firstSecret, hasOutdatedCopy, SEAL } from "./copies.js";
import { ConfigError, DocumentsSkipped } from "./errors.js";
import { isPlain } from "./fields.js";
import { type Guarded, STAMP } from "./store.js";

const COMMENT_START = "namestore: only UniqueNames may write ";
// How many of the documents that fail the application's validator an error lists.
const LISTED_DOCUMENTS_MAX = 100;

/** What `listCollections` says about a collection. The options include its validator. */
export interface Described {
  uuid: UUID;
  options: Document;
}

/** Returns the secret for new copies, or null while the collection needs bare hashes. */
export function secretForWrites(described: Described): string | null {
  const notes = rulesIn(described).map(notesOf);
  return notes.every((each) => each.secret && !each.postponed) ? secretOf(described) : null;
}

/** The secret of the rules comes first, because a restored collection has a new UUID. */
function secretOf(described: Described): string {
  const notes = rulesIn(described).map(notesOf);
  const installed = notes.find((each) => each.secret)?.secret;
  return installed ?? firstSecret(described.uuid.toHexString(false));
}

interface Context {
  described: Described;
  /** The value for `SEAL`. */
  seal: Document;
  /** The options for writes. */
  write: Document;
}

/**
 * Gives all documents their copies, and then puts the rules for some fields into the validator.
 *
 * In that order, because under the rules a document without its copy refuses every update. The
 * application's clauses stay, and other fields stay protected. Call `renewCopies` next.
 *
 * @param given Null removes all rules of namestore.
 */
export async function setRules(
  collection: Collection,
  given: readonly Guarded[] | null,
  context: Context,
): Promise<void> {
  const { described, seal } = context;
  const installed = clausesIn(described);
  const applicationClauses = installed.filter((each) => !isRule(each));
  if (!given) {
    if (applicationClauses.length < installed.length) await install(collection, applicationClauses);
    return;
  }
  const { validationLevel = "strict", validationAction = "error" } = described.options;
  const isEnforced = validationLevel === "strict" && validationAction !== "warn";
  // The rules need strict validation, which would also tighten the application's own clauses.
  if (applicationClauses.length && !isEnforced) {
    throw new ConfigError(
      `the validator of ${collection.namespace} lets some writes pass; use collMod to set its ` +
        'validationLevel to "strict" and its validationAction to "error"',
    );
  }

  // Users and teams in one collection share copies, such as that of the stamp. So the rules of both
  // kinds must be converted together.
  const all = [...protectedFields(described), ...given];
  const fields = [...new Map(all.map((each) => [each.path, each])).values()];
  const [secret, presentSecret] = [secretOf(described), secretForWrites(described)];
  const rules = rulesFor(fields, secret);
  const texts = installed.map((each) => JSON.stringify(each));
  if (isEnforced && rules.every((rule) => texts.includes(JSON.stringify(rule)))) return;

  const copying = copyingUpdate(copiedPaths(fields), presentSecret, seal);
  await writeCopies(collection, failsAny(rules), copying, context);
  const strict = { validationLevel: "strict", validationAction: "error" };
  if (presentSecret === null) {
    // Shards get a validator one after another. No writer may use the secret until the last shard
    // accepts keyed hashes.
    const postponed = rulesFor(fields, secret, { postponed: true });
    await install(collection, [...applicationClauses, ...postponed], strict);
  }
  await install(collection, [...applicationClauses, ...rules], strict);
}

/**
 * Writes `COPY` anew where it has a bare hash or a foreign copy, or where it fails the rules.
 *
 * A document fails them if another program wrote its name while `setRules` was running. Nothing
 * happens in a collection that is not protected, or that needs bare hashes.
 */
export async function renewCopies(collection: Collection, context: Context): Promise<void> {
  const { described, seal } = context;
  const [rules, secret] = [rulesIn(described), secretForWrites(described)];
  if (!rules.length || secret === null) return;
  const paths = copiedPaths(protectedFields(described));
  const due = { $or: [failsAny(rules), hasOutdatedCopy(paths, secret)] };
  // Removing `COPY` first drops the hashes that no rule needs.
  const copying = [{ $unset: COPY }, ...copyingUpdate(paths, secret, seal)];
  await writeCopies(collection, due, copying, context);
}

function copiedPaths(fields: readonly Guarded[]): string[] {
  const guarded = fields.flatMap(({ path, scope }) => (scope ? [path, scope] : path));
  return [...new Set(["_id", STAMP, ...guarded])];
}

function failsAny(clauses: Document[]): Document {
  return { $nor: [{ $and: clauses }] };
}

function isRule(clause: Document): boolean {
  return String(clause.$comment).startsWith(COMMENT_START);
}

function rulesIn(described: Described): Document[] {
  return clausesIn(described).filter(isRule);
}

/** Returns what a rule tells the writers. A rule of format 1 has no notes. */
function notesOf(rule: Document): Document {
  return rule.$expr.$let?.vars ?? {};
}

/** Reads the argument `fields` of `rulesFor` back from the installed rules. */
export function protectedFields(described: Described): Guarded[] {
  return rulesIn(described).flatMap(({ $comment, $expr }) => {
    const path = $comment.slice(COMMENT_START.length);
    if (path === STAMP) return [];
    const conditions = ($expr.$let?.in ?? $expr).$and;
    const isScopeCopied = conditions[1]?.$or[1];
    const storedCopy = isScopeCopied?.$eq[1].$toHashedIndexKey.$ifNull[0];
    return { path, scope: storedCopy?.slice(`$${COPY}.`.length) };
  });
}

/**
 * Updates the documents that are `due`. Throws `DocumentsSkipped` afterwards for those that fail
 * the application's clauses.
 */
async function writeCopies(
  collection: Collection,
  due: Document,
  copying: Document[],
  { described, write }: Context,
): Promise<void> {
  const applicationClauses = clausesIn(described).filter((each) => !isRule(each));
  // MongoDB would end the whole update at a document that those clauses refuse.
  await collection.updateMany({ $and: [due, ...applicationClauses] }, copying, write);
  if (!applicationClauses.length) return;
  const invalid = collection.find(
    { $and: [due, failsAny(applicationClauses)] },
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

function clausesIn({ options: { validator = {} } }: Described): Document[] {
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
function rulesFor(fields: readonly Guarded[], secret: string, notes = {}): Document[] {
  const orNull = (value: unknown) => ({ $ifNull: [value, null] });
  const isAbsent = (path: string) => ({ $eq: [orNull(`$${path}`), null] });
  // Compares hashes of both sides, to which the collection's collation does not apply.
  const isCopied = (path: string) => ({
    $eq: [expectedCopy(path, secret), `$${COPY}.${path}`].map((side) => ({
      $toHashedIndexKey: orNull(side),
    })),
  });
  const rule = (path: string, ...more: Document[]) => ({
    $comment: COMMENT_START + path,
    // The variables are only notes for writers: `$comment` must stay as format 1 has it.
    $expr: { $let: { vars: { secret, ...notes }, in: { $and: [isCopied(path), ...more] } } },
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
