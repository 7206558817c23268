/**
 * Loads files that readers are reading in bulk. Nodes that start an engine at the same time then share the file by
 * claims, like a load, instead of asking each block's owner. Such a load is best effort: it ends soon after the last
 * read, and if it fails, readers fetch their own blocks and get their own errors.
 *
 * Until its reads cover most of a file, a reader may be a sparse one, such as a rank that needs a quarter of the experts.
 * No pattern in its first reads tells the two apart, so until then only the requested blocks are fetched. A stream's
 * earlier shards count as well. A file that is being loaded anyway moves to the front of the queue for any bulk of reads.
 */

import { BlockBitmap } from "../../base/blocks.ts";
import type { BlockIndex } from "../../base/ids.ts";
import { Slots } from "../../base/slots.ts";
import { MiB } from "../../base/units.ts";
import { aheadOfReaderPriority } from "../../base/urgency.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { ByteRange } from "../cache/read-demand.ts";
import type { Claims } from "./claims.ts";
import type { Scheduler } from "./scheduler.ts";

export type ReaderLoadsLimits = {
  /** A file is loaded when reads have asked for this much of it, and at least as much is missing. */
  readonly bulkBytes: number;
  /** Reads must also have asked for more than this fraction of its blocks, which bounds the bytes that are fetched in vain. */
  readonly bulkShare: number;
  /** How long the load continues after the last read, to bridge the gaps between range requests. */
  readonly lingerMs: number;
  /** Files loaded for readers at once. */
  readonly filesMax: number;
  /** Files that each mount may have loaded for readers, even if those of other mounts have reached `filesMax`. */
  readonly filesPerMount: number;
  /** Files for which requested blocks are counted at once. */
  readonly countedFilesMax: number;
};

export const readerLoadsLimits: ReaderLoadsLimits = {
  bulkBytes: 64 * MiB,
  bulkShare: 1 / 2,
  lingerMs: 1000,
  filesMax: 32,
  filesPerMount: 4,
  countedFilesMax: 1024,
};

export type ReaderLoadsDependencies = {
  readonly clock: Clock;
  readonly limits: ReaderLoadsLimits;
  readonly claims: Pick<Claims, "canShare">;
  readonly scheduler: Scheduler<CachedFile>;
  /** Reserves the rest of the file. False if there is no space for prefetching. */
  readonly reserve: (file: CachedFile) => Promise<boolean>;
};

export type BulkRead = {
  /** The scheduler fetches ahead of this read. Its own prefetch would cut the runs into single blocks. */
  isScheduled(): boolean;
  end(): void;
};

type Demand = { readers: number; readonly requested: BlockBitmap; linger?: Timer; load?: AbortController };

const unscheduled: BulkRead = { isScheduled: () => false, end: () => {} };
/** Beside the starts, and behind the block that a reader waits for. */
export const readersPosition = { priority: aheadOfReaderPriority, order: Number.MIN_SAFE_INTEGER, isForReaders: true };

export class ReaderLoads {
  readonly #deps: ReaderLoadsDependencies;
  readonly #demands = new Map<CachedFile, Demand>();
  readonly #loads = new Map<Demand, Promise<void>>();
  readonly #slots: Slots;
  #isClosed = false;

  constructor(dependencies: ReaderLoadsDependencies) {
    this.#deps = dependencies;
    const { filesMax: limit, filesPerMount: perStore } = dependencies.limits;
    this.#slots = new Slots({ name: "loads for readers", limit, reserve: { perStore } });
  }

  /** Call when a read begins. */
  begin(file: CachedFile, { position, length }: ByteRange): BulkRead {
    if (file.isFull || file.isPassThrough || this.#isClosed) return unscheduled;
    const { clock, limits, claims } = this.#deps;
    const { sizeBytes, blockSizeBytes } = file.descriptor;
    const isLarge = sizeBytes - file.heldBytes >= limits.bulkBytes && this.#demands.size < limits.countedFilesMax;
    if (!this.#demands.has(file) && !(isLarge && claims.canShare(file))) return unscheduled;
    const demand = this.#demands.get(file) ?? { readers: 0, requested: new BlockBitmap(file.blockCount) };
    this.#demands.set(file, demand);
    demand.linger?.clear();
    demand.readers++;
    const { requested } = demand;
    for (let block = Math.floor(position / blockSizeBytes); block * blockSizeBytes < position + length; block++) {
      requested.add(block as BlockIndex);
    }
    const isBulk =
      requested.count * blockSizeBytes >= limits.bulkBytes &&
      (requested.count > limits.bulkShare * file.blockCount || this.#deps.scheduler.has(file));
    if (isBulk && demand.load === undefined) this.#load(file, demand);
    return {
      isScheduled: () => length >= limits.bulkBytes && this.#loads.has(demand),
      end: () => {
        if (--demand.readers > 0 || this.#isClosed) return;
        demand.linger = clock.timer(limits.lingerMs, () => this.#end(file, demand));
      },
    };
  }

  /** Call during a read that extends a stream. */
  noteStream(file: CachedFile | undefined, streamedBytes: number): void {
    const demand = file && this.#demands.get(file);
    if (file === undefined || demand === undefined || demand.load !== undefined) return;
    if (streamedBytes > this.#deps.limits.bulkShare * file.descriptor.sizeBytes) this.#load(file, demand);
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    for (const [file, demand] of this.#demands) this.#end(file, demand);
    await Promise.all(this.#loads.values());
  }

  #load(file: CachedFile, demand: Demand): void {
    const release = this.#slots.tryTake({ store: file.descriptor.mountId });
    if (release === undefined) return;
    demand.load = new AbortController();
    file.protect();
    const { signal } = demand.load;
    const { reserve, scheduler } = this.#deps;
    const load = reserve(file)
      .then(async (hasSpace) => {
        if (hasSpace) await scheduler.fetch(file, { ...readersPosition, signal });
        // The next read tries again.
        else delete demand.load;
      })
      .catch(() => {})
      .finally(() => {
        file.unprotect();
        release();
        this.#loads.delete(demand);
      });
    this.#loads.set(demand, load);
  }

  #end(file: CachedFile, { linger, load }: Demand): void {
    linger?.clear();
    load?.abort();
    this.#demands.delete(file);
  }
}
