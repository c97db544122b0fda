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
 * fails if one lacks its name. Python does the same, and namestore/contrib/reconcile/_sweeps.py
 * describes the *results* that both store.
 */

import type { Adoption, Database } from "./api.js";
import { ConfigError, DocumentsSkipped } from "./errors.js";
import type { NameField } from "./fields.js";
import { Run, type RunOptions, reconcile } from "./reconcile.js";
import type { Difference } from "./report.js";
import type { Skipped, Stamps } from "./stamps.js";

const SUSPECT = ["missing", "adopted", "refused", "wrong database", "pending"];
const NOTHING_TO_REPAIR = "passed 0";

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
export async function heal(stamps: Stamps, record: Database): Promise<Skipped> {
  const { fields, label, store } = stamps.collection;
  const run = new Run(stamps, HEALING, record.identity);
  // A restored dump is a new collection, and no position says how old its documents are. So it is
  // compared in full, once: `databases replace` sets the record's position to 0, and this sets it.
  if (record.replaced.length > 0 && record.position === "0") {
    if (!(await healAll(run, fields))) return run.skipped;
    await label.report(record.identity, { position: record.revision });
  }

  const place = `${stamps.database}.${record.identity}`;
  const keyOf = ({ namespace, path }: NameField) => `checked.${place}.${namespace}.${path}`;
  const results = new Map<NameField, string | null>();
  for (const field of fields) results.set(field, await store.positions.get(keyOf(field)));

  const before = await store.positions.get(`position.${place}`);
  const position = await run.followChanges(before ?? "0").catch(async (error) => {
    if (Object(error).reason !== "REVISION_COMPACTED") throw error;
    // The registry no longer has these changes. The first sweep just begins at the present.
    if (before === null) return record.revision;
    const passed = fields.filter((each) =>
      hasNoOldDocuments(record, each, results.get(each) ?? ""),
    );
    return !passed.length || (await healAll(run, passed)) ? record.revision : before;
  });
  if (position !== before) await store.positions.move(`position.${place}`, before, position);

  let example: string | undefined;
  for (const [field, stored] of results) {
    const { result, name } = await check(run, record, field, stored);
    if (result !== stored) await store.positions.move(keyOf(field), stored, result);
    example ??= name;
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

/** Returns true if a check has shown that only a restore can explain a missing name. */
function hasNoOldDocuments(record: Database, field: NameField, result: string): boolean {
  // Without its comparison, the check was made against another registry.
  if (result.startsWith("passed ") && passingResult(record, field) === "passed") return false;
  return result.startsWith("passed") || result === "undecided";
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

/** The result to store, and a name that a document lacks. */
type Checked = { result: string; name?: string };

/** Finds out whether a document lacks its name. `stored` is the result of the last check. */
async function check(
  run: Run,
  record: Database,
  field: NameField,
  stored: string | null,
): Promise<Checked> {
  if (hasPassed(record, field, stored)) return { result: passingResult(record, field) };
  if (stored?.startsWith("lacks ")) {
    const checked = await judge(run, field, [stored.slice("lacks ".length)]);
    if (checked?.name) return checked;
  }
  const suspects: string[] = [];
  const onDifference = ({ kind, owner }: Difference) => {
    if (SUSPECT.includes(kind)) suspects.push(owner);
  };
  await compare(run, { mayOverride: false, isKept: true, fields: [field], onDifference });
  const checked = await judge(run, field, suspects);
  if (checked) return checked;
  const now = await run.stamps.collection.label.report(record.identity, { dryRun: true });
  return { result: passingResult(now, field) };
}

/** Returns true if a check has passed, and the registry has had no doubtful comparison since. */
function hasPassed(record: Database, field: NameField, result: string | null): boolean {
  if (!result?.startsWith("passed")) return false;
  return [result, NOTHING_TO_REPAIR].includes(passingResult(record, field));
}

/** Returns the result of a check that passes now. Without a comparison, it has no number. */
function passingResult({ namespaces }: Database, { namespace }: NameField): string {
  const comparison = namespaces.find(({ name }) => name === namespace)?.comparison;
  return comparison ? `passed ${comparison.missing ?? "0"}` : "passed";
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
        checked = { result: "undecided" };
      } else if (lacksName(answer, database)) {
        const isStillThere = (await nameOf(owner)) === name; // it may have changed just now
        if (isStillThere) checked = { result: `lacks ${owner}`, name };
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
