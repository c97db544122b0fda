// Creates and updates elements, and formats numbers and times.
//
// Invariant: text from callers only becomes text nodes and attributes, never markup.

import { directed } from "./directions.js";
import { pieces } from "./spelling.js";

const SVG = "http://www.w3.org/2000/svg";
const SVG_TAGS = new Set(["svg", "path", "line", "title"]);
// Stands for a sign while a text gets its directions. In a caller's text, it becomes a sign itself.
const SIGN = "\ufffc";
// A plain word, unless one of the verbs follows with which the node refuses a token.
const FIRST_WORD = /^[a-z]+(?=,? (?!lacks |may |has no ))/;
// A text in quotes comes from a user, and stays as it is.
const QUOTED_OR_TIME = /(?<!\w)'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|(?<= )(\d{4}-[01]\d-[0-3]\dT[0-2]\d:[0-5]\d:[0-5]\d(?:\.\d+)?Z)/g;

// Creates an element. `on…` attributes are listeners. Null, false and undefined are left out.
export function h(tag, attributes, ...children) {
  const element = SVG_TAGS.has(tag) ? document.createElementNS(SVG, tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (value === null || value === undefined || value === false) continue;
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else element.setAttribute(name, value === true ? "" : value);
  }
  element.append(...children.flat(Infinity).filter((child) => child !== null && child !== undefined && child !== false));
  return element;
}

// Replaces the children of an element, but keeps those that are equal, so that the selection, the
// focus and the scroll position survive. A kept element does not get the listeners of its new
// version: put them on the container.
export function update(element, ...children) {
  const fresh = h("div", null, ...children);
  updateChildren(element, fresh);
}

function updateChildren(old, fresh) {
  const wanted = [...fresh.childNodes];
  wanted.forEach((child, place) => {
    const there = old.childNodes[place];
    if (!there) old.append(child);
    else if (there.isEqualNode(child)) return;
    else if (there.nodeName !== child.nodeName) there.replaceWith(child);
    else if (child.nodeType === Node.TEXT_NODE) there.data = child.data;
    else {
      for (const { name } of [...there.attributes]) {
        if (!child.hasAttribute(name)) there.removeAttribute(name);
      }
      for (const { name, value } of child.attributes) {
        if (there.getAttribute(name) !== value) there.setAttribute(name, value);
      }
      updateChildren(there, child);
    }
  });
  while (old.childNodes.length > wanted.length) old.lastChild.remove();
}

// Announces a text to users of screen readers.
export function announce(text) {
  document.getElementById("announcer").textContent = text;
}

// Creates a table whose rows become blocks on a narrow screen. Columns: {label, number, long};
// numbers are aligned to the right, and long texts get lines of their own on a narrow screen, which
// omits cells with a dash. The roles are explicit, because elements lose them when they are not
// laid out as a table.
export function table(caption, columns, rows) {
  return h("table", { role: "table" },
    h("caption", { class: "unseen" }, caption),
    h("thead", null, h("tr", null, columns.map((column) => h("th", { scope: "col", class: kind(column) }, column.label)))),
    h("tbody", { role: "rowgroup" }, rows.map((cells) => tableRow(columns, cells))));
}

export function tableRow(columns, cells) {
  return h("tr", { role: "row" }, cells.map((cell, place) =>
    h(place ? "td" : "th", { role: place ? "cell" : "rowheader", scope: place ? null : "row", class: kind(columns[place]), "data-blank": cell === "–", "data-label": columns[place].label }, h("span", null, cell))));
}

function kind(column) {
  return column.number ? "number" : column.long ? "long" : null;
}

// Shows text from callers, such as a name or an owner. Its direction affects nothing else, and
// characters that a reader would miss become signs.
export function text(value) {
  const all = pieces(value);
  const signs = all.filter((piece) => piece.isSign).map((piece) => h("bdi", { class: "sign" }, piece.text));
  const draw = (run) => {
    if (run.direction) return h("bdo", { dir: run.direction }, run.runs.map(draw));
    return run.split(SIGN).map((plain, place) => [place > 0 && signs.shift(), plain || null]);
  };
  return h("bdi", null, draw(directed(all.map((piece) => piece.isSign ? SIGN : piece.text).join(""))));
}

// Gives a message of the node a capital letter, and its times the form that the console uses. An
// address, a command or the name of a token keeps its case, and so does one of `names`.
export function readable(message, names = []) {
  const dated = message.replace(QUOTED_OR_TIME, (found, iso) => Date.parse(iso) ? day.format(new Date(iso)) : found);
  return dated.replace(FIRST_WORD, (word) => names.includes(word) ? word : word[0].toUpperCase() + word.slice(1));
}

// Turns a message of the node into a sentence.
export function sentence(message, names = []) {
  // Without quotes, "the right claim" reads like the opposite of a wrong claim.
  const quoted = readable(message, names).replace(/^([^'"]* lacks the right) (?!for )([a-z]+)/, "$1 “$2”");
  return quoted + (/[.!?]$/.test(message) ? "" : ".");
}

export function link(name) {
  return h("a", { href: `#/name/${encodeURIComponent(name)}` }, text(name));
}

// -- numbers and times ----------------------------------------------------------------------------

const whole = new Intl.NumberFormat("en");
const day = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short", year: "numeric", hour: "2-digit", minute: "2-digit" });
const second = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit", second: "2-digit" });
const short = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short", hour: "2-digit", minute: "2-digit" });
const UNITS = [["year", 31536000], ["month", 2592000], ["day", 86400], ["hour", 3600], ["minute", 60], ["second", 1]];

export function number(value) {
  return whole.format(value);
}

// "1 node", "3 nodes".
export function count(value, noun) {
  return `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
}

export function decimal(value) {
  return value >= 100 ? number(Math.round(value)) : value >= 10 ? value.toFixed(1) : value.toFixed(2);
}

// Formats seconds in the largest unit only, such as "3 days".
export function duration(seconds) {
  const [unit, size] = UNITS.find(([, each]) => seconds >= each) ?? UNITS.at(-1);
  return count(Math.floor(seconds / size), unit);
}

// Formats a time in the reader's time zone. The tooltip shows the exact time.
export function time(iso) {
  return h("time", { datetime: iso, title: iso }, day.format(new Date(iso)));
}

// Formats a time that is most likely today.
export function clock(iso) {
  const moment = new Date(iso), isToday = moment.toDateString() === new Date().toDateString();
  return h("time", { datetime: iso, title: iso }, (isToday ? second : short).format(moment));
}

export function ago(iso) {
  const seconds = (Date.now() - new Date(iso)) / 1000;
  return seconds < 1 ? "just now" : `${duration(seconds)} ago`;
}
