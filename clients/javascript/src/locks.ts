/**
 * Locks the ids of a sign-up's claims in MongoDB. See "Sign-ups" in design/documents.md.
 *
 * A sweep that finds a claim but no document must know whether the sign-up can still commit. So the
 * sign-up's transaction first inserts each id into `namestore_locks`, and deletes it again. That
 * leaves nothing to clean up, yet any other transaction that inserts the id meanwhile gets a write
 * conflict. The sweep tries just that, in `hasEnded`.
 *
 * Invariant: a transaction is never repeated, because a sweep may have rolled its claims back.
 */

import type { Db } from "mongodb";
import type { Lock, Transactions } from "./store.js";

export type Locks = Pick<Transactions, "lock" | "hasEnded">;

// Without a majority, a linearizable read and a write would wait for ever.
export const TIMEOUT_MS = 10_000;
export const WRITE = {
  writeConcern: { w: "majority", journal: true, wtimeoutMS: TIMEOUT_MS },
} as const;

const LOCKS = "namestore_locks";
const NAMESPACE_EXISTS = 48;
const WRITE_CONFLICT = 112;
const ATTEMPTS = 3;

/** Returns locks that last until their transaction ends. Their collection stays empty. */
export function locksIn(db: () => Db): Locks {
  let exists = false;

  /** Begins a transaction that locks these ids until it ends. */
  async function lock(ids: readonly string[]): Promise<Lock> {
    // In advance, because a transaction that writes to two shards cannot create a collection.
    if (!exists) await createCollection(db(), LOCKS);
    exists = true;
    const locks = db().collection<{ _id: string }>(LOCKS);
    const session = db().client.startSession();
    session.startTransaction({
      ...WRITE,
      readPreference: "primary",
      readConcern: "local",
      maxCommitTimeMS: TIMEOUT_MS,
    });
    const abort = () => session.endSession();
    try {
      await locks.insertMany(
        ids.map((_id) => ({ _id })),
        { session, maxTimeMS: TIMEOUT_MS },
      );
      await locks.deleteMany({ _id: { $in: ids } }, { session });
    } catch (error) {
      await abort();
      throw error;
    }
    return {
      session,
      abort,
      commit: () => session.commitTransaction().finally(() => session.endSession()),
    };
  }

  /** Returns false while a running sign-up has locked an id. It tries to lock the id itself. */
  async function hasEnded(id: string, attempt = 1): Promise<boolean> {
    try {
      // A former primary knows no locks of the new one, and so grants any lock. But it cannot
      // commit with a majority, so this throws instead of returning true.
      await (await lock([id])).commit();
      return true;
    } catch (error) {
      if (Object(error).code === WRITE_CONFLICT) return false;
      if (isTransient(error) && attempt < ATTEMPTS) return hasEnded(id, attempt + 1);
      throw error;
    }
  }

  return { lock, hasEnded };
}

const locked = new Set<string>();

/** The locks for a `TestRegistry`, whose writers and sweeps all run in this process. */
export const LOCKS_IN_MEMORY: Locks = {
  async lock(ids) {
    for (const id of ids) locked.add(id);
    const end = async () => {
      for (const id of ids) locked.delete(id);
    };
    return { commit: end, abort: end };
  },
  hasEnded: async (id) => !locked.has(id),
};

export function isTransient(error: unknown): boolean {
  return Boolean(Object(error).hasErrorLabel?.("TransientTransactionError"));
}

export async function createCollection(db: Db, name: string): Promise<void> {
  try {
    await db.createCollection(name, WRITE);
  } catch (error) {
    if (Object(error).code !== NAMESPACE_EXISTS) throw error;
  }
}
