/**
 * Why the registry in memory refuses an erasure, before it changes anything. It follows
 * `rpc/write_requests.py` and `service/erasure/search.py` in `namestore/server/`.
 */

import type { NameRecord } from "../api.js";
import { FailedCall } from "./failure.js";
import type { Owned } from "./past.js";
import { type EraseRequest, localId, type Person, scopeOf } from "./person.js";
import { listedRows, type State } from "./state.js";

const UUID = /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/i;
const NAMESPACE = /^[a-z][a-z0-9-]{0,31}$/;
const SCOPE = /^[a-z][a-z0-9-]{0,31}:[^/]+\/$/;

/** Throws for a request that is invalid in any state. */
export function checkRequest({ owners, namespace, scopes, keep }: EraseRequest): void {
  const isText = (each: unknown) => typeof each === "string" && each !== "";
  if (![owners, scopes, keep].every((list) => Array.isArray(list) && list.every(isText))) {
    throw invalid("owner", "each owner must be a text, and scopes and keep must be lists of texts");
  }
  if (namespace !== "" && !NAMESPACE.test(namespace)) {
    throw invalid("namespace", "write the namespace without a colon, such as user");
  }
  if (!scopes.every((each) => SCOPE.test(each))) {
    const detail = "a scope must have its namespace, and end at its first slash, such as post:17/";
    throw invalid("scopes", detail);
  }
  if (namespace && !scopes.every((each) => each.startsWith(`${namespace}:`))) {
    const detail = "a scope is outside the namespace of the erasure; leave one of them out";
    throw invalid("scopes", detail);
  }
  if (keep.some((each) => owners.includes(each))) {
    const advice = "To keep its held posts, give their scope, such as post:account-17/";
    throw invalid("keep", `an owner cannot be both erased and kept. ${advice}`);
  }
}

/** Throws unless the person can be erased now. `held` has the names that the owners hold or share. */
export function refuseErasure(state: State, person: Person, held: Owned[]): void {
  for (const record of state.records()) {
    if (record.pending) refusePending(state, person, record.name);
  }
  if (!person.request.rowIsGone) {
    for (const each of held) refuseNameOfRow(state, each);
  }
  const had = [...held, ...state.past.history().filter((each) => person.owns(each))];
  for (const { name, owner } of had) {
    if (UUID.test(owner)) refuseEarlierOwner(state, person, name);
  }
}

function refusePending(state: State, person: Person, name: string): void {
  // A rollback brings the name's earlier hold-back back, with its redirect.
  const holdBack = state.isNew(name) ? state.past.holdBacks.get(name) : undefined;
  const parties = [...state.parties(name), ...(holdBack ? [holdBack] : [])];
  const own = parties.find(({ owner }) => person.owns({ name, owner }));
  const inScope = [name, holdBack?.last?.renamedTo ?? ""].find((each) => person.hasInScope(each));
  const concerned = own ? `owner ${own.owner}` : inScope && `scope ${scopeOf(inScope)}`;
  if (!concerned) return;
  const detail =
    `the name ${name} is pending, and concerns the ${concerned}; ` +
    "repeat the erasure after the claims on that name are settled";
  throw new FailedCall(409, "CHANGE_UNDER_WAY", detail);
}

function refuseNameOfRow(state: State, { name, owner }: Owned): void {
  const rows = listedRows(state.record(name) as NameRecord);
  const row = rows.find((each) => each.owner === owner && each.database);
  if (!row) return;
  const detail =
    `a row in ${row.database} has the name ${name} for the owner ${owner}. If that owner is ` +
    "someone else, leave it out. Otherwise delete the row first. If the rows of all given owners " +
    "no longer exist, erase with rowIsGone";
  throw new FailedCall(409, "BELONGS_TO_ROW", detail);
}

/** Throws if a UUID has got the name from an owner such as eu.users.17, perhaps the same person. */
function refuseEarlierOwner(state: State, person: Person, name: string): void {
  const history = state.history(name);
  for (const [place, { owner, createRevision }] of history.entries()) {
    const next = history[place + 1];
    const handedTo = next?.createRevision === createRevision ? next.owner : "";
    const isDecided = person.owners.has(owner) || person.request.keep.includes(owner);
    if (person.owners.has(handedTo) && UUID.test(handedTo) && localId(owner) && !isDecided) {
      const detail =
        `the erasure is refused, because ${handedTo} has got the name ${name} from ${owner}. If ` +
        "that is the same person, give both owners. If it is not, give the earlier owner to keep";
      throw invalid("owner", detail);
    }
  }
}

function invalid(field: string, detail: string): FailedCall {
  return new FailedCall(400, "INVALID_ARGUMENT", detail, { field });
}
