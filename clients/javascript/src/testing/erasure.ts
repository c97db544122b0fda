/**
 * Erasures in the registry in memory. They follow `namestore/server/service/erasure/`, and
 * `test/erasures.test.mjs` compares the two.
 */

import type { Erasure, NameRecord } from "../api.js";
import { FailedCall } from "./failure.js";
import type { Owned, Period } from "./past.js";
import { type EraseRequest, namespaceOf, Person, scopeOf } from "./person.js";
import { isDeleted } from "./posts.js";
import { checkRequest, refuseErasure } from "./refusals.js";
import { listedRows, type State } from "./state.js";
import { judge, knownNames, sorted } from "./verdict.js";

/** What one erasure has done. */
interface Work {
  released: Owned[];
  /** Those released names that the row of another person keeps. */
  shared: Owned[];
  /** The periods that have left the history. */
  periods: Period[];
  hasErased: boolean;
}

/** Releases the person's names, removes their past, and says whether that is complete. */
export function erase(state: State, request: EraseRequest, idempotencyKey: string): Erasure {
  checkRequest(request);
  const person = new Person(request, state.policies);
  const work: Work = { released: [], shared: [], periods: [], hasErased: false };
  const [firstOwner = ""] = request.owners;
  const identity = identityOf(person, idempotencyKey);
  const earlier = state.past.erasures.get(identity);
  // A retry erases nothing more, but it reports what stays.
  if (earlier === undefined) {
    eraseAll(state, person, work);
    state.past.erasures.set(identity, firstOwner);
  } else if (person.owners.size === 1 && earlier !== firstOwner) {
    throw new FailedCall(422, "REQUEST_ID_REUSED", "another request has used this key");
  }

  const answer = judge(state, person);
  // What only an earlier erasure has found now counts as found by this one, in its namespace.
  const notFound = new Set(answer.ownersNotFound);
  const owners = request.owners.filter((each) => !notFound.has(each));
  const scopes = [...person.givenScopes].filter((each) => !answer.scopesNotFound.includes(each));
  state.past.mark(owners, scopes, request.namespace);
  const hasPosts = work.hasErased || answer.pastKept !== "0" || answer.stillHeld !== "0";
  const names = [...work.released, ...work.periods].map((each) => each.name);
  return {
    ...answer,
    foundNothing: !owners.length && !hasPosts,
    released: String(work.released.length),
    keptByOthers: String(work.shared.length),
    erasedHoldings: String(work.periods.length),
    erasedNamespaces: sorted(names.map(namespaceOf)),
    revision: state.revision,
  };
}

/** With other owners or scopes, the same key begins another erasure. */
function identityOf({ owners, givenScopes, request }: Person, idempotencyKey: string): string {
  const isSimple = owners.size === 1 && !givenScopes.size;
  const lists = isSimple ? [] : [sorted([...owners]), sorted([...givenScopes])];
  return JSON.stringify([idempotencyKey, request.namespace, ...lists]);
}

function eraseAll(state: State, person: Person, work: Work): void {
  const held = heldBy(state, person);
  refuseErasure(state, person, held);
  const past = [...state.past.periods, ...state.holdBacks()].filter((each) => person.owns(each));
  const owners = [...held, ...past].map((each) => each.owner);
  const usedScopes = new Set(knownNames(state).map(scopeOf));
  const scopes = [...person.givenScopes].filter((each) => usedScopes.has(each));
  state.past.mark(owners, scopes, person.request.namespace);

  erasePeriods(state, unconfirmed(state, person, held), work);
  for (const each of held) {
    const record = state.record(each.name) as NameRecord;
    work.released.push(each);
    if (listedRows(record).some((row) => !person.owners.has(row.owner))) work.shared.push(each);
    state.giveUp(record, each.owner, "", { isOnlyInFeed: true });
  }
  // Erasing one part of a post's past can cut its earlier names off from it.
  while (erasePast(state, person, work)) work.hasErased = true;
}

/** Returns each name that the person holds or shares, with that owner. */
function heldBy(state: State, person: Person): Owned[] {
  return state.records().flatMap((record) => {
    const owners = sorted(listedRows(record).map((row) => row.owner));
    return owners.map((owner) => ({ name: record.name, owner })).filter((it) => person.owns(it));
  });
}

/** Erases the past of the owners, and that of the deleted posts. Returns whether it found any. */
function erasePast(state: State, person: Person, work: Work): boolean {
  const isErased = (each: Owned) =>
    person.owns(each) || (person.hasInScope(each.name) && isDeleted(state, each));
  const periods = state.past.periods.filter(isErased);
  const holdBacks = state.holdBacks().filter(isErased);
  erasePeriods(state, periods, work);
  for (const each of holdBacks) {
    // In the person's scope, a hold-back keeps no stranger out, and only preserves the title.
    if (person.owns(each)) state.past.disown(each);
    else state.past.holdBacks.delete(each.name);
  }
  return periods.length + holdBacks.length > 0;
}

function erasePeriods(state: State, periods: Period[], work: Work): void {
  work.periods.push(...periods.filter((each) => !each.isOnlyInFeed));
  for (const each of periods) state.past.erase(each);
}

/** Returns the rolled-back claims and ended reservations of other owners for the person's names. */
function unconfirmed(state: State, person: Person, held: Owned[]): Period[] {
  const history = state.past.history().filter((each) => person.owns(each));
  const isUnconfirmed = (each: Period) =>
    each.endRevision && (each.isRolledBack || each.expireTime);
  return sorted([...held, ...history].map((each) => each.name)).flatMap((name) => {
    const ofOthers = state.history(name).filter((each) => !person.owners.has(each.owner));
    // A reservation that a stranger has got and confirmed is a part of that stranger's past.
    const staying = ofOthers.filter((each) => !isUnconfirmed(each)).map((it) => it.createRevision);
    const real = ofOthers.filter((each) => staying.includes(each.createRevision));
    const spared = [...real, ...state.parties(name)].map((each) => each.owner);
    return ofOthers.filter(({ owner }) => ![...spared, ...person.request.keep].includes(owner));
  });
}
