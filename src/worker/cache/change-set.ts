/** Cache changes that one master has not received yet: one entry per file version, however often it changed. */

import type { BlockIndex, FileVersionId } from "../../base/ids.ts";
import type { Holding } from "../../base/worker-messages.ts";
import type { FileChange } from "./file-dependencies.ts";

/** Above this many changed blocks, the whole bitmap is reported. */
const listedBlocksMax = 256;

type Change = { readonly added: Set<BlockIndex>; readonly removed: Set<BlockIndex>; whole: boolean };

export class ChangeSet {
  readonly #holding: (id: FileVersionId) => Holding | undefined;
  readonly #changes = new Map<FileVersionId, Change>();

  /** `holding` returns the current full state of a version. */
  constructor(holding: (id: FileVersionId) => Holding | undefined) {
    this.#holding = holding;
  }

  get isEmpty(): boolean {
    return this.#changes.size === 0;
  }

  clear(): void {
    this.#changes.clear();
  }

  note(id: FileVersionId, change: FileChange): void {
    const entry = this.#changes.getOrInsertComputed(id, () => ({
      added: new Set<BlockIndex>(),
      removed: new Set<BlockIndex>(),
      whole: false,
    }));
    if (change.added !== undefined) {
      entry.removed.delete(change.added);
      entry.added.add(change.added);
    }
    if (change.removed !== undefined) {
      entry.added.delete(change.removed);
      entry.removed.add(change.removed);
    }
    // The masters keep no bitmap of a complete file.
    if (change.complete === false || entry.added.size + entry.removed.size > listedBlocksMax) {
      entry.whole = true;
      entry.added.clear();
      entry.removed.clear();
    }
  }

  /** The version was removed and may return with other blocks, so its next report is a full one. */
  noteGone(id: FileVersionId): void {
    this.#changes.set(id, { added: new Set(), removed: new Set(), whole: true });
  }

  /** At most `max` changes, the oldest first, as holdings for a report. */
  take(max: number): readonly Holding[] {
    const result: Holding[] = [];
    for (const [id, change] of this.#changes) {
      if (result.length >= max) break;
      this.#changes.delete(id);
      const now = this.#holding(id);
      if (now === undefined) {
        result.push({ id, blockCount: 0, complete: false, gone: true, originBytes: 0 });
      } else if (change.whole) {
        result.push(now);
      } else {
        const { bitmap: _bitmap, ...rest } = now;
        result.push({ ...rest, added: [...change.added], removed: [...change.removed] });
      }
    }
    return result;
  }
}
