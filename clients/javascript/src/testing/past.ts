/**
 * What the registry in memory keeps of a name after its owner has lost it.
 *
 * A node keeps that in a name's history, in the feed, and in hold-backs. Here, a hold-back refuses
 * no caller, and a redirect leads no lookup anywhere. But both contain a name, so they can make an
 * erasure incomplete. Nothing here ends with time.
 */

import type { NameRecord } from "../api.js";

/** A name with one of its owners. */
export interface Owned {
  name: string;
  owner: string;
}

/** How an owner has lost a name. Without any member, it was released. */
export interface Ending {
  renamedTo?: string | undefined;
  /** The next owner, after a hand-over. */
  handedTo?: string | undefined;
  /** All claims for the name were rolled back. */
  isRolledBack?: boolean | undefined;
  skipsHoldBack?: boolean | undefined;
  /** The history lacks the period, and only the feed has it. */
  isOnlyInFeed?: boolean | undefined;
}

/** The time for which one owner had a name. It has no end while the owner still has it. */
export type Period = NameRecord & Ending & { toTime?: string; endRevision?: string };

export interface HoldBack extends Owned {
  /** The last period of the name. Its `renamedTo` is the redirect. Undefined: it was erased. */
  last: Period | undefined;
  isOnlyRedirect: boolean;
}

interface Found {
  owners: string[];
  scopes: string[];
}

export class Past {
  /** The periods that have ended, oldest first. */
  periods: Period[] = [];
  /** By name. While a name is held again, its entry stays here, but does not count. */
  readonly holdBacks = new Map<string, HoldBack>();
  /** The first owner of each erasure that was answered, by the erasure's identity. */
  readonly erasures = new Map<string, string>();
  /** What each erasure has found, with its namespace. */
  readonly #marks: (Found & { namespace: string })[] = [];

  /** Returns the periods that the history of their name shows. */
  history(): Period[] {
    return this.periods.filter((each) => !each.isOnlyInFeed);
  }

  /** Remembers that an erasure has found these owners and scopes. */
  mark(owners: string[], scopes: string[], namespace: string): void {
    this.#marks.push({ owners, scopes, namespace });
  }

  /** Returns what erasures have found. One namespace does not count for another, mistyped one. */
  found(namespace: string): Found {
    const marks = this.#marks.filter(
      (it) => !it.namespace || !namespace || it.namespace === namespace,
    );
    return { owners: marks.flatMap((it) => it.owners), scopes: marks.flatMap((it) => it.scopes) };
  }

  /** Holds a name back that has become free. See `_hold_back` in `core/lifecycle.py`. */
  holdBack(last: Period): void {
    const { name, owner } = last;
    if (last.isRolledBack) return;
    // A reservation begins no hold-back, but resumes the one that it has interrupted.
    const isHeldBack = !last.expireTime || this.holdBacks.get(name)?.isOnlyRedirect === false;
    if (last.skipsHoldBack || !(isHeldBack || last.renamedTo)) this.holdBacks.delete(name);
    else this.holdBacks.set(name, { name, owner, last, isOnlyRedirect: !isHeldBack });
  }

  /** Removes an owner's periods of a name, and the links to them. */
  erase({ name, owner }: Owned): void {
    this.periods = this.periods.filter((each) => each.name !== name || each.owner !== owner);
    for (const { last, ...holdBack } of this.holdBacks.values()) {
      if (last?.owner !== owner || last.renamedTo !== name) continue;
      last.renamedTo = undefined;
      if (holdBack.isOnlyRedirect) this.holdBacks.delete(holdBack.name);
    }
    for (const each of this.periods) {
      if (each.owner === owner && each.renamedTo === name) each.renamedTo = undefined;
      // A node finds the entry of the history by the event of the hand-over, which is now erased.
      if (each.name === name && each.handedTo === owner) each.isOnlyInFeed = true;
    }
  }

  /** Removes the owner and the redirect from a hold-back. Its name stays. */
  disown({ name, isOnlyRedirect }: HoldBack): void {
    if (isOnlyRedirect) this.holdBacks.delete(name);
    else this.holdBacks.set(name, { name, owner: "", last: undefined, isOnlyRedirect });
  }
}
