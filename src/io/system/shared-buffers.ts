/**
 * Buffers that several threads work on: one thread receives into a buffer, others send from it meanwhile, and the owner decides who. Beside each buffer
 * lie notes that all of them read: how far it is filled, and its xxh64 so far. So bytes are hashed where they are fresh in a processor's cache, and
 * nobody has to be told of each piece.
 *
 * A buffer has one writer at a time. `untilQuiet` says when the last one has really stopped: a thread cannot be interrupted in the middle of a read.
 */

import { assert, present } from "../../base/assert.ts";
import { hashStateLength, InPlaceHash, registerMemory } from "./in-place-hash.ts";

/** TypeScript knows it only together with everything else of a browser. */
declare const WebAssembly: {
  readonly Memory: new (options: {
    readonly initial: number;
    readonly maximum: number;
    readonly shared: true;
  }) => { readonly buffer: SharedArrayBuffer };
};

/** What another thread needs to work on the buffers: it can be posted. */
export type SharedMemory = {
  readonly memory: { readonly buffer: SharedArrayBuffer };
  readonly bufferBytes: number;
  readonly count: number;
};

const wasmPageBytes = 64 * 1024;
/** State of the hash, and how many bytes are there. */
const notesBytes = 64;
const filledAt = hashStateLength * 2;
const awaitedAt = filledAt + 1;

const memories = new WeakMap<ArrayBufferLike, SharedMemory>();

/** Zeroed buffers, one behind the other, each of them page-aligned. */
export function makeSharedBuffers(count: number, bufferBytes: number): Buffer {
  const pages = Math.ceil((count * (bufferBytes + notesBytes)) / wasmPageBytes);
  const memory = new WebAssembly.Memory({ initial: pages, maximum: pages, shared: true });
  joinMemory({ memory, bufferBytes, count });
  return Buffer.from(memory.buffer, 0, count * bufferBytes);
}

/** In a thread that was handed the memory of another one. */
export function joinMemory(shared: SharedMemory): void {
  registerMemory(shared.memory);
  memories.set(shared.memory.buffer, shared);
}

/** Undefined: the bytes belong to this thread alone. */
export function sharedMemoryOf(bytes: Uint8Array): SharedMemory | undefined {
  return memories.get(bytes.buffer);
}

/** Somebody who sends from buffers while they grow. `flag` is 1 while he sleeps: then he wants to be woken. */
export type Bell = { readonly flag: Int32Array; readonly ring: () => void };

/** Those that are woken by growth in this thread. */
const bells = new Set<Bell>();

/** Returns what ends it. */
export function addBell(bell: Bell): () => void {
  bells.add(bell);
  return () => bells.delete(bell);
}

/** The buffer that `bytes` lie in, as this thread sees it. */
export class SharedBuffer {
  readonly bytes: Uint8Array;
  readonly hash: InPlaceHash;
  readonly #filled: Int32Array;

  constructor(bytes: Uint8Array) {
    const { memory, bufferBytes, count } = present(sharedMemoryOf(bytes), "shared memory");
    const index = Math.floor(bytes.byteOffset / bufferBytes);
    assert(index < count, "the bytes are in a buffer, not behind all of them");
    const notesAt = count * bufferBytes + index * notesBytes;
    this.bytes = new Uint8Array(memory.buffer, index * bufferBytes, bufferBytes);
    this.hash = new InPlaceHash(this.bytes, new BigInt64Array(memory.buffer, notesAt, hashStateLength));
    this.#filled = new Int32Array(memory.buffer, notesAt, awaitedAt + 1);
  }

  /** Bytes from the beginning that are there. */
  get filledBytes(): number {
    return Atomics.load(this.#filled, filledAt);
  }

  /** So many are there, now that they are written: whoever waits for them is woken. */
  grow(filledBytes: number): void {
    if (filledBytes <= this.filledBytes) return;
    Atomics.store(this.#filled, filledAt, filledBytes);
    for (const { flag, ring } of bells) if (Atomics.exchange(flag, 0, 0) === 1) ring();
  }

  /** The owner's thread waits for more: whoever fills the buffer tells it of the next bytes. */
  await(): void {
    Atomics.store(this.#filled, awaitedAt, 1);
  }

  /** Whether it waits; from now on it does not, until it says so again. */
  takeAwaited(): boolean {
    return Atomics.exchange(this.#filled, awaitedAt, 0) === 1;
  }

  /** Bytes behind `filledBytes` are there no more, or never were. */
  cut(filledBytes: number): void {
    this.hash.rewind(filledBytes);
    Atomics.store(this.#filled, filledAt, filledBytes);
  }
}

/** By the place of the buffer. Of this thread's view: it is the one that sets writers to work. */
const writers = new WeakMap<ArrayBufferLike, Map<number, Promise<void>>>();

/** Another thread writes into the buffer of `bytes` until the promise settles. */
export function noteWriter(bytes: Uint8Array, until: Promise<unknown>): void {
  const index = indexOf(bytes);
  const all = writers.get(bytes.buffer) ?? new Map<number, Promise<void>>();
  writers.set(bytes.buffer, all);
  const before = all.get(index);
  const end = (): Promise<void> | undefined => before;
  const ended: Promise<void> = until.then(end, end).then(() => {
    if (all.get(index) === ended) all.delete(index);
  });
  all.set(index, ended);
}

/**
 * Resolves when no other thread writes into the buffer that `bytes` lie in; undefined: none does. Whoever has given up a read waits for it before the
 * buffer is used again.
 */
export function untilQuiet(bytes: Uint8Array): Promise<void> | undefined {
  return writers.get(bytes.buffer)?.get(indexOf(bytes));
}

function indexOf(bytes: Uint8Array): number {
  return Math.floor(bytes.byteOffset / present(sharedMemoryOf(bytes), "shared memory").bufferBytes);
}
