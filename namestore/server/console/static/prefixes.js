// The filter "Names that begin with", which means the same on the pages Names and Changes.

import { ask, grantedNamespaces, may, scope } from "./api.js";
import { h, sentence, text } from "./dom.js";

const NAMESPACES_MAX = 100;

// Returns the prefix that a typed filter means: user:al* and user:al are the same.
export function prefixIn(typed) {
  return typed.trimStart().replace(/\*\s*$/, "");
}

// Creates the field of the filter.
export function prefixField(prefix) {
  return h("input", {
    id: "begin",
    value: prefix && `${prefix}*`,
    placeholder: "such as user:al*",
    autocomplete: "off",
    spellcheck: "false",
  });
}

// Returns the parts of a prefix for which the token has a right. For "", these can be user: and team:.
export function partsWithRight(verb, prefix) {
  return may(verb, prefix) ? [prefix] : scope(verb).filter((each) => each.startsWith(prefix));
}

// Joins elements with commas.
export function listed(elements) {
  return elements.map((element, place) => [place > 0 && ", ", element]);
}

// Returns the first namespaces that the token can find: by its rights, policies and names.
export async function knownNamespaces(signal) {
  const found = new Set(grantedNamespaces());
  if (may("list", "") || may("policy", "")) {
    for (const { name } of (await ask("v1/namespaces", {}, signal)).namespaces) found.add(name);
  }
  if (may("list", "")) {
    for (const [name] of (await ask("console/counts", {}, signal)).counts) found.add(name);
  }
  return [...found].sort().slice(0, NAMESPACES_MAX);
}

// Returns a message if a prefix has no namespace, or an impossible one. `addressOf` returns the page
// for a prefix.
export async function namespaceProblem(prefix, verb, addressOf, signal) {
  if (prefix === "") return null;
  if (!prefix.includes(":")) return askForNamespace(prefix, verb, addressOf, signal);
  try {
    await ask("console/prefixes", { prefix }, signal);
    return null;
  } catch (error) {
    if (error.members?.field !== "prefix") throw error;
    return h("p", { class: "problem", role: "alert" }, sentence(error.message));
  }
}

// Says that a prefix has no namespace, and offers some.
async function askForNamespace(prefix, verb, addressOf, signal) {
  // The text can be the beginning of a local part, or a namespace without its colon.
  const choices = (await knownNamespaces(signal))
    .map((namespace) => (namespace === prefix ? `${prefix}:` : `${namespace}:${prefix}`))
    .filter((choice) => partsWithRight(verb, choice).length > 0)
    .map((choice) => h("a", { href: addressOf(choice) }, text(`${choice}*`)));
  return h(
    "p",
    { role: "status" },
    [text(`${prefix}*`), " has no namespace. Begin with one, as in "],
    choices.length ? listed(choices) : text(`user:${prefix}*`),
  );
}
