/**
 * Reads the documents of one collection, and notices when it is not the collection that it seems.
 *
 * Say that a dump of the users in eu is loaded for tests, with the same settings. Deleting Alice in
 * that copy would free her name, although the original still has it. So each collection has an
 * *identity*: 12 hexadecimal digits that differ in any copy. The registry *binds* the *label* "eu"
 * to the first identity that uses it.
 *
 * The identity also begins the *id* of each claim, as in "cde5ce475515.9f86…". A document's *stamp*
 * lists the ids of its last change, and so shows in which collection that change was made. A
 * *fence* is a stamp whose id belongs to no claim. stamps.ts explains how they work.
 *
 * After a restore, an operator lets the new collection replace the old one. The new collection is
 * then the *successor*, and accepts the stamps and claims of any identity.
 *
 * Invariant: `read` returns no document whose stamp is damaged, or comes from another collection.
 */

import { ConfigError, InconsistentStore, WrongCollection } from "./errors.js";
import { type NameField, valueAt } from "./fields.js";
import { hex, keyIn, keyOf, ownerOf } from "./keys.js";
import { Kinds, topOf } from "./kinds.js";
import type { CollectionLabel } from "./label.js";
import { randomDigits } from "./random.js";
import { type Document, type Key, type Origin, STAMP, type Store } from "./store.js";

const IDENTITY_DIGITS = 12;
const ID = "[0-9a-f]{12}\\.[0-9a-f]{32}";
const STAMP_FORM = new RegExp(`^(${ID}( ${ID})*)?$`);

/** A document as it was read. */
export interface Snapshot {
  key: Key;
  /** The key as text, under which the registry has the names. */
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
  #boundIdentity = "";

  /** The dotted paths of the names, scopes and titles. */
  readonly paths: readonly string[];
  readonly kinds: Kinds;

  constructor(
    readonly store: Store,
    readonly fields: readonly NameField[],
    readonly label: CollectionLabel,
  ) {
    this.paths = [...new Set(fields.flatMap((field) => field.paths))];
    this.kinds = new Kinds(store, label.database, fields);
  }

  /** Asks the store which collection it is. Throws if that is missing, or cannot be used. */
  async identify(): Promise<Identified> {
    const { text, key } = await this.store.origin();
    const field = key.find((each) => this.fields.some(({ path }) => path === each));
    if (field) throw new ConfigError(`${field} is in the key, so it cannot be a name`, { field });
    const digest = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(text));
    this.#known = { identity: hex(new Uint8Array(digest)).slice(0, IDENTITY_DIGITS), key, text };
    return this.#known;
  }

  /** Returns the last answer of `identify`, and asks the store only if there is none. */
  async known(): Promise<Identified> {
    return this.#known ?? this.identify();
  }

  /** Binds the label and stores the fields, before a change, but once for each identity. */
  async bind(): Promise<void> {
    const { identity } = await this.known();
    if (identity === this.#boundIdentity) return;
    await this.label.announce(identity);
    await this.kinds.storeFields();
    this.#boundIdentity = identity;
  }

  /** Returns the id for a claim or a fence. */
  async newId(): Promise<string> {
    return `${(await this.known()).identity}.${randomDigits(32)}`;
  }

  /** Returns whether an id is one of this collection. A successor inherits all ids. */
  isOwnId(id: string, identity: string): boolean {
    return id.startsWith(`${identity}.`) || this.label.successor === identity;
  }

  /**
   * Asks the store for its identity again, and throws `WrongCollection` for a foreign id.
   *
   * @param subject Begins the message, as in "a claim of the document 1".
   */
  async checkIds(ids: readonly string[], subject: string): Promise<void> {
    const { identity } = await this.identify();
    if (ids.every((id) => this.isOwnId(id, identity))) return;
    // An operator may have made this collection the successor since the last report.
    await this.label.report(identity, { dryRun: true });
    const foreign = ids.find((id) => !this.isOwnId(id, identity));
    if (foreign !== undefined) throw foreignIdError(subject, foreign, identity);
  }

  async keyIn(given: unknown): Promise<Key> {
    return keyIn((await this.known()).key, given);
  }

  async keyOf(owner: string): Promise<Key | undefined> {
    return keyOf(owner, (await this.known()).key, this.store);
  }

  /**
   * Reads a document, or returns null if there is none.
   *
   * @param outdated An earlier snapshot, if a write has just found that its stamp is replaced. No
   *   stamp is written twice, so a read that still shows that stamp is stale, and throws.
   */
  async read(key: Key, outdated?: Snapshot): Promise<Snapshot | null> {
    const found = await this.store.read(key, await this.#topFields());
    const snapshot = found && (await this.snapshot(found));
    if (snapshot && snapshot.stamp === outdated?.stamp) {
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
    yield* this.store.scan(await this.#topFields());
  }

  valuesOf(document: Document): Document {
    return Object.fromEntries(this.paths.map((path) => [path, valueAt(document, path)]));
  }

  /** Returns a document's owner or, if its key is odd, other text by which a person finds it. */
  async describe(document: Document): Promise<string> {
    const { key: fields } = await this.known();
    try {
      return ownerOf(keyIn(fields, document));
    } catch {
      const plain = (_: string, each: unknown) => (typeof each === "bigint" ? `${each}` : each);
      return fields.map((field) => JSON.stringify(document[field], plain)).join("/");
    }
  }

  /** Returns the snapshot of a document. Throws for a bad key, or a bad or foreign stamp. */
  async snapshot(document: Document): Promise<Snapshot> {
    const { identity, key: fields } = await this.known();
    // The stored key, not the caller's: a collation may find "Ann" for "ann", another owner.
    const key = keyIn(fields, document);
    const owner = ownerOf(key);
    const stamp = (document[STAMP] ?? null) as string | null;
    if (stamp !== null && (typeof stamp !== "string" || !STAMP_FORM.test(stamp))) {
      throw new ConfigError(
        `the document ${owner} has a damaged ${STAMP}; remove that field and any copy of it in ` +
          "namestore_copy, sweep, and reconcile with fix",
      );
    }
    const ids = stamp ? stamp.split(" ") : [];
    if (!ids.every((id) => this.isOwnId(id, identity))) {
      await this.checkIds(ids, `the stamp of the document ${owner}`);
    }
    return { key, owner, stamp, ids, values: this.valuesOf(document) };
  }

  /**
   * Replaces the stamp with a new id, so that no writer that has read it can still write.
   *
   * The caller must have settled the stamp's ids. Returns false if the stamp has changed.
   */
  async fence({ key, stamp }: Snapshot): Promise<boolean> {
    return this.store.update(key, stamp, { [STAMP]: await this.newId() });
  }

  /**
   * Returns the fields to read for a snapshot: "local" as a whole, rather than "local.email".
   *
   * That shows whether "local" is a list, in which no name can be.
   */
  async #topFields(): Promise<string[]> {
    const tops = this.paths.map(topOf);
    return [...new Set([...(await this.known()).key, ...tops, STAMP])];
  }
}

export function foreignIdError(subject: string, id: string, identity: string): WrongCollection {
  const other = id.split(".")[0];
  return new WrongCollection(
    `${subject} comes from the collection with the identity ${other}, but this one has ${identity}; ` +
      "check the connection, the key and the label, and give a copy its own registry",
  );
}
