/** What reconciling remembers about all names, without keeping the names in memory. */

import type { Adoption } from "./api.js";

/**
 * Sums of hashes of names, for groups of owners. Documents add, and records subtract. So only the
 * documents of a group whose sum is not 0 must be read again. A collision releases nothing.
 */
export class Tally {
  readonly #sums = new Int32Array(2 ** 20);

  add(name: string, owner: string, sign: 1 | -1): void {
    const group = hash(owner) % this.#sums.length;
    this.#sums[group] = (this.#sums[group] ?? 0) + sign * hash(`${name}\n${owner}`);
  }

  differs(owner: string): boolean {
    return this.#sums[hash(owner) % this.#sums.length] !== 0;
  }
}

/** Finds equal and similar names. Its Bloom filter misses none, but also reports a few others. */
export class Repetitions {
  readonly #seen = new Uint8Array(2 ** 24);
  readonly #repeated = new Set<string>();

  add(answer: Adoption): void {
    for (const form of formsOf(answer)) {
      let isNew = false;
      for (const salt of "abc") {
        const value = hash(salt + form + salt);
        const [at, bit] = [value >>> 8, 1 << ((value >>> 5) & 7)];
        const byte = this.#seen[at] ?? 0;
        isNew ||= !(byte & bit);
        this.#seen[at] = byte | bit;
      }
      if (!isNew) this.#repeated.add(form);
    }
  }

  has(answer: Adoption): boolean {
    return formsOf(answer).some((form) => this.#repeated.has(form));
  }
}

/** Returns what a document wants: a canonical name, and the keys that its look-alikes share. */
export function formsOf({ outcome, name, keys }: Adoption): string[] {
  if (outcome === "PRESENT" || outcome === "INVALID") return [];
  return [name, ...keys.map((key) => ` ${key}`)]; // no name begins with a space
}

/** FNV-1a, with 32 bits. */
function hash(text: string): number {
  let value = 0x811c9dc5;
  for (let at = 0; at < text.length; at++)
    value = Math.imul(value ^ text.charCodeAt(at), 0x1000193);
  return value >>> 0;
}
