/**
 * Index of the inodes that have their own replica target. The leader needs them after every change, and walking the
 * tree for them cost more than the changes. The store has no such index, so it is scanned once after startup, in short
 * steps, and later changes are recorded as they are applied.
 */

import type { InodeId } from "../base/ids.ts";
import { rowHasReplicas } from "./inode.ts";
import { findInPage, inodesPerPage, pageKey, pageOfKey, rowStart } from "./inode-page.ts";
import { inodesTable, type Store } from "./store/store.ts";

/** About a millisecond. */
const stepPages = 256;

export class ReplicaTargets {
  readonly #store: Store;
  /** Pages from here on hold only inodes that were made since the start. */
  readonly #pageEnd: number;
  /** Pages before it were scanned. */
  #pageNext = 0;
  readonly #ids = new Set<InodeId>();

  constructor({ store, nextInodeId }: { readonly store: Store; readonly nextInodeId: number }) {
    this.#store = store;
    this.#pageEnd = Math.ceil(nextInodeId / inodesPerPage);
  }

  /** Candidates, which the caller must verify against the inode. Complete once `search` has returned true. */
  get ids(): ReadonlySet<InodeId> {
    return this.#ids;
  }

  /** The target of an inode was set. */
  note(id: InodeId): void {
    this.#ids.add(id);
  }

  /** Called when the inode no longer has a replica target. */
  forget(id: InodeId): void {
    this.#ids.delete(id);
  }

  /** Scans some pages of the store; returns whether all were. */
  search(): boolean {
    if (this.#pageNext >= this.#pageEnd) return true;
    const from = pageKey(this.#pageNext);
    this.#pageNext = this.#pageEnd;
    let pages = 0;
    this.#store.scan(inodesTable, from, (key, value) => {
      const page = pageOfKey(key);
      if (++pages > stepPages) {
        this.#pageNext = page;
        return false;
      }
      for (let slot = 0; slot < inodesPerPage; slot++) {
        if (findInPage(value, slot) && rowHasReplicas(value, rowStart)) {
          this.#ids.add((page * inodesPerPage + slot) as InodeId);
        }
      }
      return true;
    });
    return this.#pageNext >= this.#pageEnd;
  }
}
