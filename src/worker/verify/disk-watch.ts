/**
 * Notices cached files that have vanished or changed while no reader touches them. Each round checks the directories and
 * packs, the data files that the kernel has reported, and a bounded number of the others in turn, because reports can be
 * lost and do not cover writes through other links. So its cost does not grow with the cache. Files that are in use
 * are verified again before their verification expires, so that no reader waits for that.
 */

import { toHeadpondError } from "../../base/errors.ts";
import type { FileVersionId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { IoThreads } from "../../io/io-threads.ts";
import type { Logger } from "../../io/logger.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CacheDirectory } from "../cache/cache-directory.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import { checkAgain } from "./check-range.ts";

export type DiskWatchLimits = {
  readonly intervalMs: number;
  /** Unchanged data files that a round checks without a report from the kernel. */
  readonly filesPerRound: number;
  /** How long before their verification expires the blocks of a file in use are verified again. */
  readonly refreshAheadMs: number;
  /** A file counts as in use for this long after a read. */
  readonly inUseForMs: number;
};

export const diskWatchLimits: DiskWatchLimits = {
  intervalMs: 2000,
  filesPerRound: 250,
  refreshAheadMs: 6 * 3_600_000,
  inUseForMs: 3_600_000,
};

/** Files that are checked at once. */
const batchFiles = 16;
/** A packed file needs no system call, and counts as this much of a data file. */
const packedFileCost = 0.125;

export type DiskWatchDependencies = {
  readonly cache: Pick<BlockCache, "list" | "get" | "directories" | "limits">;
  readonly threads: IoThreads;
  readonly isExported: (id: FileVersionId) => boolean;
  /** A cache directory was emptied or removed, and has been set up again. */
  readonly onRestored: (directory: CacheDirectory) => Promise<void>;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits: DiskWatchLimits;
};

export class DiskWatch {
  readonly #deps: DiskWatchDependencies;
  readonly #closing = new AbortController();
  readonly #loop: Promise<void>;
  readonly #watches = new Map<CacheDirectory, (() => void) | undefined>();
  readonly #reported = new Set<CachedFile>();
  #turn: Iterator<CachedFile> | undefined;
  readonly #aging = new Set<CachedFile>();
  #refreshing: Promise<void> | undefined;

  constructor(dependencies: DiskWatchDependencies) {
    this.#deps = dependencies;
    for (const directory of dependencies.cache.directories) this.#watch(directory);
    this.#loop = this.#run(this.#closing.signal);
  }

  async close(): Promise<void> {
    this.#closing.abort(new Error("the worker is stopping"));
    await Promise.all([this.#loop, this.#refreshing]);
    for (const stop of this.#watches.values()) stop?.();
  }

  async #run(signal: AbortSignal): Promise<void> {
    const { cache, clock, limits, logger } = this.#deps;
    // Later checks compare with the attributes that this one finds.
    await this.#inspect([...cache.list()]);
    while (!signal.aborted) {
      try {
        await clock.sleep(limits.intervalMs, signal);
        for (const directory of cache.directories) await directory.whileUsable(this.#checkDirectory(directory));
        const reported = [...this.#reported];
        this.#reported.clear();
        await this.#inspect(reported);
        await this.#checkInTurn();
      } catch (error) {
        if (!signal.aborted) logger.warn("could not check the cache", { error: toHeadpondError(error).message });
      }
    }
  }

  #watch(directory: CacheDirectory): void {
    const { cache, logger } = this.#deps;
    this.#watches.get(directory)?.();
    if (directory.state === "failed") return;
    this.#watches.set(directory, undefined);
    try {
      const stop = directory.disk.watch?.(directory.versionsPath, (name) => {
        const file = cache.get(name.slice(0, name.indexOf(".")) as FileVersionId);
        if (file !== undefined) this.#reported.add(file);
      });
      this.#watches.set(directory, stop);
    } catch (error) {
      const remedy = "raise fs.inotify.max_user_instances and max_user_watches";
      logger.warn(`changes to a large cache are noticed late: ${remedy}`, { directory: directory.path, error });
    }
  }

  async #checkDirectory(directory: CacheDirectory): Promise<void> {
    const { cache, onRestored } = this.#deps;
    if (!directory.isUsable) return;
    if (!this.#watches.has(directory)) this.#watch(directory);
    const own = (): CachedFile[] => [...cache.list()].filter((file) => file.directory === directory);
    if (await directory.restoreLayout()) {
      this.#watch(directory);
      await this.#inspect(own());
      await onRestored(directory);
    }
    const packs = await directory.packs.inspect();
    for (const file of packs.size === 0 ? [] : own()) {
      const change = packs.get(file.dataPath);
      if (change === "vanished") file.noteLost(new Error("its pack has vanished"));
      else if (change !== undefined) file.noteTouched();
    }
  }

  /** Continues where the last round stopped. Changed files do not count, so that many changes are found in one round. */
  async #checkInTurn(): Promise<void> {
    const { cache, limits } = this.#deps;
    for (let left = limits.filesPerRound; left > 0 && !this.#closing.signal.aborted;) {
      const turn = (this.#turn ??= cache.list());
      const batch: CachedFile[] = [];
      while (this.#turn !== undefined && batch.length < Math.min(left, batchFiles)) {
        const next = turn.next();
        if (next.done === true) this.#turn = undefined;
        else if (next.value.hasDataFile) batch.push(next.value);
        else {
          left -= packedFileCost;
          if (this.#deps.isExported(next.value.id)) this.#refreshIfAging(next.value);
        }
      }
      const wasSuspect = batch.map(({ isSuspect }) => isSuspect);
      await this.#inspect(batch);
      for (const file of batch) this.#refreshIfAging(file);
      if (this.#turn === undefined) return;
      left -= batch.filter((file, i) => !file.isGone && file.isSuspect === wasSuspect[i]).length;
    }
  }

  /** Never rejects: a failing disk takes its directory out of service by itself. */
  async #inspect(files: readonly CachedFile[]): Promise<void> {
    const { cache } = this.#deps;
    const inspected = files.filter((file) => file.hasDataFile && file.directory.isUsable);
    for (let at = 0; at < inspected.length && !this.#closing.signal.aborted; at += batchFiles) {
      const batch = inspected.slice(at, at + batchFiles).filter((file) => cache.get(file.id) === file);
      await Promise.all(batch.map((file) => file.directory.whileUsable(file.inspect().catch(() => {}))));
    }
  }

  #refreshIfAging(file: CachedFile): void {
    const { clock, limits, isExported } = this.#deps;
    const isInUse = file.isOpen || clock.monotonicMs() - file.lastAccessMs < limits.inUseForMs || isExported(file.id);
    if (!isInUse || !file.hasVerifiedBefore(this.#agingMs())) return;
    this.#aging.add(file);
    this.#refreshing ??= this.#refresh().finally(() => (this.#refreshing = undefined));
  }

  /** One file at a time. A failure leaves the blocks to expire, and a damaged one is reported by the cache. */
  async #refresh(): Promise<void> {
    const { signal } = this.#closing;
    for (const file of this.#aging) {
      if (signal.aborted) return;
      await checkAgain(file, this.#agingMs(), this.#deps.threads, signal).catch(() => {});
      this.#aging.delete(file);
    }
  }

  /** Blocks that were last verified before this monotonic time expire soon. */
  #agingMs(): number {
    const { cache, clock, limits } = this.#deps;
    return clock.monotonicMs() - cache.limits.verifiedForMs + limits.refreshAheadMs;
  }
}
