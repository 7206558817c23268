/**
 * Background scrubber: verifies cached blocks against their checksums, to find damage before a reader or peer does. It
 * has the lowest priority, is rate-limited, and pauses during other transfers. Files from before the start come first,
 * and each is scrubbed periodically. A damaged block is dropped, reported to the masters and fetched again.
 */

import { type HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { BlockIndex, FileVersionId } from "../../base/ids.ts";
import { loadPriority, type Priority } from "../../base/urgency.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Fetcher } from "../fetch/fetcher.ts";
import type { FillBuffers } from "../fill/buffers.ts";
import { isRight } from "./scrub.ts";

export type ScrubLimits = {
  readonly bytesPerSecond: number;
  /** Initial delay: a starting worker is busy. */
  readonly firstAfterMs: number;
  /** Interval between scrubs of one file. */
  readonly againAfterMs: number;
  /** Interval between checks whether a file is due or the worker is idle. */
  readonly checkMs: number;
};

export const scrubLimits: ScrubLimits = {
  bytesPerSecond: 32 * 1024 * 1024,
  firstAfterMs: 60_000,
  againAfterMs: 7 * 24 * 3_600_000,
  checkMs: 5000,
};

/** Lower than any load. */
export const scrubPriority: Priority = loadPriority(0) + 1;

export type BackgroundScrubDependencies = {
  readonly cache: Pick<BlockCache, "list" | "get">;
  readonly buffers: Pick<FillBuffers, "take" | "give">;
  readonly fetcher: Pick<Fetcher, "start" | "activeFills">;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits: ScrubLimits;
};

export class BackgroundScrub {
  readonly #deps: BackgroundScrubDependencies;
  readonly #closing = new AbortController();
  readonly #loop: Promise<void>;
  /** Monotonic times at which versions are due. */
  readonly #dueMs = new Map<FileVersionId, number>();
  /** Files due at the last scan, most overdue last. */
  #due: CachedFile[] = [];
  #bytes = 0;
  #rounds = 0;

  constructor(dependencies: BackgroundScrubDependencies) {
    this.#deps = dependencies;
    this.#loop = this.#run(this.#closing.signal);
  }

  /** Bytes that were read back. */
  get scrubbedBytes(): number {
    return this.#bytes;
  }

  /** How often the scrubber has caught up. */
  get roundCount(): number {
    return this.#rounds;
  }

  async close(): Promise<void> {
    this.#closing.abort(new Error("the worker is stopping"));
    await this.#loop;
  }

  async #run(signal: AbortSignal): Promise<void> {
    const { clock, limits, cache, logger } = this.#deps;
    // These files are from a previous run.
    for (const { id } of cache.list()) this.#dueMs.set(id, clock.monotonicMs());
    await clock.sleep(limits.firstAfterMs, signal).catch(() => {});
    while (!signal.aborted) {
      const file = this.#nextDue();
      try {
        if (file === undefined) {
          this.#rounds++;
          await clock.sleep(limits.checkMs, signal);
          continue;
        }
        this.#dueMs.set(file.id, clock.monotonicMs() + limits.againAfterMs);
        await this.#scrub(file, signal);
      } catch (error) {
        if (signal.aborted) return;
        const { code, message }: HeadpondError = toHeadpondError(error);
        logger.warn("a file could not be scrubbed: will retry later", { id: file?.id, code, error: message });
      }
    }
  }

  /** The most overdue file. One scan serves all files that are due. */
  #nextDue(): CachedFile | undefined {
    for (let next = this.#due.pop(); next !== undefined; next = this.#due.pop()) if (!next.isGone) return next;
    this.#due = this.#scan();
    return this.#due.pop();
  }

  /** Forgets removed versions and schedules new ones. */
  #scan(): CachedFile[] {
    const { cache, clock, limits } = this.#deps;
    const nowMs = clock.monotonicMs();
    for (const id of this.#dueMs.keys()) if (cache.get(id) === undefined) this.#dueMs.delete(id);
    const due: { readonly file: CachedFile; readonly dueMs: number }[] = [];
    for (const file of cache.list()) {
      const dueMs = this.#dueMs.get(file.id);
      if (dueMs === undefined) this.#dueMs.set(file.id, nowMs + limits.againAfterMs);
      else if (dueMs <= nowMs) due.push({ file, dueMs });
    }
    return due.sort((a, b) => b.dueMs - a.dueMs).map(({ file }) => file);
  }

  async #scrub(file: CachedFile, signal: AbortSignal): Promise<void> {
    const { buffers, clock, fetcher, limits, logger } = this.#deps;
    for (let block = 0 as BlockIndex; block < file.blockCount; block++) {
      if (!file.has(block)) continue;
      while (fetcher.activeFills > 0) await clock.sleep(limits.checkMs, signal);
      const length = file.blockLength(block);
      await clock.sleep((length / limits.bytesPerSecond) * 1000, signal);
      if (!file.has(block)) continue;
      await isRight(file, block, buffers, signal);
      this.#bytes += length;
      if (file.isGone) return;
      if (file.has(block)) continue;
      // If this fails, the next reader tries again. The damage is reported either way.
      await fetcher.start(file, block, { priority: scrubPriority }).stored.then(
        () => logger.info("a damaged block was fetched again", { id: file.id, path: file.descriptor.path, block }),
        (error: unknown) =>
          logger.warn("a damaged block could not be fetched again yet", { id: file.id, block, error }),
      );
    }
  }
}
