/**
 * Buffers shared between threads: one thread receives into a buffer while others send from it, as directed by the main
 * thread. Each buffer has shared metadata with its fill level and running xxh64, so bytes are hashed while they are in
 * the CPU cache and no message is needed per chunk.
 *
 * A buffer has one writer at a time. A thread cannot be interrupted during a read, so `untilWriterStopped` reports when the
 * previous writer has stopped.
 */

import { assert, present } from "../../base/assert.ts";
import { hashStateLength, InPlaceHash, registerMemory } from "./in-place-hash.ts";

/** TypeScript declares this only in its browser library. */
declare const WebAssembly: {
  readonly Memory: new (options: {
    readonly initial: number;
    readonly maximum: number;
    readonly shared: true;
  }) => { readonly buffer: SharedArrayBuffer };
};

/** A description of the buffers that can be posted to another thread. */
export type SharedMemory = {
  readonly memory: { readonly buffer: SharedArrayBuffer };
  readonly bufferBytes: number;
  readonly count: number;
};

const wasmPageBytes = 64 * 1024;
/** Metadata per buffer: the hash state, the fill level and a waiting flag. */
const notesBytes = 64;
const filledAt = hashStateLength * 2;
const awaitedAt = filledAt + 1;

const memories = new WeakMap<ArrayBufferLike, SharedMemory>();

/** By id, which is the same in every thread. Only the main thread allocates them. */
export const sharedMemories: SharedMemory[] = [];

/** Bytes in a form that an operation can be given: shared ones by reference, and others as they are. */
export type BytesRef = Uint8Array | { readonly memory: number; readonly offset: number; readonly length: number };

export function refOf(bytes: Uint8Array): BytesRef {
  const shared = sharedMemoryOf(bytes);
  if (shared === undefined) return bytes;
  return { memory: sharedMemories.indexOf(shared), offset: bytes.byteOffset, length: bytes.length };
}

export function bytesAt(ref: BytesRef): Uint8Array {
  if (ref instanceof Uint8Array) return ref;
  return new Uint8Array(present(sharedMemories[ref.memory], "shared memory").memory.buffer, ref.offset, ref.length);
}

/** Allocates contiguous, zeroed, page-aligned buffers. */
export function makeSharedBuffers(count: number, bufferBytes: number): Buffer {
  const pages = Math.ceil((count * (bufferBytes + notesBytes)) / wasmPageBytes);
  const memory = new WebAssembly.Memory({ initial: pages, maximum: pages, shared: true });
  joinMemory(sharedMemories.length, { memory, bufferBytes, count });
  return Buffer.from(memory.buffer, 0, count * bufferBytes);
}

/** Registers memory in a thread that received it from another. */
export function joinMemory(id: number, shared: SharedMemory): void {
  sharedMemories[id] = shared;
  registerMemory(shared.memory);
  memories.set(shared.memory.buffer, shared);
}

/** Undefined if the bytes are not in shared memory. */
export function sharedMemoryOf(bytes: Uint8Array): SharedMemory | undefined {
  return memories.get(bytes.buffer);
}

/** The wake-up of a sender thread. `flag` is 1 while it sleeps and wants to be woken when a buffer grows. */
export type Bell = { readonly flag: Int32Array; readonly ring: () => void };

/** The senders to wake when this thread fills a buffer. */
const bells = new Set<Bell>();

/** Returns a function that removes it. */
export function addBell(bell: Bell): () => void {
  bells.add(bell);
  return () => bells.delete(bell);
}

/** This thread's view of the buffer that contains `bytes`. */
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

  /** The number of valid bytes from the start. */
  get filledBytes(): number {
    return Atomics.load(this.#filled, filledAt);
  }

  /** Publishes a new fill level after writing, and wakes sleeping senders. */
  grow(filledBytes: number): void {
    if (filledBytes <= this.filledBytes) return;
    Atomics.store(this.#filled, filledAt, filledBytes);
    for (const { flag, ring } of bells) if (Atomics.exchange(flag, 0, 0) === 1) ring();
  }

  /** Asks the filling thread to notify the main thread of the next bytes. */
  await(): void {
    Atomics.store(this.#filled, awaitedAt, 1);
  }

  /** Reads and clears the flag that `await` sets. */
  takeAwaited(): boolean {
    return Atomics.exchange(this.#filled, awaitedAt, 0) === 1;
  }

  /** Invalidates the bytes after `filledBytes`. */
  cut(filledBytes: number): void {
    this.hash.rewind(filledBytes);
    Atomics.store(this.#filled, filledAt, filledBytes);
  }
}

/** Active writers by buffer index. Tracked only in the thread that starts them. */
const writers = new WeakMap<ArrayBufferLike, Map<number, Promise<void>>>();

/** Records that another thread writes to the buffer of `bytes` until the promise settles. */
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
 * Resolves when no other thread writes to the buffer of `bytes`; undefined if none does. After aborting a read, wait
 * for this before reusing the buffer.
 */
export function untilWriterStopped(bytes: Uint8Array): Promise<void> | undefined {
  return writers.get(bytes.buffer)?.get(indexOf(bytes));
}

function indexOf(bytes: Uint8Array): number {
  return Math.floor(bytes.byteOffset / present(sharedMemoryOf(bytes), "shared memory").bufferBytes);
}
