// Lays out a text that has right-to-left characters, so that no other text looks the same.
//
// A browser shows "ali" before an Arabic word exactly like "ali" after it, and may do the same with
// a digit beside a Hebrew word. So the console sets every direction itself:
//
// - The parts between colons and slashes follow each other from left to right.
// - A part whose letters are all right-to-left runs from the right, apart from its numbers.
// - Any other part runs from the left, apart from its right-to-left words.

// The blocks that Unicode sets aside for right-to-left scripts.
const BLOCKS = "[\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufeff\u{10800}-\u{10fff}\u{1e800}-\u{1efff}]";
const LETTER = `(?=\\p{L})${BLOCKS}\\p{M}*`;

const RIGHT_TO_LEFT = new RegExp(BLOCKS, "u");
const OTHER_LETTER = new RegExp(`(?!${BLOCKS})\\p{L}`, "u");
const WORDS = new RegExp(`(${LETTER}(?:[^\\p{L}\\p{N}]*${LETTER})*)`, "u");
const NUMBER = /(\p{N}+(?:[.,]\p{N}+)*)/u;

// Returns a text as a run: a string that needs no direction, or {direction, runs}.
export function directed(value) {
  if (!RIGHT_TO_LEFT.test(value)) return value;
  return { direction: "ltr", runs: value.split(/([:/])/).map(directedPart) };
}

function directedPart(part) {
  if (WORDS.test(part) && !OTHER_LETTER.test(part)) {
    return { direction: "rtl", runs: turned(part, NUMBER, "ltr") };
  }
  return { direction: "ltr", runs: turned(part, WORDS, "rtl") };
}

// Gives a direction to the matches of a pattern. `split` puts them at the odd places.
function turned(part, pattern, direction) {
  return part.split(pattern).map((run, place) => (place % 2 ? { direction, runs: [run] } : run));
}
