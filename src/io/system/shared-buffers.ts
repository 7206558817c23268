/** Page-aligned memory that all threads can address, and references to it that can be posted to an I/O thread. */

import { present } from "../../base/assert.ts";
import { registerMemory } from "./in-place-hash.ts";

/** TypeScript declares this only in its browser library. */
declare const WebAssembly: {
  readonly Memory: new (options: {
    readonly initial: number;
    readonly maximum: number;
    readonly shared: true;
  }) => SharedMemory;
};

export type SharedMemory = { readonly buffer: SharedArrayBuffer };

/** Bytes in a form that an operation can be given: shared ones by reference, and others as they are. */
export type BytesRef = Uint8Array | { readonly memory: number; readonly offset: number; readonly length: number };

const wasmPageBytes = 64 * 1024;

/** By id, which is the same in every thread. Only the main thread allocates them, and they are never freed. */
export const sharedMemories: SharedMemory[] = [];
const ids = new WeakMap<ArrayBufferLike, number>();

/** Zeroed memory. Each call reserves a lot of address space, so allocate few and reuse them. */
export function sharedBuffer(lengthBytes: number): Buffer {
  const pages = Math.ceil(lengthBytes / wasmPageBytes);
  const memory = new WebAssembly.Memory({ initial: pages, maximum: pages, shared: true });
  joinMemory(sharedMemories.length, memory);
  return Buffer.from(memory.buffer, 0, lengthBytes);
}

/** Registers memory in this thread. */
export function joinMemory(id: number, memory: SharedMemory): void {
  registerMemory(memory);
  sharedMemories[id] = memory;
  ids.set(memory.buffer, id);
}

export function isShared(bytes: Uint8Array): boolean {
  return ids.has(bytes.buffer);
}

export function refOf(bytes: Uint8Array): BytesRef {
  const memory = ids.get(bytes.buffer);
  return memory === undefined ? bytes : { memory, offset: bytes.byteOffset, length: bytes.length };
}

export function bytesAt(ref: BytesRef): Uint8Array {
  if (ref instanceof Uint8Array) return ref;
  return new Uint8Array(present(sharedMemories[ref.memory], "shared memory").buffer, ref.offset, ref.length);
}

/** `fill` is a plain memcpy, whereas `set` copies shared memory with atomic accesses, and byte by byte if unaligned. */
export function copy(from: Uint8Array, to: Uint8Array): void {
  if (from.length > 0) Buffer.from(to.buffer, to.byteOffset, to.length).fill(from, 0, from.length);
}
