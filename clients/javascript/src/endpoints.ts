/**
 * Chooses the node for each attempt: the leader if it is known, and nodes that failed last.
 *
 * Invariant: while the endpoints belong to two clusters, the client makes no calls, because both
 * would grant the same name. The same holds while an endpoint belongs to a cluster whose successor
 * the client has seen open. So it calls one of several endpoints only after it has seen it serve.
 */

import type { Status } from "./api.js";
import type { Failure, Outcome } from "./attempt.js";
import { ConfigError } from "./errors.js";
import { atMost, since } from "./time.js";

// How often a client that is in use asks for the status: normally, and while it cannot call.
const PROBE_MS = 10_000;
const PROBE_AGAIN_MS = 1000;
// How long a call waits for the status of the nodes that it does not use.
const COMPARE_MS = 500;
const PROBE_TIMEOUT_MS = 5000;
// After an answer that was this slow, a node counts as busy for this long.
const SLOW_MS = 250;
const BUSY_MS = 1000;

export class Endpoint {
  /** Its last status. Undefined: it was not asked yet, or has stopped answering. */
  status: Status | undefined;
  /** Why it last failed. Undefined: it has answered since. */
  failure: Failure | undefined;
  askedAt = Number.NEGATIVE_INFINITY;
  answeredAt = Number.NEGATIVE_INFINITY;
  /** The last request for its status, until it ends. */
  probe: Promise<void> | undefined;
  #slowAnswerAt = Number.NEGATIVE_INFINITY;

  constructor(readonly url: string) {}

  /** Records that it has served a call. */
  served(sentAt: number): void {
    this.failure = undefined;
    if (since(sentAt) >= SLOW_MS) this.#slowAnswerAt = performance.now();
  }

  /** How much longer it counts as busy: it serves calls, but slowly. 0: it is quick, or silent. */
  get busyMs(): number {
    return Math.max(BUSY_MS - since(this.#slowAnswerAt), 0);
  }

  /** True if it has said lately for which cluster it serves calls. */
  get isReady(): boolean {
    return this.status?.notServing === false && since(this.answeredAt) < 2 * PROBE_MS;
  }
}

export class Endpoints {
  readonly all: readonly Endpoint[];
  readonly #ask: (url: string, timeoutMs: number) => Promise<Outcome<"Status">>;
  /** The ids of the clusters that an open one has replaced. */
  readonly #replaced = new Set<string>();

  /** @throws {ConfigError} There is no endpoint, or one is not a URL. */
  constructor(
    urls: string | readonly string[],
    ask: (url: string, timeoutMs: number) => Promise<Outcome<"Status">>,
  ) {
    const given: unknown[] = typeof urls === "string" ? urls.split(",") : [urls].flat();
    this.all = [...new Set(given.map(checked))].map((url) => new Endpoint(url));
    this.#ask = ask;
    if (!this.all.length) {
      throw new ConfigError("there is no endpoint; give a URL such as http://127.0.0.1:7301");
    }
  }

  /**
   * Returns the best of some endpoints, and the failure that keeps a call from being sent there.
   *
   * @throws {ConfigError} The endpoints belong to two clusters.
   */
  async pick(among: readonly Endpoint[], timeoutMs: number): Promise<[Endpoint, Failure?]> {
    if (this.all.length === 1) return [this.#best(among)];
    const until = performance.now() + timeoutMs;
    const compareMs = Math.min(COMPARE_MS, timeoutMs / 2);
    await this.#compare(compareMs);
    const best = this.#best(among);
    if (!best.isReady) {
      // An edge runtime drops a probe, and its timer, when the event that began it has ended.
      if (!best.probe || since(best.askedAt) > PROBE_AGAIN_MS) this.#probe(best);
      await atMost(until - performance.now(), best.probe);
    }
    if (this.#conflict()) await this.#compare(compareMs); // the other status may be out of date
    const conflict = this.#conflict();
    if (conflict) throw new ConfigError(conflict);
    if (best.isReady) return [best];
    const detail = best.status?.notServing ? "it has no leader, or is not ready" : "no answer";
    return [best, { detail, ...best.failure, uncertain: false }];
  }

  /** Records a failure. If the node did not answer, another one may have its address next time. */
  failed(endpoint: Endpoint, failure: Failure): void {
    endpoint.failure = failure;
    if (!failure.problem) endpoint.status = undefined;
  }

  /** Returns whether a node serves calls, by its last status. If so, asks for the status again. */
  stillServes(endpoint: Endpoint): boolean {
    if (!endpoint.isReady) return false;
    if (!endpoint.probe) this.#probe(endpoint);
    return true;
  }

  /** Renews the statuses that are old. A busy client does not wait for them. */
  async #compare(timeoutMs: number): Promise<void> {
    const disagree = this.#conflict() !== undefined;
    for (const each of this.all) {
      if (since(each.askedAt) >= (disagree ? PROBE_AGAIN_MS : PROBE_MS)) this.#probe(each);
    }
    const due = this.all.filter(
      (each) => each.probe && !each.failure && (disagree || !each.isReady),
    );
    if (!due.length) return;
    const waitedMs = Math.min(...due.map((each) => since(each.askedAt)));
    await atMost(timeoutMs - waitedMs, Promise.all(due.map((each) => each.probe)));
  }

  /** Asks for the status. The last one counts until this ends, so a slow node stays a conflict. */
  #probe(endpoint: Endpoint): void {
    const askedAt = performance.now();
    const probe = this.#ask(endpoint.url, PROBE_TIMEOUT_MS).then((outcome) => {
      if (endpoint.probe === probe) endpoint.probe = undefined;
      if ("failure" in outcome) {
        if (endpoint.answeredAt > askedAt) return; // a later probe was answered
        endpoint.status = undefined;
        endpoint.failure = outcome.failure;
        return;
      }
      const status = outcome.answer;
      Object.assign(endpoint, { status, failure: undefined, answeredAt: performance.now() });
      // A closed cluster may be a mistake, or an exercise.
      if (!status.closure) for (const id of status.predecessorIds) this.#replaced.add(id);
    });
    Object.assign(endpoint, { askedAt, probe });
  }

  #best(among: readonly Endpoint[]): Endpoint {
    const rank = ({ isReady, status, failure }: Endpoint): number => {
      if (!isReady) return failure ? 5 : 4;
      if (failure) return 3;
      return status?.nodeId === status?.leaderId ? 1 : 2;
    };
    return among.reduce((best, each) => (rank(each) < rank(best) ? each : best));
  }

  /** Returns an error message if endpoints answer for two clusters, or for a replaced one. */
  #conflict(): string | undefined {
    const serving = this.all.flatMap(({ url, status }) =>
      status && !status.notServing ? [{ url, name: status.clusterName, id: status.clusterId }] : [],
    );
    for (const one of serving) {
      const other = serving.find(
        ({ name, id }) => name !== one.name || (id && one.id && id !== one.id),
      );
      if (other) {
        return (
          `${one.url} belongs to the cluster "${one.name}" (id ${one.id}), and ${other.url} to ` +
          `"${other.name}" (id ${other.id}); two clusters could grant the same name twice, so ` +
          "give the endpoints of one cluster; namestore-cli status shows the nodes and the " +
          "number of names of each"
        );
      }
      if (this.#replaced.has(one.id)) {
        return (
          `${one.url} belongs to a cluster (id ${one.id}) that a restored one has replaced; stop ` +
          "the nodes of the old cluster, or restart this program if the new one was given up"
        );
      }
    }
    return undefined;
  }
}

function checked(given: unknown): string {
  const text = String(given).trim();
  if (!/^https?:\/\/[^@?#]+$/i.test(text) || !URL.canParse(text)) {
    // A password can stand before the host, and a token in the query.
    const shown = text.replace(/^(\w+:\/\/)?.*@/, "$1…@").replace(/\?.*/, "?…");
    throw new ConfigError(
      `the endpoint "${shown}" is not the URL of a node's HTTP ` +
        "address; write it like http://127.0.0.1:7301",
    );
  }
  return text.replace(/\/+$/, "");
}
