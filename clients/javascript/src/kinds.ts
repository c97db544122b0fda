/**
 * Stores which fields of a collection have names, so that a comparison judges only its own.
 *
 * Users have their names in `username`, and teams have theirs in `slug`. Both are in one
 * collection, with one label and one namespace. A comparison of the users finds no document for the
 * name of the team acme. It must not release that name. Nor may it count as the label's comparison,
 * on which a restored registry opens: the names that teams have lost would stay free.
 *
 * So each process stores its label, namespaces and fields in MongoDB before it registers a name. A
 * document with a value in another stored field of the same label and namespace is of *another
 * kind*.
 *
 * Versions before 0.3 store no fields. So if the validator protects a field that is not stored
 * under any label, that field may have names in this namespace, too, and is treated likewise.
 *
 * `unprotect` removes the fields of a label, so that a site can retire one. `protect` and sweeps
 * then store those again that are still in use.
 */

import { type NameField, valueAt } from "./fields.js";
import type { Key, Store, StoredField } from "./store.js";

/** The kinds of documents under one label. `fields` are those of this process. */
export class Kinds {
  constructor(
    private readonly store: Store,
    private readonly label: string,
    private readonly fields: readonly NameField[],
  ) {}

  /** Stores this process's fields. It writes only if one of them is new. */
  async storeFields(): Promise<void> {
    const { label } = this;
    const stored = await this.store.fields.stored();
    const isStored = ({ namespace, path }: StoredField) =>
      stored.some((each) => this.#isIn(namespace, each) && each.path === path);
    const own = this.fields.map(({ namespace, path }) => ({ label, namespace, path }));
    const added = own.filter((each) => !isStored(each));
    if (added.length) await this.store.fields.add(added);
  }

  /** Removes all stored fields of the label. */
  async forgetFields(): Promise<void> {
    await this.store.fields.forget(this.label);
  }

  /** Returns whether a document is of another kind than those with names in `field`. */
  async isOther(key: Key, field: NameField): Promise<boolean> {
    for (const path of await this.otherPaths(field)) {
      const document = await this.store.read(key, [topOf(path)]);
      if (document && valueAt(document, path)) return true;
    }
    return false;
  }

  /** Returns the field of another kind if the collection has such a document. */
  async findOther(field: NameField): Promise<string | undefined> {
    for (const path of await this.otherPaths(field)) {
      for await (const document of this.store.scan([topOf(path)])) {
        if (valueAt(document, path)) return path;
      }
    }
    return undefined;
  }

  /**
   * Returns the other fields that may have names under the label and namespace of `field`.
   *
   * It asks MongoDB each time, because a new kind may register its first name during a comparison.
   */
  async otherPaths(field: NameField): Promise<string[]> {
    const stored = await this.store.fields.stored();
    const inNamespace = stored.filter((each) => this.#isIn(field.namespace, each));
    const known = new Set([...stored, ...this.fields].map(({ path }) => path));
    const unknown = (await this.store.fields.protectedPaths()).filter((path) => !known.has(path));
    const paths = [...inNamespace.map(({ path }) => path), ...unknown];
    return paths.filter((path) => path !== field.path).sort();
  }

  #isIn(namespace: string, stored: StoredField): boolean {
    return stored.label === this.label && stored.namespace === namespace;
  }
}

/** Returns "local" for "local.email". Reading all of it shows whether it is a list. */
export function topOf(path: string): string {
  return path.replace(/\..*/, "");
}
