// The page with the latest changes.
//
// Thousands per second can arrive. The page counts all of them, keeps the newest as text, and
// parses only those that it draws, a few times a second.

import { ask, follow, scope } from "./api.js";
import { clock, count, h, link, number, sentence, table, tableRow, text } from "./dom.js";
import { ownerLink } from "./names.js";

const ROWS_MAX = 100;
// Number of revisions to show from before the page was opened.
const EARLIER_MAX = 50;
const DRAW_EVERY_MS = 400;
// On a slow machine, the next drawing waits this many times as long as the last one took.
const DRAW_SHARE = 10;
const COLUMNS = [{ label: "Time" }, { label: "Name" }, { label: "Change" }, { label: "Owner" }, { label: "By" }];

const KINDS = {
  REGISTERED: "registered", RELEASED: "released", UPDATED: "updated", CONFIRMED: "confirmed", EXPIRED: "not confirmed in time",
  RENAMED: "renamed", RENAMED_AWAY: "renamed", HANDED_OVER: "changed owner", ERASED: "erased",
  POLICY_PENDING: "policy being applied", POLICY_ACTIVE: "policy applied", POLICY_ABANDONED: "policy abandoned",
};

export async function showChanges(place, begin, signal) {
  document.title = "Changes – namestore";
  const prefix = begin || scope("watch")[0];
  const opened = Number((await ask("v1/status", {}, signal)).revision);
  let kept = [], total = 0, earlier = 0, drawnTotal = 0, trouble = null, isPaused = false, isPointed = false;
  let rateFrom = { at: performance.now(), since: 0 }, rate = 0;

  const status = h("p", { class: "lead" });
  const list = table("Changes, newest first", COLUMNS, []);
  const rows = list.querySelector("tbody");
  // The list stands still while the pointer is over it.
  list.addEventListener("pointerenter", () => { isPointed = true; });
  list.addEventListener("pointerleave", () => { isPointed = false; });
  list.classList.add("feed");
  list.hidden = true;
  const pause = h("button", { type: "button", "aria-pressed": "false", onclick: () => {
    isPaused = !isPaused;
    pause.setAttribute("aria-pressed", String(isPaused));
    draw();
  } }, "Pause");
  const filter = h("input", { id: "begin", value: prefix, autocomplete: "off", spellcheck: "false", placeholder: "all names" });
  place.replaceChildren(
    h("h1", null, "Changes"), status,
    h("form", { class: "row", onsubmit: (event) => {
      event.preventDefault();
      location.hash = `#/changes?${new URLSearchParams({ begin: filter.value.trim() })}`;
    } }, h("label", { for: "begin" }, "Names that begin with"), filter, h("button", { type: "submit" }, "Show"), pause),
    list);

  function draw() {
    const now = performance.now();
    const since = total - earlier;
    if (now - rateFrom.at > 1000) {
      rate = ((since - rateFrom.since) * 1000) / (now - rateFrom.at);
      rateFrom = { at: now, since };
    }
    const isHeld = isPaused || isPointed;
    if (!isHeld && total > drawnTotal) {
      const fresh = kept.slice(-Math.min(total - drawnTotal, ROWS_MAX)).reverse().map((data) => tableRow(COLUMNS, cells(JSON.parse(data))));
      while (rows.childElementCount > ROWS_MAX - fresh.length) rows.lastChild.remove();
      rows.prepend(...fresh);
      drawnTotal = total;
      list.hidden = false;
    }
    const flow = since ? `${count(since, "change")} since you opened this page, ${number(Math.round(rate))} per second.` : "Nothing has changed since you opened this page.";
    const rest = isHeld && total > drawnTotal ? ` ${number(total - drawnTotal)} not shown yet.` : total > ROWS_MAX ? ` The last ${ROWS_MAX} are shown.` : "";
    status.textContent = trouble ? `The feed is interrupted. ${sentence(trouble.message)}` : flow + rest;
    status.offsetHeight;  // so that the time below includes the layout
    return performance.now() - now;
  }

  const drawOn = () => {
    if (signal.aborted) return;
    const tookMs = document.hidden ? 0 : draw();
    setTimeout(drawOn, Math.max(DRAW_EVERY_MS, DRAW_SHARE * tookMs));
  };
  drawOn();
  follow(prefix, Math.max(1, opened - EARLIER_MAX + 1), (data) => {
    total++;
    if (earlier === total - 1 && Number(JSON.parse(data).revision) <= opened) earlier++;
    kept.push(data);
    if (kept.length > 10 * ROWS_MAX) kept = kept.slice(-ROWS_MAX);
  }, (problem) => { trouble = problem; }, signal);
}

function cells(event) {
  const { record, namespace, otherName } = event;
  return [
    clock(event.time),
    record ? link(record.name) : event.kind === "ERASED" ? ["a name in ", text(namespace)] : h("a", { href: `#/policies/${namespace}` }, text(namespace)),
    [KINDS[event.kind] ?? event.kind, otherName && [event.kind === "RENAMED" ? " from " : " to ", link(otherName)], record?.pending && h("small", null, "pending"), event.override && h("small", null, "as an exception")],
    record?.owner ? ownerLink(record.owner) : "–",
    text(event.caller || "–"),
  ];
}
