/**
 * A store with its identity, which begins the ids of its claims. See docs/claims.md.
 *
 * Invariant: `read` returns no document whose stamp comes from another collection.
 */

import { ConfigError, InconsistentStore, WrongCollection } from "./errors.js";
import { type NameField, valueAt } from "./fields.js";
import { hex, keyFrom, keyOf, ownerOf } from "./keys.js";
import type { CollectionLabel } from "./label.js";
import { type Document, type Key, type Origin, STAMP, type Store } from "./store.js";

const IDENTITY_DIGITS = 12;
const ID = "[0-9a-f]{12}\\.[0-9a-f]{32}";
const STAMP_FORM = new RegExp(`^(${ID}( ${ID})*)?$`);

/** A document as it was read. */
export interface Snapshot {
  key: Key;
  owner: string;
  stamp: string | null;
  /** The ids in the stamp. */
  ids: string[];
  /** The names, scopes and titles, by their dotted paths. */
  values: Document;
}

interface Identified extends Origin {
  identity: string;
}

export class Collection {
  #known: Identified | undefined;

  /** The dotted paths of the names, scopes and titles. */
  readonly paths: readonly string[];

  constructor(
    readonly store: Store,
    readonly fields: readonly NameField[],
    readonly label: CollectionLabel,
  ) {
    this.paths = [...new Set(fields.flatMap((field) => field.paths))];
  }

  /** Asks the store which collection it is. */
  async identify(): Promise<Identified> {
    const { text, key } = await this.store.origin();
    const field = key.find((each) => this.fields.some(({ path }) => path === each));
    if (field) throw new ConfigError(`${field} is in the key, so it cannot be a name`, { field });
    const digest = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(text));
    this.#known = { identity: hex(new Uint8Array(digest)).slice(0, IDENTITY_DIGITS), key, text };
    return this.#known;
  }

  /** Returns the last answer of `identify`. */
  async known(): Promise<Identified> {
    return this.#known ?? this.identify();
  }

  /** Call it before a change. It asks the registry only once. */
  async bind(): Promise<void> {
    await this.label.announce((await this.known()).identity);
  }

  /** Returns the id for a claim or a fence. */
  async newId(): Promise<string> {
    return `${(await this.known()).identity}.${randomDigits()}`;
  }

  /** Returns whether an id is one of this collection. A successor inherits all ids. */
  owns(id: string, identity: string): boolean {
    return id.startsWith(`${identity}.`) || this.label.successor === identity;
  }

  /** Asks the store again, and throws `WrongCollection` if one of the ids is not its own. */
  async confirm(ids: readonly string[], what: string): Promise<void> {
    const { identity } = await this.identify();
    if (ids.every((id) => this.owns(id, identity))) return;
    await this.label.report(identity, { dryRun: true });
    const foreign = ids.find((id) => !this.owns(id, identity));
    if (foreign !== undefined) throw wrongCollection(what, foreign, identity);
  }

  async keyOf(given: unknown): Promise<Key> {
    return keyOf((await this.known()).key, given);
  }

  async keyFrom(owner: string): Promise<Key | undefined> {
    return keyFrom(owner, (await this.known()).key, this.store);
  }

  /**
   * Reads a document.
   *
   * @param failed The snapshot whose stamp was the condition of a write that has just failed.
   */
  async read(key: Key, failed?: Snapshot): Promise<Snapshot | null> {
    const found = await this.store.read(key, await this.#fields());
    const snapshot = found && (await this.snapshot(found));
    if (snapshot && snapshot.stamp === failed?.stamp) {
      throw new InconsistentStore(
        `the store refused a write to the document ${snapshot.owner} because its stamp had ` +
          "changed, but still returns the old stamp; read from the primary, without a cache, and " +
          "outside transactions",
      );
    }
    return snapshot;
  }

  /** Yields what `snapshot` needs of all documents. */
  async *scan(): AsyncGenerator<Document> {
    yield* this.store.scan(await this.#fields());
  }

  valuesOf(document: Document): Document {
    return Object.fromEntries(this.paths.map((path) => [path, valueAt(document, path)]));
  }

  /** Returns a document's owner or, if its key is odd, other text by which a person finds it. */
  async describe(document: Document): Promise<string> {
    const { key: fields } = await this.known();
    try {
      return ownerOf(keyOf(fields, document));
    } catch {
      const plain = (_: string, each: unknown) => (typeof each === "bigint" ? `${each}` : each);
      return fields.map((field) => JSON.stringify(document[field], plain)).join("/");
    }
  }

  async snapshot(document: Document): Promise<Snapshot> {
    const { identity, key: fields } = await this.known();
    const key = keyOf(fields, document); // as it is stored, because a collation may ignore case
    const owner = ownerOf(key);
    const stamp = (document[STAMP] ?? null) as string | null;
    if (stamp !== null && (typeof stamp !== "string" || !STAMP_FORM.test(stamp))) {
      throw new ConfigError(
        `the document ${owner} has a damaged ${STAMP}; remove that field and any copy of it in ` +
          "namestore_copy, sweep, and reconcile with fix",
      );
    }
    const ids = stamp ? stamp.split(" ") : [];
    if (!ids.every((id) => this.owns(id, identity))) {
      await this.confirm(ids, `the stamp of the document ${owner}`);
    }
    return { key, owner, stamp, ids, values: this.valuesOf(document) };
  }

  /** Replaces the stamp if it is unchanged, so that no earlier writer can write. */
  async fence({ key, stamp }: Snapshot): Promise<boolean> {
    return this.store.update(key, stamp, { [STAMP]: await this.newId() });
  }

  /** Whole fields of the top level, so that a list on a path is seen. */
  async #fields(): Promise<string[]> {
    const tops = this.paths.map((path) => path.replace(/\..*/, ""));
    return [...new Set([...(await this.known()).key, ...tops, STAMP])];
  }
}

function randomDigits(): string {
  return hex(crypto.getRandomValues(new Uint8Array(16)));
}

export function wrongCollection(what: string, id: string, identity: string): WrongCollection {
  const other = id.split(".")[0];
  return new WrongCollection(
    `${what} comes from the collection with the identity ${other}, but this one has ${identity}; ` +
      "check the connection, the key and the label, and give a copy its own registry",
  );
}
