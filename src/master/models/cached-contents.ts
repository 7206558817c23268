/**
 * Contents that policies and aliases hold on to: they count as pinned on the workers that have them. As of the last look of the leader; before its
 * first one nobody knows what is held, and nothing may be said to be free.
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

  /** Another leader may have changed it meanwhile. */
  forget(): void {
    this.#ids = new Set();
    this.#isKnown = false;
  }
}
