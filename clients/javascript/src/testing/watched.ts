/** Lets a `TestRegistry` notice the documents that a test has removed, as with `dropDatabase`. */

import type { Client } from "../client.js";
import type { Collection } from "../collection.js";
import type { State } from "./state.js";

/** For each `TestRegistry`, the collections that use it, by their labels. */
export const watchedBy = new WeakMap<Client, Map<string, Collection>>();

/** Takes a name from the documents that no longer have it. */
export async function forgetIfGone(
  state: State,
  watched: ReadonlyMap<string, Collection>,
  text: string,
): Promise<void> {
  const { name } = state.spell(text);
  const first = state.record(name);
  for (const { owner, database } of first ? [first, ...first.sharedWith] : []) {
    const [record, collection] = [state.record(name), watched.get(database)];
    const field = collection?.fields.find((each) => name.startsWith(`${each.namespace}:`));
    if (!record || record.pending || !collection || !field) continue;
    const key = await collection.keyOf(owner);
    // An earlier test may have closed the connection of another collection. Its names then stay.
    const document = key && (await collection.store.read(key).catch(() => undefined));
    if (document === undefined) continue;
    const held = document && field.nameIn(collection.valuesOf(document));
    if (held && state.spell(held).name === name) continue;
    if (state.record(name) === record) state.giveUp(record, owner);
  }
}
