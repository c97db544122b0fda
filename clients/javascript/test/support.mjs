import assert from "node:assert/strict";

/** Returns a text that no other test uses. */
export const unique = (prefix = "") => prefix + crypto.randomUUID().slice(-12);

/** Asserts that a call throws an error of exactly this class, with these members. */
export const thrown = (call, name, members = {}) => assert.rejects(call, { name, ...members });
