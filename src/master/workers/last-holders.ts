/**
 * Who had files last that nobody has now: of those that workers do not let go of by themselves. As this master has seen it since it started.
 */

import type { FileVersionId, WorkerId } from "../../base/ids.ts";
import type { BlockMap } from "./block-map.ts";

/** Versions that are remembered; the oldest are forgotten. */
const versionsMax = 100_000;

export class LastHolders {
  readonly #holders = new Map<FileVersionId, Set<WorkerId>>();

  constructor({ blockMap }: { readonly blockMap: Pick<BlockMap, "onChange"> }) {
    blockMap.onChange(({ worker, version: { id }, after, wasPinned }) => {
      if (after.complete) this.#holders.get(id)?.delete(worker);
      else if (wasPinned) this.#note(id, worker);
    });
  }

  /** Empty: it is not known. */
  of(id: FileVersionId): readonly WorkerId[] {
    return [...(this.#holders.get(id) ?? [])].sort();
  }

  #note(id: FileVersionId, worker: WorkerId): void {
    const holders = this.#holders.get(id) ?? new Set();
    this.#holders.delete(id);
    this.#holders.set(id, holders.add(worker));
    const [oldest] = this.#holders.keys();
    if (this.#holders.size > versionsMax && oldest !== undefined) this.#holders.delete(oldest);
  }
}
