/**
 * Gives Mongoose's documents the names that were granted, such as a generated slug.
 *
 * After `post.save()`, `post.slug` must be "hello-2" if that is what was stored. But the plugin
 * works at the collection, which gets only the values of `post`, and not the object. So a hook
 * notes each document that is about to be saved, and the writer finds it again by its `_id`.
 */

import type { Document } from "mongoose";
import { textOf } from "../keys.js";

type Reference = WeakRef<Document<unknown>>;

export class Saving {
  // Weak, because no hook runs when a document is validated and then not saved.
  readonly #byId = new Map<string | undefined, Set<Reference>>();
  readonly #cleanUp = new FinalizationRegistry<[string | undefined, Reference]>(
    ([id, reference]) => {
      const references = this.#byId.get(id);
      references?.delete(reference);
      if (!references?.size) this.#byId.delete(id);
    },
  );

  /** Notes a document that may be saved soon. */
  add(document: Document<unknown>): void {
    const id = idOf(document);
    const references = this.#byId.get(id) ?? new Set();
    if ([...references].some((each) => each.deref() === document)) return;
    const reference = new WeakRef(document);
    this.#byId.set(id, references.add(reference));
    this.#cleanUp.register(document, [id, reference]);
  }

  /** Replaces a requested name with the granted one, in the noted documents with this `_id`. */
  setGranted(id: unknown, path: string, requested: unknown, granted: unknown): void {
    if (!granted || granted === requested) return;
    const idText = textOf(id);
    // A later hook may have set the _id, as for a counter. The document is then noted under its
    // earlier _id, and only a search of all documents finds it.
    const noted = this.#byId.get(idText) ?? [...this.#byId.values()].flatMap((each) => [...each]);
    for (const reference of noted) {
      const document = reference.deref();
      if (!document || idOf(document) !== idText) continue;
      // Another object for the same document, with another value, is not the one being saved.
      if ((document.get(path, null, { getters: false }) || "") !== (requested || "")) continue;
      document.set(path, granted, undefined, { overwriteImmutable: true });
      document.unmarkModified(path);
    }
  }
}

function idOf(document: Document<unknown>): string | undefined {
  const id = document.get("_id", null, { getters: false });
  return textOf(id?.toBSON?.() ?? id);
}
