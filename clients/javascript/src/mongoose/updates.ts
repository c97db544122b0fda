/** Finds the names in one of MongoDB's updates, and merges the write of the protocol into it. */

import { types } from "node:util";
import type { Document } from "mongodb";
import { InvalidRequest } from "../errors.js";
import { isPlain, type NameField, valueAt, withValue } from "../fields.js";
import { STAMP } from "../store.js";

/** Operators such as `$set`, or a pipeline. */
export type Update = Document | Document[];

const ASSIGNING = ["$set", "$unset"];

/**
 * Returns what `UniqueNames.set` needs of an update, or undefined if it changes no name or scope.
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
 * @param own The operators of the store, which have only the names and scopes that change.
 */
export function merged(update: Document, own: { $set: Document; $unset: Document }): Document {
  const [$set, $unset] = [{ ...update.$set }, { ...update.$unset }];
  const targets = [...Object.keys($set), ...Object.keys($unset)];
  const put = (path: string, value: unknown) => {
    const parent = targets.find((each) => each !== path && covers(each, path));
    if (!parent) {
      delete $set[path];
      delete $unset[path];
    } else if (parent in $set) {
      const rest = `value${path.slice(parent.length)}`;
      $set[parent] = withValue({ value: plain($set[parent]) }, rest, value).value;
    }
    return !parent;
  };
  for (const [path, value] of Object.entries(own.$set)) if (put(path, value)) $set[path] = value;
  for (const path of Object.keys(own.$unset)) {
    if (assigned(update, path) !== null && put(path, undefined)) $unset[path] = "";
  }
  const { $setOnInsert: _, ...rest } = update; // it could conflict, and the document exists
  return { ...rest, $set, $unset };
}

/** What an upsert inserts if no document matches. */
export interface Insertion {
  /** The values that the filter and the update give the paths that were asked for. */
  document: Document;
  /** Returns an upsert that matches no document, and inserts this one with the store's values. */
  upsertOf(key: Document, own: { $set: Document }): { filter: Document; update: Update };
}

/**
 * Foresees some paths of the document that an upsert inserts. MongoDB computes all others.
 *
 * MongoDB gets only the equalities that were found here, so it cannot infer another name.
 */
export function insertionOf(filter: Document, given: Update, paths: readonly string[]): Insertion {
  const equalities = equalitiesOf(filter);
  const { $setOnInsert, ...rest }: Document = Array.isArray(given) ? {} : given;
  const update = { ...rest, $set: { ...$setOnInsert, ...rest.$set } };
  for (const target of Object.keys({ ...equalities, ...update.$set })) {
    if (target.startsWith("namestore_") || paths.some((path) => target.startsWith(`${path}.`))) {
      throw new InvalidRequest(`an upsert cannot write ${target}; leave it out`, { field: target });
    }
  }
  let document: Document = {};
  for (const path of paths) {
    const value = assigned(update, path);
    document = withValue(
      document,
      path,
      value === undefined ? assigned({ $set: equalities }, path) : value,
    );
  }
  const wrapped = (values: Document, operator: string) =>
    Object.fromEntries(Object.entries(values).map(([path, each]) => [path, { [operator]: each }]));
  return {
    document,
    upsertOf: (key, { $set }) => ({
      filter: wrapped({ ...equalities, ...key, [STAMP]: $set[STAMP] }, "$eq"),
      update: Array.isArray(given)
        ? [...given, { $set: wrapped($set, "$literal") }]
        : merged(update, { $set, $unset: {} }),
    }),
  };
}

/** Returns the values that an upsert takes from its filter, by their dotted paths. */
function equalitiesOf(filter: Document): Document {
  const found: Document = {};
  const sole = (list: unknown) => (Array.isArray(list) && list.length === 1 ? list : []);
  for (const [path, condition] of Object.entries(filter)) {
    if (path === "$and") Object.assign(found, ...condition.map(equalitiesOf));
    if (path === "$or") Object.assign(found, ...sole(condition).map(equalitiesOf));
    if (path.startsWith("$")) continue;
    const hasOperators = isPlain(condition) && Object.keys(condition)[0]?.startsWith("$");
    const { $eq, $in, $all }: Document = hasOperators ? condition : { $eq: condition ?? null };
    for (const value of [$eq, ...sole($in), ...sole($all)]) {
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
  return valueAt({ value: plain($set[target]) }, `value${path.slice(target.length)}`) ?? null;
}

/** Returns each path that an update writes, with the name of the operator. */
function targetsOf(update: Update): [string, string][] {
  const isPipeline = Array.isArray(update);
  const entries = [update].flat().flatMap((each) => Object.entries(each));
  return entries.flatMap(([operator, argument]) => {
    if (isPipeline && !["$addFields", ...ASSIGNING].includes(operator)) {
      throw new InvalidRequest(`${operator} could change names; use $set or $unset`);
    }
    const isList = isPipeline && operator === "$unset";
    const paths: string[] = isList ? [argument].flat() : Object.keys(argument ?? {});
    if (operator === "$rename") paths.push(...Object.values<string>(argument));
    return paths.map((path): [string, string] => [isPipeline ? "a pipeline" : operator, path]);
  });
}

function covers(parent: string, path: string): boolean {
  return `${path}.`.startsWith(`${parent}.`);
}

/** Mongoose leaves subdocuments in an update, for the driver to convert. */
function plain(value: unknown): unknown {
  const converted = Object(value).$isSingleNested ? Object(value).toBSON() : value;
  if (!isPlain(converted) || converted._bsontype || converted.toBSON) return converted;
  return Object.fromEntries(Object.entries(converted).map(([key, each]) => [key, plain(each)]));
}
