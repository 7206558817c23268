/**
 * Stays ahead of readers that stream a model: it fetches a window beyond what they have asked for, across range requests
 * and into the next shard. A stream is the gapless part of a file that reads have reached, counted from its start, so
 * parallel ranges may arrive in any order, and a sparse reader's first gap ends it. The window is no larger than the
 * stream, which bounds the bytes that are fetched in vain. It advances in runs, as a load does, because a request for each
 * block would saturate the main thread. All of it is best effort: reads fetch what they miss.
 */

import { BlockBitmap, blockCount } from "../../base/blocks.ts";
import { BoundedMap } from "../../base/bounded-map.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, FileVersionId } from "../../base/ids.ts";
import { isWeightsName } from "../../base/models/model-files.ts";
import type { Path } from "../../base/path.ts";
import { MiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { CachedFile } from "../cache/cached-file.ts";

export type StreamLimits = {
  /** A stream has this many bytes, and either this many requests or one that reaches the end of its file. */
  readonly bytesMin: number;
  readonly requestsMin: number;
  /** The largest window. */
  readonly aheadBytesMax: number;
  /** The window is also at most what the stream reads in this time, so that it does not crowd a slow link. */
  readonly aheadMs: number;
  /** A window is cut into about this many runs, to keep as many connections busy. */
  readonly runsAtOnce: number;
  /** Files whose streams are remembered, and for how long after their last read. */
  readonly filesMax: number;
  readonly rememberedMs: number;
};

export const streamLimits: StreamLimits = {
  bytesMin: 64 * MiB,
  requestsMin: 4,
  aheadBytesMax: 512 * MiB,
  aheadMs: 2000,
  runsAtOnce: 16,
  filesMax: 1024,
  rememberedMs: 60_000,
};

export type DescribePath = (path: Path, signal: AbortSignal) => Promise<FileDescriptor>;

type Dependencies = {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits: StreamLimits;
  /** Starts to fetch the missing blocks of each run, if the cache has space for them. */
  readonly fetch: (file: FileDescriptor, runs: readonly (readonly BlockIndex[])[]) => Promise<void>;
  /** A stream of this many bytes, including its earlier shards, has advanced well into the file. */
  readonly onStream: (file: FileDescriptor, streamedBytes: number) => void;
};

/** The progress of a stream over all its shards. `recentBytes` decays with the time constant `aheadMs`. */
type Progress = { bytes: number; recentBytes: number; atMs: number };

type Shard = {
  readonly descriptor: FileDescriptor;
  readonly reached: BlockBitmap;
  progress: Progress;
  /** Requests that have extended the stream, or wait behind a gap. */
  requests: number;
  /** The first block that no read has reached, and the first that was not prefetched. */
  position: number;
  prefetched: number;
  next?: Promise<Shard | undefined>;
};

export class StreamPrefetcher {
  /** Until this is set, the window ends with its file. */
  describe: DescribePath | undefined;
  readonly #deps: Dependencies;
  readonly #shards: BoundedMap<FileVersionId, Shard>;
  readonly #closing = new AbortController();

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    const { clock, limits } = dependencies;
    const expiry = { afterMs: limits.rememberedMs, nowMs: () => clock.monotonicMs() };
    this.#shards = new BoundedMap({ entriesMax: limits.filesMax, expiry });
  }

  /**
   * Call when a read of the blocks from `first` to before `end` begins, with the descriptor that its client opened. The
   * read then reports the end of the blocks that it fetches itself.
   */
  begin(
    file: Pick<CachedFile, "isFull" | "isPassThrough">,
    descriptor: FileDescriptor,
    first: number,
    end: number,
  ): { reach(end: number): void } | undefined {
    const { bytesMin, requestsMin } = this.#deps.limits;
    if (file.isPassThrough || descriptor.sizeBytes < bytesMin) return undefined;
    if (file.isFull && !this.#shards.has(descriptor.id)) return undefined;
    const shard = this.#shardOf(descriptor);
    if (!shard.reached.has((end - 1) as BlockIndex)) shard.requests++;
    let block = first as BlockIndex;
    return {
      reach: (reachedEnd) => {
        for (; block < reachedEnd; block++) shard.reached.add(block);
        if (!this.#advance(shard) || shard.progress.bytes < bytesMin) return;
        if (shard.requests < requestsMin && end < shard.reached.length) return;
        if (shard.position * descriptor.blockSizeBytes >= bytesMin)
          this.#deps.onStream(descriptor, shard.progress.bytes);
        this.#prefetch(shard).catch((error: unknown) => {
          this.#deps.logger.debug("could not prefetch for a reader", { path: descriptor.path, error });
        });
      },
    };
  }

  close(): void {
    this.#closing.abort();
  }

  /** Call when the file has left the cache. */
  forget(id: FileVersionId): void {
    this.#shards.delete(id);
  }

  #shardOf(descriptor: FileDescriptor): Shard {
    const shard = this.#shards.get(descriptor.id) ?? {
      descriptor,
      reached: new BlockBitmap(blockCount(descriptor.sizeBytes, descriptor.blockSizeBytes)),
      progress: { bytes: 0, recentBytes: 0, atMs: this.#deps.clock.monotonicMs() },
      requests: 0,
      position: 0,
      prefetched: 0,
    };
    this.#shards.set(descriptor.id, shard);
    return shard;
  }

  /** Whether the stream has grown. */
  #advance(shard: Shard): boolean {
    const { clock, limits } = this.#deps;
    const { position: before, progress, reached, descriptor } = shard;
    while (shard.position < reached.length && reached.has(shard.position as BlockIndex)) shard.position++;
    if (shard.position === before) return false;
    const bytes = (shard.position - before) * descriptor.blockSizeBytes;
    const nowMs = clock.monotonicMs();
    progress.bytes += bytes;
    progress.recentBytes = progress.recentBytes * Math.exp((progress.atMs - nowMs) / limits.aheadMs) + bytes;
    progress.atMs = nowMs;
    return true;
  }

  async #prefetch(shard: Shard): Promise<void> {
    const { aheadBytesMax, runsAtOnce } = this.#deps.limits;
    const { progress, descriptor, position, reached } = shard;
    const aheadBlocks = Math.floor(Math.min(aheadBytesMax, progress.recentBytes) / descriptor.blockSizeBytes);
    const runBlocks = Math.max(1, Math.round(aheadBlocks / runsAtOnce));
    const end = position + aheadBlocks;
    await this.#fetchUpTo(shard, end, runBlocks);
    if (end <= reached.length) return;
    const next = await (shard.next ??= this.#findNext(shard));
    if (next !== undefined) await this.#fetchUpTo(next, end - reached.length, runBlocks);
  }

  /** Fetches whole runs, except at the end of the file. */
  async #fetchUpTo(shard: Shard, end: number, runBlocks: number): Promise<void> {
    const runs: BlockIndex[][] = [];
    for (let first = Math.max(shard.position, shard.prefetched); first < shard.reached.length; first += runBlocks) {
      const length = Math.min(runBlocks, shard.reached.length - first);
      if (first + length > end) break;
      runs.push(Array.from({ length }, (_, i) => (first + i) as BlockIndex));
      shard.prefetched = first + length;
    }
    if (runs.length > 0 && !this.#closing.signal.aborted) await this.#deps.fetch(shard.descriptor, runs);
  }

  async #findNext({ descriptor, progress }: Shard): Promise<Shard | undefined> {
    const path = nextShardPath(descriptor.path);
    if (path === undefined || this.describe === undefined) return undefined;
    const next = this.#shardOf(await this.describe(path, this.#closing.signal));
    next.progress = progress;
    return next;
  }
}

/** `model-00002-of-00004.safetensors` follows `model-00001-of-00004.safetensors`. */
function nextShardPath(path: Path): Path | undefined {
  const match = /(?<!\d)(\d+)(-of-(\d+)[^/]*)$/.exec(path);
  const [, number = "", rest = "", count = ""] = match ?? [];
  if (match === null || !isWeightsName(path) || Number(number) >= Number(count)) return undefined;
  return `${path.slice(0, match.index)}${String(Number(number) + 1).padStart(number.length, "0")}${rest}` as Path;
}
