/** The public names. Stores and TLS are in `namestore/mongodb`, `/dynamodb`, `/prisma` and `/node`. */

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
