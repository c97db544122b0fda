/**
 * A store with its identity, which begins the ids of its claims. See docs/documents.md.
 *
 * Invariant: `read` returns no document whose stamp comes from another collection.
 */

import { ConfigError, InconsistentStore, WrongCollection } from "./errors.js";
import { hex, keyFrom, keyOf, ownerOf } from "./keys.js";
import { type Document, type Key, STAMP, type Store } from "./store.js";

const IDENTITY_DIGITS = 12;

/** A document as it was read. */
export interface Snapshot {
  key: Key;
  owner: string;
  stamp: string | null;
  /** The ids in the stamp. */
  ids: string[];
  values: Document;
}

interface Identified {
  identity: string;
  key: readonly string[];
}

export class Collection {
  #known: Identified | undefined;

  /** `fields` are read with each document. `replaces` has the identities of former collections. */
  constructor(
    readonly store: Store,
    private readonly fields: { names: readonly string[]; titles: readonly string[] },
    private readonly replaces: readonly string[],
  ) {}

  /** Asks the store which collection it is. */
  async identify(): Promise<Identified> {
    const { text, key } = await this.store.origin();
    const field = key.find((each) => this.fields.names.includes(each));
    if (field) throw new ConfigError(`${field} is in the key, so it cannot be a name`, { field });
    const digest = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(text));
    this.#known = { identity: hex(new Uint8Array(digest)).slice(0, IDENTITY_DIGITS), key };
    return this.#known;
  }

  /** Returns the last answer of `identify`. */
  async known(): Promise<Identified> {
    return this.#known ?? this.identify();
  }

  /** Returns the id for a claim or a fence. */
  async newId(): Promise<string> {
    return `${(await this.known()).identity}.${hex(crypto.getRandomValues(new Uint8Array(16)))}`;
  }

  /** Returns whether an id is one of this collection, whose identity is given. */
  owns(id: string, identity: string): boolean {
    return [identity, ...this.replaces].some((each) => id.startsWith(`${each}.`));
  }

  /** Asks the store again, and throws `WrongCollection` if one of the ids is not its own. */
  async confirm(ids: readonly string[], what: string): Promise<void> {
    const { identity } = await this.identify();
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

  async *scan(): AsyncGenerator<Snapshot> {
    for await (const each of this.store.scan(await this.#fields())) yield await this.snapshot(each);
  }

  async snapshot(values: Document): Promise<Snapshot> {
    const { identity, key: fields } = await this.known();
    const key = keyOf(fields, values); // as the store has it, because a store may ignore case
    const owner = ownerOf(key);
    const stamp = values[STAMP] == null ? null : String(values[STAMP]);
    const ids = stamp ? stamp.split(" ") : [];
    if (!ids.every((id) => this.owns(id, identity))) {
      await this.confirm(ids, `the stamp of the document ${owner}`);
    }
    return { key, owner, stamp, ids, values };
  }

  /** Replaces the stamp if it is unchanged, so that no earlier writer can write. */
  async fence({ key, stamp }: Snapshot): Promise<boolean> {
    return this.store.update(key, stamp, { [STAMP]: await this.newId() });
  }

  async #fields(): Promise<string[]> {
    const { names, titles } = this.fields;
    return [...new Set([...(await this.known()).key, ...names, ...titles, STAMP])];
  }
}

export function wrongCollection(what: string, id: string, identity: string): WrongCollection {
  const other = id.split(".")[0];
  return new WrongCollection(
    `${what} comes from the collection with the identity ${other}, but this one has ${identity}; ` +
      "connect to the right collection, and give each collection its own database name. If this " +
      `one has replaced the other, as after a restore, set replaces: ["${other}"]`,
  );
}
