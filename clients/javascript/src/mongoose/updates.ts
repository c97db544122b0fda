/** Finds the names in one of MongoDB's updates, and merges the write of the protocol into it. */

import type { Document } from "mongodb";
import { InvalidRequest } from "../errors.js";
import { isPlain, type NameField, valueAt, withValue } from "../fields.js";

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
export function merged(
  update: Document,
  own: { $set: Document; $unset: Document },
  fields: readonly NameField[],
): Document {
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
  // A name that is null or empty is absent. It would collide in a sparse index.
  for (const { path } of fields) put(path, assigned(update, path) || undefined);
  for (const [path, value] of Object.entries(own.$set)) if (put(path, value)) $set[path] = value;
  for (const path of Object.keys(own.$unset)) if (put(path, undefined)) $unset[path] = "";
  return { ...update, $set, $unset };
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
