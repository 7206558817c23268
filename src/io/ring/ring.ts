/**
 * The ring buffer that a run of consecutive blocks streams through. It has a few slots of one block each. One writer
 * fills them (`writer.ts`), and any number of followers send from them, on any thread. All state is in shared memory,
 * so progress needs no messages.
 *
 * A block whose slot is needed again is written to the file first. The last blocks, one per slot, stay in memory. A run
 * of one block is therefore just a buffer.
 */

import { type BytesRef, bytesAt, refOf } from "../system/shared-buffers.ts";

/** TypeScript declares this only in a newer library than the project's. */
declare const Atomics: typeof globalThis.Atomics & {
  waitAsync(array: Int32Array, index: number, value: number, timeoutMs?: number): { value: unknown };
};

/** A ring in a form that can be posted to another thread. */
export type RingRef = {
  readonly blockBytes: number;
  /** Length of the whole run. Only its last block may be short. */
  readonly lengthBytes: number;
  readonly slots: readonly BytesRef[];
  readonly state: SharedArrayBuffer;
};

export type Follower = { finish(block: number, isFromRing: boolean): void; leave(): void };

/** The counters of a ring. Blocks are numbered from the start of the run; `written <= verified`. */
const counters = {
  /** Bytes that have arrived, verified or not. */
  received: 0,
  /** Blocks whose checksums are final. */
  verified: 1,
  /** Blocks that the writer has put into the file. */
  written: 2,
  /** 1 when no more bytes will arrive. */
  closed: 3,
  /** 1 while the writer waits for the disk, and 2 while it waits for a follower. */
  waiting: 4,
  /** 1 while the source sends faster than the writer reads, -1 while it does not, and 0 until that is known. */
  backlog: 5,
} as const;

export const checksumBytes = 8;
/** Followers that can make the writer wait; further ones cannot. */
const followersMax = 8;
const changesAt = 6;
const followerChangesAt = 7;
/** Per follower: 1 + the block that it is sending, `dropped`, or 0 if the entry is free. */
const followersAt = 8;
const dropped = -1;
/** Per slot: 1 + the block in it or 0, and the number of followers that are reading it. */
const slotsAt = followersAt + followersMax;

export class Ring {
  readonly ref: RingRef;
  readonly blockCount: number;
  /** The first block that stays in memory. */
  readonly keptFrom: number;
  readonly #slots: readonly Uint8Array[];
  readonly #state: Int32Array;
  /** Per block, its xxh64 and its CRC. */
  readonly #sums: Uint8Array;

  /** `slots` hold one block each, and must not outnumber the blocks. */
  static create(slots: readonly Uint8Array[], blockBytes: number, lengthBytes: number): Ring {
    const bytes = 4 * (slotsAt + 2 * slots.length) + 2 * checksumBytes * Math.ceil(lengthBytes / blockBytes);
    return new Ring({ blockBytes, lengthBytes, slots: slots.map(refOf), state: new SharedArrayBuffer(bytes) });
  }

  constructor(ref: RingRef) {
    this.ref = ref;
    this.blockCount = Math.ceil(ref.lengthBytes / ref.blockBytes);
    this.keptFrom = this.blockCount - ref.slots.length;
    this.#slots = ref.slots.map(bytesAt);
    this.#state = new Int32Array(ref.state, 0, slotsAt + 2 * ref.slots.length);
    this.#sums = new Uint8Array(ref.state, this.#state.byteLength);
  }

  get(counter: keyof typeof counters): number {
    return Atomics.load(this.#state, counters[counter]);
  }

  /** Sets a counter and wakes all who wait for a change. */
  set(counter: keyof typeof counters, value: number): void {
    Atomics.store(this.#state, counters[counter], value);
    this.#signal(changesAt);
  }

  /** Resolves when `isReady` returns true. It is called again after each change of the ring, and after `wake`. */
  until(isReady: () => boolean): Promise<void> {
    return this.#until(changesAt, isReady);
  }

  wake(): void {
    this.#signal(changesAt);
    this.#signal(followerChangesAt);
  }

  lengthOf(block: number): number {
    return Math.min(this.ref.blockBytes, this.ref.lengthBytes - block * this.ref.blockBytes);
  }

  receivedOf(block: number): number {
    return Math.max(0, Math.min(this.lengthOf(block), this.get("received") - block * this.ref.blockBytes));
  }

  /** The last blocks of the run have the slots in their order. */
  slotOf(block: number): number {
    const count = this.#slots.length;
    return (block + count - (this.blockCount % count)) % count;
  }

  bytesOf(block: number): Uint8Array {
    return (this.#slots[this.slotOf(block)] as Uint8Array).subarray(0, this.lengthOf(block));
  }

  /** A view of the block's xxh64; final once the block is verified. */
  checksumOf(block: number): Uint8Array {
    return this.#sums.subarray(2 * block * checksumBytes, (2 * block + 1) * checksumBytes);
  }

  /** The same for its CRC, which fills the start of the view. */
  crcOf(block: number): Uint8Array {
    return this.#sums.subarray((2 * block + 1) * checksumBytes, (2 * block + 2) * checksumBytes);
  }

  /** For the writer: the block's slot is free, and now holds this block. */
  occupy(block: number): void {
    Atomics.store(this.#state, this.#slotAt(block), block + 1);
  }

  holds(block: number): boolean {
    return Atomics.load(this.#state, this.#slotAt(block)) === block + 1;
  }

  /** Empties the block's slot. Returns a promise if a follower is still reading it. */
  evict(block: number): Promise<void> | undefined {
    const at = this.#slotAt(block);
    Atomics.store(this.#state, at, 0);
    const isUnread = (): boolean => Atomics.load(this.#state, at + 1) === 0;
    return isUnread() ? undefined : this.#until(followerChangesAt, isUnread);
  }

  /** Lends the received bytes of a block to `use`, which must not retain them. Undefined if it is not in memory. */
  read<T>(block: number, use: (bytes: Uint8Array) => T): T | undefined {
    const readersAt = this.#slotAt(block) + 1;
    Atomics.add(this.#state, readersAt, 1);
    try {
      return this.holds(block) ? use(this.bytesOf(block).subarray(0, this.receivedOf(block))) : undefined;
    } finally {
      Atomics.sub(this.#state, readersAt, 1);
      if (!this.holds(block)) this.#signal(followerChangesAt);
    }
  }

  /** Registers a follower that the writer may wait for. Undefined if there are too many. */
  follow(first: number): Follower | undefined {
    const state = this.#state;
    for (let at = followersAt; at < slotsAt; at++) {
      if (Atomics.compareExchange(state, at, 0, first + 1) !== 0) continue;
      const set = (entry: number): void => {
        Atomics.store(state, at, entry);
        this.#signal(followerChangesAt);
      };
      return {
        finish: (block, isFromRing) => set(isFromRing || Atomics.load(state, at) > 0 ? block + 2 : dropped),
        leave: () => set(0),
      };
    }
    return undefined;
  }

  /** Whether a follower has yet to finish this block. */
  isNeeded(block: number): boolean {
    return this.#followersOf(block).length > 0;
  }

  /** The followers that have yet to finish this block no longer count, until they have caught up. */
  dropFollowers(block: number): void {
    for (const { at, entry } of this.#followersOf(block)) Atomics.compareExchange(this.#state, at, entry, dropped);
  }

  /** Like `until`, but for the progress of followers. */
  untilFollowers(isReady: () => boolean): Promise<void> {
    return this.#until(followerChangesAt, isReady);
  }

  #followersOf(block: number): readonly { readonly at: number; readonly entry: number }[] {
    const found = [];
    for (let at = followersAt; at < slotsAt; at++) {
      const entry = Atomics.load(this.#state, at);
      if (entry > 0 && entry - 1 <= block) found.push({ at, entry });
    }
    return found;
  }

  #slotAt(block: number): number {
    return slotsAt + 2 * this.slotOf(block);
  }

  #signal(at: number): void {
    Atomics.add(this.#state, at, 1);
    Atomics.notify(this.#state, at);
  }

  async #until(at: number, isReady: () => boolean): Promise<void> {
    for (;;) {
      const seen = Atomics.load(this.#state, at);
      if (isReady()) return;
      await Atomics.waitAsync(this.#state, at, seen).value;
    }
  }
}
