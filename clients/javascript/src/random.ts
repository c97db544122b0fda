/**
 * The source of every idempotency key, id of a claim, and SHA.
 *
 * Some platforms start many processes from one snapshot of the memory. If that snapshot had keys in
 * stock, two copies would send the same key. The registry would take the second request for a retry,
 * and grant both the same slug. Node.js keeps such a stock for `crypto.randomUUID`, so do not use it.
 *
 * Invariant: no value is drawn before the call that needs it.
 */

import { hex } from "./keys.js";

/** Returns an even number of random hexadecimal digits. */
export function randomDigits(count: number): string {
  return hex(crypto.getRandomValues(new Uint8Array(count / 2)));
}
