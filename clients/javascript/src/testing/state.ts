/**
 * The names and claims of the registry in memory. It follows `namestore/server/core/claims.py`.
 *
 * Invariant: a name is pending while one of its marks is not settled.
 */

import type { NameRecord, OpenClaim } from "../api.js";
import { type Ending, type HoldBack, Past, type Period } from "./past.js";
import { holdsBack, type Policies, type Spelled, spell } from "./policies.js";

/** A document, or a holder without a database. */
export interface HolderRow {
  owner: string;
  database: string;
}

type Sharer = NameRecord["sharedWith"][number];

/** What a claim does to one name. */
interface Mark extends HolderRow {
  claimId: string;
  /** The spelling that the row takes. Undefined: it gives the name up. */
  takes: string | undefined;
  committed: boolean;
  /** How the row loses the name, if it gives it up. */
  ending?: Ending;
}

interface Holding {
  record: NameRecord;
  /** The record before the first mark. Undefined: the name was free. */
  before?: NameRecord | undefined;
  marks: Mark[];
}

export class State {
  readonly claims = new Map<string, OpenClaim>();
  /** The requests that were answered, by their idempotency key. */
  readonly answered = new Map<string, { request: string; answer: object }>();
  past = new Past();
  readonly #holdings = new Map<string, Holding>();
  /** The row that last gave each name up, with its spelling. */
  readonly #former = new Map<string, Sharer>();
  #revision = 0;

  constructor(readonly policies: Policies) {}

  clear(): void {
    for (const each of [this.claims, this.answered, this.#holdings, this.#former]) each.clear();
    this.past = new Past();
  }

  get revision(): string {
    return String(this.#revision);
  }

  spell(text: string): Spelled {
    return spell(this.policies, text);
  }

  /** Returns the record of a canonical name. */
  record(name: string): NameRecord | undefined {
    const record = this.#holdings.get(name)?.record;
    if (!record?.expireTime || Date.parse(record.expireTime) > Date.now()) return record;
    this.#free(record);
    return undefined;
  }

  records(): NameRecord[] {
    return [...this.#holdings.keys()].sort().flatMap((name) => this.record(name) ?? []);
  }

  /** Returns the periods of a name, oldest first. If it is held, the last one has no end. */
  history(name: string): Period[] {
    const record = this.record(name);
    const ended = this.past.history().filter((each) => each.name === name);
    return record ? [...ended, record] : ended;
  }

  holdBack(name: string): HoldBack | undefined {
    return this.record(name) ? undefined : this.past.holdBacks.get(name);
  }

  holdBacks(): HoldBack[] {
    return [...this.past.holdBacks.keys()].flatMap((name) => this.holdBack(name) ?? []);
  }

  /** Returns the rows that hold or share a name, and those whose claims have marked it. */
  parties(name: string): HolderRow[] {
    const record = this.record(name);
    return record ? [...listedRows(record), ...this.#holding(name).marks] : [];
  }

  /** Returns whether a pending name was free before its claims. */
  isNew(name: string): boolean {
    return !this.#holding(name).before;
  }

  add({ name, displayName }: Spelled, fields: Partial<NameRecord>, ttlMs?: number): NameRecord {
    const now = Date.now();
    const revision = String(++this.#revision);
    const record: NameRecord = {
      ...{ name, displayName, owner: "", payload: "", database: "", movingFrom: "" },
      ...{ createRevision: revision, modRevision: revision, pending: false },
      ...{ adopted: false, sharedWith: [] },
      createTime: new Date(now).toISOString(),
      ...(ttlMs && { expireTime: new Date(now + ttlMs).toISOString() }),
      ...fields,
    };
    this.#holdings.set(name, { record, marks: [] });
    return record;
  }

  /** Replaces the record of a name that is held. */
  put(changed: NameRecord): NameRecord {
    const record = { ...changed, modRevision: String(++this.#revision) };
    const holding = this.#holding(record.name);
    const { owner } = record;
    if (holding.record.owner !== owner) this.#end(holding.record, { handedTo: owner });
    holding.record = record;
    return record;
  }

  #free(record: NameRecord, ending: Ending = {}): void {
    const period = this.#end(record, ending);
    this.#holdings.delete(record.name);
    if (holdsBack(this.policies, record.name)) this.past.holdBack(period);
  }

  /** Adds the period of a record's owner to the past. */
  #end(record: NameRecord, ending: Ending): Period {
    const toTime = new Date().toISOString();
    const period = { ...record, ...ending, toTime, endRevision: String(++this.#revision) };
    this.past.periods.push(period);
    return period;
  }

  /** Takes a name from an owner's row in one database, or in all. It passes to the next row. */
  giveUp(record: NameRecord, owner: string, database = "", ending: Ending = {}): void {
    const isGone = (row: HolderRow) =>
      row.owner === owner && (!database || ["", database].includes(row.database));
    this.#leaveTo(
      record,
      listedRows(record).filter((row) => !isGone(row)),
      ending,
    );
  }

  /** Returns whether a row was the last to have exactly this name. The policy then allows it. */
  hadLast({ name, displayName }: Spelled, { owner, database }: HolderRow): boolean {
    const last = this.#former.get(name);
    return last?.owner === owner && last.database === database && last.displayName === displayName;
  }

  /** Returns whether a row may claim `name`, if it gives up `old` and these claims commit. */
  mayClaim(name: string, old: string, { owner }: HolderRow, follows: readonly string[]): boolean {
    const record = this.record(name);
    if (!record) return true;
    if (record.expireTime) return owner !== "" && record.owner === owner;
    const rows = possibleRows(this.#holding(name), follows);
    const isOwn = name === old && this.#mayGiveUp(old, owner);
    if (record.sharedWith.length) return isOwn;
    return rows.every((row) => isOwn && row.owner === owner);
  }

  /** Marks a name for which `mayClaim` holds, and the old one. Returns the new name's record. */
  claim(
    claimId: string,
    row: HolderRow,
    taken: Spelled | undefined,
    old: string,
    { skipHoldBack = false, skipRedirect = false } = {},
  ): NameRecord | undefined {
    const name = taken?.name ?? "";
    const oldName = this.#mayGiveUp(old, row.owner) ? old : "";
    const mark = { ...row, claimId, takes: undefined, committed: false };
    let granted: NameRecord | undefined;
    if (taken) {
      const former = this.record(oldName);
      const payload = former?.owner === row.owner ? former.payload : "";
      if (!this.record(name)) this.add(taken, { ...row, payload, pending: true });
      const holding = this.#mark(name, { ...mark, takes: taken.displayName });
      granted = held(holding.record, row.owner, taken.displayName, possibleRows(holding));
    }
    const ending = { renamedTo: skipRedirect ? undefined : name, skipsHoldBack: skipHoldBack };
    if (oldName && oldName !== name) this.#mark(oldName, { ...mark, ending });
    if (name || oldName) {
      const createTime = new Date().toISOString();
      this.claims.set(claimId, { claimId, ...row, name, oldName, createTime });
    }
    return granted;
  }

  settle({ claimId, name, oldName }: OpenClaim, committed: boolean): void {
    this.claims.delete(claimId);
    for (const each of new Set([name, oldName].filter(Boolean))) {
      const holding = this.#holding(each);
      holding.marks = holding.marks.flatMap((mark) => {
        if (mark.claimId !== claimId) return mark;
        return committed ? { ...mark, committed } : [];
      });
      if (holding.marks.every((mark) => mark.committed)) this.#finish(holding);
    }
  }

  #finish(holding: Holding): void {
    const { record, before, marks } = holding;
    const rows = possibleRows(holding);
    const last = marks.findLast((mark) => mark.takes);
    Object.assign(holding, { before: undefined, marks: [] });
    const settled = { ...record, pending: false };
    if (before && !marks.length) {
      this.put({ ...settled, ...(before.expireTime && { expireTime: before.expireTime }) });
    } else if (record.sharedWith.length) {
      const spelling = ({ owner }: HolderRow) =>
        marks.findLast((mark) => mark.owner === owner && mark.takes)?.takes ??
        (record.sharedWith.find((row) => row.owner === owner) ?? record).displayName;
      this.#leaveTo(
        settled,
        rows.map((row) => ({ ...row, displayName: spelling(row) })),
        { skipsHoldBack: marks.at(-1)?.ending?.skipsHoldBack },
      );
    } else if (rows.length) {
      this.put(held(settled, last?.owner ?? record.owner, last?.takes ?? record.displayName, rows));
    } else {
      this.#leaveTo(record, [], endingOf(record, marks));
    }
  }

  #leaveTo(record: NameRecord, rows: Sharer[], ending: Ending): void {
    const [first] = rows;
    for (const row of record.sharedWith) {
      // A node notes in the feed that a row has stopped sharing a name.
      const hasLeft = row.database && !rows.some((each) => each.owner === row.owner);
      if (hasLeft) this.past.periods.push({ ...record, ...row, isOnlyInFeed: true });
    }
    if (!first) {
      this.#former.set(record.name, record);
      this.#free(record, ending);
      return;
    }
    const { owner, displayName } = first;
    const sharedWith = rows.filter((row) => row.owner !== owner);
    const next = held({ ...record, sharedWith }, owner, displayName, rows);
    if (owner === record.owner) {
      this.put(next);
    } else {
      const { database, movingFrom } = next;
      this.#end(record, ending);
      this.add(record, { owner, displayName, database, movingFrom, adopted: true, sharedWith });
    }
  }

  #mark(name: string, mark: Mark): Holding {
    const holding = this.#holding(name);
    const { expireTime: _, ...permanent } = holding.record;
    if (!holding.record.pending) holding.before = holding.record;
    holding.marks.push(mark);
    this.put({ ...permanent, pending: true });
    return holding;
  }

  #mayGiveUp(name: string, owner: string): boolean {
    const record = this.record(name);
    if (!record || record.expireTime) return false;
    const rows = [record, ...record.sharedWith, ...this.#holding(name).marks];
    return rows.some((each) => each.owner === owner);
  }

  #holding(name: string): Holding {
    return this.#holdings.get(name) as Holding;
  }
}

/** Returns the rows that a record lists. Its holder can have one in each of two databases. */
export function listedRows(record: NameRecord): Sharer[] {
  const { owner, displayName, database, movingFrom, sharedWith } = record;
  const databases = movingFrom ? [movingFrom, database] : [database];
  return [...databases.map((each) => ({ owner, displayName, database: each })), ...sharedWith];
}

/** Returns how a name that no row has any more was lost. `marks` are its committed marks. */
function endingOf(record: NameRecord, marks: Mark[]): Ending {
  const last = marks.at(-1);
  if (!last) return { isRolledBack: true };
  return { ...last.ending, ...(last.owner !== record.owner && { renamedTo: undefined }) };
}

/** Returns the rows that may have a name, however its open claims end. Oldest first. */
function possibleRows(
  { record, before, marks }: Holding,
  follows: readonly string[] = [],
): HolderRow[] {
  const first = record.pending ? before : record;
  const databases = [...(record.movingFrom ? [record.movingFrom] : []), record.database];
  const wasHeld = first && !first.expireTime;
  let rows = wasHeld ? databases.map((database) => ({ owner: record.owner, database })) : [];
  rows.push(...record.sharedWith);
  for (const { claimId, owner, database, takes, committed } of marks) {
    if (!takes && !committed && !follows.includes(claimId)) continue;
    const isSame = (row: HolderRow) => row.owner === owner && row.database === database;
    rows = rows.filter((row) => (row.owner !== owner || row.database) && (takes || !isSame(row)));
    if (takes && !rows.some(isSame)) rows.push({ owner, database });
  }
  return rows;
}

/** Returns a record with this owner and spelling, and with the databases of the owner's rows. */
function held(
  record: NameRecord,
  owner: string,
  displayName: string,
  rows: HolderRow[],
): NameRecord {
  const databases = rows.filter((row) => row.owner === owner).map((row) => row.database);
  const database = databases.pop() ?? "";
  const payload = owner === record.owner ? record.payload : "";
  return { ...record, owner, displayName, payload, database, movingFrom: databases[0] ?? "" };
}
