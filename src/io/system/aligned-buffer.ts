/**
 * Page-aligned, off-heap, reusable memory for O_DIRECT and bulk transfers. It comes from WebAssembly.Memory (64 KiB
 * pages), the only source of page-aligned memory in plain JavaScript.
 */

import { assert, present } from "../../base/assert.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { Clock, Timer } from "../clock.ts";
import { registerMemory } from "./in-place-hash.ts";
import { sharedBuffer } from "./shared-buffers.ts";
import { hugePageBytes, type SystemCalls, systemCalls } from "./system-calls.ts";

/** TypeScript declares this only in its browser library. */
declare const WebAssembly: {
  readonly Memory: new (options: { readonly initial: number }) => { readonly buffer: ArrayBuffer };
};

const wasmPageBytes = 64 * 1024;
export const directAlignmentBytes = 4096;

/** Zeroed, page-aligned memory. Each call reserves a lot of address space, so allocate few and reuse them. */
export function alignedBuffer(lengthBytes: number): Buffer {
  const memory = new WebAssembly.Memory({ initial: Math.ceil(lengthBytes / wasmPageBytes) });
  registerMemory(memory);
  return Buffer.from(memory.buffer, 0, lengthBytes);
}

/**
 * Buffers share a memory because each memory reserves gigabytes of address space. Only a few do, because V8 counts
 * unused pages too when it decides to collect garbage.
 */
const buffersPerMemory = 8;
/** Minimum idle time before the memory of a buffer beyond `keptMax` is released. */
const idleMs = 30_000;

export type BufferPoolOptions = {
  /** Length of every buffer, a multiple of 4096. */
  readonly bufferBytes: number;
  /** Maximum number of buffers. They are allocated on demand. */
  readonly countMax: number;
  /** Maximum number of waiters; more are refused with `overloaded`. */
  readonly waitersMax?: number;
  /** Allocate shared memory that other threads can use (`shared-buffers.ts`). */
  readonly isShared?: boolean;
  /** Release the memory of idle buffers beyond this count (needs `systemCalls`). Absent: never release. */
  readonly keptMax?: { readonly count: number; readonly clock: Clock };
};

type Waiter = { readonly resolve: (buffer: Buffer) => void };

/** A bounded pool of equal-sized buffers with a FIFO wait queue. */
export class BufferPool {
  readonly bufferBytes: number;
  readonly countMax: number;
  readonly #waitersMax: number;
  readonly #keptMax: BufferPoolOptions["keptMax"];
  readonly #isShared: boolean;
  /** A stack: the most recently returned buffer is reused first. */
  readonly #free: Buffer[] = [];
  /** Free buffers that have no resident memory. */
  readonly #empty = new Set<Buffer>();
  #madeCount = 0;
  /** This many buffers at the bottom of `#free` have been unused since the last trim. */
  #untouchedCount = 0;
  #trimTimer: Timer | undefined;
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

  /** Buffers that have resident memory. */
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

  /** Waits for a free buffer. Rejects with the signal's reason, or `overloaded`. */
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

  /** Returns a buffer, which the caller must no longer use. Returning it twice is a bug. */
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
    this.#scheduleTrim();
  }

  #make(): void {
    const count = Math.min(buffersPerMemory, this.countMax - this.#madeCount);
    if (count === 0) return;
    const memory = (this.#isShared ? sharedBuffer : alignedBuffer)(count * this.bufferBytes);
    // Disk requests have a limited number of segments, so small pages would split a block into many requests.
    if (this.bufferBytes >= hugePageBytes) this.#calls?.useHugePages(memory);
    for (let i = count - 1; i >= 0; i--) {
      const buffer = memory.subarray(i * this.bufferBytes, (i + 1) * this.bufferBytes);
      this.#free.push(buffer);
      this.#empty.add(buffer);
    }
    this.#madeCount += count;
  }

  #scheduleTrim(): void {
    if (this.#keptMax === undefined || this.#trimTimer !== undefined) return;
    if (this.filledCount > this.#keptMax.count) this.#trimTimer = this.#keptMax.clock.timer(idleMs, () => this.#trim());
  }

  #trim(): void {
    this.#trimTimer = undefined;
    for (const buffer of this.#free.slice(0, this.#untouchedCount)) {
      if (this.filledCount <= (this.#keptMax?.count ?? 0)) break;
      if (this.#empty.has(buffer) || this.#calls === undefined) continue;
      this.#calls.discard(buffer);
      this.#empty.add(buffer);
    }
    this.#untouchedCount = this.#free.length;
    this.#scheduleTrim();
  }
}
