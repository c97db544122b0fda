/**
 * Settles the claims of sign-ups in the background, for `ClaimCalls.settleSoon`.
 *
 * A request that is under way keeps Node.js running, so a process that ends normally settles first.
 *
 * Invariant: giving a claim up is always safe, because its document's stamp has it for the sweep.
 */

export const SETTLE_IDS_MAX = 1000;
/** The longest time for one call. After a call has failed, a process waits for no other. */
export const SETTLE_MS_MAX = 5000;
const DUE_MAX = 10 * SETTLE_IDS_MAX;

/** The committed claims of one database that are yet to be settled. */
export class Backlog {
  readonly #due: string[] = [];
  /** Not a flag, because some platforms drop the work of a request that has ended. */
  #busyUntil = 0;

  constructor(readonly settle: (ids: string[]) => Promise<unknown>) {}

  /** Adds claims. If that starts the work, the promise waits for its end. It never rejects. */
  async add(ids: readonly string[]): Promise<void> {
    const room = DUE_MAX - this.#due.length;
    this.#due.push(...ids.slice(0, room));
    if (ids.length > room) leave(ids.length - room, `${DUE_MAX} others are waiting`);
    if (Date.now() < this.#busyUntil) return;
    while (this.#due.length) {
      const part = this.#due.splice(0, SETTLE_IDS_MAX);
      this.#busyUntil = Date.now() + 2 * SETTLE_MS_MAX;
      await this.settle(part).catch((error) => {
        leave(part.length + this.#due.splice(0).length, error);
      });
    }
    this.#busyUntil = 0;
  }
}

function leave(count: number, reason: unknown): void {
  console.warn(`names stay pending until the next sweep (claims: ${count}): ${reason}`);
}
