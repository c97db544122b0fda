/**
 * Keeps the name of a document whose key has that name in other collections, too.
 *
 * A dump, or a seed that gives each region the account admin, leaves one key with the same name in
 * eu and us. The record must list both labels. If it lists only eu, deleting the document there
 * frees the name that the document in us still has.
 *
 * Adopting does not add a label to the record of the same owner, but an update does. A record has
 * room for two labels of an owner. So a *third copy*, in jp, is recorded under another owner, the
 * *stand-in* namestore.copy.jp, which shares the name. No claim removes a stand-in: a person
 * releases it once the document has given the name up.
 *
 * Python does the same; see namestore/contrib/reconcile/_copies.py.
 */

import type { NameRecord } from "./api.js";
import type { Client } from "./client.js";
import { AccessDenied, Refused } from "./errors.js";

const LABELS_PER_OWNER = 2;

/** Returns the owner that keeps the names of a label's third copies. Records store this text. */
export function standIn(label: string): string {
  return `namestore.copy.${label}`;
}

/** Returns the labels under which a record lists an owner, oldest first. */
export function labelsOf(record: NameRecord, owner: string): string[] {
  if (record.owner === owner) return [record.movingFrom, record.database].filter(Boolean);
  const rows = record.sharedWith.filter((each) => each.owner === owner);
  return rows.map((each) => each.database).filter(Boolean);
}

/**
 * Returns whether two other labels of an owner come before this one.
 *
 * A record can list a sharer under more labels, but keeps only two when the name passes to it.
 */
export function isThirdCopy(record: NameRecord, owner: string, label: string): boolean {
  return [...new Set([...labelsOf(record, owner), label])].indexOf(label) >= LABELS_PER_OWNER;
}

/**
 * Adds a label to the holder's record, which must have room. Returns the result for the report.
 *
 * The registry refuses if the record has changed, or if the caller lacks a right for either label.
 */
export async function addLabel(
  client: Client,
  { name, owner, modRevision, database: movingFrom }: NameRecord,
  caller: { database: string; identity: string; repair: boolean },
): Promise<{ fixed: boolean; problem?: string }> {
  try {
    await client.databases.update(name, { owner, modRevision, movingFrom, ...caller });
    return { fixed: true };
  } catch (error) {
    if (!(error instanceof Refused || error instanceof AccessDenied)) throw error;
    return { fixed: false, problem: error.message };
  }
}
