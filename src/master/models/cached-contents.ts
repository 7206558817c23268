/**
 * The contents that policies and aliases retain, which count as pinned on workers. Reflects the leader's last
 * reconciliation. Before the first one the set is unknown, and no content may be treated as unretained.
 */

import type { FileVersionId } from "../../base/ids.ts";

export class CachedContents {
  #ids: ReadonlySet<FileVersionId> = new Set();
  #isKnown = false;

  get isKnown(): boolean {
    return this.#isKnown;
  }

  get ids(): ReadonlySet<FileVersionId> {
    return this.#ids;
  }

  has(id: FileVersionId): boolean {
    return this.#ids.has(id);
  }

  replace(ids: ReadonlySet<FileVersionId>): void {
    this.#ids = ids;
    this.#isKnown = true;
  }

  /** Resets the set to unknown, because another leader may have changed it. */
  forget(): void {
    this.#ids = new Set();
    this.#isKnown = false;
  }
}
