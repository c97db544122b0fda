// Messages that several pages need: a right that is missing, and errors about the fields of a form.

import { h, sentence, text } from "./dom.js";

// A text in quotes, which comes from a user, or a field of the API, such as policy.length_max.
const QUOTED_OR_FIELD = /'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|\b[a-z]+(?:[._][a-z]+)+\b/g;
// A message can name an option for the command line and for the API: --row-is-gone (row_is_gone).
const OPTION = /--[a-z-]+ \((\w+)\)/g;

// Says which right is missing: "To change this name, your token needs the right change:user:".
export function missingRight(purpose, verb, prefix = "") {
  const right = h("code", null, text(prefix ? `${verb}:${prefix}` : verb));
  return h("p", { class: "hint" }, `To ${purpose}, your token needs the right `, right);
}

// Returns the field of a form that the node calls by this name. Fields: {name, label}.
export function fieldNamed(fields, name = "") {
  const wanted = name.replace(/^policy\./, "").replace(/_(.)/g, (_, next) => next.toUpperCase());
  return fields.find((field) => field.name === wanted || field.name.endsWith(`.${wanted}`));
}

// Returns the message of an error, with the labels of a form instead of the names of the API.
export function withLabels(error, fields) {
  const label = (name, otherwise) => {
    const field = fieldNamed(fields, name);
    return field ? `“${field.label}”` : otherwise;
  };
  const labelled = error.message
    .replace(OPTION, (both, name) => label(name, both))
    .replace(QUOTED_OR_FIELD, (word) => label(word, word));
  return sentence(labelled);
}
