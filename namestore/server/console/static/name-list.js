// The page Names: the names with a prefix or an owner, page by page.

import { ask, may } from "./api.js";
import { count, h, link, number, sentence, table, text, time } from "./dom.js";
import { eraseButtons, sharedNames } from "./erasure.js";
import { missingRight } from "./messages.js";
import { ownerLink } from "./names.js";
import { keep } from "./place.js";
import { listed, namespaceProblem, partsWithRight, prefixField, prefixIn } from "./prefixes.js";

const PAGE_SIZE = 50;
const COLUMNS = [{ label: "Name" }, { label: "Owner" }, { label: "Registered" }];
// Where a page begins: the place of a prefix among those that are listed, and the node's token.
const START = { at: 0, token: "" };

export async function showNames(place, begin, owner, signal) {
  document.title = "Names – namestore";
  const heading = h(
    "h1",
    null,
    "Names",
    owner && [" of ", text(owner)],
    begin && [" that begin with ", text(begin)],
  );
  if (!may("list")) {
    place.replaceChildren(heading, missingRight("list names", "list"));
    return;
  }
  const form = filters(begin, owner);
  const problem = await namespaceProblem(begin, "list", (each) => addressOf(each, owner), signal);
  if (problem) {
    place.replaceChildren(heading, form, problem);
    return;
  }
  const parts = partsWithRight("list", begin);
  const isPartial = parts.length > 0 && !may("list", begin);
  const order = "Sorted by name, with capital letters first.";
  const limit = isPartial && [" Your token may list only ", listed(parts.map(text))];
  const list = h("div", null, h("p", { class: "loading", role: "status" }, "Loading…"));
  place.replaceChildren(heading, h("p", { class: "lead" }, order, limit), form, list);
  if (owner) form.after(eraseButtons(owner, begin.split(":")[0]));
  // Without any part, the node decides: a policy may fold the prefix into one that is allowed.
  const prefixes = parts.length ? parts : [begin];
  let nothing = begin || isPartial ? "No names match." : "There are no names yet.";
  if (owner) nothing = "This owner is not the holder of any such name.";
  await showPages(list, (start) => readPage(prefixes, owner, start, signal), nothing);
  // The page does not wait for this, because a site can have many shared names.
  if (owner) void showShared(list, owner, prefixes, signal);
}

// Shows below the list the names that an owner shares with their holder.
async function showShared(list, owner, prefixes, signal) {
  const note = h("p", { class: "note", role: "status" }, "Looking for shared names…");
  list.after(note);
  try {
    const names = await sharedNames(owner, prefixes, signal);
    if (!names.length) return note.remove();
    note.replaceChildren(
      `This owner shares ${count(names.length, "name")} that another owner holds`,
      names.length > PAGE_SIZE ? ", such as " : ": ",
      h("span", null, listed(names.slice(0, PAGE_SIZE).map(link))),
    );
  } catch (error) {
    const omitted = "The list omits any names that this owner shares with their holder.";
    note.replaceChildren(`${omitted} ${sentence(error.message)}`);
  }
}

function addressOf(begin, owner) {
  return `#/names?${new URLSearchParams({ begin, owner })}`;
}

function filters(begin, owner) {
  const prefix = prefixField(begin);
  const holder = h("input", {
    id: "owner",
    value: owner,
    placeholder: "all owners",
    autocomplete: "off",
    spellcheck: "false",
  });
  const onsubmit = (event) => {
    event.preventDefault();
    // A space can be a part of an owner, so it stays.
    location.hash = addressOf(prefixIn(prefix.value), holder.value);
  };
  return h(
    "form",
    { class: "row", onsubmit },
    [h("label", { for: "begin" }, "Names that begin with"), prefix],
    [h("label", { for: "owner" }, "Names of the owner"), holder],
    h("button", { type: "submit" }, "Show"),
  );
}

// Returns the records of a page, and the start of the next page or null.
async function readPage(prefixes, owner, start, signal) {
  const records = [];
  let { at, token } = start;
  // Without an index of owners, the node can return short pages.
  while (at < prefixes.length && records.length < PAGE_SIZE) {
    const size = PAGE_SIZE - records.length;
    const query = { prefix: prefixes[at], owner, page_size: size, page_token: token };
    const page = await ask("v1/names", query, signal);
    records.push(...page.records);
    token = page.nextPageToken;
    if (!token) at++;
  }
  return { records, next: at < prefixes.length ? { at, token } : null };
}

// Shows a page, with buttons to turn it. The browser's history keeps the starts of the pages so far.
async function showPages(list, read, nothing) {
  let starts = history.state?.starts ?? [START];
  let page = await read(starts.at(-1));
  const rows = h("div");
  const position = h("span", { class: "hint", role: "status" });
  const problem = h("p", { class: "problem", role: "alert" });

  // Each press waits for the one before it, so that two quick presses turn two pages.
  let turning = Promise.resolve();
  const button = (label, target) => {
    const onclick = () => {
      turning = turning.then(() => turn(target()));
    };
    return h("button", { type: "button", onclick }, label);
  };
  const previous = button("Previous", () => starts.length > 1 && starts.slice(0, -1));
  const next = button("Next", () => page.next && [...starts, page.next]);
  const buttons = h("div", { class: "buttons" }, previous, next, position);

  async function turn(target) {
    if (!target) return;
    position.textContent = "Loading…";
    problem.textContent = "";
    try {
      page = await read(target.at(-1));
      starts = target;
      if (list.isConnected) keep({ starts });
    } catch (error) {
      problem.textContent = sentence(error.message);
    }
    draw();
  }

  function draw() {
    const { records } = page;
    const before = (starts.length - 1) * PAGE_SIZE;
    const empty = h("p", null, before ? "There are no more names." : nothing);
    rows.replaceChildren(records.length ? table("Names", COLUMNS, records.map(cells)) : empty);
    const range = `${number(before + 1)} to ${number(before + records.length)}`;
    position.textContent = records.length ? range : "";
    // Not `disabled`, because such a button loses the focus.
    previous.setAttribute("aria-disabled", !before);
    next.setAttribute("aria-disabled", !page.next);
    buttons.hidden = !before && !page.next;
  }

  draw();
  list.replaceChildren(rows, buttons, problem);
}

function cells({ name, owner, createTime, pending, expireTime }) {
  const state = (pending || expireTime) && h("small", null, pending ? "pending" : "reserved");
  return [link(name), owner ? ownerLink(owner) : "–", [time(createTime), state]];
}
