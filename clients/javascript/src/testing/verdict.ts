/**
 * Decides whether an erasure is complete, once all that it may erase is gone. It follows
 * `namestore/server/service/erasure/verdict.py`.
 */

import type { Erasure } from "../api.js";
import { LIMITS } from "../sizes.js";
import type { Owned } from "./past.js";
import { type Person, scopeOf } from "./person.js";
import { isDeleted, postsOf } from "./posts.js";
import type { State } from "./state.js";

const EXAMPLES_MAX = 5;

/** Returns the verdict and its reasons. */
export function judge(state: State, person: Person) {
  const { owners, namespace, ifExists } = person.request;
  const found = state.past.found(namespace);
  const foundOwners = new Set(found.owners);
  const ownersNotFound = owners.filter((each) => !foundOwners.has(each));
  const known = knownNames(state);
  const used = new Set(known.map(scopeOf));
  const isMissing = (scope: string) => !found.scopes.includes(scope) && !used.has(scope);

  const held = state.records().map((each) => each.name);
  const stillHeld = held.filter((name) => person.hasInScope(name) && !person.keeps(name));
  const pastKept = deletedPosts(state, person);

  const obstacles: Erasure["obstacles"] = [];
  if (ownersNotFound[0] === owners[0] && !ifExists) obstacles.push("OWNER_NOT_FOUND");
  if (stillHeld.length) obstacles.push("STILL_HELD");
  if (pastKept.some((name) => person.mayHaveInScope(name))) obstacles.push("UNSEARCHED_SCOPE");
  // Only a retry leaves a deleted post in a searched scope.
  if (pastKept.some((name) => person.hasInScope(name))) obstacles.push("USED_REQUEST_ID");
  return {
    complete: !obstacles.length,
    obstacles,
    ownersNotFound,
    scopesNotFound: sorted([...person.givenScopes].filter(isMissing)),
    stillHeld: String(stillHeld.length),
    stillHeldExamples: stillHeld.slice(0, EXAMPLES_MAX),
    heldScopes: scopesOf(stillHeld),
    pastKept: String(pastKept.length),
    pastKeptExamples: sorted(pastKept).slice(0, EXAMPLES_MAX),
    unsearchedScopes: scopesOf(known.filter((name) => person.mayHaveInScope(name))),
  };
}

/** Returns the names that are held, or have a history or a hold-back. */
export function knownNames(state: State): string[] {
  return [...state.records(), ...state.past.history(), ...state.holdBacks()].map(
    (each) => each.name,
  );
}

export function sorted(texts: string[]): string[] {
  return [...new Set(texts)].sort();
}

/** Returns one name of each deleted post whose past stays in a scope, or in a possible one. */
function deletedPosts(state: State, person: Person): string[] {
  const inScopes = state.past.periods.filter(({ name }) => person.hasInScope(name));
  // Naming a possible scope would also end its hold-backs, which contain the titles.
  const inPossibleScopes = [...state.past.periods, ...state.holdBacks()].filter(({ name }) =>
    person.mayHaveInScope(name),
  );
  const deleted: Owned[] = [...inScopes, ...inPossibleScopes].filter(
    (each) => !person.owns(each) && isDeleted(state, each),
  );
  const nameOfPost = new Map<string, string>();
  for (const each of deleted.sort((a, b) => Number(a.name > b.name) - Number(a.name < b.name))) {
    const posts = postsOf(state, each).map((last) => `${last.name} ${last.createRevision}`);
    // Without a history, a name stands for one post.
    for (const post of posts.length ? posts : [each.name]) {
      if (!nameOfPost.has(post)) nameOfPost.set(post, each.name);
    }
  }
  return [...nameOfPost.values()];
}

function scopesOf(names: string[]): string[] {
  return sorted(names.map(scopeOf)).slice(0, LIMITS.SCOPES_MAX);
}
