// Keeps the reader's place on a page, so that going back returns to the link that was followed.
// It also asks before the reader leaves edits behind.

// By the id of an entry in the browser's history: {top, address, number}.
const places = new Map();
let isLeaving = false;
let shownId = null;
// Returns whether the present page has edits that are not applied.
export let hasEdits = () => false;

history.scrollRestoration = "manual"; // the browser would scroll before the page has its data

// Stores values in the present entry of the browser's history. `history.state` has them.
export function keep(values) {
  history.replaceState({ ...history.state, ...values }, "");
}

// Notes the scroll position and the link with the focus. Call it before the page is replaced.
export function notePlace(main) {
  const address = document.activeElement?.getAttribute("href");
  const number = linksTo(main, address).indexOf(document.activeElement);
  if (shownId) places.set(shownId, { top: window.scrollY, address, number });
  shownId = null;
  // The new page gets its id now. Once it has loaded, this could undo a change of the address.
  if (!history.state?.id) keep({ id: `${Date.now()}-${Math.random()}` });
}

// Returns to the noted place, or else goes to the top. Call it once the new page is complete.
// A notice with the id `read-first` gets the focus, and is scrolled into view.
export function restorePlace(main) {
  shownId = history.state?.id;
  const { top = 0, address, number } = places.get(shownId) ?? {};
  const link = linksTo(main, address)[number];
  if (link) link.focus({ preventScroll: true });
  else if (document.activeElement === document.body) main.focus({ preventScroll: true });
  window.scrollTo(0, top);
  const notice = main.querySelector("#read-first");
  notice?.focus({ preventScroll: true });
  // Scrolling further could move a button below the notice under the second click of a double click.
  notice?.scrollIntoView({ block: "nearest" });
}

// Protects the edits on a page, until the signal aborts. `isEdited` returns whether there are any.
// `save` is called if the page goes although the reader has not left it, as when a token expires.
export function guardEdits(isEdited, save, signal) {
  isLeaving = false;
  signal.addEventListener("abort", () => isLeaving || save());
  hasEdits = () => !signal.aborted && isEdited();
  const warn = (event) => hasEdits() && event.preventDefault();
  window.addEventListener("beforeunload", warn, { signal });
}

// Returns whether the present page may be replaced. If it has edits, the user decides.
export function mayLeave() {
  isLeaving =
    !hasEdits() || window.confirm("Your edits are not applied yet. Leave, and lose them?");
  return isLeaving;
}

function linksTo(main, address) {
  return [...main.querySelectorAll("a")].filter((link) => link.getAttribute("href") === address);
}
