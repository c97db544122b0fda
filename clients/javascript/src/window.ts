/**
 * Limits the calls that a client has in progress: its *window*.
 *
 * Each call in progress needs its own connection. In a rush without a limit, the nodes spend their
 * time on handshakes, and the calls time out with unknown outcomes. So the excess waits here, in
 * the order of its arrival, where giving up certainly means "not applied".
 *
 * Unlike a session of the Python client, HTTP does not say whether a node is busy. So the window
 * follows the delay. A *slow* answer shrinks it, and others widen it. An answer is *quick* if it
 * took about as long as the quickest one, and so has met no queue.
 *
 * Cloudflare Workers share one client between requests, and drop the promises and timers of a
 * request that has ended. Invariants:
 *
 * - A place becomes free after some time, even if its call never ends.
 * - A waiting call has a timer of its own, which no other call sets or clears.
 */

import { atMost, since } from "./time.js";

const CALLS_MIN = 4;
// A new client knows nothing about the load, and many can start at the same moment.
const CALLS_AT_FIRST = 16;
// A node accepts 512 connections from all clients together.
const CALLS_MAX = 128;
// Once calls queue at the node, more of them would cost it connections, and gain nothing.
const CALLS_MAX_IF_QUEUED = 32;
// The places that a slow answer takes away, and that any other adds while calls wait.
const SHRINKAGE = 0.5;
const GROWTH = 0.25;
// Outside a rush, a quick answer adds one place for each such part of its round trip.
const DISTANCE_PER_PLACE_MS = 25;
// Two signs of a rush: this many new calls in one round trip, or a call that gave up in this time.
const ARRIVALS_KEPT = 4;
const CAREFUL_MS = 10_000;
// An answer is slow after this time. It leaves a margin to the second after which a call tries
// another node. It is the same for all clients: one that accepted more would displace the others.
const SLOW_MS = 600;
// A longer round trip is not quick, even if it is the quickest: the client may have begun in a rush.
const QUICK_MS_MAX = 400;
// Round trips vary by this factor without a queue.
const JITTER = 1.25;
// The quickest round trip is measured anew after this time, since the link may have become slower.
const QUICKEST_AGE_MS_MAX = 10_000;
// In a long rush of many clients, each new measurement includes a longer queue. This ends that.
const QUICKEST_MS_MAX = 1200;
// How long a place is kept for a call in progress, and for a waiting call that is to wake up.
const HOLD_MS_MAX = 5000;
const OFFER_MS = 250;
// How often a waiting call looks for places that dropped calls have left behind.
const LOOK_AGAIN_MS = 1000;
// A call that has waited is sent only with this much time, or with this share of a short timeout.
const RESERVE = { ms: 750, share: 0.4 };
const RESERVE_IN_RUSH = { ms: 2000, share: 0.9 };
// The second of these applies once all answers have met a long queue for this time.
const RUSH_AFTER_MS = 1000;
// Nodes that were silent for this long are down, not busy.
const SILENCE_MS = 2000;

/** The right of one call to be in progress. */
export interface Place {
  /** When the call stopped waiting. */
  givenAt: number;
  /** When the window forgets the place, whether its call waits or is in progress. */
  heldUntil: number;
}

export class Window {
  #limit = CALLS_AT_FIRST;
  readonly #places = new Set<Place>();
  /** The place that each waiting call wants, with the function that wakes the call. Oldest first. */
  readonly #waiting = new Map<Place, () => void>();
  #quickestMs = QUICK_MS_MAX;
  #quickestAt = performance.now();
  /** The time of the last answer that was quick, or for which `RESERVE` would be ample. */
  #calmAt = Number.NEGATIVE_INFINITY;
  #lastArrivals: number[] = [];
  #gaveUpAt = Number.NEGATIVE_INFINITY;
  #answeredAt = Number.NEGATIVE_INFINITY;

  /** Waits for a place, which you must pass to `leave`. Undefined: too little time is left. */
  async enter(deadline: number, timeoutMs: number): Promise<Place | undefined> {
    this.#lastArrivals = [...this.#lastArrivals, performance.now()].slice(-ARRIVALS_KEPT);
    const place = { givenAt: 0, heldUntil: deadline };
    const spareMs = () => deadline - performance.now() - this.reserveMs(timeoutMs);
    const turn = new Promise<void>((wake) => this.#waiting.set(place, wake));
    this.#admit();
    while (this.#waiting.has(place)) {
      await atMost(Math.min(spareMs(), LOOK_AGAIN_MS), turn);
      if (spareMs() <= 0) {
        this.#gaveUpAt = performance.now();
        this.leave(place);
        return undefined;
      }
      this.#admit();
    }
    place.heldUntil = Math.min(deadline, performance.now() + HOLD_MS_MAX);
    this.#places.add(place); // again, if this call woke up after its offer had ended
    return place;
  }

  leave(place: Place): void {
    this.#waiting.delete(place);
    this.#places.delete(place);
    this.#admit();
  }

  /** Returns the time that a call needs. With less, its outcome could become unknown. */
  reserveMs(timeoutMs: number): number {
    const isRush = this.isAnswered && this.#answeredAt - this.#calmAt > RUSH_AFTER_MS;
    const { ms, share } = isRush ? RESERVE_IN_RUSH : RESERVE;
    return Math.min(ms, share * timeoutMs);
  }

  /** True if nodes have lately answered a call, or refused it as overloaded. */
  get isAnswered(): boolean {
    return since(this.#answeredAt) < SILENCE_MS;
  }

  /** Adapts to an answer. A full window of slow answers halves it. */
  noteAnswer(tookMs: number): void {
    this.#answeredAt = performance.now();
    this.#measure(tookMs);
    const unqueuedMs = JITTER * this.#quickestMs;
    const isQuick = tookMs <= Math.min(unqueuedMs, QUICK_MS_MAX);
    if (isQuick || 3 * tookMs < RESERVE.ms) this.#calmAt = performance.now();

    const slowMs = Math.max(unqueuedMs, SLOW_MS);
    // A busy node answers on its open connections, while new ones wait for seconds to be accepted.
    // More places would only open more connections.
    const [oldest] = this.#places;
    const isCallLate = oldest !== undefined && since(oldest.givenAt) > slowMs;
    const hasEnough = tookMs > unqueuedMs && this.#limit >= CALLS_MAX_IF_QUEUED;
    if (tookMs > slowMs) {
      this.#resize(-SHRINKAGE);
    } else if (this.#waiting.size && isQuick) {
      this.#resize(this.#growthAfterQuick(tookMs));
    } else if (this.#waiting.size && !isCallLate && !hasEnough) {
      this.#resize(GROWTH);
    }
  }

  /** Adapts to an attempt that a node or its proxy has refused as overloaded. */
  noteOverload(): void {
    this.#answeredAt = performance.now();
    this.#resize(-SHRINKAGE);
  }

  /** Adapts to any other failed attempt. A late failure can come from a long queue. */
  noteFailure(tookMs: number): void {
    if (tookMs > SLOW_MS) this.#resize(-SHRINKAGE);
  }

  /**
   * Keeps the quickest round trip. If the link becomes much slower, all answers are slow, and the
   * window shrinks to its minimum. The delay then cannot come from this client's own calls. So it
   * counts as the new quickest round trip, and the window grows again.
   */
  #measure(tookMs: number): void {
    const isOutdated = since(this.#quickestAt) > QUICKEST_AGE_MS_MAX;
    if (tookMs <= this.#quickestMs || (isOutdated && this.#places.size <= CALLS_MIN)) {
      this.#quickestMs = Math.min(tookMs, QUICKEST_MS_MAX);
      this.#quickestAt = performance.now();
    }
  }

  /**
   * Returns the places that a quick answer adds.
   *
   * A program begins 300 calls at once, and its nodes are 300 ms away. The timeout has room for only
   * a few round trips, so each of them must add many places. But to a client that starts in a rush,
   * the node's queue looks like distance, too, and such growth would flood the node. The difference
   * is that in a rush, new calls keep coming, and waiting calls give up.
   */
  #growthAfterQuick(tookMs: number): number {
    const newCalls = this.#lastArrivals.filter((at) => since(at) < tookMs).length;
    const isRush = newCalls === ARRIVALS_KEPT || since(this.#gaveUpAt) < CAREFUL_MS;
    return isRush ? GROWTH : Math.max(tookMs / DISTANCE_PER_PLACE_MS, GROWTH);
  }

  #resize(calls: number): void {
    this.#limit = Math.min(Math.max(this.#limit + calls, CALLS_MIN), CALLS_MAX);
  }

  /** Offers the free places to the oldest waiting calls. */
  #admit(): void {
    const now = performance.now();
    for (const place of this.#places) {
      if (place.heldUntil <= now) this.#places.delete(place);
    }
    for (const [place, wake] of this.#waiting) {
      if (this.#places.size >= this.#limit) return;
      this.#waiting.delete(place);
      if (place.heldUntil < now) continue; // its deadline has passed
      place.givenAt = now;
      place.heldUntil = now + OFFER_MS;
      this.#places.add(place);
      wake();
    }
  }
}
