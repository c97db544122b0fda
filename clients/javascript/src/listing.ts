/**
 * Remembers the registry's names of one field, so that most documents need no question.
 *
 * Reconciling lists user:alice for the owner 1, and user:carol for 3. Document 1 has "alice" letter
 * by letter, so it matches, and its entry is *ticked off*. Listing a name costs the registry much
 * less than a dry run of adopting it, which applies the policy. No document ticks user:carol off,
 * so that name may be unused.
 *
 * The process that sweeps also serves the site, so the entries get a limited amount of memory. The
 * further names enter only a `Tally`, and reconciling asks the registry about their documents.
 *
 * Invariant: a document matches only if its name and owner equal an entry. No hash decides that.
 */

import type { NameRecord } from "./api.js";
import { Tally } from "./summaries.js";

const BYTES_MAX = 64 * 2 ** 20;
// What V8 needs for an entry of a map and two strings, apart from their characters.
const BYTES_PER_ENTRY = 100;

/** A name as a document spells it, with that document's owner. */
export type Named = { name: string; owner: string };

export class Listing {
  /** The entries that are not ticked off: the owner for each spelling. */
  readonly #owners = new Map<string, string>();
  #bytes = 0;
  /** The names without an entry. It is missing while there are none. */
  #others?: Tally;

  /** Whether the entries have used up their memory. */
  get isFull(): boolean {
    return this.#bytes >= BYTES_MAX;
  }

  /** Notes that the registry has a name for an owner under this collection's label. */
  add(record: NameRecord, owner: string): void {
    // A sharer has its own spelling, and a pending or reserved name may still change or end.
    const isPlain = record.owner === owner && !record.pending && !record.expireTime;
    if (isPlain && !this.isFull) {
      this.#owners.set(record.displayName, owner);
      this.#bytes += BYTES_PER_ENTRY + record.displayName.length + owner.length;
    } else {
      this.#others ??= new Tally();
      this.#others.add(record.name, owner, -1);
    }
  }

  /** Returns whether a document has an entry that is not ticked off. */
  has({ name, owner }: Named): boolean {
    return this.#owners.get(name) === owner;
  }

  /** Notes that a document has the name of an entry. */
  tickOff({ name }: Named): void {
    this.#owners.delete(name);
  }

  /** Notes that a document has a name without an entry. `stored` is its canonical form. */
  tickOffOther(stored: string, owner: string): void {
    this.#others?.add(stored, owner, 1);
  }

  /** Returns whether each listed name has met its document. */
  isTickedOff(): boolean {
    return !this.#owners.size && (this.#others?.isEmpty() ?? true);
  }

  /** Returns whether a name may have been listed for an owner without meeting its document. */
  mayBeUnused({ displayName }: NameRecord, owner: string): boolean {
    return this.#owners.has(displayName) || (this.#others?.differs(owner) ?? false);
  }
}
