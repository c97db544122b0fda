/** Runs long jobs one at a time. Callers that ask for the same job share one run of it. */
export class Turns<Value> {
  readonly #unfinished = new Map<string, Promise<Value>>();
  #last: Promise<unknown> = Promise.resolve();

  /**
   * Runs a job after all earlier ones have ended, and returns its value.
   *
   * If a job with this key is waiting or running, this returns that job's value instead. So the
   * queue stays short, even if callers ask more often than the jobs end.
   */
  take(key: string, job: () => Promise<Value>): Promise<Value> {
    const unfinished = this.#unfinished.get(key);
    if (unfinished) return unfinished;
    const turn = this.#last.then(job).finally(() => this.#unfinished.delete(key));
    this.#unfinished.set(key, turn);
    this.#last = turn.catch(() => {}); // its callers get the error, and the next job still runs
    return turn;
  }
}
