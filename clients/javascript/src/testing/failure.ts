/** How a call fails in the registry in memory. */

import type { Problem } from "../api.js";

/** Thrown by a call, and answered as its problem. */
export class FailedCall {
  readonly problem: Problem;

  constructor(status: number, reason: Problem["reason"], detail: string, more = {}) {
    this.problem = { title: reason, status, reason, detail, retry: "never", ...more };
  }
}
