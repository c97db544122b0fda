import assert from "node:assert/strict";

/** Returns a text that no other test uses. */
export const unique = (prefix = "") => prefix + crypto.randomUUID().slice(-12);

/** Asserts that a call throws an error of exactly this class, with these members. */
export const thrown = (call, name, members = {}) => assert.rejects(call, { name, ...members });

/** Gives namespaces of the node at `url` their policies. */
export async function putPolicies(url, policies) {
  for (const [namespace, policy] of Object.entries(policies)) {
    const response = await fetch(`${url}/v1/namespaces/${namespace}?timeout=60`, {
      method: "PUT",
      headers: { "Content-Type": "application/json" },
      body: JSON.stringify({ policy }),
    });
    assert.ok(response.ok, await response.text());
  }
}
