/**
 * What the protocol calls in MongoDB. `mongodb.ts` is the only implementation. The types are here
 * so that an application without the driver can import the package.
 *
 * A document's *stamp* is the field with the claim ids of its last change, and the *owner* of its
 * names is its key as text. stamps.ts explains the protocol.
 */

/** The field of a document that has its stamp. */
export const STAMP = "namestore_stamp";

export type Document = Record<string, unknown>;

/** The fields of a document's key, with their values. */
export type Key = Record<string, unknown>;

export interface Origin {
  /** Differs between any two collections, also between one and its copy. */
  text: string;
  /** The fields of a key, in the order of the owner. */
  key: readonly string[];
}

/** A field with a name, and the field with its scope unless that is part of the key. */
export interface Guarded {
  path: string;
  scope: string | undefined;
}

/** A field that has names, with the label and the namespace under which it registers them. */
export interface StoredField {
  label: string;
  namespace: string;
  path: string;
}

/** An open transaction that has locked the ids of a sign-up's claims. */
export interface Lock {
  /** What the store's driver needs to write in the transaction. */
  session?: unknown;
  /** After an error, the transaction may still have committed. */
  commit(): Promise<void>;
  /** It never throws. */
  abort(): Promise<void>;
}

/** With these, a sign-up inserts its document once, complete. */
export interface Transactions {
  /** Returns whether the collection exists, and still has this origin. It also learns the secret. */
  hasOrigin(text: string): Promise<boolean>;
  /** Returns the document with the fields of the key that the store generates. */
  withKey(document: Document): Document;
  lock(ids: readonly string[]): Promise<Lock>;
  /**
   * Returns false while a running sign-up has locked the id. After true, the outcome of that
   * sign-up is final: a later read finds its document, or it will never commit.
   */
  hasEnded(id: string): Promise<boolean>;
  /** Returns whether an error has aborted its transaction, and a new one may succeed. */
  isTransient(error: unknown): boolean;
}

/**
 * One collection, as `mongodb()` returns it. Each operation is atomic.
 *
 * `stamp` is a condition: the document exists and has this stamp, or none if it is null.
 */
export interface Store {
  /** Asks the server. Throws `WrongCollection` or `InconsistentStore` if it cannot be used. */
  origin(): Promise<Origin>;
  /** Returns these fields or all, as of the last acknowledged write. Null: there is no document. */
  read(key: Key, fields?: readonly string[]): Promise<Document | null>;
  /**
   * Returns the new document with its key. Null: the key exists, or the insert was repeated.
   *
   * @param guarded The document's names and their scopes, by their dotted paths.
   */
  insert(document: Document, guarded?: Document, lock?: Lock): Promise<Document | null>;
  /** Learns the secret for the copies of the next `update`, which `protect` may have changed. */
  readSecret(): Promise<void>;
  /** Sets dotted paths, or removes those that are null. Returns false if the condition failed. */
  update(key: Key, stamp: string | null, values: Document): Promise<boolean>;
  /** Returns false if the condition failed. */
  delete(key: Key, stamp: string | null): Promise<boolean>;
  /** Yields these fields of all documents, in any order. */
  scan(fields: readonly string[]): AsyncIterable<Document>;
  transactions: Transactions;
  /** Returns whether the collection has a TTL index. */
  expires(): Promise<boolean>;
  /** Throws `ConfigError` if the collection cannot have names in these fields. */
  check(paths: readonly string[]): Promise<void>;
  /** A `TestRegistry` calls it. The store then accepts any server, and a dropped collection. */
  useForTests(): void;
  /**
   * Makes the store refuse other writers of these fields. Null undoes that for all fields.
   *
   * Returns whether it has converted a collection of format 1.
   */
  protect(fields: readonly Guarded[] | null): Promise<boolean>;
  /** Replaces the copies that were not made with this collection's secret. */
  renewCopies(): Promise<void>;
  /** How far sweeps have come; see sweeps.ts. A restore rewinds it with the documents. */
  positions: {
    get(key: string): Promise<string | null>;
    /** Does nothing if the stored text differs from `before`. */
    move(key: string, before: string | null, position: string): Promise<void>;
  };
  /** Which fields of the collection have names; see kinds.ts. */
  fields: {
    /** Returns the fields that processes have added, under any label. */
    stored(): Promise<StoredField[]>;
    /** Any number of processes can call it at once. */
    add(fields: readonly StoredField[]): Promise<void>;
    forget(label: string): Promise<void>;
    /** Returns the fields whose names the validator protects. */
    protectedPaths(): Promise<string[]>;
  };
  /** Returns the value of a key from its text in an owner. */
  decode(type: "oid" | "uuid", text: string): unknown;
}
