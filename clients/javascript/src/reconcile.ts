/**
 * Compares the names in documents with the registry, and registers the missing ones.
 *
 * Invariants: it registers a name with the steps of any other change. It releases only a record that
 * is older than the scan and unchanged since. So it is safe beside the application, and itself.
 */

import type { NameRecord } from "./api.js";
import type { Snapshot } from "./collection.js";
import {
  DocumentMissing,
  DocumentsSkipped,
  InvalidRequest,
  NameRefused,
  Refused,
  WrongCollection,
} from "./errors.js";
import type { NameField } from "./fields.js";
import { GRACE_MS, type Skipped, type Stamps } from "./stamps.js";
import { type Document, STAMP } from "./store.js";

const DOCUMENTS_AT_ONCE = 16;

/** One name for which the documents and the registry differ. */
export interface Difference {
  /**
   * - `missing`: a document has a name that the registry does not hold.
   * - `wrong owner`: the registry holds it for another owner, as for a duplicate.
   * - `wrong database`: the registry holds it for the same key in another collection, or in none.
   * - `without a document`: the registry holds a name for this database, but no document has it.
   */
  kind: "missing" | "wrong owner" | "wrong database" | "without a document";
  /** With its namespace. */
  name: string;
  /** The document's key as an owner. Absent: there is no document. */
  owner?: string;
  record?: NameRecord;
  /** True if the name was registered or released. */
  fixed: boolean;
  /** Why it was not. */
  problem?: string;
}

/** The result for one field. Names that changed during the comparison are left out. */
export interface Report {
  /** The number of names that the registry held for their document. */
  matching: number;
  /** Including those that were fixed. */
  differences: Difference[];
}

export async function reconcile(
  stamps: Stamps,
  { fix, release }: { fix: boolean; release: boolean },
): Promise<Record<string, Report>> {
  const { collection } = stamps;
  const { identity } = await collection.identify();
  await stamps.binding.check(false);
  const fields = collection.fields.map((each) => new Comparison(stamps, each));
  for (const each of fields) await each.readRecords(); // first, so that each is older than the scan
  const documents: Snapshot[] = [];
  const skipped: Skipped = [];
  // All before the first change, because the stamp of the last one may show that this is a copy.
  for await (const each of collection.scan()) {
    const values = collection.valuesOf(each);
    const hasName = fields.some(({ field }) => values[field.path] != null);
    try {
      if (hasName || each[STAMP] != null) documents.push(await collection.snapshot(each));
    } catch (error) {
      if (error instanceof WrongCollection) throw error;
      skipped.push({ key: await collection.describe(each), error });
      for (const comparison of fields) await comparison.spare(values);
    }
  }
  if (fix) await stamps.binding.check(true);

  async function handle(document: Snapshot): Promise<void> {
    if (fix && (await stamps.removeAbandoned(document, GRACE_MS))) return;
    for (const each of fields) await each.spare(document.values);
    const hasName = fields.some(({ field }) => field.labelIn(document.values));
    const isStale = document.stamp ? !document.ids[0]?.startsWith(identity) : hasName;
    if (fix && isStale) await stamps.restamp(document);
    for (const each of fields) await each.compare(document, fix);
    for (const { field } of fields) field.check(document.values);
  }
  for (let start = 0; start < documents.length; start += DOCUMENTS_AT_ONCE) {
    const results = await Promise.allSettled(
      documents
        .slice(start, start + DOCUMENTS_AT_ONCE)
        .map((document) => stamps.orSkip(skipped, document.owner, () => handle(document))),
    );
    for (const each of results) if (each.status === "rejected") throw each.reason;
  }
  if ((await collection.identify()).identity !== identity) {
    throw new WrongCollection("the collection was replaced while it was read; try again");
  }

  const doubtful = new Set(skipped.map(({ key }) => key));
  const unused = await Promise.all(fields.map((each) => each.findUnused(doubtful)));
  if (release) {
    const empty = fields.find((each, place) => unused[place]?.length && !each.report.matching);
    if (empty) {
      throw new InvalidRequest(
        `no document matches a name of ${empty.field.path}, so all names would be released; ` +
          "check that this is the right field, and fix the other differences first",
        { field: "release" },
      );
    }
    for (const each of unused.flat()) await releaseUnused(stamps, each);
  }
  const reports = Object.fromEntries(fields.map(({ field, report }) => [field.path, report]));
  if (skipped.length) throw new DocumentsSkipped(skipped, reports);
  return reports;
}

async function releaseUnused({ client }: Stamps, difference: Unused): Promise<void> {
  const { name, owner, modRevision } = difference.record;
  try {
    await client.release(name, { owner, modRevision, reconciling: true });
    difference.fixed = true;
  } catch (error) {
    if (!(error instanceof Refused)) throw error;
    difference.problem = error.message;
  }
}

type Unused = Difference & { record: NameRecord };

class Comparison {
  readonly report: Report = { matching: 0, differences: [] };
  /** By their spelling. */
  readonly #records = new Map<string, NameRecord>();
  /** The canonical names that some document has, whoever holds them. */
  readonly #used = new Set<string>();

  constructor(
    private readonly stamps: Stamps,
    readonly field: NameField,
  ) {}

  async readRecords(): Promise<void> {
    for await (const record of this.stamps.client.list(`${this.field.namespace}:`)) {
      this.#records.set(record.displayName, record);
    }
  }

  /** Keeps the name of a document from being released. */
  async spare(values: Document): Promise<void> {
    const name = this.field.nameIn(values);
    if (name === null || !this.#records.size) return;
    const record = this.#records.get(name) ?? (await this.stamps.lookUp(name));
    if (record) this.#used.add(record.name);
  }

  async compare(document: Snapshot, fix: boolean): Promise<void> {
    const { field } = this;
    const name = field.nameIn(document.values);
    if (name === null) return;
    const { owner, key } = document;
    const kindOf = (record: NameRecord | undefined) => {
      if (record && record.owner !== owner) return "wrong owner";
      if (!record || record.expireTime) return "missing"; // a claim takes its owner's reservation
      return record.database === this.stamps.database ? undefined : "wrong database";
    };
    const stillHas = (now: Snapshot | null) => now !== null && field.nameIn(now.values) === name;
    const note = (record: NameRecord | undefined, problem?: string) => {
      const kind = kindOf(record);
      if (kind) {
        const details = { ...(record && { record }), ...(problem && { problem }) };
        this.report.differences.push({ kind, name, owner, fixed: false, ...details });
      } else if (record) {
        this.report.matching++;
      }
    };

    const listed = this.#records.get(name);
    const record = kindOf(listed) ? await this.stamps.lookUp(name) : listed;
    if (!kindOf(record)) return note(record);
    if (!fix || kindOf(record) !== "missing") {
      if (stillHas(await this.stamps.collection.read(key))) note(record);
      return;
    }
    const change = { field, old: null, candidates: [name] };
    try {
      const plan = (now: Snapshot) => ({ changes: stillHas(now) ? [change] : [] });
      if (field.nameIn(await this.stamps.change(key, plan)) !== name) return;
      this.report.differences.push({ kind: "missing", name, owner, fixed: true });
    } catch (error) {
      if (error instanceof DocumentMissing) return;
      if (!(error instanceof NameRefused)) throw error;
      note(error.refusal === "TAKEN" ? error.record : undefined, error.message);
    }
  }

  /** Reports the names of this database that no document has, except those of these owners. */
  async findUnused(doubtful: ReadonlySet<string>): Promise<Unused[]> {
    const unused: Unused[] = [];
    for (const record of this.#records.values()) {
      if (record.database !== this.stamps.database || record.pending || record.movingFrom) continue;
      if (this.#used.has(record.name) || doubtful.has(record.owner)) continue;
      if ((await this.stamps.lookUp(record.name))?.modRevision !== record.modRevision) continue;
      unused.push({ kind: "without a document", name: record.displayName, record, fixed: false });
    }
    for (const each of unused) this.report.differences.push(each);
    return unused;
  }
}
