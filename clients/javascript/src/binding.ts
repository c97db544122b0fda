/**
 * Ties a `database` name to one collection, and a collection's fields to one `database` name.
 * See "The binding" in docs/documents.md.
 */

import type { Client } from "./client.js";
import type { Collection } from "./collection.js";
import { AccessDenied, NameRefused, NamestoreError, Refused, WrongCollection } from "./errors.js";

export class Binding {
  /** The identity for which the registry is known to have the whole binding. */
  #bound = "";
  #hasWarned = false;

  constructor(
    private readonly client: Client,
    private readonly collection: Collection,
    private readonly database: string,
  ) {}

  /**
   * Throws `WrongCollection` if the registry has another binding.
   *
   * @param binds Whether to register what is missing. The caller is about to change names.
   */
  async check(binds: boolean): Promise<void> {
    const { identity } = await this.collection.known();
    if (this.#bound === identity) return;
    const { database, collection } = this;
    const fieldsOf = (each: string) =>
      collection.fields.map(({ path }) => `namestore:field/${each}/${path}`).sort();
    const own = `namestore:database/${database}:identity`;
    const fields = fieldsOf(identity);
    const all = [own, ...fields, ...collection.replaces.flatMap(fieldsOf)];
    const found = [await this.#ownerOf(own)]; // first, because its error names a missing right
    found.push(...(await Promise.all(all.slice(1).map((name) => this.#ownerOf(name)))));

    const compare = (name: string, owner: string | undefined) => {
      if (owner === undefined || owner === (name === own ? identity : database)) return;
      if (name !== own) {
        throw new WrongCollection(
          `this collection has its names under the database "${owner}", not "${database}"; set ` +
            `database: "${owner}", because that name cannot change`,
        );
      }
      if (collection.replaces.includes(owner)) return;
      throw new WrongCollection(
        `the database "${database}" belongs to the collection with the identity ${owner}, but ` +
          `this one has ${identity}; give each collection its own database name, and a copy its ` +
          "own registry. If this one has replaced the other, as after a restore, set replaces: " +
          `["${owner}"]`,
      );
    };
    for (const [place, name] of all.entries()) compare(name, found[place]);
    if (!binds) return;

    for (const [place, name] of [own, ...fields].entries()) {
      const [owner, former] = [name === own ? identity : database, found[place]];
      if (former === owner) continue;
      if (former) await this.client.release(name, { owner: former }).catch(unless(Refused));
      await this.client.register(name, { owner }).catch((error) => {
        if (!(error instanceof NameRefused && error.record)) throw error;
        compare(name, error.record.owner); // another process was faster
      });
    }
    this.#bound = identity;
    if (this.#hasWarned) return;
    this.#hasWarned = true;
    await this.#warnOfPolicies().catch(unless(NamestoreError));
  }

  async #ownerOf(name: string): Promise<string | undefined> {
    const record = await this.client.lookup(name);
    if (record && !record.owner) {
      throw new AccessDenied(`this needs the right claim:${this.database}:`);
    }
    return record?.owner;
  }

  async #warnOfPolicies(): Promise<void> {
    for (const { path, namespace, scope, isSlug } of this.collection.fields) {
      const policy = await this.client.policy(namespace);
      if (!policy) {
        console.warn(
          `the namespace "${namespace}" of ${path} has no policy, so "Alice" and "alice" are two ` +
            `names; run: namestore-cli namespace set ${namespace} --preset ` +
            (isSlug ? "slug" : /mail/i.test(path) ? "email" : "username"),
        );
      } else if (Boolean(policy.scoped) !== Boolean(scope)) {
        console.warn(
          `${path} has ${scope ? "a" : "no"} scope, so the policy of "${namespace}" may refuse ` +
            `every name; set scoped = ${Boolean(scope)} in it`,
        );
      }
    }
  }
}

function unless(kind: typeof NamestoreError): (error: unknown) => void {
  return (error) => {
    if (!(error instanceof kind)) throw error;
  };
}
