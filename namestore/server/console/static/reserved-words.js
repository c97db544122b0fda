// Reserves words in a namespace and in its exclusion group, as `namespace reserve` does.
//
// The whole group needs each word. Otherwise a stranger could take org:puma while user:puma passes
// to its new owner, and thereby exclude that owner.

import { ask, may, Problem, tell } from "./api.js";
import { change } from "./dialog.js";
import { h, number, sentence, text } from "./dom.js";
import { missingRight } from "./messages.js";
import { listed } from "./prefixes.js";

// An attempt fails only if another change of the policy has succeeded.
const ATTEMPTS_MAX = 100;
const WORDS_SHOWN_MAX = 10;

export async function allNamespaces(signal) {
  const spaces = [];
  let token;
  while (token !== "") {
    const page = await ask("v1/namespaces", { page_token: token }, signal);
    spaces.push(...page.namespaces);
    token = page.nextPageToken;
  }
  return spaces;
}

// Returns the other namespaces of the policy's exclusion group.
export async function groupOf({ name }, { exclusionGroup }, signal) {
  const spaces = exclusionGroup ? await allNamespaces(signal) : [];
  const isMember = ({ policy, pendingPolicy }) =>
    [policy, pendingPolicy].some((each) => each?.exclusionGroup === exclusionGroup);
  return spaces.filter((other) => other.name !== name && isMember(other));
}

// Returns the gaps of a group: [{space, words}] for each member that lacks some of these words.
export async function gapsIn(group, wanted, signal) {
  const gaps = [];
  for (const space of wanted.length ? group : []) {
    const body = { policy: space.pendingPolicy ?? space.policy, words: wanted };
    const words = await tell("POST", "console/open-words", { body, signal });
    if (words.length) gaps.push({ space, words });
  }
  return gaps;
}

// Returns the sentence that tells the user about a gap.
export function openWords({ space, words }) {
  const where = [text(space.name), ", which is in the same exclusion group"];
  return ["These words stay open in ", where, ": ", quoted(words), "."];
}

function quoted(words) {
  const shown = words.slice(0, WORDS_SHOWN_MAX).map((word) => ["“", text(word), "”"]);
  const more = words.length - shown.length;
  return [listed(shown), more > 0 && ` and ${number(more)} more`];
}

// Reserves the words of each gap. It adds the name of each namespace that it changes to `changed`.
export async function closeGaps(gaps, { query, signal, changed }) {
  for (const { space, words } of gaps) {
    try {
      await addWords(space, words, query, signal);
    } catch (error) {
      if (error.name === "AbortError") throw error;
      const detail = `The words cannot be reserved in ${space.name}: ${error.message}`;
      throw new Problem({ detail, retry: error.members?.retry });
    }
    changed?.add(space.name);
  }
}

// If someone else changes the policy first, this starts again, and so loses no word.
async function addWords(first, words, query, signal) {
  const path = `v1/namespaces/${first.name}`;
  let space = first;
  for (let attempt = 0; attempt < ATTEMPTS_MAX; attempt++) {
    if (space.pendingPolicy) {
      const detail = "a new policy is being applied there; try again when it is in force";
      throw new Problem({ detail, retry: "safe" });
    }
    const reserved = [...new Set([...space.policy.reserved, ...words])];
    if (reserved.length === space.policy.reserved.length) return;
    try {
      await tell("PUT", path, {
        query: { expected_version: space.policyVersion, ...query },
        body: { policy: { ...space.policy, reserved } },
        signal,
      });
      return;
    } catch (error) {
      if (error.reason !== "STALE_FENCE") throw error;
      space = await ask(path, {}, signal);
    }
  }
  throw new Problem({ detail: "its policy keeps changing", retry: "safe" });
}

// Returns the error for a dialog, which must not say that nothing was changed if a part is done.
export function unfinished(error, changed) {
  if (!changed.size) return error;
  const done = `The words are reserved in ${[...changed].join(", ")}, but the rest is not finished.`;
  const retry = error.members?.retry === "never" ? "never" : "same-id";
  return new Problem({ ...error.members, detail: `${done} ${sentence(error.message)}`, retry });
}

// Offers to reserve words in a namespace and its exclusion group. It replaces an open dialog.
export function reserveButton(label, namespace, words) {
  if (!may("policy", `${namespace}:`)) {
    return missingRight("reserve words", "policy", `${namespace}:`);
  }
  const onclick = ({ target }) => {
    target.closest("dialog")?.close();
    reserve(namespace, words);
  };
  return h("div", { class: "row" }, h("button", { type: "button", onclick }, label));
}

function willReserve({ space, words }) {
  return ["The policy of ", text(space.name), " will reserve ", quoted(words), "."];
}

function reserve(namespace, words) {
  const changed = new Set();
  const findGaps = async (signal) => {
    const space = await ask(`v1/namespaces/${namespace}`, {}, signal);
    const policy = space.pendingPolicy ?? space.policy;
    const missing = words.filter((word) => !policy.reserved.includes(word));
    const ofOthers = await gapsIn(await groupOf(space, policy, signal), words, signal);
    return missing.length ? [{ space, words: missing }, ...ofOthers] : ofOthers;
  };
  change({
    title: "Reserve words",
    prepare: findGaps,
    consequences: (_, gaps) => [
      ...(gaps ?? [{ space: { name: namespace }, words }]).map(willReserve),
      !gaps && "The same applies to the rest of its exclusion group, if it has one.",
      "A reserved word also keeps out its look-alikes, in every scope. A present holder keeps the " +
        "name, but cannot take it back after giving it up.",
    ],
    action: "Reserve",
    run: async (_, { signal }) => {
      try {
        await closeGaps(await findGaps(signal), { signal, changed });
      } catch (error) {
        throw unfinished(error, changed);
      }
    },
  });
}
