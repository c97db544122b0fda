/**
 * Ends a sweep: it heals what a restore has changed, and notices old documents without names.
 *
 * Say that Alice is renamed to "alina", and MongoDB is then restored to the day before. Her
 * document has "alice" again, which the registry has released. *Healing* follows the registry's
 * changes from a *position* that is stored beside the documents. The restore has rewound that
 * position too, so healing meets the rename again, and adopts "alice".
 *
 * A site can also add a field, and forget to reconcile. The sweep cannot register the old
 * documents: it may run on a copy, or before the policy. So it *checks* them in a dry run, and
 * fails if one lacks its name. It stores the *result*, so that the next sweep need not read them
 * again; see results.ts. Python does the same.
 */

import type { Adoption, Database } from "./api.js";
import { ConfigError, DocumentsSkipped } from "./errors.js";
import type { NameField } from "./fields.js";
import { Run, type RunOptions, reconcile } from "./reconcile.js";
import type { Difference } from "./report.js";
import {
  hasNoOldDocuments,
  hasPassed,
  passingResult,
  type Result,
  resultFrom,
  resultKey,
  textOf,
} from "./results.js";
import type { Skipped, Stamps } from "./stamps.js";
import { Turns } from "./turns.js";

const SUSPECT = ["missing", "adopted", "refused", "wrong database", "pending"];

// A check reads all documents, which can take longer than a minute. Without turns, a timer would
// start a further check each minute, and together they would overload the registry.
const CHECKS = new Turns<Findings>();

const HEALING = {
  fix: true,
  mayOverride: false,
  onDifference({ kind, name, owner, fixed }: Difference) {
    const result = fixed ? "fixed" : "not fixed";
    console.warn(`the document ${owner} differed from the registry: ${kind}, ${name}, ${result}`);
  },
};

/**
 * Heals and checks the documents. Returns those that it had to skip.
 *
 * @param record What the registry knows about the collection's label.
 * @throws {ConfigError} A document lacks its name, and none was skipped.
 */
export async function healAndCheck(stamps: Stamps, record: Database): Promise<Skipped> {
  const run = new Run(stamps, HEALING, record.identity);
  if (!(await healSuccessor(run, record))) return run.skipped;
  await heal(run, record);

  let example: string | undefined;
  for (const field of stamps.collection.fields) {
    const lackingName = await checkIfDue(run, record, field);
    example ??= lackingName;
  }
  if (example && !run.skipped.length) {
    throw new ConfigError(
      "the claims are settled, but documents lack their names in the registry, such as " +
        `${JSON.stringify(example)}. If this collection is a copy, give it its own registry. ` +
        "Otherwise, once the namespace has its policy, run this with the operator's token: " +
        "reconcile({ fix: true })",
    );
  }
  return [...new Map(run.skipped.map((each) => [each.key, each])).values()];
}

/**
 * Compares all documents of a collection that has replaced another. Returns false if the next sweep
 * must compare again.
 *
 * A restored dump is a new collection, and no position says how old its documents are. So it is
 * compared in full, once: `databases replace` sets the record's position to 0, and this sets it.
 */
async function healSuccessor(run: Run, record: Database): Promise<boolean> {
  const { fields, label } = run.stamps.collection;
  const isDue = record.replaced.length > 0 && record.position === "0";
  if (!isDue) return true;
  if (!(await healAll(run, fields))) return false;
  await label.report(record.identity, { position: record.revision });
  return true;
}

/** Heals the documents that the registry's changes concern, and stores the new position. */
async function heal(run: Run, record: Database): Promise<void> {
  const { fields, store } = run.stamps.collection;
  const key = `position.${record.label}.${record.identity}`;
  const before = await store.positions.get(key);
  const position = await run.followChanges(before ?? "0").catch(async (error) => {
    if (Object(error).reason !== "REVISION_COMPACTED") throw error;
    // The registry no longer has these changes. The first sweep just begins at the present.
    if (before === null) return record.revision;
    const passed: NameField[] = [];
    for (const field of fields) {
      const result = resultFrom(await store.positions.get(resultKey(record, field)));
      if (hasNoOldDocuments(record, field, result)) passed.push(field);
    }
    return !passed.length || (await healAll(run, passed)) ? record.revision : before;
  });
  if (position !== before) await store.positions.move(key, before, position);
}

/** Returns false if a missing name was pending, so that the next sweep must compare again. */
async function healAll(run: Run, fields: readonly NameField[]): Promise<boolean> {
  let isDecided = true;
  const onDifference = (difference: Difference) => {
    if (difference.kind === "pending") isDecided = false;
    HEALING.onDifference(difference);
  };
  await compare(run, { ...HEALING, onDifference, fields });
  return isDecided;
}

/** Reconciles, and adds the damaged documents to those of `run`. */
async function compare(run: Run, options: RunOptions): Promise<void> {
  await reconcile(run.stamps, options).catch((error) => {
    if (!(error instanceof DocumentsSkipped)) throw error;
    run.skipped.push(...error.documents);
  });
}

/** The result to store. If that is "lacks", `name` is the name of its document. */
type Checked = { result: Result; name?: string };

/** Checks a field, unless it has passed. Returns a name that a document lacks. */
async function checkIfDue(run: Run, record: Database, field: NameField) {
  const key = resultKey(record, field);
  const { positions } = run.stamps.collection.store;
  const stored = await positions.get(key);
  if (hasPassed(record, field, resultFrom(stored))) {
    const text = textOf(passingResult(record, field));
    if (text !== stored) await positions.move(key, stored, text);
    return undefined;
  }
  const { name, skipped } = await CHECKS.take(key, () => checkAndStore(run.stamps, record, field));
  run.skipped.push(...skipped);
  return name;
}

/** What a check has found, for each sweep that has waited for it. */
type Findings = { name?: string | undefined; skipped: Skipped };

/** Checks a field, unless another sweep has done that while this one waited for its turn. */
async function checkAndStore(
  stamps: Stamps,
  earlier: Database,
  field: NameField,
): Promise<Findings> {
  const { label, store } = stamps.collection;
  const key = resultKey(earlier, field);
  const stored = await store.positions.get(key);
  const record = await label.report(earlier.identity, { dryRun: true });
  const last = resultFrom(stored);
  if (hasPassed(record, field, last)) return { skipped: [] };
  const run = new Run(stamps, HEALING, record.identity);
  const { result, name } = await check(run, field, last);
  if (textOf(result) !== stored) await store.positions.move(key, stored, textOf(result));
  return { name, skipped: run.skipped };
}

/** Finds out whether a document lacks its name. `last` is the result of the last check. */
async function check(run: Run, field: NameField, last: Result | null): Promise<Checked> {
  if (last?.kind === "lacks") {
    const checked = await judge(run, field, [last.owner]);
    if (checked?.name) return checked;
  }
  const suspects: string[] = [];
  const onDifference = ({ kind, owner }: Difference) => {
    if (SUSPECT.includes(kind)) suspects.push(owner);
  };
  await compare(run, { mayOverride: false, isKept: true, fields: [field], onDifference });
  const checked = await judge(run, field, suspects);
  if (checked) return checked;
  const now = await run.stamps.collection.label.report(run.identity, { dryRun: true });
  return { result: passingResult(now, field) };
}

/** Checks the documents of some owners. Returns nothing if no name is lacking or pending. */
async function judge(run: Run, field: NameField, owners: readonly string[]) {
  const { client, collection, database } = run.stamps;
  const options = { database, identity: run.identity, mayOverride: false, dryRun: true };
  async function nameOf(owner: string) {
    const key = await collection.keyOf(owner);
    const document = key && (await collection.read(key));
    return document ? field.nameIn(document.values) : null;
  }
  let checked: Checked | undefined;
  for (const owner of owners) {
    await run.stamps.skipping(run.skipped, owner, async () => {
      const name = await nameOf(owner);
      if (name === null) return;
      const [answer] = (await client.databases.adopt([{ name, owner }], options)) as [Adoption];
      const { outcome, record } = answer;
      const isUnconfirmed = record?.pending && record.modRevision === record.createRevision;
      if (outcome === "PENDING" || isUnconfirmed) {
        checked = { result: { kind: "undecided" } };
      } else if (lacksName(answer, database)) {
        const isStillThere = (await nameOf(owner)) === name; // it may have changed just now
        if (isStillThere) checked = { result: { kind: "lacks", owner }, name };
      }
    });
    if (checked?.name) break;
  }
  return checked;
}

/**
 * Returns true if a name has no record, or one for the same owner under one other label.
 *
 * A name that another owner holds is taken, and a third copy has a stand-in; see seeded.ts.
 * Reconciling with `fix` would not always change those answers, so they must not fail a sweep.
 */
function lacksName({ outcome, record, refusal }: Adoption, label: string): boolean {
  if (outcome === "PRESENT" && record) {
    return !["", label].includes(record.database) && !record.movingFrom;
  }
  return ["REGISTERED", "ADOPTED", "REFUSED"].includes(outcome) && refusal !== "TAKEN";
}
