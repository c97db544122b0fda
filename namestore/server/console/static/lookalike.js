// Shows two similar names side by side, and marks the characters that differ.

import { h, text } from "./dom.js";

const DRAWN_MAX = 60;
// Invisible characters, which can make two names look the same.
export const INVISIBLE = /[\p{Cf}\p{Default_Ignorable_Code_Point}]/u;

// Each name is a list of {character, code, name, script} from the node. Equal names are not drawn.
export function drawAlike(wanted, other) {
  const mine = wanted.slice(0, DRAWN_MAX), theirs = other.slice(0, DRAWN_MAX);
  const [inMine, inTheirs] = common(mine, theirs);
  return inMine.size + inTheirs.size < mine.length + theirs.length && h("div", { class: "alike" },
    half("Requested", mine, inMine),
    half("Conflicts with", theirs, inTheirs));
}

// Shows a name, and describes its characters beyond ASCII, which may look like others or be
// invisible.
export function drawStrangers(characters, label = "Requested") {
  const first = characters.slice(0, DRAWN_MAX);
  const plain = new Set([...first.keys()].filter((place) => first[place].character <= "~"));
  return plain.size < first.length && h("div", { class: "alike" }, half(label, first, plain));
}

// Draws an invisible character as a gap, so that it cannot change the direction of the others.
function drawn({ character }) {
  return INVISIBLE.test(character) ? "\u00a0" : character;
}

function half(label, characters, shared) {
  const odd = characters.filter((_, place) => !shared.has(place));
  return h("figure", null,
    h("figcaption", null, label),
    h("p", { class: "drawn" }, h("bdi", null, characters.map((each, place) =>
      shared.has(place) ? drawn(each) : h("mark", null, drawn(each))))),
    h("ul", null, odd.map((each) => h("li", null, h("b", null, text(each.character)), ` ${each.name || "a character without a name"} `, h("small", null, each.code)))));
}

// Returns the places of the characters that two lists share, in order (longest common subsequence).
function common(mine, theirs) {
  const lengths = Array.from({ length: mine.length + 1 }, () => new Array(theirs.length + 1).fill(0));
  for (let i = mine.length - 1; i >= 0; i--) {
    for (let j = theirs.length - 1; j >= 0; j--) {
      lengths[i][j] = mine[i].code === theirs[j].code ? lengths[i + 1][j + 1] + 1 : Math.max(lengths[i + 1][j], lengths[i][j + 1]);
    }
  }
  const inMine = new Set(), inTheirs = new Set();
  for (let i = 0, j = 0; i < mine.length && j < theirs.length;) {
    if (mine[i].code === theirs[j].code) { inMine.add(i++); inTheirs.add(j++); }
    else if (lengths[i + 1][j] >= lengths[i][j + 1]) i++;
    else j++;
  }
  return [inMine, inTheirs];
}
