/**
 * Slugs for documents: the candidates to try, in the order of `namestore/client/slugs.py`.
 *
 * Invariant: a slug that its author chose is never replaced, unless it is a whole SHA.
 */

import { ConfigError } from "./errors.js";
import { hex } from "./keys.js";

const ATTEMPTS = 16;
const SHORT_DIGITS = 7;
const TITLE_CHARS_MAX = 50;

// The Latin letters that Unicode does not split into a base letter and marks.
const SPELLINGS: Record<string, string> = {
  ß: "ss",
  æ: "ae",
  ð: "d",
  ø: "o",
  þ: "th",
  đ: "d",
  ħ: "h",
  ı: "i",
  ł: "l",
  œ: "oe",
};

/** Returns the slugs to try, best first. An empty `slug` is generated. */
export function slugCandidates(slug: string, title: () => string, makeSlug = slugify): string[] {
  if (slug && !/^[0-9a-f]{40}$/.test(slug)) return [slug];
  const text = title();
  const words: unknown = text && makeSlug(text);
  if (typeof words !== "string") {
    throw new ConfigError(`slugify returned ${words}; return a string, which may be empty`);
  }
  const candidates = slug ? [slug] : [];
  if (words) {
    const numbers = [2, 3, 4, 5, 6, 7, 8, 9];
    const suffixes = [...numbers, shortSha(), shortSha(), shortSha()].map((each) => `-${each}`);
    candidates.push(...["", ...suffixes].map((suffix) => endingIn(words, suffix)));
  }
  // The policy may refuse every slug with this title, for its length or for a reserved word.
  const whole = sha();
  for (let digits = SHORT_DIGITS; candidates.length < ATTEMPTS; digits++) {
    candidates.push(words ? shortSha() : whole.slice(0, digits));
  }
  return candidates;
}

/** Returns the Latin letters and the digits of a title in ASCII, with hyphens between words. */
function slugify(title: string): string {
  const plain = title
    .replace(/['`’]/g, "")
    .replace(/[^\p{L}\p{M}\p{N}]/gu, " ")
    .normalize("NFKD")
    .toLowerCase()
    .replace(/\p{M}/gu, "")
    .replace(/[^ -~]/g, (letter) => SPELLINGS[letter] ?? " ");
  return plain.match(/[a-z0-9]+/g)?.join("-") ?? "";
}

function endingIn(words: string, suffix: string): string {
  const room = TITLE_CHARS_MAX - suffix.length;
  const characters = [...words]; // so that no surrogate pair is cut
  if (characters.length <= room) return words + suffix;
  const end = characters.lastIndexOf("-", room);
  return characters.slice(0, end > 0 ? end : room).join("") + suffix;
}

/** Returns 40 hexadecimal digits. Hashing random bytes would not make them more random. */
function sha(): string {
  return hex(crypto.getRandomValues(new Uint8Array(20)));
}

function shortSha(): string {
  return sha().slice(0, SHORT_DIGITS);
}
