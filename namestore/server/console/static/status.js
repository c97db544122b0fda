// Follows the status of the node, and shows a notice above the page while the cluster is closed.

import { ask } from "./api.js";
import { h, time, update } from "./dom.js";

const EVERY_MS = 2000;

const statuses = new EventTarget();

// Returns the present status, and passes it to the notice and to the listeners.
export async function askStatus(signal) {
  const status = await ask("v1/status", {}, signal);
  update(document.getElementById("closed"), status.closure && notice(status.closure));
  statuses.dispatchEvent(new CustomEvent("status", { detail: status }));
  return status;
}

// Calls a listener with each further status, until the signal aborts.
export function onStatus(listener, signal) {
  statuses.addEventListener("status", (event) => listener(event.detail), { signal });
}

// Calls a listener with the error of each further request for the status that fails.
export function onNoStatus(listener, signal) {
  statuses.addEventListener("failure", (event) => listener(event.detail), { signal });
}

// Asks for the status again and again, until the signal aborts.
export async function followStatus(signal) {
  while (!signal.aborted) {
    try {
      if (!document.hidden) await askStatus(signal);
    } catch (error) {
      // The notice stays as it is.
      if (!signal.aborted) statuses.dispatchEvent(new CustomEvent("failure", { detail: error }));
    }
    await new Promise((done) => setTimeout(done, EVERY_MS));
  }
}

function notice({ cause, missingAfter, missingAfterRevision }) {
  const lack = Number(missingAfterRevision)
    ? ["It may lack the changes after ", time(missingAfter), "."]
    : "It may lack any name.";
  return h(
    "p",
    null,
    h("strong", null, `The cluster is closed, because ${cause}. `),
    lack,
    " Names cannot be registered until ",
    h("a", { href: "#/" }, "an operator opens it"),
    ".",
  );
}
