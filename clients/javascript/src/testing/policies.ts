/** The part of a policy that the registry in memory has. See docs/policies.md. */

import { ConfigError } from "../errors.js";
import { LOCAL_PART_BYTES_MAX } from "../malformed.js";

/** A policy as the HTTP API takes it, with only these settings. */
export interface TestPolicy {
  preset: "username" | "slug" | "email";
  /** Each name has a scope and a slash before its local part. */
  scoped?: boolean;
}

export type Policies = ReadonlyMap<string, TestPolicy>;

/** A name with its namespace, as it is compared and as it is shown. */
export interface Spelled {
  name: string;
  displayName: string;
  /** Why it is not granted. Undefined: it is allowed. */
  finding?: string | undefined;
  /** The limit, if the name is too long. */
  limit?: { rule: string; limit: number; character: string; allowed: string } | undefined;
  /** True if `override` passes the finding. */
  canOverride?: boolean;
  /** True if it is no name under any policy. */
  isMalformed?: boolean;
}

// A longer text is too long in any form, and normalizing it can take quadratic time.
const NAME_UNITS_MAX = 33 + 4 * LOCAL_PART_BYTES_MAX;
const TOO_LONG = "this name is too long";
// Letters and marks that cannot be seen. Persian and Sinhala are spelled with the two joiners.
const INVISIBLE = /(?!\p{Join_Control})[\p{DI}\u{13441}\u{13442}]|\u{16fe4}/u;

// `override` passes `start`, but not `pattern`.
const PRESETS = {
  username: {
    start: /^(?=.*\p{L})(?![.-])/u,
    pattern: /^[\p{L}\p{M}\p{Nd}_.'-]{3,30}$/u,
    lengthMax: 30,
    rule: "use 3 to 30 letters, digits and _ . ' -, with a letter, and no dot or hyphen first",
  },
  slug: {
    start: /^(?=.*[\p{L}\p{Nd}])(?![.-])/u,
    pattern: /^[\p{L}\p{M}\p{Nd}_.-]{1,200}$/u,
    lengthMax: 200,
    rule: "use 1 to 200 letters, digits and _ . -, and no dot or hyphen first",
  },
  email: {
    start: /^/,
    pattern: /^[^\s@]+@[^\s@.]+(\.[^\s@.]+)+$/u,
    lengthMax: LOCAL_PART_BYTES_MAX,
    rule: "write an email address, such as ann@example.org",
  },
};

export function checkedPolicies(given: Record<string, TestPolicy>): Policies {
  const policies = new Map(Object.entries(given));
  for (const [field, policy] of policies) {
    if (!Object.hasOwn(PRESETS, policy?.preset)) {
      const message = `the policy of ${field} must have a preset: ${Object.keys(PRESETS).join(", ")}`;
      throw new ConfigError(message, { field });
    }
    const lacking = Object.keys(policy).find((key) => key !== "preset" && key !== "scoped");
    if (lacking) {
      throw new ConfigError(
        `the registry in memory lacks the setting ${lacking}; it has only preset and scoped. ` +
          "Test other rules with a node: namestore-server --dev",
        { field },
      );
    }
  }
  return policies;
}

export function spell(policies: Policies, displayName: string): Spelled {
  const text = displayName.length > NAME_UNITS_MAX ? displayName : displayName.normalize("NFC");
  const [, namespace = "", rest = ""] = /^([a-z][a-z0-9-]{0,31}):(.*)$/s.exec(text) ?? [];
  const malformed = namespace ? findingOfForm(rest) : "write a namespace and a colon first";
  if (malformed) {
    const limit = malformed === TOO_LONG ? details("BYTES", LOCAL_PART_BYTES_MAX) : undefined;
    return { name: text, displayName, finding: malformed, limit, isMalformed: true };
  }
  const policy = policies.get(namespace);
  if (!policy) return { name: text, displayName };
  const scope = policy.scoped ? rest.slice(0, rest.indexOf("/") + 1) : "";
  const localPart = rest.slice(scope.length).toLowerCase();
  const name = `${namespace}:${scope}${localPart}`;
  if (policy.scoped && scope.length < 2) {
    return { name, displayName, finding: "write a scope and a slash before the name" };
  }
  const { start, pattern, lengthMax, rule } = PRESETS[policy.preset];
  // Wide characters count twice towards the least length.
  const wide = localPart.length === 2 ? localPart.replace(/[\u2e80-\ud7a3]/g, "$&$&") : localPart;
  const fits = pattern.test(wide) && !INVISIBLE.test(localPart);
  const finding = fits && start.test(localPart) ? undefined : rule;
  const limit = [...localPart].length > lengthMax ? details("", lengthMax) : undefined;
  return { name, displayName, finding, limit, canOverride: fits };
}

/** Returns whether a node would hold a name back, and redirect it after a rename. */
export function holdsBack(policies: Policies, name: string): boolean {
  const preset = policies.get(name.slice(0, name.indexOf(":")))?.preset;
  return preset === "username" || preset === "slug";
}

function details(rule: string, limit: number): Spelled["limit"] {
  return { rule, limit, character: "", allowed: "" };
}

/** Returns why no policy can allow a local part, in the words of a node. */
function findingOfForm(localPart: string): string | undefined {
  if (!localPart) return "this name is empty";
  if (/[\p{Cc}\p{Cs}\p{Cn}]/u.test(localPart)) {
    return "this name contains a character that is not allowed";
  }
  const isTooLong = new TextEncoder().encode(localPart).length > LOCAL_PART_BYTES_MAX;
  return isTooLong ? TOO_LONG : undefined;
}
