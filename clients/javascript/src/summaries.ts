/** What reconciling remembers about all names, without keeping the names in memory. */

import type { Adoption } from "./api.js";

/**
 * Finds the owners for which the documents and the registry may differ, in 4 MB of memory.
 *
 * Owners fall into a million groups, each with a sum. A document adds a hash of its name, and a
 * record subtracts the same hash. So only the documents of a group whose sum is not 0 must be read
 * again. If two different hashes cancel out, an unused name is overlooked, but none is released.
 */
export class Tally {
  readonly #sums = new Int32Array(2 ** 20);

  add(name: string, owner: string, sign: 1 | -1): void {
    const group = hash(owner) % this.#sums.length;
    this.#sums[group] = (this.#sums[group] ?? 0) + sign * hash(`${name}\n${owner}`);
  }

  isEmpty(): boolean {
    return this.#sums.every((sum) => sum === 0);
  }

  differs(owner: string): boolean {
    return this.#sums[hash(owner) % this.#sums.length] !== 0;
  }
}

/**
 * Finds the missing names that occur twice, or that look alike, such as "modem" and "rnodem".
 *
 * It keeps the forms that it has seen in a Bloom filter. So it misses no repetition, but also
 * reports a few names that occur only once.
 */
export class Repetitions {
  readonly #seen = new Uint8Array(2 ** 24);
  readonly #repeated = new Set<string>();

  /** Notes a name, by the registry's answer to a dry run of adopting it. */
  add(answer: Adoption): void {
    for (const form of formsOf(answer)) {
      if (!this.#markAsSeen(form)) this.#repeated.add(form);
    }
  }

  /** Sets the three bits of a form in the filter. Returns true if any of them was not set yet. */
  #markAsSeen(form: string): boolean {
    let isNew = false;
    for (const salt of "abc") {
      const value = hash(salt + form + salt);
      const index = value >>> 8; // 24 bits choose the byte, and the next 3 its bit
      const bit = 1 << ((value >>> 5) & 7);
      const byte = this.#seen[index] ?? 0;
      if (!(byte & bit)) isNew = true;
      this.#seen[index] = byte | bit;
    }
    return isNew;
  }

  has(answer: Adoption): boolean {
    return formsOf(answer).some((form) => this.#repeated.has(form));
  }
}

/**
 * Returns the *forms* of a missing name: its canonical name, and the keys that its look-alikes
 * share. Two names conflict if they have a form in common.
 */
export function formsOf({ outcome, name, keys }: Adoption): string[] {
  if (outcome === "PRESENT" || outcome === "INVALID") return [];
  return [name, ...keys.map((key) => ` ${key}`)]; // no name begins with a space
}

/** FNV-1a, with 32 bits. */
function hash(text: string): number {
  let value = 0x811c9dc5;
  for (let index = 0; index < text.length; index++)
    value = Math.imul(value ^ text.charCodeAt(index), 0x1000193);
  return value >>> 0;
}
