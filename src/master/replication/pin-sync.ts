/**
 * Sends returning workers the pin state of their cached files, one worker at a time. Thousands may return at once with
 * the same models, so each file's state is cached briefly.
 */

import type { FileVersionId, InodeId, WorkerId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { WorkerOrders } from "../leader/worker-orders.ts";
import type { CachedContents } from "../models/cached-contents.ts";
import type { TreeFiles } from "../models/tree-files.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { BlockMap, MappedVersion } from "../workers/block-map.ts";

/** Cache lifetime: the maximum delay in noticing that a file has moved below a pinned directory. */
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
  /** Undefined if no file has this content any more. */
  readonly #pinned = new Map<FileVersionId, boolean | undefined>();
  #knownSinceMs = 0;
  /** Counts pin changes, so that a scan in progress does not overwrite newer orders with stale ones. */
  #changes = 0;
  #isSending = false;

  constructor(dependencies: PinSyncDependencies) {
    this.#deps = dependencies;
  }

  /** Called when a pin is added or removed. */
  noteChange(): void {
    this.#changes++;
    this.#pinned.clear();
  }

  /** Queues the worker. Resolves when the queue is empty, or at once if another call is already working through it. */
  async send(worker: WorkerId, signal: AbortSignal): Promise<void> {
    this.#waiting.add(worker);
    if (this.#isSending) return;
    this.#isSending = true;
    try {
      for (const next of this.#waiting) {
        signal.throwIfAborted();
        this.#waiting.delete(next);
        await this.#sendOne(next, signal);
      }
    } finally {
      this.#isSending = false;
    }
  }

  async #sendOne(worker: WorkerId, signal: AbortSignal): Promise<void> {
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
    // A policy may retain the file; that is not known yet.
    else if (isPinned === false && held?.isKnown === false) isPinned = undefined;
    this.#pinned.set(id, isPinned);
    return isPinned;
  }
}
