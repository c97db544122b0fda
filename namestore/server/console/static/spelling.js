// Spells names and owners so that a reader can tell them apart.
//
// "bob" and "bob " are two owners, and U+202E makes "evil" read "live". So a character that a
// reader would miss is replaced by a sign: ␣ for a space, and its code for any other.

// Invisible characters, and those of the signs themselves, so that no name can imitate a sign.
const UNSEEN =
  /(?! )[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}\u2800\ufffc\u{13441}\u{13442}\u{16fe4}␣⟨⟩]/gu;
// A single space between two words can be seen. One at the edge of a part cannot: a right-to-left
// part shows its first space at its far end. Colons and slashes divide the parts.
const STRAY_SPACE = /(?<=^|[ :/]) | (?=$|[ :/])/g;
const WORD = /[\p{L}\p{M}]+/gu;
const LATIN = /\p{Script=Latin}/u;
const LIKE_LATIN = /[\p{Script=Cyrillic}\p{Script=Greek}]/gu;
const WITH_MARKS = /\P{M}\p{M}*/gu;

// Splits a text into pieces: {text, isSign}.
export function pieces(value) {
  const hidden = hiddenPlaces(value);
  const found = [];
  for (const { 0: character, index } of value.matchAll(/./gsu)) {
    const last = found.at(-1);
    if (hidden.has(index)) found.push({ text: sign(character), isSign: true });
    else if (last && !last.isSign) last.text += character;
    else found.push({ text: character, isSign: false });
  }
  return found;
}

// Returns the same as plain text, for the title of a tab.
export function spelled(value) {
  return pieces(value)
    .map((piece) => piece.text)
    .join("");
}

// Returns the places of the characters that a reader would miss.
function hiddenPlaces(value) {
  const places = new Set();
  const add = (pattern, part, offset) => {
    for (const { index } of part.matchAll(pattern)) places.add(offset + index);
  };
  add(UNSEEN, value, 0);
  add(STRAY_SPACE, value, 0);
  for (const { 0: word, index } of value.matchAll(WORD)) {
    if (LATIN.test(word)) add(LIKE_LATIN, word, index);
  }
  // Unlike names, owners are not normalized: é can be one character, or e with a mark.
  for (const { 0: letter, index } of value.matchAll(WITH_MARKS)) {
    if (letter !== letter.normalize()) add(/\p{M}|^.$/gu, letter, index);
  }
  return places;
}

function sign(character) {
  if (character === " ") return "␣";
  return `⟨U+${character.codePointAt(0).toString(16).toUpperCase().padStart(4, "0")}⟩`;
}
