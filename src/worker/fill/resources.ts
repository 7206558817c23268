/**
 * What a block on its way in takes up: a slot of its kind of source, and a buffer. Both are taken when bytes are about to come and kept over
 * several attempts, so that the bytes of a broken one count in the next. Ends in one of three ways: `store`, `keep`, or `giveUp`.
 */

import { readerPriority, Slots } from "../slots.ts";
import type { FillBuffers } from "./buffers.ts";
import type { Fill } from "./fill.ts";

export type FillLimits = {
  /** Blocks read from one under store at once. */
  readonly originReadsMax: number;
  /** So many of them, at most, have memory that is kept; more take what is free, or what is given back afterwards. */
  readonly originReadsKept: number;
  /** Blocks taken from peers at once; as many again of those that are ours to bring in. */
  readonly peerReadsMax: number;
  /** So many of them, at most, have memory that is kept. */
  readonly peerReadsKept: number;
  /** Blocks read back from the disk at once, to compare them with their checksums. */
  readonly diskReadsMax: number;
  /** So many of them, at most, have memory that is kept. */
  readonly diskReadsKept: number;
  /** Blocks that the disk is given at once. */
  readonly diskWritesMax: number;
};

/** Blocks whose reads have memory that is kept. */
export function readsKept(limits: FillLimits): number {
  return ownReadsKept(limits) + Math.min(limits.peerReadsMax, limits.peerReadsKept);
}

/** Those of them that do not come from peers. */
function ownReadsKept({ originReadsMax, originReadsKept, diskReadsMax, diskReadsKept }: FillLimits): number {
  return Math.min(originReadsMax, originReadsKept) + Math.min(diskReadsMax, diskReadsKept);
}

/** Kept for peers that give nothing now. */
const peerBuffersMin = 2;

/** What all blocks on their way in share. Slots for reads of an under store are its own (`worker/origin/share.ts`). */
export class FillCapacity {
  readonly buffers: FillBuffers;
  /** Ends everything. */
  readonly signal: AbortSignal;
  readonly peerReads: Slots;
  /**
   * The same of blocks that are ours to bring in. Who waits for another one of the domain to bring his block in has a slot of `peerReads` meanwhile: if both kinds shared
   * them, two workers could wait for each other's blocks for ever.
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
   * Whether a checked block is written outside of the slot it was read in, so that the next one is read meanwhile: as many as there are
   * buffers that nobody else needs now, and more for a reader, whose pace shall not be the disk's. The others keep their slots, so that a
   * disk that hangs cannot take all memory. If so, it counts until `endWriteBeside`.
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

  /** Others wait for a slot that it has. */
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

  /** The block is whole and right: readers may have it. Resolves when it is present in the cache. */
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
      // To the end, also when the worker stops: it has the bytes.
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

  /** Whatever is left goes back. */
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
