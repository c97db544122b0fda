// The glue between the site and namestore. docs/guides/site.md explains it.
import { Client, Unavailable } from "namestore";
import { tls } from "namestore/node";

const REFUSED = ["23505", "23514"];
const FIELD_OF_INDEX = {
  users_username_key: "username",
  users_email_key: "email",
  posts_slug_key: "slug",
  posts_anonymous_key: "slug",
};

export function connect({ NAMESTORE_URLS: urls, NAMESTORE_TOKEN: token, NAMESTORE_CA: ca }) {
  return new Client(urls, { token, fetch: ca ? tls({ ca }) : undefined });
}

/** Returns the status, the message and the field for an error about a name, or else undefined. */
export function explain(error) {
  if (error instanceof Unavailable || error.code === "58000") return [503, "Please try again."];
  const field = REFUSED.includes(error.code) && FIELD_OF_INDEX[error.constraint];
  if (field) return [409, error.hint ?? "This name is already taken.", field];
}

/** Calls `write` with each slug until the database accepts one. */
export function withSlug([slug, ...others], write) {
  return write(slug).catch((error) => {
    if (REFUSED.includes(error.code) && others.length) return withSlug(others, write);
    throw error;
  });
}

/** Returns the record of the row that has or had a name, or else null. */
export async function locate(names, name) {
  const { record, redirect } = await names.resolve(name);
  return record ?? redirect;
}
