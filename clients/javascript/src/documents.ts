/**
 * `UniqueNames`: checks what an application asks for, and hands it to the protocol in stamps.ts.
 *
 * A *path* is the dotted name of a field, such as "local.email". A *scope* is another field, such
 * as the tenant, within whose value a name is unique. A *title* is the field from which a slug is
 * generated. The *owner* of a document's names is the document's key, as text.
 */

import type { Client, NameOptions } from "./client.js";
import { Collection, type Snapshot } from "./collection.js";
import {
  ConfigError,
  InvalidRequest,
  OutcomeUnknown,
  RegistryUnavailable,
  Unavailable,
} from "./errors.js";
import { isPlain, matches, NameField, need, type Scoped, type Slug, withValue } from "./fields.js";
import { textOf } from "./keys.js";
import { CollectionLabel } from "./label.js";
import { type ReconcileOptions, reconcile } from "./reconcile.js";
import type { Report } from "./report.js";
import { isChosen, SlugSearch, wordsOf } from "./slugs.js";
import {
  type FieldChange,
  GRACE_MS,
  type Plan,
  rowsOf,
  Stamps,
  type Swept,
  sleep,
} from "./stamps.js";
import type { Document, Store } from "./store.js";
import { healAndCheck } from "./sweeps.js";
import { watchedBy } from "./testing/watched.js";
import { checkKeys } from "./transport.js";

/** Names by their fields, and the scopes and titles that go with them. */
type Values<Field extends string, Other extends string> = {
  [Name in Field]?: string | null | undefined;
} & { [Name in Other]?: unknown };

export interface UniqueNamesOptions<Field extends string, Other extends string = never> {
  client: Client;
  /** The collection: see `namestore/mongodb`. */
  store: Store;
  /** The collection's own name, for good, such as `eu-users`: 1 to 64 of A-Z a-z 0-9 . _ - */
  database: string;
  /**
   * For each field with a name, such as `email` or `local.email`: its own namespace, a `slug`, or
   * `{ namespace, scope }`.
   */
  fields: Record<Field, string | Scoped<Other> | Slug<Other>>;
}

/**
 * Keeps the names in a collection unique, also across collections, wherever a process dies.
 *
 * Change these fields, and delete documents, only through this class; see `protect`. Call `sweep`
 * once a minute. `create`, `set` and `delete` take `NameOptions`.
 * A `key` is the value of the key's only field, or an object with all, such as the document.
 *
 * Besides its own errors, each method can throw `RegistryUnavailable`, `WrongDatabase`,
 * `WrongCollection`, `InconsistentStore`, `DocumentBusy`, `InvalidRequest` and `AccessDenied`.
 * Errors of the store's driver pass through unchanged. After those, read the document to learn
 * whether it has changed.
 *
 * Provisional: a minor release may change this class; see docs/public-api.md.
 */
export class UniqueNames<Field extends string, Other extends string = never> {
  /** The fields with names, each with its `path`, `namespace`, `scope`, `title` and `isSlug`. */
  readonly fields: readonly NameField[];
  readonly #collection: Collection;
  readonly #stamps: Stamps;
  #hasCheckedStore = false;

  /** @throws {ConfigError} An option is invalid. */
  constructor(options: UniqueNamesOptions<Field, Other>) {
    checkKeys(options, ["client", "store", "database", "fields"], ConfigError);
    const { client, store, database, fields } = options;
    need(client?.claims, "client", "a Client");
    need(store?.origin, "store", "a store, such as mongodb(collection)");
    need(matches(database, /^[\w.-]{1,64}$/), "database", "1 to 64 of A-Z a-z 0-9 . _ -");
    const entries = Object.entries<string | Scoped>(fields ?? {});
    need(entries.length, "fields", 'an object such as { username: "user" }');
    this.fields = entries.map(([path, value]) => new NameField(path, value));
    for (const { path, namespace, scope } of this.fields) {
      const same = this.fields.filter((each) => each.namespace === namespace);
      need(same.length === 1, path, "in its own namespace");
      need(!scope || !Object.hasOwn(fields, scope), path, "given a scope that is not a name");
    }
    this.#collection = new Collection(
      store,
      this.fields,
      new CollectionLabel(client, database, this.fields),
    );
    this.#stamps = new Stamps(client, this.#collection, database);
    const watched = watchedBy.get(client); // only a `TestRegistry` has an entry
    if (!watched) return;
    watched.set(database, this.#collection);
    store.useForTests();
  }

  /**
   * A whole sign-up: inserts the document with all of its names, or inserts nothing. Returns it,
   * with the key and the slugs that were generated.
   *
   * After a failure, you can try again with the same key.
   *
   * @param options `write` takes the place of the store's `insert`.
   * @throws {NameRefused} A name is taken or invalid. Show `message` to your user at `field`.
   * @throws {DocumentExists} The key has a document.
   * @throws {ConfigError} The collection is capped, or has a partial unique index on a name.
   */
  async create<Given extends object>(
    document: Given,
    options: NameOptions & { write?: Store["insert"] } = {},
  ): Promise<Given & Record<Field, string | null> & Document> {
    checkOptions(options, "write");
    let nameless = checkedObject(document, "the document");
    const values = this.#collection.valuesOf(nameless);
    checkFieldNames(nameless, values);
    // Only what the registry grants is written, which for a slug may differ from the request.
    const requested: Document = {};
    for (const field of this.fields) {
      field.check(values);
      requested[field.path] = values[field.path] || (field.isSlug ? "" : null); // "": generate it
      nameless = withValue(nameless, field.path, undefined);
    }

    const plan = (now: Snapshot) => this.#plan(now, requested);
    const { store } = this.#collection;
    const { transactions } = store;
    const { write = store.insert.bind(store), ...flags } = options;
    // If the collection was dropped or renamed, an insert would create it. `identify` throws then.
    const { text } = await this.#collection.known();
    if (!(await transactions.hasOrigin(text))) await this.#collection.identify();
    if (!this.#hasCheckedStore) await this.#checkStore();
    await translated(this.#collection.bind());
    let stored = transactions.withKey(nameless);
    const granted = await translated(this.#stamps.signUp(stored, plan, { ...flags, write }));
    for (const field of this.fields) {
      stored = withValue(stored, field.path, field.localPartIn(granted));
    }
    return stored as Given & Record<Field, string | null>;
  }

  /**
   * Changes all of these names, or none. Returns all names of the document. Repeating it is safe.
   *
   * `null` removes a name, and `undefined` leaves it. An empty slug is generated anew. `names` can
   * also have a new scope, and the new title of a slug.
   *
   * @param options `write` takes the place of the store's `update`, to change other fields in the
   *   same write. It is called until it returns true, also if no name changes. It returns false
   *   only if the stamp differs and it has not written. It throws to give up.
   * @throws {NameRefused} A name is taken or invalid. Show `message` to your user at `field`.
   * @throws {DocumentMissing} The key has no document.
   */
  async set(
    key: unknown,
    names: Values<Field, Other>,
    options: NameOptions & { write?: Store["update"] } = {},
  ): Promise<Record<Field, string | null>> {
    checkOptions(options, "write");
    const given = this.#checkedValues(names);
    const plan = (now: Snapshot) => this.#plan(now, given);
    const change = this.#stamps.change(await this.#collection.keyIn(key), plan, options);
    const values = await translated(change);
    const entries = this.fields.map((field) => [field.path, field.localPartIn(values)]);
    return Object.fromEntries(entries);
  }

  /**
   * Deletes a document, and frees its names. Their policies may hold them back for a while.
   *
   * @param options `write` takes the place of the store's `delete`, as for `set`.
   * @throws {DocumentMissing} The key has no document.
   */
  async delete(
    key: unknown,
    options: NameOptions & { write?: Store["delete"] } = {},
  ): Promise<void> {
    checkOptions(options, "write");
    const none = Object.fromEntries(this.fields.map(({ path }) => [path, null]));
    const plan = (now: Snapshot) => this.#plan(now, none);
    const checkedKey = await this.#collection.keyIn(key);
    await translated(this.#stamps.change(checkedKey, plan, { ...options, deletes: true }));
  }

  /**
   * Returns the document that has a name in any spelling, or null. It asks the registry.
   * Of several documents that share the name, it prefers the one with exactly this spelling.
   *
   * @param name One name, and its scope if it has one, such as `{ email: "Ann@example.org" }`.
   */
  async find(name: Values<Field, Other>): Promise<Document | null> {
    const given = this.#checkedValues(name);
    const [field, second] = this.fields.filter(({ path }) => path in given);
    if (!field || second || (field.scope && !(field.scope in given))) {
      throw new InvalidRequest("give one name, and its scope if it has one");
    }
    field.check(given);
    const collection = this.#collection;
    const requested = field.nameIn(given);
    if (requested === null) return null;
    const record = await translated(this.#stamps.lookUp(requested));
    if (!record) return null;
    let withOtherSpelling: Document | null = null;
    for (const { owner } of rowsOf(record)) {
      const key = await collection.keyOf(owner);
      const document = key && (await collection.store.read(key));
      if (!document) continue; // it is gone, or no document of this collection can be that owner
      // Check that the document really has the name. The record may be that of a rename which is
      // not written yet, or of a document with the same key in another collection.
      const stored = field.nameIn(collection.valuesOf(document));
      if (stored === requested) return document;
      if (!withOtherSpelling && (await translated(this.#stamps.isSpellingOf(record, stored)))) {
        withOtherSpelling = document;
      }
    }
    return withOtherSpelling;
  }

  /**
   * Makes MongoDB refuse every other write of these names, their scopes and the stamp. It cannot
   * refuse a deletion. Run it once, and after you add a field. It needs the role `dbAdmin`.
   *
   * It keeps the collection's validator. It is safe beside writers, and repeating it is safe. It
   * also converts a collection that an earlier version has written, which takes ten seconds longer.
   *
   * @throws {DocumentsSkipped} Documents fail the application's validator, so they cannot be
   *   protected or converted. Repair them, and repeat the call.
   * @throws {ConfigError} The validator or an index does not fit.
   */
  async protect(): Promise<void> {
    const { key } = await this.#collection.identify();
    await this.#checkStore();
    await this.#collection.kinds.storeFields();
    const guarded = this.fields.map(({ path, scope }) => ({
      path,
      scope: scope && !key.includes(scope) ? scope : undefined, // a key never changes anyway
    }));
    if (await this.#collection.store.protect(guarded)) {
      // The collection was converted. A call that began before can still write a bare hash.
      await sleep(GRACE_MS);
      await this.#collection.store.renewCopies();
    }
  }

  /**
   * Removes all that `protect` has added to the collection's validator. Repeating it is safe.
   *
   * It also forgets which fields have names under this label. If the collection has several kinds
   * of documents, call `protect` for each kind before you reconcile.
   */
  async unprotect(): Promise<void> {
    await this.#collection.identify();
    await this.#collection.store.protect(null);
    await this.#collection.kinds.forgetFields();
  }

  /**
   * Settles the claims that crashed writers have left. It never deletes a document.
   * After a restore, it gives documents their names back. Any number of sweeps can run at once.
   *
   * The first sweep also reads all documents, to check that they have their names. That needs the
   * right `list`. A process runs one such check at a time, and its other sweeps wait for the result.
   *
   * @param options Writers that began less than `graceMs` (10,000) ago are not disturbed.
   * @throws {DocumentsSkipped} It could not handle some documents. All others were swept.
   * @throws {ConfigError} The claims were swept, but documents lack their names. Call `reconcile`.
   * @throws {WrongDatabase} This `database` belongs to another collection.
   */
  async sweep(options: { graceMs?: number } = {}): Promise<Swept> {
    checkKeys(options, ["graceMs"], InvalidRequest);
    const { graceMs = GRACE_MS } = options;
    if (!(graceMs >= 0))
      throw new InvalidRequest("graceMs must be at least 0", { field: "graceMs" });
    return translated(this.#stamps.sweep(graceMs, healAndCheck));
  }

  /**
   * Compares all documents with the registry, in pages, and returns a report for each field.
   * Without `fix`, it predicts what `fix` would do, and keeps the missing names in memory for that.
   *
   * It needs the right `list`, and `override` for names that are shared or against the policy.
   * If another collection has the same key with the same name, it needs `change`, and `claim` for
   * that collection's label, too. Repeating it is safe.
   *
   * If another field has names under the same label and namespace, documents with a value there
   * keep their names. The run then logs a warning, and does not let a closed registry open.
   *
   * @throws {DocumentsSkipped} It could not handle some documents. `result` has the reports.
   */
  async reconcile(options: ReconcileOptions = {}): Promise<Record<Field, Report>> {
    const callbacks = ["onDifference", "onProgress"] as const;
    checkKeys(options, ["fix", "release", ...callbacks], InvalidRequest);
    const field = callbacks.find((each) => options[each] && typeof options[each] !== "function");
    if (field) throw new InvalidRequest(`${field} must be a function`, { field });
    const [fix, release] = [options.fix === true, options.release === true];
    if (release && !fix) throw new InvalidRequest("release needs fix", { field: "release" });
    return translated(reconcile(this.#stamps, { ...options, fix, release }));
  }

  /** Asks the store for the collection's identity: 12 hexadecimal digits. */
  async identity(): Promise<string> {
    return (await this.#collection.identify()).identity;
  }

  async #checkStore(): Promise<void> {
    await this.#collection.store.check(this.fields.map(({ path }) => path));
    this.#hasCheckedStore = true;
  }

  /** Returns the changes of names that `given` asks for, and the new scopes and titles. */
  #plan(document: Snapshot, given: Document): Plan {
    const before = document.values;
    const after = { ...before, ...given };
    const scopesAndTitles = this.#changedScopesAndTitles(document, given);
    // In the order of `fields`, so that one of two sign-ups with the same names gets all of them.
    const changes = this.fields.flatMap((field): FieldChange[] => {
      const { path, scope, isSlug } = field;
      // A new scope changes the name, too: page:acme/prices becomes page:zenith/prices.
      const hasNewScope = scope && Object.hasOwn(scopesAndTitles, scope);
      if (!(path in given) && !hasNewScope) return [];
      field.check(after);
      // This refuses an invalid scope, even while the field is empty.
      if (scope && scope in given) field.prefixIn(after);
      const old = field.nameIn(before);
      const generates = isSlug && given[path] === "";
      // A document from before namestore can have a value that is no name, such as a list.
      // Setting the field to null must remove it, although there is no name before or after.
      const hasOtherValue = old === null && before[path];
      if (!generates && field.nameIn(after) === old && !hasOtherValue) return [];
      return [fieldChange(field, old, after, generates)];
    });
    return { changes, scopesAndTitles };
  }

  /** Returns the values in `given` that are not names, and differ from the document's. */
  #changedScopesAndTitles({ key, values }: Snapshot, given: Document): Document {
    // Two objects for one ObjectId are not ===, but have the same text.
    const comparable = (value: unknown) => textOf(value) ?? value ?? null;
    const isName = (path: string) => this.fields.some((each) => each.path === path);
    const changed = Object.keys(given).filter(
      (path) => !isName(path) && comparable(given[path]) !== comparable(values[path]),
    );
    const field = changed.find((path) => path in key);
    if (field) throw new InvalidRequest(`${field} is in the key, so it cannot change`, { field });
    return Object.fromEntries(changed.map((path) => [path, given[path]]));
  }

  /** Refuses a field that is no name, scope or title. Returns the values that are not undefined. */
  #checkedValues(given: unknown): Document {
    const { paths } = this.#collection;
    const entries = Object.entries(checkedObject(given, "names"));
    const [field] = entries.find(([path]) => !paths.includes(path)) ?? [];
    if (field !== undefined) {
      const message = `${field} is not a field with a name; use ${paths.join(", ")}`;
      throw new InvalidRequest(message, { field });
    }
    return Object.fromEntries(entries.filter(([, value]) => value !== undefined));
  }
}

/** Returns the change that gives up `old`, and asks for the field's value in `after`, if any. */
function fieldChange(
  field: NameField,
  old: string | null,
  after: Document,
  generates: boolean,
): FieldChange {
  const localPart = field.localPartIn(after) ?? "";
  if (!localPart && !generates) return { field, old, candidates: [] };
  const prefix = field.prefixIn(after);
  if (!field.isSlug || isChosen(localPart)) return { field, old, candidates: [prefix + localPart] };
  // An empty slug is generated, and a whole SHA is replaced if it is taken.
  const words = wordsOf(field.titleIn(after), field.slugify);
  const search = new SlugSearch({ prefix, slug: localPart, words, short: true }, "both");
  return { field, old, candidates: search.names, search };
}

/** Refuses unknown options, and a value such as "false", which would count as true. */
function checkOptions(options: NameOptions, ...more: string[]): void {
  const flags = ["override", "skipHoldBack", "redirect"] as const;
  checkKeys(options, [...flags, ...more], InvalidRequest);
  const field = flags.find((each) => !["boolean", "undefined"].includes(typeof options[each]));
  if (field) throw new InvalidRequest(`${field} must be true or false`, { field });
}

/** Refuses a field of a new document that belongs to namestore, or that only looks like a path. */
function checkFieldNames(document: Document, valuesByPath: Document): void {
  for (const field of Object.keys(document)) {
    // MongoDB would store { "local.email": ... } as one field with a dot, and not as a name.
    const isUnnestedPath = field.includes(".") && field in valuesByPath;
    if (!field.startsWith("namestore_") && !isUnnestedPath) continue;
    const remedy = field.includes(".") ? "nest it, as in { a: { b } }" : "leave it out";
    throw new InvalidRequest(`the document has a field "${field}"; ${remedy}`, { field });
  }
}

/** Refuses objects whose fields are not their own properties: their names would be ignored. */
function checkedObject(value: unknown, what: string): Document {
  if (isPlain(value)) return value;
  throw new InvalidRequest(`${what} must be a plain object; with Mongoose, use namestore/mongoose`);
}

/**
 * Turns an outage of the registry into `RegistryUnavailable`, which says that nothing has changed.
 *
 * That also holds after `OutcomeUnknown`: the claim may exist, but it is never written.
 */
async function translated<Result>(work: Promise<Result>): Promise<Result> {
  try {
    return await work;
  } catch (cause) {
    if (!(cause instanceof Unavailable || cause instanceof OutcomeUnknown)) throw cause;
    const message = "namestore is unavailable, so only earlier writes are stored; try again";
    throw new RegistryUnavailable(`${message}. ${cause.message}`, { reason: cause.reason, cause });
  }
}
