/** `UniqueNames`: checks what an application asks for, and hands it to the protocol. */

import type { Client } from "./client.js";
import { Collection, type Snapshot } from "./collection.js";
import {
  ConfigError,
  DocumentExists,
  InvalidRequest,
  NamestoreError,
  OutcomeUnknown,
  RegistryUnavailable,
  Unavailable,
} from "./errors.js";
import { ownerOf } from "./keys.js";
import { type Report, reconcile } from "./reconcile.js";
import { slugCandidates } from "./slugs.js";
import { type Change, GRACE_MS, type Names, nameIn, Stamps, type Swept } from "./stamps.js";
import { type Document, STAMP, type Store } from "./store.js";
import { checkKeys } from "./transport.js";

/** A field that has a slug. See `slug`. */
export interface Slug {
  readonly namespace: string;
  readonly populateFrom: string | undefined;
}

/**
 * Describes a field whose name is generated if it is empty, and replaced if it is a whole SHA that
 * is taken. Any other slug is the author's choice, and is tried once.
 *
 * @param options `populateFrom` is the field with the title. "Hello, World!" gives hello-world,
 *   then hello-world-2 to -9, then hello-world- with a short SHA. Accents and scripts other than
 *   Latin are dropped. Without a title, the slug is a SHA of 7 digits, or more if they are taken.
 */
export function slug(namespace: string, options: { populateFrom?: string } = {}): Slug {
  checkKeys(options, ["populateFrom"], ConfigError);
  return { namespace, populateFrom: options.populateFrom };
}

export interface UniqueNamesOptions<Field extends string> {
  client: Client;
  /** The collection: see `namestore/mongodb` and `namestore/dynamodb`. */
  store: Store;
  /** A name that no other collection uses, such as `eu-users`: 1 to 64 of A-Z a-z 0-9 . _ - */
  database: string;
  /** The namespace of each field with a name, or its `slug`. Each field needs its own namespace. */
  fields: Record<Field, string | Slug>;
  /** The identities of collections that this one has replaced, as after a restore. */
  replaces?: readonly string[] | undefined;
}

/**
 * Keeps the names in a collection unique, also across collections, wherever a process dies.
 *
 * Change these fields, and delete documents, only through this class. Call `sweep` once a minute.
 * A `key` is the value of the key's only field, or an object with all, such as the document.
 *
 * Besides its own errors, each method can throw `RegistryUnavailable`, `WrongCollection`,
 * `InconsistentStore`, `DocumentBusy`, `InvalidRequest` and `AccessDenied`. Errors of the store's
 * driver pass through unchanged. After those, read the document to learn whether it has changed.
 */
export class UniqueNames<Field extends string> {
  readonly #namespaces = new Map<string, string>();
  readonly #slugs = new Map<string, Slug>();
  readonly #collection: Collection;
  readonly #stamps: Stamps;

  /** @throws {ConfigError} An option is invalid. */
  constructor(options: UniqueNamesOptions<Field>) {
    checkKeys(options, ["client", "store", "database", "fields", "replaces"], ConfigError);
    const { client, store, database, fields, replaces = [] } = options;
    need(client?.claims, "client", "a Client");
    need(store?.origin, "store", "a store, such as mongodb(collection)");
    need(matches(database, /^[\w.-]{1,64}$/), "database", "1 to 64 of A-Z a-z 0-9 . _ -");
    const areIdentities = Array.isArray(replaces) && replaces.every((id) => matches(id, IDENTITY));
    need(areIdentities, "replaces", "a list of identities, each of 12 hexadecimal digits");
    for (const [field, value] of Object.entries<string | Slug>(fields ?? {})) {
      const namespace = typeof value === "string" ? value : value?.namespace;
      need(
        /^[^.$]+$/.test(field) && field !== STAMP,
        field,
        "an ordinary field that is not nested",
      );
      need(matches(namespace, NAMESPACE), field, 'given a namespace without colon, such as "user"');
      need(![...this.#namespaces.values()].includes(namespace), field, "in its own namespace");
      this.#namespaces.set(field, namespace);
      if (typeof value !== "string") this.#slugs.set(field, value);
    }
    need(this.#namespaces.size, "fields", 'an object such as { username: "user" }');
    const titles = [...this.#slugs.values()].flatMap(({ populateFrom }) => populateFrom ?? []);
    const names = [...this.#namespaces.keys()];
    this.#collection = new Collection(store, { names, titles }, replaces);
    this.#stamps = new Stamps(client, this.#collection, database);
  }

  /**
   * A whole sign-up: inserts the document, and gives it all of its names. Otherwise it removes the
   * document again. Returns it, with the key and the slugs that were generated.
   *
   * Never use the key of a deleted document again: retry with a new one.
   *
   * @throws {NameRefused} A name is taken or invalid. Show `message` to your user at `field`.
   * @throws {DocumentExists} The key has a document.
   */
  async create<Given extends object>(
    document: Given,
  ): Promise<Given & Record<Field, string | null> & Document> {
    const entries = Object.entries(checkedObject(document, "the document"));
    const rest = Object.fromEntries(entries.filter(([field]) => !this.#namespaces.has(field)));
    if (STAMP in rest) throw new InvalidRequest(`leave ${STAMP} out of the document`);
    const given = this.#checked(entries.filter(([field]) => this.#namespaces.has(field)));
    for (const field of this.#slugs.keys()) given[field] ??= "";

    const inserted = await this.#insert(rest);
    try {
      const plan = (now: Snapshot) => this.#changes(now, given);
      const values = await translated(this.#stamps.change(inserted.key, plan, { inserted }));
      const { [STAMP]: _, ...stored } = inserted.values;
      return { ...stored, ...this.#names(values) } as Given & Record<Field, string | null>;
    } catch (error) {
      // A document without names does no harm, so the first error is the one that matters.
      if (error instanceof NamestoreError) await this.#discard(inserted).catch(() => {});
      throw error;
    }
  }

  /**
   * Changes all of these names, or none. Returns all names of the document. Repeating it is safe.
   *
   * `null` removes a name, and `undefined` leaves it. An empty slug is generated anew.
   *
   * @throws {NameRefused} A name is taken or invalid. Show `message` to your user at `field`.
   * @throws {DocumentMissing} The key has no document.
   */
  async set(
    key: unknown,
    names: { [Name in Field]?: string | null | undefined },
  ): Promise<Record<Field, string | null>> {
    const given = this.#checked(Object.entries(checkedObject(names, "names")));
    const plan = (now: Snapshot) => this.#changes(now, given);
    const change = this.#stamps.change(await this.#collection.keyOf(key), plan);
    return this.#names(await translated(change));
  }

  /**
   * Deletes a document, and frees its names. Their policies may hold them back for a while.
   *
   * @throws {DocumentMissing} The key has no document.
   */
  async delete(key: unknown): Promise<void> {
    const none = this.#names({});
    const plan = (now: Snapshot) => this.#changes(now, none);
    await translated(
      this.#stamps.change(await this.#collection.keyOf(key), plan, { deletes: true }),
    );
  }

  /**
   * Settles the claims that crashed writers have left. Any number of sweeps can run at any time.
   *
   * @param options Writers whose claims are younger than `graceMs` (10,000) are not disturbed.
   * @throws {WrongCollection} Another collection has claims under this `database`. All others were
   *   swept.
   */
  async sweep(options: { graceMs?: number } = {}): Promise<Swept> {
    checkKeys(options, ["graceMs"], InvalidRequest);
    const { graceMs = GRACE_MS } = options;
    if (!(graceMs >= 0))
      throw new InvalidRequest("graceMs must be at least 0", { field: "graceMs" });
    return translated(this.#stamps.sweep(graceMs));
  }

  /**
   * Compares all documents with the registry, and returns a report for each field. It holds their
   * names in memory, and needs the right `list`. It never takes a name away. Repeating it is safe.
   *
   * @param options `fix` registers the missing names. This is also the first import. It stamps each
   *   document that has names but no stamp, or that of a collection in `replaces`.
   */
  async reconcile(options: { fix?: boolean } = {}): Promise<Record<Field, Report>> {
    checkKeys(options, ["fix"], InvalidRequest);
    return translated(reconcile(this.#stamps, this.#namespaces, options.fix === true));
  }

  /** Asks the store for the collection's identity: 12 hexadecimal digits. */
  async identity(): Promise<string> {
    return (await this.#collection.identify()).identity;
  }

  /** Inserts a document that has no names, with a fence. */
  async #insert(document: Document): Promise<Snapshot> {
    const collection = this.#collection;
    const { key } = await collection.known();
    const present = key.filter((field) => document[field] !== undefined); // a store can add others
    ownerOf(Object.fromEntries(present.map((field) => [field, document[field]])));
    const stamped = { ...document, [STAMP]: await collection.newId() };
    const inserted = await collection.store.insert(stamped);
    if (inserted) return collection.snapshot({ ...inserted, [STAMP]: stamped[STAMP] });
    // A driver may have repeated an insert that worked.
    const found = await collection.read(await collection.keyOf(document));
    if (found?.stamp !== stamped[STAMP]) {
      throw new DocumentExists(`a document with the key ${found?.owner ?? "given"} exists already`);
    }
    // A late copy of that insert can bring its stamp back after a deletion, so no write may rely on
    // it. If this one fails, so does the next, and then the document is read again.
    const stamp = await collection.newId();
    await collection.store.update(found.key, found.stamp, { [STAMP]: stamp });
    return collection.snapshot({ ...document, [STAMP]: stamp });
  }

  /** Deletes the document of a sign-up that failed, unless it has names. */
  async #discard({ key }: Snapshot): Promise<void> {
    const now = await this.#collection.read(key);
    if (now && Object.values(this.#names(now.values)).every((name) => name === null)) {
      await this.#collection.store.delete(now.key, now.stamp);
    }
  }

  #changes(document: Snapshot, wanted: Names): Change[] {
    // In the order of `fields`, so that one of two sign-ups with the same names gets all of them.
    return [...this.#namespaces].flatMap(([field, namespace]) => {
      const name = wanted[field];
      if (name === undefined) return [];
      const old = nameIn(document, field);
      const generated = name === null ? undefined : this.#slugs.get(field);
      if (generated ? name === old : (name || null) === old) return [];
      const title = generated?.populateFrom
        ? String(document.values[generated.populateFrom] ?? "")
        : "";
      const candidates = generated ? slugCandidates(name ?? "", title) : name ? [name] : [];
      return [{ field, namespace, old, candidates }];
    });
  }

  #checked(entries: [string, unknown][]): Names {
    for (const [field, value] of entries) {
      if (!this.#namespaces.has(field)) {
        const known = [...this.#namespaces.keys()].join(", ");
        throw new InvalidRequest(`${field} is not a field with a name; use ${known}`, { field });
      }
      if (typeof (value ?? "") !== "string") {
        throw new InvalidRequest(`${field} must be a string, or null`, { field });
      }
    }
    return Object.fromEntries(entries) as Names;
  }

  #names(values: Document): Record<Field, string | null> {
    const entries = [...this.#namespaces.keys()].map((field) => [field, nameIn({ values }, field)]);
    return Object.fromEntries(entries);
  }
}

const NAMESPACE = /^[a-z][a-z0-9-]{0,31}$/;
const IDENTITY = /^[0-9a-f]{12}$/;

function matches(value: unknown, pattern: RegExp): boolean {
  return typeof value === "string" && pattern.test(value);
}

function need(condition: unknown, field: string, what: string): void {
  if (!condition) throw new ConfigError(`${field} must be ${what}`, { field });
}

/** Refuses objects whose fields are not their own properties: their names would be ignored. */
function checkedObject(value: unknown, what: string): object {
  const isObject = Object.prototype.toString.call(value) === "[object Object]";
  if (isObject && typeof Object(value).toObject !== "function") return value as object;
  throw new InvalidRequest(
    `${what} must be a plain object; convert it, as with toObject() or Object.fromEntries()`,
  );
}

/** A claim with an unknown outcome never reaches the document, so its outcome does not matter. */
async function translated<Result>(work: Promise<Result>): Promise<Result> {
  try {
    return await work;
  } catch (cause) {
    if (!(cause instanceof Unavailable || cause instanceof OutcomeUnknown)) throw cause;
    const message = "namestore is unavailable, so no document's names were changed; try again";
    throw new RegistryUnavailable(`${message}. ${cause.message}`, { reason: cause.reason, cause });
  }
}
