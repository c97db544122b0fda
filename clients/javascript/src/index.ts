/** The public names. The stores and TLS have modules of their own: see package.json. */

export type { CheckResult, NameRecord, OpenClaim, Refusal } from "./api.js";
export type { Fetch, FetchInit } from "./attempt.js";
export {
  type ChangeOptions,
  type ClaimCalls,
  Client,
  type OwnerOptions,
  type RegisterOptions,
  type SlugOptions,
} from "./client.js";
export { type Slug, slug, UniqueNames, type UniqueNamesOptions } from "./documents.js";
export {
  AccessDenied,
  ConfigError,
  DocumentBusy,
  DocumentExists,
  DocumentMissing,
  InconsistentStore,
  InvalidRequest,
  NameRefused,
  NamestoreError,
  NotImplementedYet,
  OutcomeUnknown,
  Refused,
  RegistryUnavailable,
  Unavailable,
  WrongCollection,
} from "./errors.js";
export type { Difference, Report } from "./reconcile.js";
export type { Swept } from "./stamps.js";
export type { Document, Key, Origin, Store } from "./store.js";
export type { CallOptions, ClientOptions, WriteOptions } from "./transport.js";
