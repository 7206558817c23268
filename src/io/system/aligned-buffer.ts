/**
 * Memory for O_DIRECT and for bulk transfer: page-aligned, outside the garbage collector's heap, used again and again.
 * Plain JavaScript has one source of page-aligned memory, WebAssembly.Memory; its pages are 64 KiB.
 */

import { assert, present } from "../../base/assert.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { Clock, Timer } from "../clock.ts";
import { registerMemory } from "./in-place-hash.ts";
import { makeSharedBuffers } from "./shared-buffers.ts";
import { hugePageBytes, type SystemCalls, systemCalls } from "./system-calls.ts";

/** TypeScript knows it only together with everything else of a browser. */
declare const WebAssembly: {
  readonly Memory: new (options: { readonly initial: number }) => { readonly buffer: ArrayBuffer };
};

const wasmPageBytes = 64 * 1024;
export const directAlignmentBytes = 4096;

/** Zeroed memory that begins on a page boundary. Reserves address space generously: make few, keep them. */
export function alignedBuffer(lengthBytes: number): Buffer {
  const memory = new WebAssembly.Memory({ initial: Math.ceil(lengthBytes / wasmPageBytes) });
  registerMemory(memory);
  return Buffer.from(memory.buffer, 0, lengthBytes);
}

/** Buffers of a pool that share a memory, because each memory reserves gigabytes of addresses. */
const buffersPerMemory = 8;
/** How long a buffer beyond `keptMax` lies idle before its memory goes back to the system, at least. */
const idleMs = 30_000;

export type BufferPoolOptions = {
  /** Length of every buffer, a multiple of 4096. */
  readonly bufferBytes: number;
  /** Buffers that exist at most. They are made on demand and kept. */
  readonly countMax: number;
  /** Askers that may wait for a buffer; the next one is refused with `overloaded`. */
  readonly waitersMax?: number;
  /** Whether other threads work on them, too (`shared-buffers.ts`). */
  readonly isShared?: boolean;
  /** Memory beyond so many buffers goes back to the system when it is idle (where `systemCalls` are). Absent: all is kept. */
  readonly keptMax?: { readonly count: number; readonly clock: Clock };
};

type Waiter = { readonly resolve: (buffer: Buffer) => void };

/** A fixed budget of equal buffers, handed out first come, first served. */
export class BufferPool {
  readonly bufferBytes: number;
  readonly countMax: number;
  readonly #waitersMax: number;
  readonly #keptMax: BufferPoolOptions["keptMax"];
  readonly #isShared: boolean;
  /** The last one given back is the first to be used again. */
  readonly #free: Buffer[] = [];
  /** Free ones that take up no memory. */
  readonly #empty = new Set<Buffer>();
  #madeCount = 0;
  /** The first so many free ones have not been touched since the last look. */
  #untouchedCount = 0;
  #looking: Timer | undefined;
  #calls: SystemCalls | undefined;
  readonly #taken = new Set<Buffer>();
  /** In order of arrival; an aborted one is deleted at once. */
  readonly #waiters = new Set<Waiter>();

  constructor(options: BufferPoolOptions) {
    assert(options.bufferBytes > 0 && options.countMax > 0, "a buffer pool needs buffers");
    assert(options.bufferBytes % directAlignmentBytes === 0, "the buffers of a pool are multiples of 4096 bytes");
    this.bufferBytes = options.bufferBytes;
    this.countMax = options.countMax;
    this.#waitersMax = options.waitersMax ?? 10_000;
    this.#keptMax = options.keptMax;
    this.#isShared = options.isShared ?? false;
    const needsCalls = options.keptMax !== undefined || options.bufferBytes >= hugePageBytes;
    if (needsCalls) void systemCalls().then((calls) => (this.#calls = calls));
  }

  get takenCount(): number {
    return this.#taken.size;
  }

  /** Buffers whose memory is in use, or kept for the next use. */
  get filledCount(): number {
    return this.#madeCount - this.#empty.size;
  }

  get waiterCount(): number {
    return this.#waiters.size;
  }

  /** A buffer with arbitrary old content; `undefined` if all are in use. */
  tryTake(): Buffer | undefined {
    if (this.#free.length === 0) this.#make();
    const buffer = this.#free.pop();
    if (buffer === undefined) return undefined;
    this.#untouchedCount = Math.min(this.#untouchedCount, this.#free.length);
    this.#empty.delete(buffer);
    this.#taken.add(buffer);
    return buffer;
  }

  /** A buffer, as soon as one is free. Rejects with the signal's reason, or `overloaded`. */
  take(signal?: AbortSignal): Promise<Buffer> {
    return new Promise((resolve, reject) => {
      if (signal?.aborted) {
        reject(signal.reason as Error);
        return;
      }
      const buffer = this.tryTake();
      if (buffer !== undefined) {
        resolve(buffer);
        return;
      }
      if (this.#waiters.size >= this.#waitersMax) {
        const message = `all ${this.countMax} buffers of ${this.bufferBytes} bytes are in use and ${this.#waitersMax} wait`;
        reject(new HeadpondError("overloaded", message));
        return;
      }
      const onAbort = (): void => {
        this.#waiters.delete(waiter);
        reject(signal?.reason as Error);
      };
      const waiter: Waiter = {
        resolve: (given) => {
          signal?.removeEventListener("abort", onAbort);
          resolve(given);
        },
      };
      this.#waiters.add(waiter);
      signal?.addEventListener("abort", onAbort, { once: true });
    });
  }

  /** Back into the pool; nobody may touch it afterwards. Giving one twice is a defect. */
  give(buffer: Buffer): void {
    assert(this.#taken.has(buffer), "a buffer came back that this pool has not handed out");
    if (this.#waiters.size > 0) {
      const waiter = present(this.#waiters.values().next().value, "a waiter");
      this.#waiters.delete(waiter);
      waiter.resolve(buffer);
      return;
    }
    this.#taken.delete(buffer);
    this.#free.push(buffer);
    this.#lookLater();
  }

  #make(): void {
    const count = Math.min(buffersPerMemory, this.countMax - this.#madeCount);
    if (count === 0) return;
    const memory = this.#isShared
      ? makeSharedBuffers(count, this.bufferBytes)
      : alignedBuffer(count * this.bufferBytes);
    // A disk takes a request of only so many pieces of memory: of small pages a block is many requests.
    if (this.bufferBytes >= hugePageBytes) this.#calls?.useHugePages(memory);
    for (let i = count - 1; i >= 0; i--) {
      const buffer = memory.subarray(i * this.bufferBytes, (i + 1) * this.bufferBytes);
      this.#free.push(buffer);
      this.#empty.add(buffer);
    }
    this.#madeCount += count;
  }

  #lookLater(): void {
    if (this.#keptMax === undefined || this.#looking !== undefined) return;
    if (this.filledCount > this.#keptMax.count) this.#looking = this.#keptMax.clock.timer(idleMs, () => this.#look());
  }

  #look(): void {
    this.#looking = undefined;
    for (const buffer of this.#free.slice(0, this.#untouchedCount)) {
      if (this.filledCount <= (this.#keptMax?.count ?? 0)) break;
      if (this.#empty.has(buffer) || this.#calls === undefined) continue;
      this.#calls.discard(buffer);
      this.#empty.add(buffer);
    }
    this.#untouchedCount = this.#free.length;
    this.#lookLater();
  }
}
