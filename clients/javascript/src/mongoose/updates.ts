/**
 * Finds the names in one of MongoDB's updates, and merges the write of the protocol into it.
 *
 * Say that an application sends { $set: { slug: "", title: "Hello" }, $inc: { edits: 1 } }.
 * `namesIn` finds that it asks for a new slug, which must be claimed before the write. The registry
 * grants "hello-2". `merged` then returns one update with that slug, the title, the $inc, and the
 * store's own fields, such as the *stamp*, which records the claim.
 *
 * A *path* is the dotted name of a field, and a *target* is a path that an update writes. A target
 * *covers* itself and all paths below it: writing "local" also writes "local.email".
 * A *scope* is a field within whose value a name is unique, so a new scope is a new name.
 */

import { types } from "node:util";
import type { Document } from "mongodb";
import { InvalidRequest } from "../errors.js";
import { isPlain, type NameField, valueAt, withValue } from "../fields.js";
import { STAMP } from "../store.js";

/** Operators such as `$set`, or a pipeline. */
export type Update = Document | Document[];

const ASSIGNING = ["$set", "$unset"];

/**
 * Returns the new names and scopes in an update, by path, or undefined if it has none. For a slug
 * that is to be generated, it adds the new title. That is what `UniqueNames.set` needs.
 *
 * @throws {InvalidRequest} It may change one in a way that cannot be foreseen, or the key.
 */
export function namesIn(
  update: Update,
  fields: readonly NameField[],
  key: readonly string[],
): Document | undefined {
  const guarded = fields.flatMap(({ path, scope }) => (scope ? [path, scope] : path));
  const given: Document = {};
  for (const [operator, target] of targetsOf(update)) {
    if (operator === "$setOnInsert") continue; // see insertionOf
    // The key is the owner of the names. MongoDB itself refuses another _id.
    if (target.startsWith("namestore_") || (target !== "_id" && key.includes(target))) {
      throw new InvalidRequest(`an update cannot write ${target}; leave it out`, { field: target });
    }
    for (const path of guarded.filter((each) => covers(target, each) || covers(each, target))) {
      // A name must be claimed before the write, so the update must spell it out. $rename does
      // not, and neither does a write to a part of the field, such as "email.0".
      if (!ASSIGNING.includes(operator) || !covers(target, path)) {
        const message = `${operator} cannot change ${path}; give it a value with $set, or $unset it`;
        throw new InvalidRequest(message, { field: path });
      }
      given[path] = assigned(update, path);
    }
  }
  for (const { path, title } of fields) {
    if (title && given[path] === "") given[title] = assigned(update, title);
  }
  return Object.keys(given).length ? given : undefined;
}

/**
 * Returns an update with the names that were granted in place of those that were asked for.
 *
 * @param fromStore The store's own update: the names and scopes that change, their copies, and the
 *   stamp.
 */
export function merged(
  update: Document,
  fromStore: { $set: Document; $unset: Document },
): Document {
  const $set = { ...update.$set };
  const $unset = { ...update.$unset };
  const targets = [...Object.keys($set), ...Object.keys($unset)];
  /** Makes the update write a value at a path. Undefined removes the field. */
  const write = (path: string, value: unknown) => {
    // MongoDB refuses an update that writes both "local" and "local.email". So the name goes into
    // the caller's value for "local". If the caller removes "local", the name goes with it.
    const parent = targets.find((each) => each !== path && covers(each, path));
    if (parent) {
      if (!(parent in $set)) return;
      const below = `value${path.slice(parent.length)}`;
      $set[parent] = withValue({ value: asPlain($set[parent]) }, below, value).value;
      return;
    }
    delete $set[path];
    delete $unset[path];
    if (value === undefined) $unset[path] = "";
    else $set[path] = value;
  };
  for (const [path, value] of Object.entries(fromStore.$set)) write(path, value);
  for (const path of Object.keys(fromStore.$unset)) {
    // If the caller sets the name to null, the field stays null, instead of being removed.
    if (assigned(update, path) !== null) write(path, undefined);
  }
  // The document exists, so $setOnInsert has no effect. But its paths could conflict with these.
  const { $setOnInsert: _, ...otherOperators } = update;
  return { ...otherOperators, $set, $unset };
}

/** What an upsert inserts if no document matches. */
export interface Insertion {
  /** The values of the new document at `paths`, from the update or else from the filter. */
  document: Document;
  /** Returns an upsert that matches no document, and inserts this one with the store's values. */
  upsertOf(key: Document, fromStore: { $set: Document }): { filter: Document; update: Update };
}

/**
 * Foresees the key and the names of the document that an upsert inserts, so that they can be
 * claimed first. MongoDB computes all other fields.
 *
 * An upsert also takes values from its filter: { username: "alice" } gives the new document that
 * name. MongoDB gets only the equalities that were found here, so it cannot infer another name.
 *
 * @param paths Those of the key, the names, their scopes and their titles.
 */
export function insertionOf(filter: Document, given: Update, paths: readonly string[]): Insertion {
  const equalities = equalitiesOf(filter);
  // A pipeline has no names: `namesIn` has refused those.
  const { $setOnInsert, ...rest }: Document = Array.isArray(given) ? {} : given;
  const update = { ...rest, $set: { ...$setOnInsert, ...rest.$set } };
  for (const target of Object.keys({ ...equalities, ...update.$set })) {
    if (target.startsWith("namestore_") || paths.some((path) => target.startsWith(`${path}.`))) {
      throw new InvalidRequest(`an upsert cannot write ${target}; leave it out`, { field: target });
    }
  }
  let document: Document = {};
  for (const path of paths) {
    const fromUpdate = assigned(update, path);
    const value = fromUpdate === undefined ? assigned({ $set: equalities }, path) : fromUpdate;
    document = withValue(document, path, value);
  }
  const wrapped = (values: Document, operator: string) =>
    Object.fromEntries(Object.entries(values).map(([path, each]) => [path, { [operator]: each }]));
  return {
    document,
    upsertOf: (key, { $set }) => ({
      // No document has the new stamp yet, so this filter matches none, and MongoDB inserts.
      filter: wrapped({ ...equalities, ...key, [STAMP]: $set[STAMP] }, "$eq"),
      update: Array.isArray(given)
        ? [...given, { $set: wrapped($set, "$literal") }]
        : merged(update, { $set, $unset: {} }),
    }),
  };
}

/**
 * Returns the values that an upsert takes from its filter, by their dotted paths.
 *
 * These are the conditions that allow only one value: a plain value, $eq, and a $in or $all with a
 * single element. They also count within $and, and within an $or that has a single branch.
 */
function equalitiesOf(filter: Document): Document {
  const found: Document = {};
  const ifSingle = (list: unknown) => (Array.isArray(list) && list.length === 1 ? list : []);
  for (const [path, condition] of Object.entries(filter)) {
    if (path === "$and") Object.assign(found, ...condition.map(equalitiesOf));
    if (path === "$or") Object.assign(found, ...ifSingle(condition).map(equalitiesOf));
    if (path.startsWith("$")) continue;
    const hasOperators = isPlain(condition) && Object.keys(condition)[0]?.startsWith("$");
    const { $eq, $in, $all }: Document = hasOperators ? condition : { $eq: condition ?? null };
    for (const value of [$eq, ...ifSingle($in), ...ifSingle($all)]) {
      const isPattern = types.isRegExp(value) || value?._bsontype === "BSONRegExp";
      if (value !== undefined && !isPattern) found[path] = value;
    }
  }
  return found;
}

/** Returns the value that an update gives a path. Null: it removes it. Undefined: it leaves it. */
function assigned({ $set = {}, $unset = {} }: Document, path: string): unknown {
  const target = Object.keys($set).find((each) => covers(each, path));
  if (target === undefined) {
    return Object.keys($unset).some((each) => covers(each, path)) ? null : undefined;
  }
  if (target === path) return $set[path] ?? null;
  return valueAt({ value: asPlain($set[target]) }, `value${path.slice(target.length)}`) ?? null;
}

/** Returns [operator, target] for each path that an update writes. Refuses stages like $project. */
function targetsOf(update: Update): [string, string][] {
  const isPipeline = Array.isArray(update);
  const entries = [update].flat().flatMap((each) => Object.entries(each));
  return entries.flatMap(([operator, argument]) => {
    if (isPipeline && !["$addFields", ...ASSIGNING].includes(operator)) {
      throw new InvalidRequest(`${operator} could change names; use $set or $unset`);
    }
    const isList = isPipeline && operator === "$unset"; // as in { $unset: ["a", "b"] }
    const paths: string[] = isList ? [argument].flat() : Object.keys(argument ?? {});
    if (operator === "$rename") paths.push(...Object.values<string>(argument));
    // A pipeline's $set can compute its value, so it must not pass for the operator $set.
    return paths.map((path): [string, string] => [isPipeline ? "a pipeline" : operator, path]);
  });
}

function covers(parent: string, path: string): boolean {
  return `${path}.`.startsWith(`${parent}.`);
}

/** Turns the subdocuments that Mongoose leaves in an update into plain objects. */
function asPlain(value: unknown): unknown {
  const converted = Object(value).$isSingleNested ? Object(value).toBSON() : value;
  if (!isPlain(converted) || converted._bsontype || converted.toBSON) return converted;
  return Object.fromEntries(Object.entries(converted).map(([key, each]) => [key, asPlain(each)]));
}
