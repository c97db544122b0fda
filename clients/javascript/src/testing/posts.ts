/**
 * Tells the names of living posts from those of deleted ones, for an erasure. It follows
 * `namestore/server/service/erasure/posts.py`.
 */

import type { Owned, Period } from "./past.js";
import { scopeOf } from "./person.js";
import { listedRows, type State } from "./state.js";

/** Returns whether a scoped name belongs to no living post of this owner. */
export function isDeleted(state: State, { name, owner }: Owned): boolean {
  const record = state.record(name);
  if (record && listedRows(record).some((row) => row.owner === owner)) return false;
  const holdBack = state.holdBack(name);
  if (holdBack?.owner === owner && redirects(state, holdBack.last)) return false;
  // A post that has left the scope keeps only the names that redirect to it.
  const livesInScope = (last: Period) => !last.endRevision && scopeOf(last.name) === scopeOf(name);
  return !postsOf(state, { name, owner }).some(livesInScope);
}

/** Returns the last period of each post that has had a name under this owner. */
export function postsOf(state: State, { name, owner }: Owned): Period[] {
  const periods = state.history(name).filter((each) => each.owner === owner);
  return periods.map((each) => followed(state, each));
}

/** Follows a period through its renames and hand-overs. */
function followed(state: State, period: Period): Period {
  const name = period.handedTo === undefined ? period.renamedTo : period.name;
  const endsLater = ({ endRevision }: Period) =>
    !endRevision || Number(endRevision) > Number(period.endRevision);
  const later = name ? state.history(name).filter(endsLater) : [];
  const next = later.find((each) => continues(each, period));
  return next ? followed(state, next) : period;
}

/** Returns whether the rename that has ended a period still leads to a held name. */
function redirects(state: State, period: Period | undefined): boolean {
  if (!period?.renamedTo) return false;
  const record = state.record(period.renamedTo);
  const next = record ?? state.holdBack(period.renamedTo)?.last;
  if (!next) return false;
  const hasSameOwner = period.owner !== "" && next.owner === period.owner;
  return (hasSameOwner || continues(next, period)) && (Boolean(record) || redirects(state, next));
}

/** The two halves of a rename are consecutive, so a period that begins later is another post. */
function continues(next: Period, ended: Period): boolean {
  return Number(next.createRevision) <= Number(ended.endRevision) + 1;
}
