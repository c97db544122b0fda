/**
 * The protocol of docs/documents.md: "The steps" and "Deciding claims".
 *
 * Invariants: a stamp is settled before it is replaced. Once a write was sent, its claims roll back
 * only after a fence, or without a document.
 */

import type { Client } from "./client.js";
import { type Collection, type Snapshot, wrongCollection } from "./collection.js";
import {
  DocumentBusy,
  DocumentMissing,
  InvalidRequest,
  NameRefused,
  WrongCollection,
} from "./errors.js";
import { ownerOf } from "./keys.js";
import { type Key, STAMP } from "./store.js";

export const GRACE_MS = 10_000;
const ATTEMPTS = 10;
const SETTLE_IDS_MAX = 1000;
// Far more than any name has.
const LABEL_CHARS_MAX = 4096;

/** What happens to one field. */
export interface Change {
  field: string;
  namespace: string;
  /** The name that the field gives up. */
  old: string | null;
  /** It takes the first of these that is granted. Empty: none. */
  candidates: string[];
}

/** The numbers of claims that a sweep settled, and of those that it left to their writers. */
export interface Swept {
  committed: number;
  rolledBack: number;
  open: number;
}

/** The names of a document, or of the fields that changed, without their namespaces. */
export type Names = Record<string, string | null>;

interface Claim {
  claimId: string;
  /** Empty: the claim only gives up a name. */
  name: string;
  /** By the registry's clock. Absent: the caller made the claim. */
  createTime?: string;
}

export class Stamps {
  constructor(
    readonly client: Client,
    readonly collection: Collection,
    readonly database: string,
  ) {}

  /**
   * Changes the names of a document, or deletes it. Returns its values afterwards.
   *
   * @param plan Returns the changes for the document as it is now.
   * @param options `inserted` is a document that the caller has just inserted with a fence.
   */
  async change(
    key: Key,
    plan: (document: Snapshot) => Change[],
    { deletes = false, inserted }: { deletes?: boolean; inserted?: Snapshot } = {},
  ): Promise<Snapshot["values"]> {
    const { store } = this.collection;
    for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
      if (attempt > 1) await new Promise((done) => setTimeout(done, Math.random() * 2 ** attempt));
      const document = (!attempt && inserted) || (await this.#existing(key));
      const changes = plan(document);
      if (!changes.length && !deletes) return document.values;
      if (document !== inserted) await this.#settle("committed", document.ids);

      const claimed = await this.#claimAll(document, changes);
      if (!claimed) continue;
      const { claims, names } = claimed;
      const ids = idsOf(claims);
      const worked = deletes
        ? await store.delete(document.key, document.stamp)
        : await store.update(document.key, document.stamp, { ...names, [STAMP]: ids.join(" ") });
      if (worked) {
        await orSweep(this.#settle("committed", ids));
        return { ...document.values, ...names };
      }

      // A driver may have repeated a write that worked. Then no error may say that nothing changed.
      const now = await this.collection.read(document.key, document);
      const decided = this.#decide(document.key, claims, 0, now);
      const has = (each: Snapshot) =>
        Object.entries(names).every(([field, name]) => nameIn(each, field) === name);
      if (deletes ? !now : now && has(now) && !has(document)) {
        await orSweep(decided);
        return now?.values ?? {};
      }
      await decided;
    }
    throw new DocumentBusy(`the document ${ownerOf(key)} keeps changing; try again`);
  }

  async sweep(graceMs: number): Promise<Swept> {
    const { identity } = await this.collection.identify();
    const total: Swept = { committed: 0, rolledBack: 0, open: 0 };
    let wrong: WrongCollection | undefined;
    const byOwner = new Map<string, Claim[]>();
    for (const claim of await this.client.claims.list(this.database)) {
      if (this.collection.owns(claim.claimId, identity)) {
        byOwner.set(claim.owner, [...(byOwner.get(claim.owner) ?? []), claim]);
      } else {
        const what = `the claim ${claim.claimId} of the database "${this.database}"`;
        wrong ??= wrongCollection(what, claim.claimId, identity);
      }
    }
    for (const [owner, claims] of byOwner) {
      try {
        const swept = await this.#decideFor(owner, claims, graceMs);
        for (const count of ["committed", "rolledBack", "open"] as const) {
          total[count] += swept[count];
        }
      } catch (error) {
        if (!(error instanceof WrongCollection)) throw error;
        wrong ??= error;
      }
    }
    if (wrong) throw wrong;
    return total;
  }

  /** Gives a document a stamp of this collection, unless another writer just has. */
  async restamp(document: Snapshot): Promise<void> {
    await this.#settle("committed", document.ids);
    await this.collection.fence(document);
  }

  async #existing(key: Key): Promise<Snapshot> {
    const document = await this.collection.read(key);
    if (document) return document;
    await this.collection.identify(); // the whole collection may be missing
    throw new DocumentMissing(`there is no document with the key ${ownerOf(key)}`);
  }

  /** Step 3. Returns undefined if it was refused, but may succeed now. */
  async #claimAll(
    document: Snapshot,
    changes: readonly Change[],
  ): Promise<{ claims: Claim[]; names: Names } | undefined> {
    const claims: Claim[] = [];
    const names: Names = {};
    try {
      for (const change of changes) {
        const claimId = await this.collection.newId();
        const name = await this.#claim(claimId, document.owner, change);
        claims.push({ claimId, name });
        names[change.field] = name || null;
      }
      return { claims, names };
    } catch (error) {
      await orSweep(this.#settle("rolledBack", idsOf(claims))); // safe, because no write was sent
      if (error instanceof NameRefused && (await this.#clear(document, error))) return undefined;
      throw error;
    }
  }

  /** Returns the name that was granted, without its namespace. Empty: the field has none. */
  async #claim(claimId: string, owner: string, change: Change): Promise<string> {
    const { field, namespace, old, candidates } = change;
    try {
      if (!isSendable(old ?? "")) throw invalidName("old_name");
      if (!candidates.every(isSendable)) throw invalidName("names");
      const record = await this.client.claims.claim(claimId, {
        database: this.database,
        owner,
        names: candidates.map((each) => `${namespace}:${each}`),
        oldName: old === null ? undefined : `${namespace}:${old}`,
      });
      return record && candidates.length ? record.displayName.slice(namespace.length + 1) : "";
    } catch (cause) {
      if (cause instanceof NameRefused) {
        const { reason, refusal, record } = cause;
        throw new NameRefused(cause.message, { reason, refusal, record, field });
      }
      if (!(cause instanceof InvalidRequest && cause.reason === "INVALID_NAME")) throw cause;
      if (cause.field === "old_name") {
        // The registry never had it.
        return candidates.length ? this.#claim(claimId, owner, { ...change, old: null }) : "";
      }
      const finding = cause.message.replace(`${cause.field}: `, "");
      const message = `${finding.charAt(0).toUpperCase()}${finding.slice(1)}.`;
      throw new NameRefused(message, { refusal: "INVALID_BY_POLICY", field, cause });
    }
  }

  /** Decides the claims behind a refusal. Returns true if another attempt may succeed. */
  async #clear(document: Snapshot, { record, refusal }: NameRefused): Promise<boolean> {
    const isLimit = refusal === "OWNER_LIMIT";
    if (isLimit || record?.pending) {
      const { identity } = await this.collection.known();
      const only = record && !isLimit ? { names: [record.name] } : { owner: document.owner };
      let settled = 0;
      for (const claim of await this.client.claims.list(this.database, only)) {
        const isOwn = claim.owner === document.owner;
        if (!this.collection.owns(claim.claimId, identity)) continue;
        const swept = await this.#decideFor(claim.owner, [claim], isOwn ? 0 : GRACE_MS);
        settled += swept.committed + swept.rolledBack;
      }
      if (settled) return true;
    }
    return (await this.collection.read(document.key))?.stamp !== document.stamp;
  }

  async #decideFor(owner: string, claims: readonly Claim[], graceMs: number): Promise<Swept> {
    const key = await this.collection.keyFrom(owner);
    if (!key) {
      throw new WrongCollection(
        `the owner ${owner} of the claim ${claims[0]?.claimId} is not a key of this collection; ` +
          "give all programs the same fields of the key",
      );
    }
    return this.#decide(key, claims, graceMs, await this.collection.read(key));
  }

  /** Decides claims of one document. `found` was read after they were made or listed. */
  async #decide(
    key: Key,
    claims: readonly Claim[],
    graceMs: number,
    found: Snapshot | null,
  ): Promise<Swept> {
    const swept: Swept = { committed: 0, rolledBack: 0, open: 0 };
    const what = `a claim of the document ${ownerOf(key)}`;
    const settle = async (how: "committed" | "rolledBack", ids: string[]) => {
      const settled = await this.#settle(how, ids);
      swept[how] += claims.filter((each) => settled.includes(each.claimId)).length;
    };
    const isOld = ({ createTime }: Claim) =>
      !graceMs || !createTime || Date.now() - Date.parse(createTime) >= graceMs;

    let open = claims;
    let document = found;
    for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
      if (!document) {
        await this.collection.confirm(idsOf(open), what);
        await settle("committed", idsOf(open.filter((each) => !each.name)));
        await settle("rolledBack", idsOf(open.filter((each) => each.name)));
        return swept;
      }
      const { ids } = document;
      await settle("committed", ids);
      open = open.filter((each) => !ids.includes(each.claimId));
      if (!open.some(isOld)) break;
      if (await this.collection.fence(document)) {
        await this.collection.confirm(idsOf(open), what);
        await settle("rolledBack", idsOf(open));
        return swept;
      }
      document = await this.collection.read(key, document);
    }
    return { ...swept, open: open.length };
  }

  async #settle(how: "committed" | "rolledBack", ids: string[]): Promise<string[]> {
    const settled: string[] = [];
    for (let start = 0; start < ids.length; start += SETTLE_IDS_MAX) {
      const part = ids.slice(start, start + SETTLE_IDS_MAX);
      settled.push(...(await this.client.claims.settle(this.database, { [how]: part })));
    }
    return settled;
  }
}

function idsOf(claims: readonly Claim[]): string[] {
  return claims.map((each) => each.claimId);
}

/** Otherwise, the node would refuse the whole request instead of the name. */
export function isSendable(label: string): boolean {
  return label.length <= LABEL_CHARS_MAX && !/\p{Surrogate}/u.test(label);
}

function invalidName(field: string): InvalidRequest {
  const message = "the name is too long, or not valid Unicode";
  return new InvalidRequest(message, { reason: "INVALID_NAME", field });
}

/** Waits for work whose failure changes no result, because the next sweep does it. */
async function orSweep(work: Promise<unknown>): Promise<void> {
  await work.catch((error) => console.warn(`names stay pending until the next sweep: ${error}`));
}

/** Returns the name in a field, or null. Only text that is not empty is one. */
export function nameIn({ values }: Pick<Snapshot, "values">, field: string): string | null {
  const value = values[field];
  return typeof value === "string" && value ? value : null;
}
