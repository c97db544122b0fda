/**
 * Makes a model's inserts, updates and deletions through `UniqueNames`.
 *
 * Invariant: an update or a deletion is one write, on the caller's filter and on the stamp.
 */

import type { ClientSession, Collection, Document, FindOptions } from "mongodb";
import type { Document as Hydrated, Model } from "mongoose";
import { UniqueNames, type UniqueNamesOptions } from "../documents.js";
import {
  DocumentBusy,
  DocumentMissing,
  InvalidRequest,
  NameRefused,
  WrongCollection,
} from "../errors.js";
import { valueAt } from "../fields.js";
import { textOf } from "../keys.js";
import { FINISHED, type MongoStore, mongodb, STAMP } from "../mongodb.js";
import type { Store } from "../store.js";
import { merged } from "./updates.js";

export interface PluginOptions extends Omit<UniqueNamesOptions<string, string>, "store"> {
  /** For a sharded collection: the fields of the shard key, and then `_id`. */
  key?: readonly string[];
}

/** Sends a write to MongoDB. Returns the driver's result, or undefined if no document matched. */
export type Send = (
  collection: Collection,
  write: { filter: Document; update: Document; options: Document },
) => Promise<unknown>;

const ATTEMPTS = 10;

/** The document has its stamp, but no longer matches the caller's filter. */
class NoMatch extends Error {}

/** Only the model creates documents: without its hooks, a password would be stored as it is. */
class ModelNames extends UniqueNames<string, string> {
  override async create(): Promise<never> {
    throw new InvalidRequest(
      "names().create would skip the model's hooks and validators; use create of the model",
    );
  }

  /** Creates a document that has passed the model's middleware. */
  createPrepared(document: Document): Promise<Document> {
    return super.create(document);
  }
}

export class Writer {
  readonly names: ModelNames;
  /** The documents whose `save` has begun. They learn the names that were granted. */
  readonly saving = new Set<Hydrated<unknown>>();
  /** The fields of a document's key. */
  readonly key: readonly string[];
  readonly #model: Model<unknown>;
  readonly #store: MongoStore;

  constructor(
    model: Model<unknown>,
    readonly options: PluginOptions,
  ) {
    const { key = ["_id"], ...rest } = options;
    // The connection may open later, and it has a new driver each time that it opens.
    const current = new Proxy(
      { db: { command() {} } },
      {
        get: (unopened, member) => Reflect.get(model.db.db ? this.#driver() : unopened, member),
      },
    );
    this.#model = model;
    const store = mongodb(current as unknown as Collection, { key });
    const origin = async () => {
      await this.#connected();
      return store.origin().catch(async (error) => {
        if (!(error instanceof WrongCollection)) throw error;
        await model.init().catch(() => {}); // creates the collection, unless autoCreate is off
        return store.origin();
      });
    };
    this.key = key;
    this.#store = store;
    this.names = new ModelNames({ ...rest, store: { ...store, origin } });
  }

  async insert(document: Document, options: Document): Promise<Document> {
    refuseTransaction(options.session, "create a document");
    const asked = (path: string) => valueAt(document, path);
    const stored = await this.#validated(this.names.createPrepared(document), asked);
    this.#tell(stored._id, asked, (path) => valueAt(stored, path));
    return { acknowledged: true, insertedId: stored._id };
  }

  /** Updates the first document that matches. `given` has the update's names. */
  async update(filter: Document, update: Document, options: Document, given: Document, send: Send) {
    refuseTransaction(options.session, "change a name or its scope");
    return this.#first(filter, update, options, send, async (key, write) => {
      const asked = (path: string) => given[path];
      const granted = await this.#validated(this.names.set(key, given, { write }), asked);
      this.#tell(key._id, asked, (path) => (path in given ? granted[path] : undefined));
    });
  }

  /** Deletes the first document that matches. */
  async delete(filter: Document, options: Document, send: Send): Promise<unknown> {
    refuseTransaction(options.session, "delete a document");
    return this.#first(filter, {}, options, send, (key, write) =>
      this.names.delete(key, { write: (found, stamp) => write(found, stamp, {}) }),
    );
  }

  /** Deletes all documents that match, one by one. Returns their number. */
  async deleteAll(filter: Document, options: Document, send: Send): Promise<number> {
    refuseTransaction(options.session, "delete a document");
    await this.#connected();
    let count = 0;
    for await (const key of this.#driver().find(finished(filter), this.#finding(options))) {
      if (await this.delete(and(filter, key), options, send)) count++;
    }
    return count;
  }

  /** Finds a document and lets `change` write it, until the write meets the same document. */
  async #first(
    filter: Document,
    update: Document,
    options: Document,
    send: Send,
    change: (key: Document, write: Store["update"]) => Promise<void>,
  ): Promise<unknown> {
    let result: unknown;
    const write: Store["update"] = async (key, stamp, values) => {
      const own = this.#store.updateOf(key, stamp, values);
      result = await send(this.#driver(), {
        filter: and(filter, own.filter, ...(options.collation ? exactly(key) : [])),
        update: merged(update, own.update, this.names.fields),
        options: { ...options, ...own.options },
      });
      if (result) return true;
      const now = await this.#store.read(key, [STAMP]);
      if (now && (now[STAMP] ?? null) === stamp) throw new NoMatch();
      return false;
    };
    await this.#connected();
    for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
      const key = await this.#driver().findOne(finished(filter), this.#finding(options));
      if (!key) return undefined;
      try {
        await change(key, write);
        return result;
      } catch (error) {
        if (!(error instanceof NoMatch || error instanceof DocumentMissing)) throw error;
      }
    }
    throw new DocumentBusy("the documents that match the filter keep changing; try again");
  }

  /** Returns the options that find the keys of the documents that a write would choose. */
  #finding(options: Document): FindOptions {
    const kept = ["sort", "collation", "hint", "let", "maxTimeMS"].filter((each) => options[each]);
    return {
      ...Object.fromEntries(kept.map((each) => [each, options[each]])),
      projection: Object.fromEntries(this.key.map((field) => [field, 1])),
      readPreference: "primary",
      readConcern: "local",
      promoteBuffers: false,
    };
  }

  /** Gives a document that is being saved the names that differ from those that it asked for. */
  #tell(id: unknown, asked: (path: string) => unknown, granted: (path: string) => unknown): void {
    for (const { path } of this.names.fields) {
      if (!granted(path) || granted(path) === asked(path)) continue;
      for (const document of this.saving) {
        const own = (each: string) => document.get(each, null, { getters: false });
        const ownId = own("_id")?.toBSON?.() ?? own("_id");
        if (textOf(ownId) !== textOf(id) || (own(path) || "") !== (asked(path) || "")) continue;
        document.set(path, granted(path), undefined, { overwriteImmutable: true });
        document.unmarkModified(path);
      }
    }
  }

  /** Turns a refusal into Mongoose's error for an invalid field. */
  async #validated<Result>(work: Promise<Result>, asked: (path: string) => unknown) {
    try {
      return await work;
    } catch (reason) {
      if (!(reason instanceof NameRefused && reason.field)) throw reason;
      const { ValidationError, ValidatorError } = this.#model.base.Error;
      const error = new ValidationError();
      for (const each of [reason, ...reason.others]) {
        const { field: path, message, refusal: type } = each;
        const details = { path, message, type, reason: each, value: asked(path) };
        error.addError(path, new ValidatorError(details));
      }
      throw error;
    }
  }

  /** Waits for the connection as any query does, and fails as any query does. */
  async #connected(): Promise<void> {
    const { db, collection } = this.#model;
    if (!db.db) await collection.findOne({ _id: { $in: [] } });
  }

  #driver(): Collection {
    const { db, collection } = this.#model;
    return db.db?.collection(collection.name) as Collection;
  }
}

/** Returns a filter that also hides the documents whose sign-up has not ended. */
export function finished(filter: Document = {}): Document {
  return and(filter, FINISHED);
}

function and(filter: Document, ...more: Document[]): Document {
  return { ...filter, $and: [...(filter.$and ?? []), ...more] };
}

/** Returns conditions for a key that hold under any collation, which can take two keys for one. */
function exactly(key: Document): Document[] {
  const texts = Object.entries(key).filter(([, value]) => typeof value === "string");
  return texts.map(([field, value]) => ({
    $expr: { $eq: [`$${field}`, { $literal: value }].map((each) => ({ $toHashedIndexKey: each })) },
  }));
}

function refuseTransaction(session: ClientSession | undefined, what: string): void {
  if (!session?.inTransaction()) return;
  throw new InvalidRequest(
    `a transaction cannot ${what} in a model with unique names, because the registry would not ` +
      "learn of a rollback; do that before or after the transaction",
  );
}
