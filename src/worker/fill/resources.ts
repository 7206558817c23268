/**
 * The resources of one fill: a slot for its kind of source, and a buffer. Both are taken when bytes are about to arrive
 * and held across attempts, so that a retry can resume. Ends with `store`, `keep` or `giveUp`.
 */

import { readerPriority, Slots } from "../slots.ts";
import type { FillBuffers } from "./buffers.ts";
import type { Fill } from "./fill.ts";

export type FillLimits = {
  /** Blocks read from one under store at once. */
  readonly originReadsMax: number;
  /** How many of them have permanent buffers; further reads use free or temporary ones. */
  readonly originReadsKept: number;
  /** Concurrent block reads from peers; as many again for blocks that this worker fetches for its region. */
  readonly peerReadsMax: number;
  /** How many of them have permanent buffers. */
  readonly peerReadsKept: number;
  /** Blocks read back from the disk at once, to compare them with their checksums. */
  readonly diskReadsMax: number;
  /** How many of them have permanent buffers. */
  readonly diskReadsKept: number;
  /** Blocks that the disk is given at once. */
  readonly diskWritesMax: number;
};

/** Reads that have permanent buffers. */
export function readsKept(limits: FillLimits): number {
  return ownReadsKept(limits) + Math.min(limits.peerReadsMax, limits.peerReadsKept);
}

/** Those of them that do not come from peers. */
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
  readonly diskReads: Slots;
  readonly diskWrites: Slots;
  readonly #limits: FillLimits;
  #writesBeside = 0;

  constructor(buffers: FillBuffers, limits: FillLimits, signal: AbortSignal) {
    this.buffers = buffers;
    this.signal = signal;
    this.#limits = limits;
    this.peerReads = new Slots({ name: "peer reads", limit: limits.peerReadsMax });
    this.ownReads = new Slots({ name: "own blocks from peers", limit: limits.peerReadsMax });
    this.diskReads = new Slots({ name: "disk reads", limit: limits.diskReadsMax });
    this.diskWrites = new Slots({ name: "disk writes", limit: limits.diskWritesMax });
  }

  /**
   * Whether a verified block may release its read slot while it is written. Allowed while there are spare buffers, and
   * beyond that for readers, so that the disk does not limit them. Other blocks keep their slots, so that a hanging
   * disk cannot take all memory. If true, `endWriteBeside` must follow.
   */
  beginWriteBeside({ priority }: Fill): boolean {
    const reads = ownReadsKept(this.#limits);
    const needed = reads + Math.max(peerBuffersMin, this.peerReads.takenCount + this.ownReads.takenCount);
    const countMax = priority === readerPriority ? this.buffers.surgeCountMax : this.buffers.countMax;
    if (this.#writesBeside >= countMax - needed) return false;
    this.#writesBeside++;
    return true;
  }

  endWriteBeside(): void {
    this.#writesBeside--;
  }
}

export class FillResources {
  readonly fill: Fill;
  readonly #room: FillCapacity;
  readonly #slots = new Map<Slots, () => void>();
  #buffer: Buffer | undefined;

  constructor(fill: Fill, room: FillCapacity) {
    this.fill = fill;
    this.#room = room;
  }

  /** Other fills wait for a slot that this one holds. */
  get isCrowding(): boolean {
    for (const slots of this.#slots.keys()) if (slots.waiterCount > 0) return true;
    return false;
  }

  /** Waits for a slot of this kind, unless it has one. */
  async takeSlot(slots: Slots): Promise<void> {
    if (this.#slots.has(slots)) return;
    this.#slots.set(slots, await slots.take(() => this.fill.priority, this.#room.signal));
  }

  /** Waits for a buffer, unless it has one. */
  async takeBuffer(): Promise<Buffer> {
    if (this.#buffer === undefined) {
      this.#buffer = await this.#room.buffers.take(this.#room.signal, this.fill.file.isSmall);
      this.fill.begin(this.#buffer);
    }
    return this.#buffer;
  }

  /** Releases the verified block to readers. Resolves when it is present in the cache. */
  async store(checksum: Uint8Array): Promise<void> {
    const { fill } = this;
    const { diskWrites } = this.#room;
    const buffer = this.#buffer as Buffer;
    fill.setVerified(checksum);
    if (fill.file.isSmall) {
      // Many of them are written together, and they take next to no memory.
      this.#giveSlots();
      await fill.file.commit(fill.block, buffer, checksum);
      this.#keepWarm(buffer);
      return;
    }
    const isBeside = this.#room.beginWriteBeside(fill);
    if (isBeside) this.#giveSlots();
    try {
      // Finish the write even if the worker is stopping.
      await diskWrites.run(
        () => fill.priority,
        undefined,
        () => fill.file.commit(fill.block, buffer, checksum),
      );
      this.#keepWarm(buffer);
    } finally {
      if (isBeside) this.#room.endWriteBeside();
      this.#giveSlots();
    }
  }

  /** The block came from the disk, whole and right. */
  keep(checksum: Uint8Array): void {
    this.fill.setFilled();
    this.fill.setVerified(checksum);
    this.#keepWarm(this.#buffer as Buffer);
    this.#giveSlots();
  }

  /** Releases the remaining resources. */
  giveUp(): void {
    const buffer = this.#buffer;
    this.#buffer = undefined;
    if (buffer !== undefined) {
      this.fill.detach();
      this.#room.buffers.give(buffer);
    }
    this.#giveSlots();
  }

  #keepWarm(buffer: Buffer): void {
    this.fill.setStored();
    this.#buffer = undefined;
    this.#room.buffers.keepWarm(this.fill, buffer);
  }

  #giveSlots(): void {
    for (const give of this.#slots.values()) give();
    this.#slots.clear();
  }
}
