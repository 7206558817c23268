/**
 * Decides whether bytes of a cached file may be served. Every read path asks here and has no rule of its own: streams
 * (gateways, SDK), files that the FUSE server holds, and programs that read a data file by themselves.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { BlockIndex } from "../../base/ids.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { IoThreads } from "../../io/io-threads.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Fetcher } from "../fetch/fetcher.ts";
import { loadPriority } from "../slots.ts";
import { checkRange, rangeBlocksMax } from "./check-range.ts";
import type { FileDigests } from "./file-digest.ts";

/** Passes over a file after which `verifyWhole` gives up, because the file keeps changing. */
const passesMax = 5;
/** Missing blocks that `verifyWhole` fetches at once. */
const repairsAtOnce = 8;

export type ReadGuardDependencies = {
  readonly digests: FileDigests;
  readonly fetcher: Pick<Fetcher, "start">;
  readonly threads: IoThreads;
};

export class ReadGuard {
  readonly #deps: ReadGuardDependencies;

  constructor(dependencies: ReadGuardDependencies) {
    this.#deps = dependencies;
  }

  /** Whether the file is complete and has matched its digest. READY depends on this. */
  isReady(file: CachedFile): boolean {
    return file.isComplete && !file.isGone && !this.#deps.digests.isPending(file);
  }

  /** Whether the file may be handed to a program that reads it by itself: `files/`, volumes, FUSE passthrough. */
  mayExpose(file: CachedFile): boolean {
    if (!this.isReady(file)) return false;
    for (let block = 0 as BlockIndex; block < file.blockCount; block++) if (!file.isChecked(block)) return false;
    return true;
  }

  /**
   * Verifies the blocks that are not checked, fetches missing and damaged ones, and waits for the digest. Resolves when
   * `mayExpose` holds. Throws `corrupt`, `unavailable`, or what a fetch threw.
   */
  async verifyWhole(file: CachedFile, signal?: AbortSignal): Promise<void> {
    file.protect();
    try {
      await file.inspect();
      for (let pass = 0; !this.mayExpose(file); pass++) {
        if (file.isGone) throw file.goneError();
        if (pass === passesMax) {
          const message = `${file.descriptor.path}: ${file.dataPath} keeps changing while it is verified: check the disk, and stop programs that write to it`;
          throw new HeadpondError("unavailable", message);
        }
        if (file.isComplete) await this.#checkBlocks(file, signal);
        await this.#fetchMissing(file, signal);
        await file.flush();
        await this.#deps.digests.verify(file, signal);
      }
    } finally {
      file.unprotect();
    }
  }

  /** Drops the blocks that are damaged. */
  async #checkBlocks(file: CachedFile, signal: AbortSignal | undefined): Promise<void> {
    const isDue = (block: number): boolean => file.has(block as BlockIndex) && !file.isChecked(block as BlockIndex);
    for (let first = 0 as BlockIndex; first < file.blockCount; first++) {
      if (!isDue(first)) continue;
      signal?.throwIfAborted();
      let end = first + 1;
      while (end < Math.min(file.blockCount, first + rangeBlocksMax) && isDue(end)) end++;
      const result = await checkRange(file, first, end, this.#deps.threads);
      if (typeof result !== "string") first = (end - 1) as BlockIndex;
      else if (isDue(first)) await this.#fill(file, first, signal);
    }
  }

  async #fetchMissing(file: CachedFile, signal: AbortSignal | undefined): Promise<void> {
    let next = 0;
    const fetchNext = async (): Promise<void> => {
      while (next < file.blockCount) {
        const block = next++ as BlockIndex;
        if (!file.has(block)) await this.#fill(file, block, signal);
      }
    };
    await Promise.all(Array.from({ length: repairsAtOnce }, fetchNext));
  }

  /** A fill verifies a present block, and fetches a missing or damaged one. */
  #fill(file: CachedFile, block: BlockIndex, signal: AbortSignal | undefined): Promise<void> {
    signal?.throwIfAborted();
    return untilAborted(this.#deps.fetcher.start(file, block, { priority: loadPriority(9) }).stored, signal);
  }
}
