/**
 * Compares the names in documents with the registry, and registers the missing ones.
 *
 * Invariant: it registers a name with the steps of any other change, and never takes one away. So
 * it is safe beside the application, and beside itself.
 */

import type { NameRecord } from "./api.js";
import type { Snapshot } from "./collection.js";
import { DocumentMissing, InvalidRequest, NameRefused } from "./errors.js";
import { isSendable, nameIn, type Stamps } from "./stamps.js";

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
  /** True if the name was registered. */
  fixed: boolean;
  /** Why the registry refused it. */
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
  namespaces: ReadonlyMap<string, string>,
  fix: boolean,
): Promise<Record<string, Report>> {
  const { collection } = stamps;
  const { identity } = await collection.identify();
  const fields = [...namespaces].map(([field, each]) => new Comparison(stamps, field, each));
  for (const each of fields) await each.readRecords(); // first, so that each is older than the scan
  const documents: Snapshot[] = [];
  // All before the first change, because the stamp of the last one may show that this is a copy.
  for await (const document of collection.scan()) {
    const hasName = fields.some(({ field }) => nameIn(document, field));
    if (hasName || document.stamp) documents.push(document);
  }
  for (let start = 0; start < documents.length; start += DOCUMENTS_AT_ONCE) {
    const results = await Promise.allSettled(
      documents.slice(start, start + DOCUMENTS_AT_ONCE).map(async (document) => {
        if (fix && !document.stamp?.startsWith(identity)) await stamps.restamp(document);
        for (const each of fields) await each.compare(document, fix);
      }),
    );
    for (const each of results) if (each.status === "rejected") throw each.reason;
  }
  for (const each of fields) await each.findUnused();
  return Object.fromEntries(fields.map(({ field, report }) => [field, report]));
}

class Comparison {
  readonly report: Report = { matching: 0, differences: [] };
  /** By their spelling. A record leaves when its document is found. */
  readonly #records = new Map<string, NameRecord>();

  constructor(
    private readonly stamps: Stamps,
    readonly field: string,
    private readonly namespace: string,
  ) {}

  async readRecords(): Promise<void> {
    for await (const record of this.stamps.client.list(`${this.namespace}:`)) {
      this.#records.set(record.displayName, record);
    }
  }

  async compare(document: Snapshot, fix: boolean): Promise<void> {
    const label = nameIn(document, this.field);
    if (label === null) return;
    const { owner, key } = document;
    const name = `${this.namespace}:${label}`;
    const kindOf = (record: NameRecord | undefined) => {
      if (record && record.owner !== owner) return "wrong owner";
      if (!record || record.expireTime) return "missing"; // a claim takes its owner's reservation
      return record.database === this.stamps.database ? undefined : "wrong database";
    };
    const stillHas = (now: Snapshot | null) => now !== null && nameIn(now, this.field) === label;
    const note = (record: NameRecord | undefined, problem?: string) => {
      const kind = kindOf(record);
      if (kind) {
        const details = { ...(record && { record }), ...(problem && { problem }) };
        this.report.differences.push({ kind, name, owner, fixed: false, ...details });
      } else if (record) {
        this.#records.delete(record.displayName);
        this.report.matching++;
      }
    };

    const listed = this.#records.get(name);
    const record = kindOf(listed) ? await this.#lookUp(name) : listed;
    if (!kindOf(record)) return note(record);
    if (!fix || kindOf(record) !== "missing") {
      if (stillHas(await this.stamps.collection.read(key))) note(record);
      return;
    }
    const change = { field: this.field, namespace: this.namespace, old: null, candidates: [label] };
    try {
      const values = await this.stamps.change(key, (now) => (stillHas(now) ? [change] : []));
      if (values[this.field] !== label) return;
      this.report.differences.push({ kind: "missing", name, owner, fixed: true });
    } catch (error) {
      if (error instanceof DocumentMissing) return;
      if (!(error instanceof NameRefused)) throw error;
      note(error.refusal === "TAKEN" ? error.record : undefined, error.message);
    }
  }

  async findUnused(): Promise<void> {
    for (const record of this.#records.values()) {
      if (record.database !== this.stamps.database || record.pending) continue;
      if ((await this.#lookUp(record.name))?.modRevision !== record.modRevision) continue;
      const name = record.displayName;
      this.report.differences.push({ kind: "without a document", name, record, fixed: false });
    }
  }

  async #lookUp(name: string): Promise<NameRecord | undefined> {
    if (!isSendable(name)) return undefined;
    try {
      return (await this.stamps.client.lookup(name)) ?? undefined;
    } catch (error) {
      if (error instanceof InvalidRequest && error.reason === "INVALID_NAME") return undefined;
      throw error;
    }
  }
}
