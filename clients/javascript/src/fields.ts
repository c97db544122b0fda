/**
 * The fields with names: how they are configured, and how their values become names.
 *
 * The document { tenant: "acme", url: { path: "prices" } } can have the name page:acme/prices:
 *
 * - "url.path" is the field's *path*, and "page" is its *namespace*.
 * - The field's value, "prices", is called the *local part* here.
 * - "tenant" is the field's *scope*, if it has one. Another tenant can have a page "prices", too.
 * - If the field is a slug, its *title* is the field from which an empty slug is generated.
 */

import { ConfigError, InvalidRequest } from "./errors.js";
import { textOf } from "./keys.js";
import type { Document } from "./store.js";
import { checkKeys } from "./transport.js";

const NAMESPACE = /^[a-z][a-z0-9-]{0,31}$/;
// A later part that begins with a digit could be a position in a list, as in "emails.0".
const PATH = /^(?!namestore_)[^.$]+(\.[^.$\d][^.$]*)*$/;

/** A field whose names are unique only among the documents with the same value in `scope`. */
export interface Scoped<Scope extends string = string> {
  readonly namespace: string;
  /** A field with a string, a whole number, an ObjectId or a UUID. The policy must be `scoped`. */
  readonly scope?: Scope | undefined;
}

/** A field that has a slug. See `slug`. */
export interface Slug<Other extends string = string> extends Scoped<Other> {
  readonly populateFrom: Other | undefined;
  readonly slugify?: ((title: string) => string) | undefined;
}

/**
 * Describes a field whose name is generated if it is empty, and replaced if it is a whole SHA that
 * is taken. Any other slug is the author's choice, and is tried once.
 *
 * @param options `populateFrom` is the field with the title. "Hello, World!" gives hello-world,
 *   then hello-world-2 to -9, then hello-world- with a short SHA. Accents are dropped. Without a
 *   title, or if it has a letter that the package cannot spell in ASCII, such as a Cyrillic one,
 *   the slug is a SHA of 7 digits, or more if they are taken. `slugify` is another function from
 *   the title to a slug, such as `unicodeSlugify`. It gets at most 1,000 code points, and a number
 *   may be added to its result.
 *   A generated slug has at most 50 characters. Under a shorter policy, it still fits, but a first
 *   post may get a number, and a repeated title a SHA alone. For `scope`, see `Scoped`.
 */
export function slug<const Other extends string = never>(
  namespace: string,
  options: { populateFrom?: Other; scope?: Other; slugify?: (title: string) => string } = {},
): Slug<NoInfer<Other>> {
  checkKeys(options, ["populateFrom", "scope", "slugify"], ConfigError);
  const { populateFrom, scope, slugify } = options;
  return { namespace, populateFrom, scope, slugify };
}

/** One field with a name. Its methods take the values of a document by their dotted paths. */
export class NameField {
  readonly namespace: string;
  readonly scope: string | undefined;
  /** The field that a slug is generated from. */
  readonly title: string | undefined;
  readonly slugify: Slug["slugify"];
  readonly isSlug: boolean;

  /** @throws {ConfigError} The description is invalid. */
  constructor(
    readonly path: string,
    given: string | Scoped | Slug,
  ) {
    const options: Partial<Slug> = typeof given === "object" ? { ...given } : { namespace: given };
    checkKeys(options, ["namespace", "scope", "populateFrom", "slugify"], ConfigError);
    const { namespace, scope, populateFrom, slugify } = options;
    const canSlugify = populateFrom && typeof slugify === "function";
    need(slugify === undefined || canSlugify, "slugify", "a function, and needs populateFrom");
    const isNamespace = matches(namespace, NAMESPACE) && namespace !== "namestore";
    need(isNamespace, path, 'given a namespace of its own, without colon, such as "user"');
    for (const each of [path, scope ?? path, populateFrom ?? path]) {
      need(matches(each, PATH), each, 'a field such as "email" or "local.email", outside any list');
    }
    this.namespace = namespace as string;
    this.scope = scope;
    this.title = populateFrom;
    this.slugify = slugify;
    this.isSlug = "populateFrom" in options; // `slug` always sets it, even if to undefined
  }

  /** The dotted paths of the name, and of its scope and its title. */
  get paths(): string[] {
    return [this.path, this.scope, this.title].flatMap((each) => each || []);
  }

  /** Returns the field's value, or null. Only text that is not empty is a name. */
  localPartIn(values: Document): string | null {
    const value = values[this.path];
    return typeof value === "string" && value ? value : null;
  }

  /** Returns the name as the registry has it, or null. */
  nameIn(values: Document): string | null {
    const localPart = this.localPartIn(values);
    const scope = this.#scopeIn(values);
    return localPart === null || scope === undefined
      ? null
      : `${this.namespace}:${scope}${localPart}`;
  }

  /** Returns a name's start, such as "page:acme/". Throws `InvalidRequest` for a bad scope. */
  prefixIn(values: Document): string {
    const scope = this.#scopeIn(values);
    if (scope !== undefined) return `${this.namespace}:${scope}`;
    const message = `${this.scope} must be a string, a whole number, an ObjectId, a UUID or null`;
    throw new InvalidRequest(message, { field: this.scope });
  }

  /** The inverse of `nameIn`. */
  localPartOf(name: string): string {
    return name.slice(name.indexOf(this.scope ? "/" : ":") + 1);
  }

  /** Returns the title for a slug. Throws `InvalidRequest` if it is neither text nor a number. */
  titleIn(values: Document): string {
    const title = (this.title && values[this.title]) ?? "";
    if (["string", "number", "bigint"].includes(typeof title)) return String(title);
    const message = `${this.title} must be a string, because ${this.path} is generated from it`;
    throw new InvalidRequest(message, { field: this.title });
  }

  /** Throws `InvalidRequest` if the field has a value that cannot become a name. */
  check(values: Document): void {
    const { path: field } = this;
    if (typeof (values[field] ?? "") !== "string") {
      const message = `${field} must be one string, or null; a list cannot have names`;
      throw new InvalidRequest(message, { field });
    }
    if (values[field]) this.prefixIn(values);
  }

  /**
   * Returns the scope as a name has it, such as "acme/", or "" if the field has no scope.
   *
   * Undefined means that the value, such as a list, cannot be a scope. "Names within a scope" in
   * docs/policies.md has the rule for escaping.
   */
  #scopeIn(values: Document): string | undefined {
    if (!this.scope) return "";
    const value = values[this.scope] ?? "";
    // Without its type: "int:17" is "17", as in an SQL table.
    const text = typeof value === "string" ? value : textOf(value)?.split(":")[1];
    if (text === undefined) return undefined;
    const escaped = text.replace(/[%/]/g, encodeURIComponent);
    return `${escaped || "%"}/`;
  }
}

/**
 * Returns the value at a dotted path, or the list or other container that is in the way.
 *
 * For "local.email" in { local: [{ email }] }, it returns the list, which callers then refuse.
 * Undefined would hide that a query for "local.email" finds an address there.
 */
export function valueAt(document: Document, path: string): unknown {
  let value: unknown = document;
  for (const part of path.split(".")) {
    if (typeof value !== "object" || value === null) return undefined;
    if (!isPlain(value)) return value;
    value = Object.hasOwn(value, part) ? value[part] : undefined;
  }
  return value;
}

/** Returns a copy of a document with a value at a dotted path. Undefined removes the field. */
export function withValue(document: Document, path: string, value: unknown): Document {
  const [first = "", ...rest] = path.split(".");
  const { [first]: old, ...others } = document;
  if (!rest.length) return value === undefined ? others : { ...document, [first]: value };
  if (!isPlain(old) && value === undefined) return document;
  return { ...document, [first]: withValue(isPlain(old) ? old : {}, rest.join("."), value) };
}

/** Returns whether a value is an object with its fields as properties, unlike Mongoose's. */
export function isPlain(value: unknown): value is Document {
  const isObject = Object.prototype.toString.call(value) === "[object Object]";
  return isObject && typeof Object(value).toObject !== "function";
}

export function matches(value: unknown, pattern: RegExp): boolean {
  return typeof value === "string" && pattern.test(value);
}

/** Throws `ConfigError` unless a condition holds. Its message is "<field> must be <what>". */
export function need(condition: unknown, field: string, what: string): void {
  if (!condition) throw new ConfigError(`${field} must be ${what}`, { field });
}
