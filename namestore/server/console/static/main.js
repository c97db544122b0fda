// The frame of the page: sign-in, navigation according to the user's rights, and the current view.

import { hasToken, isTurnedAway, may, needsToken, onSignedOut, signIn, signOut, updateRights } from "./api.js";
import { announce, h, sentence, text } from "./dom.js";
import { showChanges } from "./changes.js";
import { showCluster } from "./cluster.js";
import { showDatabases } from "./databases.js";
import { showNames } from "./name-list.js";
import { showName, showSearch } from "./names.js";
import { hasEdits, mayLeave, notePlace, restorePlace } from "./place.js";
import { showPolicies, showPolicy } from "./policies.js";
import { askWho, tokenFromProvider } from "./sign-in.js";
import { followStatus, onStatus } from "./status.js";

const main = document.getElementById("main");
const header = document.getElementById("header");
const closed = document.getElementById("closed");
const query = document.getElementById("query");

const PAGES = [
  { path: "", label: "Cluster", isShown: () => true },
  { path: "names", label: "Names", isShown: () => may("list") },
  { path: "policies", label: "Policies", isShown: () => may("policy") || may("list", "") },
  { path: "databases", label: "Databases", isShown: () => may("claim") || may("operate") || may("list", "") },
  { path: "changes", label: "Changes", isShown: () => may("watch") },
];

const RIGHTS_EVERY_MS = 2000;

const ERROR_TITLES = { INVALID_NAME: "This is not a valid name", CLUSTER_CLOSED: "The cluster is closed" };

// Ends the work of the current view.
let leaving = new AbortController();
// Ends the work for the present user.
let signingOut = new AbortController();

function route() {
  const [path, search] = location.hash.replace(/^#\/?/, "").split("?");
  const [page, ...rest] = path.split("/");
  let value = rest.join("/");
  try {
    value = decodeURIComponent(value);
  } catch {
    // The user typed this address, so use it as it is.
  }
  return { page, value, parameters: new URLSearchParams(search) };
}

async function show() {
  notePlace(main);
  leaving.abort();
  leaving = new AbortController();
  const signal = leaving.signal;
  const { page, value, parameters } = route();
  const place = waitingPage("Loading…");
  main.replaceChildren(place);
  showNavigation();
  closed.hidden = page === "";  // the page Cluster says it in its heading
  if (page) followStatus(signal);
  const begin = parameters.get("begin") ?? "";
  const searched = page === "name" || page === "search" ? value : page === "names" && begin ? `${begin}*` : "";
  query.value = /\p{Bidi_Control}/u.test(searched) ? "" : searched;  // a field would show it reversed
  try {
    if (page === "name" && value) await showName(place, value, signal);
    else if (page === "search" && value) await showSearch(value, signal);
    else if (page === "names") await showNames(place, begin, parameters.get("owner") ?? "", signal);
    else if (page === "policies" && value) await showPolicy(place, value, signal);
    else if (page === "policies") await showPolicies(place, signal);
    else if (page === "changes") await showChanges(place, begin, signal);
    else if (page === "databases") await showDatabases(place, signal);
    else await showCluster(place, signal);
  } catch (error) {
    if (signal.aborted) return;
    const isClosed = error.reason === "CLUSTER_CLOSED";
    if (isClosed) onStatus((status) => { if (!status.closure) show(); }, signal);
    place.replaceChildren(
      h("h1", null, ERROR_TITLES[error.reason] ?? "This cannot be shown"),
      h("p", null, sentence(error.message)),
      isClosed || error.members?.retry === "never" ? "" : h("button", { type: "button", onclick: show }, "Try again"));
    if (!error.members) throw error;
  }
  if (!signal.aborted) restorePlace(main);
}

function waitingPage(message) {
  return h("div", { class: "page" }, h("p", { class: "loading", role: "status" }, message));
}

// Shows the pages and the search box that the user's rights allow.
function showNavigation() {
  const current = route().page === "name" ? "names" : route().page;
  const links = PAGES.filter((page) => page.isShown()).map((page) =>
    h("a", { href: `#/${page.path}`, "aria-current": page.path === current ? "page" : null }, page.label));
  document.getElementById("nav").replaceChildren(...links);
  document.getElementById("search").hidden = !may("check") && !may("read") && !may("register");
}

// -- signing in -----------------------------------------------------------------------------------

async function enter(token) {
  const session = await signIn(token);
  header.hidden = false;
  document.getElementById("cluster-name").textContent = session.clusterName;
  document.getElementById("account").replaceChildren(...(session.caller ? [
    h("span", { title: "You are signed in as" }, text(session.caller)),
    h("button", { type: "button", class: "quiet", onclick: () => mayLeave() && leave("") }, hasToken() ? "Sign out" : "Sign in"),
  ] : []));
  signingOut.abort();  // a sign-in can be repeated after an error of its first view
  signingOut = new AbortController();
  followRights(signingOut.signal);
  await show();
}

// Operators can change the rights of a token while its user is signed in.
async function followRights(signal) {
  while (!signal.aborted) {
    await new Promise((done) => setTimeout(done, RIGHTS_EVERY_MS));
    try {
      if (!document.hidden && await updateRights(signal)) showWithNewRights();
    } catch (error) {
      // Each page reports a node that does not answer in its own way.
      if (error.status === 403 && !signal.aborted) leave(error.message);
    }
  }
}

// Shows the view again, unless it has edits, or cancels the event `newrights`.
function showWithNewRights() {
  const mayReplace = !hasEdits() && window.dispatchEvent(new Event("newrights", { cancelable: true }));
  if (mayReplace) show();
  else showNavigation();
}

function leave(message) {
  signOut();
  signingOut.abort();
  leaving.abort();
  document.querySelector("dialog")?.close();
  header.hidden = true;
  closed.hidden = true;
  return askWho(main, enter, message, !needsToken());
}

// -- the frame ------------------------------------------------------------------------------------

document.getElementById("search").addEventListener("submit", (event) => {
  event.preventDefault();
  // A space at the end can be a part of a name. Before its namespace, it cannot.
  const wanted = query.value.includes(":") ? query.value.trimStart() : query.value;
  if (!wanted.trim()) return;
  main.focus({ preventScroll: true });  // to the result; a phone hides its keyboard
  const mayBePrefix = /(\*\s*|:)$/.test(wanted);
  const target = `#/${mayBePrefix ? "search" : "name"}/${encodeURIComponent(wanted)}`;
  if (location.hash === target) show();
  else location.hash = target;
});

document.querySelector(".skip").addEventListener("click", (event) => {
  event.preventDefault();  // the address determines the view
  main.focus();
});

document.addEventListener("keydown", (event) => {
  const isTyping = event.target.closest("input, textarea, select, dialog");
  if (event.key === "/" && !isTyping && !header.hidden && !event.ctrlKey && !event.metaKey) {
    event.preventDefault();
    query.select();
  }
});

window.addEventListener("hashchange", (event) => {
  if (header.hidden) return;
  if (!mayLeave()) {
    history.pushState(null, "", event.oldURL);  // this event cannot be cancelled
    return;
  }
  document.querySelector("dialog")?.close();
  show().then(() => announce(document.title));
});

window.addEventListener("refresh", () => {
  if (!header.hidden) show();
});

onSignedOut(() => leave("Your token is no longer valid. Sign in again."));
main.replaceChildren(waitingPage(location.search ? "Signing you in with your identity provider…" : "Loading…"));
let given;
try {
  given = await tokenFromProvider();
  await enter(given);
} catch (error) {
  // Status 401 without a new token is the usual first visit, which needs no explanation.
  if (error.isFromProvider || isTurnedAway(error)) await leave(given || error.isFromProvider || error.status === 403 ? error.message : "");
  else main.replaceChildren(h("div", { class: "page" }, h("h1", null, "The node cannot answer"), h("p", null, sentence(error.message)),
    h("div", { class: "buttons" },
      h("button", { type: "button", onclick: () => location.reload() }, "Try again"),
      hasToken() && h("button", { type: "button", onclick: () => leave("") }, "Sign out"))));
}
