/**
 * Chooses the node for each attempt: the leader if it is known, and nodes that failed last.
 *
 * Invariant: while the endpoints belong to two clusters, the client makes no calls, because both
 * would grant the same name. The same holds while an endpoint belongs to a cluster whose successor
 * the client has seen open. So it calls one of several endpoints only after it has seen its status.
 */

import type { Status } from "./api.js";
import type { Failure, Outcome } from "./attempt.js";
import { ConfigError } from "./errors.js";

// How often a client that is in use asks for the status: normally, and while endpoints disagree.
const PROBE_MS = 10_000;
const PROBE_IN_CONFLICT_MS = 1000;
// How long a call waits for the status of the nodes that it does not use.
const COMPARE_MS = 500;
const PROBE_TIMEOUT_MS = 5000;

export class Endpoint {
  /** Its last status. Undefined: it was not asked yet, or has stopped answering. */
  status: Status | undefined;
  /** Why it last failed. Undefined: it has answered since. */
  failure: Failure | undefined;
  askedAt = Number.NEGATIVE_INFINITY;
  /** The request for its status, until it ends. */
  probe: Promise<void> | undefined;

  constructor(readonly url: string) {}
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
    const given: unknown[] = typeof urls === "string" ? urls.split(",") : [urls ?? []].flat();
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
    await this.#compare(Math.min(COMPARE_MS, timeoutMs));
    const best = this.#best(among);
    if (!best.status) {
      if (!best.probe || this.#isLost(best)) this.#probe(best);
      await atMost(until - performance.now(), best.probe);
    }
    const conflict = this.#conflict();
    if (conflict) throw new ConfigError(conflict);
    if (best.status) return [best];
    return [best, { detail: "no answer", ...best.failure, uncertain: false }];
  }

  /** Records a failure. If the node did not answer, another one may have its address next time. */
  failed(endpoint: Endpoint, failure: Failure): void {
    endpoint.failure = failure;
    if (!failure.problem) endpoint.status = undefined;
  }

  /** Renews the statuses that are old. A busy client does not wait for them. */
  async #compare(timeoutMs: number): Promise<void> {
    const period = this.#conflict() ? PROBE_IN_CONFLICT_MS : PROBE_MS;
    for (const each of this.all) {
      const age = performance.now() - each.askedAt;
      if (age >= 2 * period) each.status = undefined;
      if (age >= period && (!each.probe || this.#isLost(each))) this.#probe(each);
    }
    const unknown = this.all.filter((each) => !each.status && !each.failure && each.probe);
    if (!unknown.length) return;
    const end = Math.max(...unknown.map((each) => each.askedAt)) + timeoutMs;
    await atMost(end - performance.now(), Promise.all(unknown.map((each) => each.probe)));
  }

  /** An edge runtime drops a request, and its timer, when the event that began it has ended. */
  #isLost(endpoint: Endpoint): boolean {
    return performance.now() - endpoint.askedAt > PROBE_TIMEOUT_MS;
  }

  #probe(endpoint: Endpoint): void {
    endpoint.askedAt = performance.now();
    endpoint.probe = this.#ask(endpoint.url, PROBE_TIMEOUT_MS).then((outcome) => {
      endpoint.probe = undefined;
      endpoint.status = "answer" in outcome ? outcome.answer : undefined;
      endpoint.failure = "failure" in outcome ? outcome.failure : undefined;
      // A closed cluster may be a mistake, or an exercise.
      if (endpoint.status && !endpoint.status.closure) {
        for (const id of endpoint.status.predecessorIds) this.#replaced.add(id);
      }
    });
  }

  #best(among: readonly Endpoint[]): Endpoint {
    const rank = ({ status, failure }: Endpoint): number => {
      if (!status) return failure ? 5 : 4;
      if (failure || status.notServing) return 3;
      return status.nodeId === status.leaderId ? 1 : 2;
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
          "give the endpoints of one cluster, or stop the nodes of the old one"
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
    throw new ConfigError(
      `the endpoint "${text.replace(/\/\/.*@/, "//…@")}" is not the URL of a node's HTTP ` +
        "address; write it like http://127.0.0.1:7301",
    );
  }
  return text.replace(/\/+$/, "");
}

/** Waits for a promise, but not longer than this. */
async function atMost(timeoutMs: number, promise: Promise<unknown> | undefined): Promise<void> {
  if (timeoutMs <= 0) return;
  let timer: ReturnType<typeof setTimeout> | undefined;
  await Promise.race([promise, new Promise((done) => (timer = setTimeout(done, timeoutMs)))]);
  clearTimeout(timer);
}
