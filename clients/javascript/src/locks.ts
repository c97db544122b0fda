/**
 * Locks the ids of a sign-up's claims in MongoDB. See "Sign-ups" in docs/claims.md.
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
const TRIALS = 3;

/** Returns locks that last until their transaction ends. Their collection stays empty. */
export function locksIn(db: () => Db): Locks {
  let exists = false;

  async function lock(ids: readonly string[]): Promise<Lock> {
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

  async function hasEnded(id: string, trial = 1): Promise<boolean> {
    try {
      await (await lock([id])).commit();
      return true;
    } catch (error) {
      if (Object(error).code === WRITE_CONFLICT) return false;
      if (isTransient(error) && trial < TRIALS) return hasEnded(id, trial + 1);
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
