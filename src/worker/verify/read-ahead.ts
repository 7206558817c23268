/**
 * Reads loaded files into the page cache, in the order in which they finish. Loads write with direct I/O, so an engine
 * would otherwise read the whole model from disk after the load. Only blocks that do not count as verified
 * are hashed. It uses only spare memory: if a model does not fit, its first shards are the ones that stay.
 */

import { toHeadpondError } from "../../base/errors.ts";
import type { BlockIndex } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import { cacheBlocks } from "../../io/hash/scan-blocks.ts";
import type { IoThreads } from "../../io/io-threads.ts";
import type { Logger } from "../../io/logger.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import { checkRange, rangeBlocksMax } from "./check-range.ts";

export type ReadAheadLimits = {
  /** Files that wait to be read ahead or recently were. Further ones are skipped. */
  readonly filesMax: number;
  /** Ranges that are read at once, if there are that many I/O threads. */
  readonly readsMax: number;
  /** How long a file that was read ahead is not displaced by later ones. */
  readonly protectedMs: number;
};

export const readAheadLimits: ReadAheadLimits = {
  filesMax: 10_000,
  readsMax: 4,
  protectedMs: 600_000,
};

export type ReadAheadDependencies = {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly threads: IoThreads;
  readonly limits: ReadAheadLimits;
  /** Free memory and inactive page cache, less a reserve. Undefined turns reading ahead off. */
  readonly spareMemoryBytes: (() => number) | undefined;
  readonly onBytes: (bytes: number, result: "read" | "skipped") => void;
};

type Entry = { readonly file: CachedFile; nextBlock: BlockIndex; readBytes: number; atMs: number };

export class ReadAhead {
  readonly #deps: ReadAheadDependencies;
  /** Waiting and recently read files. */
  readonly #entries = new Map<CachedFile, Entry>();
  readonly #queue: Entry[] = [];
  readonly #readers = new Set<Promise<void>>();
  #closed = false;

  constructor(dependencies: ReadAheadDependencies) {
    this.#deps = dependencies;
  }

  /** Call when a load has finished the file. */
  add(file: CachedFile | undefined): void {
    const { clock, limits, threads, spareMemoryBytes, onBytes } = this.#deps;
    // Small files are written through the page cache.
    if (this.#closed || spareMemoryBytes === undefined || file?.hasDataFile !== true || file.isSmall) return;
    this.#expire();
    if (this.#entries.has(file)) return;
    if (this.#entries.size >= limits.filesMax) return onBytes(file.descriptor.sizeBytes, "skipped");
    const entry = { file, nextBlock: 0 as BlockIndex, readBytes: 0, atMs: clock.monotonicMs() };
    this.#entries.set(file, entry);
    this.#queue.push(entry);
    while (this.#queue.length > 0 && this.#readers.size < Math.min(limits.readsMax, Math.max(1, threads.countMax))) {
      this.#startReader();
    }
  }

  /** Whether all of the file could be read ahead now. */
  hasMemoryFor(file: CachedFile): boolean {
    return file.descriptor.sizeBytes <= this.#availableBytes();
  }

  async close(): Promise<void> {
    this.#closed = true;
    this.#queue.length = 0;
    await Promise.all(this.#readers);
  }

  #startReader(): void {
    const [entry] = this.#queue;
    if (entry === undefined) return;
    const reader: Promise<void> = this.#readRange(entry).finally(() => {
      this.#readers.delete(reader);
      this.#startReader();
    });
    this.#readers.add(reader);
  }

  /** Takes the next range of the first waiting file, and reads it if memory allows. Never rejects. */
  async #readRange(entry: Entry): Promise<void> {
    const { clock, logger, threads, onBytes } = this.#deps;
    const { file, nextBlock: first } = entry;
    const { blockSizeBytes, sizeBytes, path } = file.descriptor;
    const end = Math.min(file.blockCount, first + rangeBlocksMax);
    const bytes = Math.min(end * blockSizeBytes, sizeBytes) - first * blockSizeBytes;
    const isUsable = file.isComplete && !file.isGone;
    if (!isUsable || bytes > this.#availableBytes()) {
      this.#queue.shift();
      if (entry.readBytes === 0) this.#entries.delete(file);
      if (isUsable) onBytes(sizeBytes - first * blockSizeBytes, "skipped");
      return;
    }
    entry.nextBlock = end as BlockIndex;
    entry.readBytes += bytes;
    entry.atMs = clock.monotonicMs();
    if (end === file.blockCount) this.#queue.shift();
    try {
      const range = { position: first * blockSizeBytes, lengthBytes: bytes };
      const readBytes = await file.withDescriptor(range, (descriptor) =>
        threads.run(cacheBlocks, { descriptor, ...range, blockBytes: blockSizeBytes }),
      );
      if (readBytes !== undefined) onBytes(readBytes, "read");
      else if (typeof (await checkRange(file, first, end, threads)) !== "string") onBytes(bytes, "read");
    } catch (error) {
      logger.debug("a file could not be read ahead", { path, error: toHeadpondError(error).message });
    }
  }

  /** Pages that were read ahead are inactive, so the system counts them as spare until an engine uses them. */
  #availableBytes(): number {
    let bytes = this.#deps.spareMemoryBytes?.() ?? 0;
    for (const { file, readBytes } of this.#entries.values()) if (!file.isGone) bytes -= readBytes;
    return bytes;
  }

  #expire(): void {
    const { clock, limits } = this.#deps;
    const oldestMs = clock.monotonicMs() - limits.protectedMs;
    for (const [file, entry] of this.#entries) {
      if (entry === this.#queue[0]) return;
      if (file.isGone || entry.atMs < oldestMs) this.#entries.delete(file);
    }
  }
}
