/**
 * The memory of pass-through reads: a fixed number of slots, each of which keeps one block for its readers, for those
 * that follow them, and for the next range request. A reader without a slot waits for one, in order of arrival. Slots
 * are taken from stalled readers, and in the end from any, so no reader can block another for long. Losing a slot only
 * means that the block is fetched again.
 */

import type { BlockIndex } from "../../base/ids.ts";
import type { Clock, Timer } from "../../io/clock.ts";

export type PassThroughLimits = {
  /** Blocks of pass-through files in memory, for all readers together. */
  readonly passThroughBlocksMax: number;
  /** Blocks that a pass-through read fetches ahead, with the one that it is sending. */
  readonly passThroughAheadBlocks: number;
  /** How long a reader that needs a slot waits for a slower reader of its block, or for the next range request. */
  readonly passThroughLagMs: number;
  /** A reader that takes no bytes for this long loses its slots to waiting ones. */
  readonly passThroughStallMs: number;
  /** After this wait a reader takes the slot that was used longest ago, whatever needs it. */
  readonly passThroughWaitMsMax: number;
  /** How long a block stays in memory without a reader. */
  readonly passThroughRetainMs: number;
};

export const passThroughLimits: PassThroughLimits = {
  passThroughBlocksMax: 64,
  passThroughAheadBlocks: 4,
  passThroughLagMs: 500,
  passThroughStallMs: 5000,
  passThroughWaitMsMax: 20_000,
  passThroughRetainMs: 30_000,
};

/** The position of one read in a file. */
export type PassThroughCursor<File> = {
  readonly file: File;
  /** The block after its last one. */
  readonly endBlock: number;
  /** Whether it ends before the last byte of its last block. */
  readonly endsMidBlock: boolean;
  block: BlockIndex;
  movedMs: number;
  /** It lost a block that a faster reader had fetched, so no reader waits for it any more. */
  isLeftBehind: boolean;
};

type Slot<File> = {
  readonly file: File;
  readonly block: BlockIndex;
  usedMs: number;
  /** A read ended inside the block, so the next range may continue there. */
  isUnfinished: boolean;
  /** Frees the block's buffer. Undefined until the block has arrived. */
  free: (() => void) | undefined;
};

type Waiter<File> = {
  readonly cursor: PassThroughCursor<File>;
  readonly sinceMs: number;
  readonly resolve: () => void;
};
type Stream<File> = { readonly slots: Map<BlockIndex, Slot<File>>; readonly cursors: Set<PassThroughCursor<File>> };

export class PassThroughBlocks<File> {
  readonly #clock: Clock;
  readonly #limits: PassThroughLimits;
  readonly #onUnused: (file: File) => void;
  readonly #streams = new Map<File, Stream<File>>();
  /** Least recently used first. */
  readonly #slots = new Set<Slot<File>>();
  readonly #waiters = new Map<PassThroughCursor<File>, Waiter<File>>();
  #timer: { readonly dueMs: number; readonly timer: Timer } | undefined;

  /** `onUnused`: the file has neither readers nor blocks any more. */
  constructor(clock: Clock, limits: PassThroughLimits, onUnused: (file: File) => void) {
    this.#clock = clock;
    this.#limits = limits;
    this.#onUnused = onUnused;
  }

  get takenCount(): number {
    return this.#slots.size;
  }

  get waiterCount(): number {
    return this.#waiters.size;
  }

  blocksOf(file: File): readonly BlockIndex[] {
    return [...(this.#streams.get(file)?.slots.keys() ?? [])];
  }

  has(file: File, block: BlockIndex): boolean {
    return this.#slotOf(file, block) !== undefined;
  }

  begin(read: Pick<PassThroughCursor<File>, "file" | "block" | "endBlock" | "endsMidBlock">): PassThroughCursor<File> {
    const { file, block, endBlock, endsMidBlock } = read;
    const cursor = { file, block, endBlock, endsMidBlock, movedMs: this.#clock.monotonicMs(), isLeftBehind: false };
    if (!this.#streams.has(file)) this.#streams.set(file, { slots: new Map(), cursors: new Set() });
    this.#streams.get(file)?.cursors.add(cursor);
    return cursor;
  }

  /** Moves the cursor to the block. Returns a promise, which never rejects, if it must wait for a slot. */
  reach(cursor: PassThroughCursor<File>, block: BlockIndex): Promise<void> | undefined {
    const hasMoved = block !== cursor.block;
    cursor.block = block;
    cursor.movedMs = this.#clock.monotonicMs();
    const slot = this.#slotOf(cursor.file, block);
    if (slot !== undefined) {
      this.#touch(slot);
      if (hasMoved) this.#serveWaiters();
      return undefined;
    }
    const { promise, resolve } = Promise.withResolvers<void>();
    this.#waiters.set(cursor, { cursor, sinceMs: cursor.movedMs, resolve });
    this.#serveWaiters();
    return this.#waiters.has(cursor) ? promise : undefined;
  }

  /** Takes a slot for a block ahead of the cursor, if no other reader needs it. */
  tryAhead(cursor: PassThroughCursor<File>, block: BlockIndex): boolean {
    if (this.has(cursor.file, block)) return true;
    if (this.#waiters.size > 0 || block >= cursor.block + this.#limits.passThroughAheadBlocks) return false;
    return this.#take(cursor.file, block, 0);
  }

  end(cursor: PassThroughCursor<File>): void {
    const slot = this.#slotOf(cursor.file, cursor.block);
    if (slot !== undefined) {
      slot.isUnfinished = cursor.endsMidBlock && cursor.block === cursor.endBlock - 1;
      this.#touch(slot);
    }
    this.#waiters.delete(cursor);
    this.#streams.get(cursor.file)?.cursors.delete(cursor);
    this.#forgetIfUnused(cursor.file);
    this.#serveWaiters();
  }

  /** A block has arrived. If it has a slot, the caller keeps its buffer until `free` is called. */
  retain(file: File, block: BlockIndex, free: () => void): boolean {
    const slot = this.#slotOf(file, block);
    if (slot !== undefined) slot.free = free;
    return slot !== undefined;
  }

  /** Drops the file's blocks from memory. */
  discard(file: File): void {
    for (const slot of this.#streams.get(file)?.slots.values() ?? []) this.#drop(slot);
    this.#serveWaiters();
  }

  close(): void {
    for (const slot of this.#slots) this.#drop(slot);
    for (const { resolve } of this.#waiters.values()) resolve();
    this.#waiters.clear();
    this.#timer?.timer.clear();
  }

  #serveWaiters(): void {
    const nowMs = this.#clock.monotonicMs();
    let isExhausted = false;
    for (const { cursor, sinceMs, resolve } of this.#waiters.values()) {
      if (!this.has(cursor.file, cursor.block)) {
        isExhausted ||= !this.#take(cursor.file, cursor.block, nowMs - sinceMs);
        if (isExhausted) continue;
      }
      cursor.movedMs = nowMs;
      this.#waiters.delete(cursor);
      resolve();
    }
    this.#scheduleCheck();
  }

  #take(file: File, block: BlockIndex, waitedMs: number): boolean {
    if (this.#slots.size >= this.#limits.passThroughBlocksMax) {
      const victim = this.#victim(waitedMs);
      if (victim === undefined) return false;
      for (const cursor of this.#readersOf(victim)) cursor.isLeftBehind = true;
      this.#drop(victim);
    }
    const slot = { file, block, usedMs: this.#clock.monotonicMs(), isUnfinished: false, free: undefined };
    this.#streams.get(file)?.slots.set(block, slot);
    this.#slots.add(slot);
    return true;
  }

  /** The least recently used slot among those that are least needed; undefined if it is too early to take any. */
  #victim(waitedMs: number): Slot<File> | undefined {
    const { passThroughLagMs, passThroughStallMs, passThroughAheadBlocks, passThroughWaitMsMax } = this.#limits;
    const nowMs = this.#clock.monotonicMs();
    let unfinished: Slot<File> | undefined;
    let stalled: Slot<File> | undefined;
    let trailing: Slot<File> | undefined;
    for (const slot of this.#slots) {
      const readers = this.#readersOf(slot);
      const active = readers.filter((cursor) => nowMs - cursor.movedMs < passThroughStallMs);
      const idleMs = nowMs - slot.usedMs;
      if (readers.length === 0) {
        if (!slot.isUnfinished || idleMs >= passThroughStallMs) return slot;
        if (idleMs >= passThroughLagMs) unfinished ??= slot;
      } else if (active.length === 0) stalled ??= slot;
      else if (active.every((cursor) => slot.block >= cursor.block + passThroughAheadBlocks)) trailing ??= slot;
    }
    if (waitedMs < passThroughLagMs) return unfinished;
    const [oldest] = this.#slots;
    return unfinished ?? stalled ?? trailing ?? (waitedMs >= passThroughWaitMsMax ? oldest : undefined);
  }

  /** The reads that will need the block while it can still be in memory. */
  #readersOf({ file, block }: Slot<File>): PassThroughCursor<File>[] {
    const { passThroughAheadBlocks, passThroughBlocksMax } = this.#limits;
    return [...(this.#streams.get(file)?.cursors ?? [])].filter((cursor) => {
      const reach = cursor.isLeftBehind ? passThroughAheadBlocks : passThroughBlocksMax;
      return block >= cursor.block && block < Math.min(cursor.endBlock, cursor.block + reach);
    });
  }

  #slotOf(file: File, block: BlockIndex): Slot<File> | undefined {
    return this.#streams.get(file)?.slots.get(block);
  }

  #touch(slot: Slot<File>): void {
    slot.usedMs = this.#clock.monotonicMs();
    this.#slots.delete(slot);
    this.#slots.add(slot);
  }

  #drop(slot: Slot<File>): void {
    this.#slots.delete(slot);
    this.#streams.get(slot.file)?.slots.delete(slot.block);
    slot.free?.();
    this.#forgetIfUnused(slot.file);
  }

  #forgetIfUnused(file: File): void {
    const stream = this.#streams.get(file);
    if (stream === undefined || stream.slots.size > 0 || stream.cursors.size > 0) return;
    this.#streams.delete(file);
    this.#onUnused(file);
  }

  /** Slots also become available, and expire, by time alone. */
  #scheduleCheck(): void {
    const { passThroughLagMs, passThroughRetainMs } = this.#limits;
    const delayMs = this.#waiters.size > 0 ? passThroughLagMs / 2 : passThroughRetainMs / 2;
    const dueMs = this.#clock.monotonicMs() + delayMs;
    if (this.#slots.size === 0 || dueMs >= (this.#timer?.dueMs ?? Infinity)) return;
    this.#timer?.timer.clear();
    const timer = this.#clock.timer(delayMs, () => {
      this.#timer = undefined;
      const expiredMs = this.#clock.monotonicMs() - passThroughRetainMs;
      for (const slot of this.#slots)
        if (slot.usedMs <= expiredMs && this.#readersOf(slot).length === 0) this.#drop(slot);
      this.#serveWaiters();
    });
    this.#timer = { dueMs, timer };
  }
}
