/**
 * The result of a sweep's check for old documents, and the text with which MongoDB stores it.
 *
 * Python reads and writes the same texts. namestore/contrib/reconcile/_results.py describes them.
 */

import type { Database } from "./api.js";
import type { NameField } from "./fields.js";

export type Result =
  /** No document lacked its name. `toRepair` is from the registry's comparison, if it had one. */
  | { kind: "passed"; toRepair: number | null }
  /** The document of an owner lacks its name. */
  | { kind: "lacks"; owner: string }
  /** No document certainly lacked its name, but a name was pending. */
  | { kind: "undecided" };

/** Reads a stored text. Returns null for a missing or unknown text, so the documents are checked. */
export function resultFrom(text: string | null): Result | null {
  if (text === null) return null;
  if (text === "undecided") return { kind: "undecided" };
  if (text === "passed") return { kind: "passed", toRepair: null };
  const number = /^passed (\d+)$/.exec(text)?.[1];
  if (number !== undefined) return { kind: "passed", toRepair: Number(number) };
  const owner = /^lacks (.*)$/s.exec(text)?.[1];
  return owner === undefined ? null : { kind: "lacks", owner };
}

/** Returns the text to store. */
export function textOf(result: Result): string {
  switch (result.kind) {
    case "passed":
      return result.toRepair === null ? "passed" : `passed ${result.toRepair}`;
    case "lacks":
      return `lacks ${result.owner}`;
    case "undecided":
      return "undecided";
  }
}

/**
 * Returns the `_id` under which both languages store a result; see design/documents.md.
 *
 * It has the time at which the registry first met the label. A copy of production has production's
 * results. Its own registry has another time, so the copy's sweeps do not find them.
 */
export function resultKey(record: Database, { namespace, path }: NameField): string {
  const place = `${record.label}.${record.identity}.${Date.parse(record.createTime)}`;
  return `checked.${place}.${namespace}.${path}`;
}

/** Returns the result of a check that passes now. */
export function passingResult(record: Database, field: NameField): Result {
  return { kind: "passed", toRepair: toRepairIn(record, field) };
}

/** Returns true if a check has passed, and the registry has had no doubtful comparison since. */
export function hasPassed(record: Database, field: NameField, result: Result | null): boolean {
  return result?.kind === "passed" && [result.toRepair, 0].includes(toRepairIn(record, field));
}

/** Returns true if a check has shown that only a restore can explain a missing name. */
export function hasNoOldDocuments(
  record: Database,
  field: NameField,
  result: Result | null,
): boolean {
  if (result?.kind !== "passed") return result?.kind === "undecided";
  // `databases forget` discards the comparison. Documents may since have been written without names.
  const hasLostComparison = result.toRepair !== null && toRepairIn(record, field) === null;
  return !hasLostComparison;
}

/** Returns how many documents the registry's comparison has to repair, or null without one. */
function toRepairIn({ namespaces }: Database, { namespace }: NameField): number | null {
  const comparison = namespaces.find(({ name }) => name === namespace)?.comparison;
  return comparison ? Number(comparison.missing ?? "0") : null;
}
