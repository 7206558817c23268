/** Remembers which workers last had a pinned replica that is now gone, as seen since this master started. */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { FileVersionId, WorkerId } from "../../base/ids.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { BlockMap } from "./block-map.ts";

type Dependencies = { readonly blockMap: Pick<BlockMap, "onChange">; readonly namespace: Pick<Namespace, "isUsed"> };

const versionsMax = 100_000;

export class LastHolders {
  readonly #holders: BoundedMap<FileVersionId, Set<WorkerId>>;

  constructor({ blockMap, namespace }: Dependencies) {
    this.#holders = new BoundedMap({ entriesMax: versionsMax, isObsolete: (id) => !namespace.isUsed(id) });
    blockMap.onChange(({ worker, version: { id }, after, wasPinned }) => {
      if (after.complete) this.#holders.get(id)?.delete(worker);
      else if (wasPinned) this.#note(id, worker);
    });
  }

  /** Empty if unknown. */
  of(id: FileVersionId): readonly WorkerId[] {
    return [...(this.#holders.get(id) ?? [])].sort();
  }

  #note(id: FileVersionId, worker: WorkerId): void {
    const holders = this.#holders.get(id) ?? new Set();
    this.#holders.set(id, holders.add(worker));
  }
}
