/**
 * Refuses requests that are too large, before they are sent. It follows `namestore/api/sizes.py`.
 *
 * A node or a proxy can stop reading such a request, and the connection may break before its answer
 * arrives. The client would have to retry the call, and report its outcome as unknown.
 */

import type { Call } from "./api.js";
import { InvalidRequest } from "./errors.js";

/** A test compares these with `namestore/api/limits.py`. */
export const LIMITS = {
  LONG_BODY_BYTES_MAX: 1024 * 1024,
  HEADERS_BYTES_MAX: 16 * 1024,
  OTHER_OWNERS_MAX: 10_000,
  SCOPES_MAX: 100,
};

const IN_PARTS = "erase in several calls, each with the same first owner";
const FEWER_OWNERS = "erase fewer owners or namespaces in each call";
const SHORTER = "give fewer or shorter values in each call";

/** Throws if a request has more bytes than a node reads. `target` is its encoded path and query. */
export function checkRequestSize(call: Call, target: string, body: string): void {
  if (target.length > LIMITS.HEADERS_BYTES_MAX) {
    throw tooLarge("URL", target.length, "bytes", LIMITS.HEADERS_BYTES_MAX, SHORTER);
  }
  // One unit of a string takes at most three bytes, so most bodies need no encoding here.
  if (3 * body.length <= LIMITS.LONG_BODY_BYTES_MAX) return;
  const size = new TextEncoder().encode(body).length;
  if (size > LIMITS.LONG_BODY_BYTES_MAX) {
    const advice = call === "Erase" ? IN_PARTS : SHORTER;
    throw tooLarge("request", size, "bytes", LIMITS.LONG_BODY_BYTES_MAX, advice);
  }
}

/** Throws if one of an erasure's lists is too long. The node refuses a value that is no list. */
export function checkErasureSize(otherOwners: unknown, scopes: unknown, keep: unknown): void {
  const lists = [
    ["other_owners", otherOwners, LIMITS.OTHER_OWNERS_MAX, "further owners", IN_PARTS],
    ["scopes", scopes, LIMITS.SCOPES_MAX, "scopes", IN_PARTS],
    ["keep", keep, LIMITS.SCOPES_MAX, "entries in keep", FEWER_OWNERS],
  ] as const;
  for (const [field, list, most, entries, advice] of lists) {
    if (Array.isArray(list) && list.length > most) {
      throw tooLarge("erasure", list.length, entries, most, advice, field);
    }
  }
}

function tooLarge(
  subject: string,
  count: number,
  unit: string,
  most: number,
  advice: string,
  field?: string,
): InvalidRequest {
  const [actual, limit] = [count, most].map((each) => each.toLocaleString("en"));
  const message = `the ${subject} has ${actual} ${unit}, but can have at most ${limit}; ${advice}`;
  return new InvalidRequest(message, { reason: "INVALID_ARGUMENT", field });
}
