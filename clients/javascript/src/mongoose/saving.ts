/**
 * Gives Mongoose's documents the names that were granted, such as a generated slug.
 *
 * A collection gets only their values. So hooks note the documents, and they are found by `_id`.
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

  add(document: Document<unknown>): void {
    const id = idOf(document);
    const references = this.#byId.get(id) ?? new Set();
    if ([...references].some((each) => each.deref() === document)) return;
    const reference = new WeakRef(document);
    this.#byId.set(id, references.add(reference));
    this.#cleanUp.register(document, [id, reference]);
  }

  /** Sets a name in the documents with this `_id` that have asked for a different name. */
  tell(id: unknown, path: string, asked: unknown, granted: unknown): void {
    if (!granted || granted === asked) return;
    const wanted = textOf(id);
    // A later hook may have set the _id, as for a counter.
    const noted = this.#byId.get(wanted) ?? [...this.#byId.values()].flatMap((each) => [...each]);
    for (const reference of noted) {
      const document = reference.deref();
      if (!document || idOf(document) !== wanted) continue;
      if ((document.get(path, null, { getters: false }) || "") !== (asked || "")) continue;
      document.set(path, granted, undefined, { overwriteImmutable: true });
      document.unmarkModified(path);
    }
  }
}

function idOf(document: Document<unknown>): string | undefined {
  const id = document.get("_id", null, { getters: false });
  return textOf(id?.toBSON?.() ?? id);
}
