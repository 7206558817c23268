/**
 * Tells workers that were away which of the files that they hold are pinned, one worker after the other. Thousands come back at the same moment
 * and hold the same models: what is found out of a file for one of them counts for the others too, for a short while.
 */

import type { FileVersionId, InodeId, WorkerId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { WorkerOrders } from "../leader/worker-orders.ts";
import type { CachedContents } from "../models/cached-contents.ts";
import type { TreeFiles } from "../models/tree-files.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { BlockMap, MappedVersion } from "../workers/block-map.ts";

/** A file that moves below a pinned directory is pinned from then on: so late at most is it noticed. */
const knownForMs = 1000;
const knownMax = 1_000_000;

export type PinSyncDependencies = {
  readonly blockMap: Pick<BlockMap, "heldBy">;
  readonly files: Pick<TreeFiles, "current">;
  readonly slices: Pick<TimeSlices, "forEach">;
  readonly orders: Pick<WorkerOrders, "pin">;
  readonly held?: Pick<CachedContents, "has" | "isKnown">;
  readonly clock: Clock;
};

export class PinSync {
  readonly #deps: PinSyncDependencies;
  readonly #waiting = new Set<WorkerId>();
  /** Undefined: no file has this content now. */
  readonly #pinned = new Map<FileVersionId, boolean | undefined>();
  #knownSinceMs = 0;
  /** Pins that were changed meanwhile: their holders were told, and must not be told otherwise. */
  #changes = 0;
  #isTelling = false;

  constructor(dependencies: PinSyncDependencies) {
    this.#deps = dependencies;
  }

  /** Somebody has pinned something, or taken a pin away. */
  noteChange(): void {
    this.#changes++;
    this.#pinned.clear();
  }

  /** Resolves when no worker waits any more; at once when others are being told: this one comes after them. */
  async tell(worker: WorkerId, signal: AbortSignal): Promise<void> {
    this.#waiting.add(worker);
    if (this.#isTelling) return;
    this.#isTelling = true;
    try {
      for (const next of this.#waiting) {
        signal.throwIfAborted();
        this.#waiting.delete(next);
        await this.#tellOne(next, signal);
      }
    } finally {
      this.#isTelling = false;
    }
  }

  async #tellOne(worker: WorkerId, signal: AbortSignal): Promise<void> {
    const { blockMap, slices, orders } = this.#deps;
    for (;;) {
      const changes = this.#changes;
      const pinned: FileVersionId[] = [];
      const free: FileVersionId[] = [];
      await slices.forEach(
        blockMap.heldBy(worker),
        (version) => {
          const isPinned = this.#isPinned(version);
          if (isPinned !== undefined) (isPinned ? pinned : free).push(version.id);
        },
        signal,
      );
      if (changes !== this.#changes) continue;
      if (pinned.length > 0) orders.pin(new Map([[worker, pinned]]), true);
      if (free.length > 0) orders.pin(new Map([[worker, free]]), false);
      return;
    }
  }

  #isPinned({ id, inodeId, contentVersion }: MappedVersion): boolean | undefined {
    const nowMs = this.#deps.clock.monotonicMs();
    if (nowMs - this.#knownSinceMs > knownForMs || this.#pinned.size >= knownMax) {
      this.#pinned.clear();
      this.#knownSinceMs = nowMs;
    }
    if (this.#pinned.has(id)) return this.#pinned.get(id);
    const { files, held } = this.#deps;
    let isPinned = files.current(inodeId as InodeId, contentVersion)?.pinned;
    if (held?.has(id) === true) isPinned = true;
    // It may be held for all that is known yet.
    else if (isPinned === false && held?.isKnown === false) isPinned = undefined;
    this.#pinned.set(id, isPinned);
    return isPinned;
  }
}
