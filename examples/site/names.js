// The glue between the site and namestore. docs/guides/site.md explains it.
import { Client, NameRefused, OutcomeUnknown, Unavailable } from "namestore";
import { tls } from "namestore/node";

export function connect({ NAMESTORE_URLS: urls, NAMESTORE_TOKEN: token, NAMESTORE_CA: ca }) {
  return new Client(urls, { token, fetch: ca ? tls({ ca }) : undefined });
}

/** Returns the status and the message for an error about a name, or else undefined. */
export function explain(error) {
  if (error instanceof NameRefused) return [409, error.message];
  if (error.code === "23505") return [409, error.hint ?? "This name is already taken."];
  if (error.code === "23514" && error.hint) return [409, error.hint];
  const isDown = error instanceof Unavailable || error instanceof OutcomeUnknown;
  if (isDown || error.code === "58000") return [503, "Please try again."];
}

/** Returns a free slug, which only the row with this id can take in the next minute. */
export async function reserveSlug(names, { id, author, title, slug }) {
  const prefix = `article:${author ?? "%"}/`;
  const record = await names.registerSlug(prefix, { title, slug, owner: id, ttlMs: 60_000 });
  return record.displayName.slice(prefix.length);
}

/** Returns the region of the row that has or had a name, and that row's present name. */
export async function locate(names, prefix, typed) {
  const { record, redirect } = await names.resolve(prefix + typed);
  const found = record ?? redirect;
  return { region: found?.database, name: found?.displayName.slice(prefix.length) };
}
