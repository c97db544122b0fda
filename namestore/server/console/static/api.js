// Sends requests to the node that serves this page, on behalf of the signed-in user.
//
// Invariant: nothing is sent to other hosts, and only this tab keeps the token.

const TOKEN = "namestore.token";
// Set while the node accepts this tab without a token.
const NEEDS_NO_TOKEN = "namestore.needs-no-token";
const RETRY_MS = 1000;
// Nodes answer within 5 s (`request_timeout_ms`), and an idle feed sends its position every 15 s.
const ANSWER_MS = 6000, SILENCE_MS = 35_000;
// A change waits this much longer than the node may work on it.
const REQUEST_S = 5, MARGIN_S = 5;

let session = null;
let whenSignedOut = () => {};

// A problem that the node returned (RFC 9457). `reason` and `retry` are for programs.
export class Problem extends Error {
  constructor(members) {
    super(members.detail || members.title || "The node gave no reason.");
    this.members = members;
    this.reason = members.reason ?? "";
    this.status = members.status ?? 0;
  }
}

// -- the session ----------------------------------------------------------------------------------

export function onSignedOut(listener) {
  whenSignedOut = listener;
}

export function hasToken() {
  return sessionStorage.getItem(TOKEN) !== null;
}

export function needsToken() {
  return sessionStorage.getItem(NEEDS_NO_TOKEN) === null;
}

// Finds out who is signed in. Without a token, this works if callers may be anonymous.
// A new token is kept only once the node has accepted it.
export async function signIn(token) {
  if (token && !/^[!-~]+$/.test(token)) throw new Problem({ detail: "This is not a token: it contains spaces or special characters." });
  try {
    const given = token && { Authorization: `Bearer ${token}` };
    const response = await send("console/session", { headers: headers(given), signal: within(ANSWER_MS) });
    session = await received(response.json());
  } catch (error) {
    if (isTurnedAway(error)) sessionStorage.removeItem(token || hasToken() ? TOKEN : NEEDS_NO_TOKEN);
    throw error;
  }
  if (token) sessionStorage.setItem(TOKEN, token);
  if (!hasToken()) sessionStorage.setItem(NEEDS_NO_TOKEN, "true");
  return session;
}

// Asks the node for the present rights, and returns whether they have changed.
export async function updateRights(signal) {
  const { rights } = await ask("console/session", {}, signal);
  signal.throwIfAborted();  // another user may have signed in
  const haveChanged = JSON.stringify(rights) !== JSON.stringify(session.rights);
  session.rights = rights;
  return haveChanged;
}

// Returns whether an error of `signIn` means that the token is unknown, or has no right at all.
export function isTurnedAway(error) {
  return error.status === 401 || error.status === 403;
}

export function signOut() {
  sessionStorage.removeItem(TOKEN);
  session = null;
}

// Returns the prefixes of the names for which a right applies. [""]: all names; []: none.
export function scope(verb) {
  const prefixes = session?.rights[verb] ?? [];
  return prefixes.filter((prefix) => !prefixes.some((other) => other !== prefix && prefix.startsWith(other)));
}

// Returns the namespaces that the token's rights name. The prefix of `claim` is a database.
export function grantedNamespaces() {
  const prefixes = Object.keys(session.rights).filter((verb) => verb !== "claim").flatMap(scope);
  return [...new Set(prefixes.filter(Boolean).map((prefix) => prefix.split(":")[0]))].sort();
}

// Returns whether a right applies to a name or to all names with that prefix. null: to any name.
export function may(verb, name = null) {
  const prefixes = scope(verb);
  return name === null ? prefixes.length > 0 : prefixes.some((prefix) => name.startsWith(prefix));
}

// -- calls ----------------------------------------------------------------------------------------

function headers(more) {
  const token = sessionStorage.getItem(TOKEN);
  return { ...(token && { Authorization: `Bearer ${token}` }), ...more };
}

// Waits for a response or its body, and turns a failure of the connection into a problem.
async function received(pending) {
  try {
    return await pending;
  } catch (error) {
    if (error.name === "AbortError") throw error;
    throw new Problem({ detail: "The node does not answer. Check your connection, and that the node is running.", reason: "UNREACHABLE", retry: "same-id" });
  }
}

function within(ms, signal) {
  return AbortSignal.any([AbortSignal.timeout(ms), signal].filter(Boolean));
}

async function send(path, options) {
  const response = await received(fetch(path, { cache: "no-store", ...options }));
  if (response.ok) return response;
  const problem = new Problem({ status: response.status, ...(await response.json().catch(() => ({}))) });
  if (response.status === 401 && session) whenSignedOut(problem);
  throw problem;
}

// Sends a GET request. Values in `query` that are undefined are left out.
export async function ask(path, query = {}, signal = undefined) {
  const filled = Object.entries(query).filter(([, value]) => value !== undefined && value !== "");
  const search = new URLSearchParams(filled).toString();
  const response = await send(search ? `${path}?${search}` : path, { headers: headers(), signal: within(ANSWER_MS, signal) });
  return received(response.json());
}

// Sends a request that changes or checks something. Repeating it with the same key is safe.
// `seconds` is the time that the node may take.
export async function tell(method, path, { query = {}, body, key, signal, seconds = query.timeout ?? REQUEST_S } = {}) {
  const more = { ...(body && { "Content-Type": "application/json" }), ...(key && { "Idempotency-Key": key }) };
  const search = new URLSearchParams(query).toString();
  const response = await send(search ? `${path}?${search}` : path, {
    method, headers: headers(more), body: body && JSON.stringify(body), signal: within((seconds + MARGIN_S) * 1000, signal),
  });
  return received(response.json());
}

export function newKey() {
  return Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, "0")).join("");
}

export function nameAt(name) {
  return `v1/names/${encodeURIComponent(name)}`;
}

// -- the feed of changes --------------------------------------------------------------------------

// Follows changes since a revision until the signal aborts, and reconnects if necessary. Hidden tabs
// pause, because browsers open only six connections to a node. `take` receives the data of each event
// as JSON text, because most of the thousands per second are never parsed. `state` receives a Problem
// while the feed is interrupted, and null while it runs. If the token lacks the right, `state` also
// receives a function that resumes the feed: the node would log each retry as a refused call. If the
// feed cannot continue without a gap, it ends, and returns true.
export async function follow(prefix, revision, take, state, signal) {
  const query = new URLSearchParams({ prefix, from_revision: revision });
  let lastId = "";
  while (!signal.aborted) {
    if (document.hidden) await new Promise((done) => document.addEventListener("visibilitychange", done, { once: true, signal }));
    const silent = new AbortController();
    document.addEventListener("visibilitychange", () => silent.abort(), { once: true, signal: silent.signal });
    const wait = () => setTimeout(() => silent.abort(new Problem({ detail: "The node no longer answers." })), SILENCE_MS);
    let waiting = wait(), resumed = null;
    try {
      const response = await send(`v1/events?${query}`, {
        headers: headers(lastId && { "Last-Event-ID": lastId }), signal: AbortSignal.any([signal, silent.signal]),
      });
      state(null);
      const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
      let rest = "";
      for (let part = await reader.read(); !part.done; part = await reader.read()) {
        clearTimeout(waiting);
        waiting = wait();
        const messages = (rest + part.value).split("\n\n");
        rest = messages.pop();
        for (const message of messages) {
          read(message, take);
          lastId = /^id: (\d+)/.exec(message)?.[1] ?? lastId;
        }
      }
    } catch (error) {
      if (signal.aborted) return;
      // The feed does not reach back that far, as on a cluster's first day. Nothing new is missed.
      if (error.reason === "REVISION_COMPACTED" && !lastId) {
        query.set("from_revision", error.members.oldestRevision);
        continue;
      }
      if (error.reason === "REVISION_COMPACTED") return true;
      if (error.status === 403) resumed = new Promise((resume) => state(error, resume));
      else if (!document.hidden) state(error);
    } finally {
      clearTimeout(waiting);
      silent.abort();
    }
    await (resumed ?? new Promise((done) => setTimeout(done, RETRY_MS)));
  }
}

// Each message is `id: REVISION`, followed by `data: EVENT` if there is one.
function read(message, take) {
  const place = message.indexOf("data: ");
  if (place < 0) return;
  const data = message.slice(place + "data: ".length);
  if (message.startsWith("event: problem")) throw new Problem(JSON.parse(data));
  take(data);
}
