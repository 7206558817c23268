/**
 * The buffers in a mount's state into which requests are read. A slot is in use while its first word, the request's
 * length, is not 0. A writable mount reads into large slots, and moves all but large writes to small ones. Pure.
 */

import type { FuseDevice } from "../../io/fuse/device.ts";
import type { SharedMemory } from "../../io/fuse/memory-file.ts";
import { at, headerBytes, headerWords, largeSlotBytes, layoutOf, type StateLayout, slotBytes } from "./mount-state.ts";

/** The end of a slot in a writable mount, which holds the reply to a change. */
const keptReplyBytes = 256;
/** Large slots that keep their memory when they are free. */
const warmSlotsMax = 8;
const pageBytesMin = 4096;
/** A byte of padding in a request's header, which the kernel sets to 0. */
const unstartedAt = 39;

/** Slots of one size. Those below `used` have held a request at some time. */
type Pool = { readonly first: number; readonly countMax: number; readonly usedWord: number; readonly free: number[] };

export class RequestSlots {
  readonly #memory: SharedMemory;
  readonly #layout: StateLayout;
  readonly #words: Uint32Array;
  readonly #views = new Map<number, Buffer>();
  readonly #small: Pool;
  readonly #large: Pool;
  /** Large slots whose pages this process has mapped. */
  readonly #warm = new Set<number>();
  /** Slots that held a request when this server started, in the kernel's order. */
  readonly inherited: readonly number[];

  constructor(memory: SharedMemory, layout: StateLayout = layoutOf(memory.bytes(0, headerBytes))) {
    const { requestsMax, largeWritesMax } = layout;
    this.#memory = memory;
    this.#layout = layout;
    this.#words = headerWords(memory);
    this.#small = { first: 0, countMax: requestsMax, usedWord: at.slotsUsed / 4, free: [] };
    this.#large = { first: requestsMax, countMax: largeWritesMax, usedWord: at.largeSlotsUsed / 4, free: [] };
    const found = new Map<bigint, number>();
    for (const pool of [this.#small, this.#large]) {
      for (let slot = pool.first + this.#used(pool) - 1; slot >= pool.first; slot--) {
        const unique = this.buffer(slot).readBigUInt64LE(8);
        // A server that was killed while it moved a request has left it in two slots.
        if (this.buffer(slot).readUInt32LE(0) === 0 || found.has(unique)) this.release(slot);
        else found.set(unique, slot);
      }
    }
    this.inherited = [...found].sort(([a], [b]) => Number(a - b)).map(([, slot]) => slot);
  }

  /** Number of free small slots. */
  get freeCount(): number {
    return this.#small.free.length + this.#small.countMax - this.#used(this.#small);
  }

  buffer(slot: number): Buffer {
    let view = this.#views.get(slot);
    if (view === undefined) {
      view = this.#memory.bytes(this.#offset(slot), slot < this.#large.first ? slotBytes : largeSlotBytes);
      this.#views.set(slot, view);
    }
    return view;
  }

  /** Reads the next request, and returns its slot. `full`: it must wait in the kernel until a slot is released. */
  receive(device: Pick<FuseDevice, "read">): number | "none" | "full" | "ended" {
    const isWritable = this.#large.countMax > 0;
    const slot = this.freeCount === 0 ? undefined : this.#take(isWritable ? this.#large : this.#small);
    if (slot === undefined) return "full";
    if (isWritable) this.#warmUp(slot);
    const buffer = this.buffer(slot);
    const length = device.read(isWritable ? buffer.subarray(0, -keptReplyBytes) : buffer);
    if (length === "ended" || length === 0) {
      this.release(slot);
      return length === 0 ? "none" : length;
    }
    const small = isWritable && length <= slotBytes - keptReplyBytes ? this.#take(this.#small) : undefined;
    if (small === undefined) return slot;
    buffer.copy(this.buffer(small), 4, 4, length);
    this.#setLength(small, length);
    this.release(slot);
    return small;
  }

  release(slot: number): void {
    this.#setLength(slot, 0);
    const isLarge = slot >= this.#large.first;
    if (slot < this.#large.first + warmSlotsMax) return void (isLarge ? this.#large : this.#small).free.push(slot);
    this.#large.free.unshift(slot);
    this.#warm.delete(slot);
    this.#memory.discard(this.#offset(slot), largeSlotBytes);
  }

  /** Stores a sealed reply beside its request, so that the next server sends it instead of running the request again. */
  keepReply(slot: number, reply: Buffer): void {
    if (this.#large.countMax === 0) return;
    const kept = this.buffer(slot).subarray(-keptReplyBytes);
    reply.copy(kept, 0, 0, 8);
    reply.copy(kept, 16, 16);
    // The request's number makes the reply valid, so it is stored last, and at once.
    new BigUint64Array(kept.buffer, kept.byteOffset + 8, 1)[0] = reply.readBigUInt64LE(8);
  }

  keptReply(slot: number): Buffer | undefined {
    const buffer = this.buffer(slot);
    const kept = buffer.subarray(-keptReplyBytes);
    const isValid = this.#large.countMax > 0 && kept.readBigUInt64LE(8) === buffer.readBigUInt64LE(8);
    return isValid ? kept.subarray(0, kept.readUInt32LE(0)) : undefined;
  }

  /** Whether the keeper has read the request, and no server has begun it. */
  isUnstarted(slot: number): boolean {
    return this.buffer(slot)[unstartedAt] === 1;
  }

  setUnstarted(slot: number, isUnstarted: boolean): void {
    this.buffer(slot)[unstartedAt] = Number(isUnstarted);
  }

  #take(pool: Pool): number | undefined {
    const used = this.#used(pool);
    if (pool.free.length > 0 || used === pool.countMax) return pool.free.pop();
    this.#words[pool.usedWord] = used + 1;
    // The page must exist: the kernel fails a request that it cannot copy to a process that is being killed.
    this.#setLength(pool.first + used, 0);
    return pool.first + used;
  }

  /** Maps all pages of a free slot, for the same reason. */
  #warmUp(slot: number): void {
    if (this.#warm.has(slot)) return;
    this.#warm.add(slot);
    const buffer = this.buffer(slot);
    for (let offset = 0; offset < buffer.length; offset += pageBytesMin) buffer[offset] = 0;
  }

  #setLength(slot: number, lengthBytes: number): void {
    const buffer = this.buffer(slot);
    // A single memory store, unlike `writeUInt32LE`.
    new Uint32Array(buffer.buffer, buffer.byteOffset, 1)[0] = lengthBytes;
  }

  #used({ usedWord }: Pool): number {
    return this.#words[usedWord] ?? 0;
  }

  #offset(slot: number): number {
    const { logBytesMax, requestsMax } = this.#layout;
    const smallCount = Math.min(slot, requestsMax);
    return headerBytes + 2 * logBytesMax + smallCount * slotBytes + (slot - smallCount) * largeSlotBytes;
  }
}
