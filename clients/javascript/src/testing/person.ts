/**
 * The person whom an erasure concerns, and the person's scopes. It follows `person.py` and
 * `scopes.py` in `namestore/server/service/erasure/`.
 */

import type { Owned } from "./past.js";
import type { Policies } from "./policies.js";

export interface EraseRequest {
  /** The first owner, and then the further ones. */
  owners: string[];
  /** Empty: all namespaces. */
  namespace: string;
  scopes: string[];
  keep: string[];
  ifExists: boolean;
  rowIsGone: boolean;
}

const NUMBER = /^[-+]?\p{Nd}+$/u;
// The id of a row in its owner, as in eu.users.17 and int:17.
const ROW_ID = /^(?:[\p{L}\p{N}_.-]+\.[\p{L}\p{N}_-]+\.|int:|bytes:)([^.@]+)$/u;
// The owner of a document has the type of its key, as in oid:65f0. Its scope does not.
const TYPE_OF_KEY = /^(oid|uuid):/;

export class Person {
  readonly owners: ReadonlySet<string>;
  /** The scopes that the caller has named, such as "post:17/". */
  readonly givenScopes: ReadonlySet<string>;
  readonly #keptScopes: ReadonlySet<string>;
  /** The scopes that equal an owner, such as "a1/". */
  readonly #ownScopes: ReadonlySet<string>;
  /** Scopes such as "17/", which may be that of the user 17 or of a project. */
  readonly #possibleScopes: ReadonlySet<string>;
  /** The own scopes in lower case, such as "ann/" for Ann. */
  readonly #foldedScopes: ReadonlySet<string>;

  constructor(
    readonly request: EraseRequest,
    readonly policies: Policies,
  ) {
    const normalized = (texts: string[]) => texts.map((each) => each.normalize("NFC"));
    const words = normalized(request.owners.filter((each) => !NUMBER.test(each)));
    this.owners = new Set(request.owners);
    this.givenScopes = new Set(normalized(request.scopes));
    this.#keptScopes = new Set(normalized(request.keep));
    this.#ownScopes = asScopes(words.flatMap((each) => [each, each.replace(TYPE_OF_KEY, "")]));
    this.#possibleScopes = asScopes(request.owners.map(localId));
    this.#foldedScopes = new Set([...this.#ownScopes].map((each) => each.toLowerCase()));
  }

  /** Returns whether this is one of the owners, and the name is in the erasure's namespace. */
  owns({ name, owner }: Owned): boolean {
    return this.#covers(name) && this.owners.has(owner);
  }

  /** Returns whether a name is in a scope that is given, or that equals an owner. */
  hasInScope(name: string): boolean {
    if (this.givenScopes.has(scopeOf(name))) return true;
    return this.#covers(name) && this.#ownScopes.has(localScopeOf(name));
  }

  /** Returns whether a name is in a possible scope that is neither searched nor kept. */
  mayHaveInScope(name: string): boolean {
    if (!this.#covers(name) || this.hasInScope(name) || this.keeps(name)) return false;
    // Under a policy without `scoped`, 2024/report is only a path, and Ann/cats is ann/cats.
    const policy = this.policies.get(namespaceOf(name));
    const possible = policy && !policy.scoped ? this.#foldedScopes : this.#possibleScopes;
    return possible.has(localScopeOf(name));
  }

  /** Returns whether a name is in a scope that is kept. */
  keeps(name: string): boolean {
    return this.#keptScopes.has(scopeOf(name));
  }

  #covers(name: string): boolean {
    return ["", namespaceOf(name)].includes(this.request.namespace);
  }
}

/** Returns "17" for the owners 17, eu.users.17 and int:17, and "" for most other owners. */
export function localId(owner: string): string {
  return NUMBER.test(owner) ? owner : (ROW_ID.exec(owner.normalize("NFC"))?.[1] ?? "");
}

export function namespaceOf(name: string): string {
  return name.slice(0, name.indexOf(":"));
}

/** Returns "post:17/" for post:17/cats, and "" for a name without a slash. */
export function scopeOf(name: string): string {
  return name.slice(0, name.indexOf("/") + 1);
}

/** Returns "17/" for post:17/cats. */
function localScopeOf(name: string): string {
  return scopeOf(name).slice(name.indexOf(":") + 1);
}

function asScopes(values: string[]): Set<string> {
  const escaped = values.filter(Boolean).map((each) => each.replace(/[%/]/g, encodeURIComponent));
  return new Set(escaped.map((each) => `${each}/`));
}
