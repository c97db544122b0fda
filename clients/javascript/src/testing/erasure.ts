/** Erasures in the registry in memory. They follow `namestore/server/service/erasure/`. */

import type { Erasure, NameRecord } from "../api.js";
import type { State } from "./state.js";

/** The person whom an erasure concerns. */
export interface Person {
  owners: string[];
  /** Empty: all namespaces. */
  namespace: string;
  scopes: string[];
  keep: string[];
  ifExists: boolean;
}

const NUMBER = /^[-+]?\d+$/;
// The id of a row in its owner, as in eu.users.17 and int:17.
const ROW_ID = /^(?:[\w.-]+\.[\w-]+\.|int:|bytes:)([^.@]+)$/;

/** Returns each name that the person holds or shares, with that owner. */
export function heldBy(state: State, person: Person): [NameRecord, string][] {
  return state.records().flatMap((record) => {
    const owners = new Set([record, ...record.sharedWith].map((row) => row.owner));
    const own = [...owners].filter((owner) => owns(person, { name: record.name, owner }));
    return own.map((owner): [NameRecord, string] => [record, owner]);
  });
}

/** Releases the person's names, removes their past, and says whether that is complete. */
export function erase(state: State, person: Person): Erasure {
  const scopes = new Scopes(state, person);
  const held = heldBy(state, person);
  const ownPast = state.past.filter((each) => owns(person, each));
  const usedScopes = [...state.records(), ...state.past].map((each) => scopeOf(each.name));
  const found = [
    ...held.map(([, owner]) => `owner ${owner}`),
    ...ownPast.map(({ owner }) => `owner ${owner}`),
    ...person.scopes.filter((each) => usedScopes.includes(each)).map((each) => `scope ${each}`),
  ];
  for (const subject of found) state.marks.push({ subject, namespace: person.namespace });

  const isLiving = ({ owner }: NameRecord) =>
    state.records().some((each) => each.owner === owner && scopes.has(each.name));
  const erased = state.past.filter(
    (each) => owns(person, each) || (scopes.has(each.name) && !isLiving(each)),
  );
  for (const [{ name }, owner] of held) state.giveUp(state.record(name) as NameRecord, owner);
  state.past = state.past.filter((each) => !erased.includes(each) && !owns(person, each));

  const names = [...held.map(([record]) => record), ...erased].map((each) => each.name);
  const answer = judge(state, person, scopes);
  return {
    ...answer,
    foundNothing: answer.ownersNotFound.length === person.owners.length && !names.length,
    released: String(held.length),
    keptByOthers: String(held.filter(([{ name }]) => state.record(name)).length),
    erasedHoldings: String(erased.length),
    erasedNamespaces: sorted(names.map(namespaceOf)),
    revision: state.revision,
  };
}

/** Returns the verdict and its reasons, once all that may be erased is gone. */
function judge(state: State, person: Person, scopes: Scopes) {
  // An erasure of one namespace does not count for another one, which may be mistyped.
  const counts = (namespace: string) =>
    !namespace || !person.namespace || namespace === person.namespace;
  const marked = state.marks.filter((each) => counts(each.namespace)).map((each) => each.subject);
  const ownersNotFound = person.owners.filter((each) => !marked.includes(`owner ${each}`));

  const [held, past] = [state.records(), state.past].map((all) =>
    all.map((each) => each.name).filter((name) => !person.keep.includes(scopeOf(name))),
  ) as [string[], string[]];
  const stillHeld = held.filter((name) => scopes.has(name));
  const pastKept = past.filter((name) => scopes.mayHave(name) && !held.includes(name));
  const unsearched = [...held, ...past].filter((name) => scopes.mayHave(name));

  const obstacles: Erasure["obstacles"] = [];
  const isFound = marked.includes(`owner ${person.owners[0]}`);
  if (!isFound && !person.ifExists) obstacles.push("OWNER_NOT_FOUND");
  if (stillHeld.length) obstacles.push("STILL_HELD");
  if (pastKept.length) obstacles.push("UNSEARCHED_SCOPE");
  return {
    complete: !obstacles.length,
    obstacles,
    ownersNotFound,
    scopesNotFound: sorted(person.scopes.filter((each) => !marked.includes(`scope ${each}`))),
    stillHeld: String(stillHeld.length),
    stillHeldExamples: stillHeld.slice(0, 5),
    heldScopes: sorted(stillHeld.map(scopeOf)),
    pastKept: String(pastKept.length),
    pastKeptExamples: sorted(pastKept).slice(0, 5),
    unsearchedScopes: sorted(unsearched.map(scopeOf)),
  };
}

class Scopes {
  constructor(
    readonly state: State,
    readonly person: Person,
  ) {}

  /** Returns whether a name is in a scope that is given, or that equals an owner. */
  has(name: string): boolean {
    if (this.person.scopes.includes(scopeOf(name))) return true;
    const owners = this.person.owners.filter((each) => !NUMBER.test(each));
    return this.#isIn(name, [...owners, ...owners.map((each) => each.replace(/^(oid|uuid):/, ""))]);
  }

  /** Returns whether a name is in a scope such as 17, which may be the user's or a project's. */
  mayHave(name: string): boolean {
    const idOf = (owner: string) => (NUMBER.test(owner) ? owner : (ROW_ID.exec(owner)?.[1] ?? []));
    return !this.has(name) && this.#isIn(name, this.person.owners.flatMap(idOf));
  }

  #isIn(name: string, values: string[]): boolean {
    const namespace = namespaceOf(name);
    const policy = this.state.policies.get(namespace);
    if (!covers(this.person, name) || (policy && !policy.scoped)) return false;
    const escaped = values.map((each) => each.replace(/[%/]/g, encodeURIComponent));
    return escaped.some((each) => scopeOf(name) === `${namespace}:${each}/`);
  }
}

function owns(person: Person, { name, owner }: { name: string; owner: string }): boolean {
  return covers(person, name) && person.owners.includes(owner);
}

function covers({ namespace }: Person, name: string): boolean {
  return ["", namespaceOf(name)].includes(namespace);
}

function namespaceOf(name: string): string {
  return name.slice(0, name.indexOf(":"));
}

/** Returns "post:17/" for post:17/cats, and "" for a name without a slash. */
function scopeOf(name: string): string {
  return name.slice(0, name.indexOf("/") + 1);
}

function sorted(texts: string[]): string[] {
  return [...new Set(texts)].sort();
}
