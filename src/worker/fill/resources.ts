/**
 * The resources of one fill: a slot for its kind of source, and a buffer. Both are taken when bytes are about to arrive
 * and held across attempts, so that a retry can resume. Ends with `store`, `adopt`, `keep` or `giveUp`.
 */

import type { BlockIndex } from "../../base/ids.ts";
import { type Release, type SlotRequest, Slots } from "../../base/slots.ts";
import { type Priority, readerPriority } from "../../base/urgency.ts";
import type { CrcAlgorithm } from "../../io/hash/crc-combine.ts";
import type { IoThreads } from "../../io/io-threads.ts";
import type { CacheDirectory } from "../cache/cache-directory.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { TrafficShaper } from "../traffic-shaper.ts";
import { type FillBuffers, smallCountMax } from "./buffers.ts";
import type { Fill } from "./fill.ts";

export type FillLimits = {
  /** Maximum concurrent runs per under store. */
  readonly originReadsMax: number;
  /** How many of them have permanent buffers; further reads use free or temporary ones. */
  readonly originReadsKept: number;
  /** Concurrent runs from peers; as many again for blocks that this worker fetches for its region. */
  readonly peerReadsMax: number;
  /** How many of them have permanent buffers. */
  readonly peerReadsKept: number;
  /** Blocks read back from one drive at once, to compare them with their checksums. */
  readonly diskReadsMax: number;
  /** How many of them have permanent buffers. */
  readonly diskReadsKept: number;
  /** Blocks that the main thread gives one drive at once. Each run also writes from its ring. */
  readonly diskWritesMax: number;
  /** Peer reads and buffers that each mount, and the readers of each mount, may have when all are in use. */
  readonly reservedPerMount: number;
  /** Buffers for that, in total. They take memory only while they are used. */
  readonly reservedBuffers: number;
  /** Buffers in the ring of a load's run. It gets one if more than a third of the permanent buffers are in use. */
  readonly ringBlocks: number;
  /** How long a run may wait for late followers at its start, before they must read from the file. */
  readonly holdMs: number;
  /** Further waiting per millisecond of receiving from a peer. Small, so that a slow worker lags and is noticed. */
  readonly holdShare: number;
  /** The same for the origin, which may be much faster than any ring. Outrunning the ring only causes disk reads. */
  readonly originHoldShare: number;
};

/** Collects the CRCs that I/O threads compute as blocks arrive. */
export type BlockCrcs = {
  crcFor(file: CachedFile): CrcAlgorithm | undefined;
  /** `crc` is hexadecimal, and `checksum` is the block's xxh64. */
  onCrc(file: CachedFile, block: BlockIndex, crc: string, checksum: Uint8Array): void;
};

export type FillDependencies = {
  readonly buffers: FillBuffers;
  readonly limits: FillLimits;
  readonly crcs: BlockCrcs;
  readonly threads: IoThreads;
  readonly shaper: TrafficShaper;
};

/** Reads that have permanent buffers. */
export function readsKept(limits: FillLimits): number {
  return ownReadsKept(limits) + Math.min(limits.peerReadsMax, limits.peerReadsKept);
}

/** The reserved reads that do not come from peers. */
function ownReadsKept({ originReadsMax, originReadsKept, diskReadsMax, diskReadsKept }: FillLimits): number {
  return Math.min(originReadsMax, originReadsKept) + Math.min(diskReadsMax, diskReadsKept);
}

/** Reserved for peer reads, even while there are none. */
const peerBuffersMin = 2;

/** The capacity that all fills share. Slots for origin reads are per under store (`origin/share.ts`). */
export class FillCapacity {
  readonly buffers: FillBuffers;
  /** Ends everything. */
  readonly signal: AbortSignal;
  readonly peerReads: Slots;
  /**
   * Slots for blocks that this worker fetches for its region. Waiting for another worker's block holds a `peerReads`
   * slot, so with shared slots two workers could deadlock on each other's blocks.
   */
  readonly ownReads: Slots;
  /** One for each buffer that a fill holds, so that reads from a hanging store cannot hold them all. */
  readonly bufferSlots: Slots;
  readonly smallBufferSlots: Slots;
  readonly limits: FillLimits;
  readonly digests: BlockCrcs;
  readonly threads: IoThreads;
  readonly shaper: TrafficShaper;
  /** Without the reserve. */
  readonly #buffersMax: number;
  /** By cache directory, so that a slow or hung drive holds only its own. */
  readonly #drives = new Map<CacheDirectory, { readonly reads: Slots; readonly writes: Slots }>();
  #writesBeside = 0;

  constructor({ buffers, limits, crcs, threads, shaper }: FillDependencies, signal: AbortSignal) {
    this.digests = crcs;
    this.threads = threads;
    this.shaper = shaper;
    this.buffers = buffers;
    this.signal = signal;
    this.limits = limits;
    const { reservedPerMount } = limits;
    const forStarts = Math.max(limits.originReadsMax, limits.peerReadsMax);
    const reserve = { perStore: reservedPerMount, forReaders: reservedPerMount, forStarts };
    const bufferReserve = { ...reserve, total: limits.reservedBuffers };
    this.#buffersMax = buffers.surgeCountMax - limits.reservedBuffers;
    this.bufferSlots = new Slots({ name: "buffers", limit: this.#buffersMax, reserve: bufferReserve });
    const smallMax = smallCountMax - limits.reservedBuffers;
    this.smallBufferSlots = new Slots({ name: "buffers for small files", limit: smallMax, reserve: bufferReserve });
    this.peerReads = new Slots({ name: "peer reads", limit: limits.peerReadsMax, reserve });
    this.ownReads = new Slots({ name: "own blocks from peers", limit: limits.peerReadsMax, reserve });
  }

  get hasQueuedWrites(): boolean {
    return [...this.#drives.values()].some(({ writes }) => writes.waiterCount > 0);
  }

  driveOf({ directory }: CachedFile): { readonly reads: Slots; readonly writes: Slots } {
    return this.#drives.getOrInsertComputed(directory, () => ({
      reads: new Slots({ name: "disk reads", limit: this.limits.diskReadsMax }),
      writes: new Slots({ name: "disk writes", limit: this.limits.diskWritesMax }),
    }));
  }

  /**
   * Whether a verified block may release its read slot while it is written. Allowed while there are spare buffers, and
   * beyond that for readers, so that the disk does not limit them. Other blocks keep their slots, so that a hanging
   * disk cannot take all memory. If true, `endWriteBeside` must follow.
   */
  beginWriteBeside({ priority }: Fill): boolean {
    const reads = ownReadsKept(this.limits);
    const needed = reads + Math.max(peerBuffersMin, this.peerReads.takenCount + this.ownReads.takenCount);
    const countMax = priority === readerPriority ? this.#buffersMax : this.buffers.countMax;
    if (this.#writesBeside >= countMax - needed) return false;
    this.#writesBeside++;
    return true;
  }

  /** Call when a reader or a start has begun to wait for a fill of a less urgent load. */
  admitWaiters(): void {
    for (const slots of [this.peerReads, this.ownReads, this.bufferSlots, this.smallBufferSlots]) slots.admitWaiters();
  }

  endWriteBeside(): void {
    this.#writesBeside--;
  }
}

export class FillResources {
  readonly fill: Fill;
  readonly capacity: FillCapacity;
  readonly #slots = new Map<Slots, Release>();
  #buffer: Buffer | undefined;
  /** Held together with the buffer. */
  #releaseBufferSlot: Release | undefined;

  constructor(fill: Fill, capacity: FillCapacity) {
    this.fill = fill;
    this.capacity = capacity;
  }

  /** Other fills wait for a slot or a buffer that this one holds. */
  get isBlockingOthers(): boolean {
    for (const slots of this.#slots.keys()) if (slots.waiterCount > 0) return true;
    return this.#buffer !== undefined && this.capacity.bufferSlots.waiterCount > 0;
  }

  /** Waits for a slot of this kind, unless it has one. */
  async takeSlot(slots: Slots, priority = (): Priority => this.fill.priority): Promise<void> {
    if (this.#slots.has(slots)) return;
    this.#slots.set(slots, await slots.take(this.#request(priority)));
  }

  /** Waits for a buffer, unless it has one. */
  async takeBuffer(priority = (): Priority => this.fill.priority): Promise<Buffer> {
    if (this.#buffer === undefined) {
      const { buffers, bufferSlots, smallBufferSlots, signal } = this.capacity;
      const { isSmall } = this.fill.file;
      this.#releaseBufferSlot ??= await (isSmall ? smallBufferSlots : bufferSlots).take(this.#request(priority));
      this.#buffer = await buffers.take(signal, isSmall);
      this.fill.begin(this.#buffer);
    }
    return this.#buffer;
  }

  /** A buffer for a further slot of a ring, if one can be spared. */
  tryTakeBuffer(isForReader: boolean): Buffer | undefined {
    const { buffers, bufferSlots } = this.capacity;
    this.#releaseBufferSlot = bufferSlots.tryTake(this.#request(() => this.fill.priority));
    this.#buffer = this.#releaseBufferSlot && buffers.tryTake(isForReader ? 1 : 1 / 3);
    if (this.#buffer === undefined) this.#dropBuffer();
    else this.fill.begin(this.#buffer);
    return this.#buffer;
  }

  /** Continues alone after a run has ended early: takes the buffer that has this block's bytes, and the run's slot. */
  takeOver(bufferOwner: FillResources, slotOwner: FillResources, filledBytes: number): void {
    const buffer = bufferOwner.#buffer as Buffer;
    const slots = [...slotOwner.#slots];
    const releaseBufferSlot = bufferOwner.#releaseBufferSlot;
    bufferOwner.#buffer = undefined;
    bufferOwner.#releaseBufferSlot = undefined;
    slotOwner.#slots.clear();
    void bufferOwner.fill.detach();
    for (const [kind, give] of slots) this.#slots.set(kind, give);
    this.#buffer = buffer;
    this.#releaseBufferSlot = releaseBufferSlot;
    this.fill.begin(buffer, filledBytes);
  }

  /** The block has passed through a ring into the file. */
  async adopt(checksum: Uint8Array): Promise<void> {
    const { fill } = this;
    fill.setVerified(checksum);
    void fill.detach();
    fill.file.adopt(fill.block, checksum);
    fill.setStored();
  }

  /** Releases the verified block to readers. Resolves when it is present in the cache. */
  async store(checksum: Uint8Array): Promise<void> {
    const { fill } = this;
    const diskWrites = this.capacity.driveOf(fill.file).writes;
    const buffer = this.#buffer as Buffer;
    fill.setVerified(checksum);
    if (fill.file.isSmall) {
      // Many of them are written together, and they take next to no memory.
      this.giveSlots();
      await fill.file.commit(fill.block, buffer, checksum);
      this.#keepWarm(buffer);
      return;
    }
    const isBeside = this.capacity.beginWriteBeside(fill);
    if (isBeside) this.giveSlots();
    try {
      // Finish the write even if the worker is stopping.
      await diskWrites.run({ priority: () => fill.priority, team: fill.team }, () =>
        fill.file.commit(fill.block, buffer, checksum),
      );
      this.#keepWarm(buffer);
    } finally {
      if (isBeside) this.capacity.endWriteBeside();
      this.giveSlots();
    }
  }

  /** The block was read from disk, complete and verified. */
  keep(checksum: Uint8Array): void {
    this.fill.setFilled(checksum);
    this.fill.setVerified(checksum);
    this.#keepWarm(this.#buffer as Buffer);
    this.giveSlots();
  }

  /** Releases the remaining resources. */
  giveUp(): void {
    const buffer = this.#buffer;
    this.#dropBuffer();
    if (buffer !== undefined) this.capacity.buffers.give(buffer, this.fill.detach());
    this.giveSlots();
  }

  #keepWarm(buffer: Buffer): void {
    this.fill.setStored();
    this.#dropBuffer();
    this.capacity.buffers.keepWarm(this.fill, buffer);
  }

  #dropBuffer(): void {
    this.#buffer = undefined;
    this.#releaseBufferSlot?.();
    this.#releaseBufferSlot = undefined;
  }

  #request(priority: () => Priority): SlotRequest {
    const { file, team, start } = this.fill;
    return { store: file.descriptor.mountId, priority, team, start, signal: this.capacity.signal };
  }

  giveSlots(): void {
    for (const give of this.#slots.values()) give();
    this.#slots.clear();
  }
}
