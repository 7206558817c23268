/**
 * Memory for fills: a fixed number of page-aligned buffers, plus temporary ones while a disk lags behind a reader.
 * Buffers of stored blocks stay readable ("warm") until they are needed, which saves waiting readers a disk read. A
 * bounded number is lent to sockets for zero-copy sends, and is reused only after the send. Small files have their own
 * small buffers, so that many can be in flight. Blocks of pass-through files stay until their file frees them, in
 * buffers beyond those of the fills.
 */

import { assert } from "../../base/assert.ts";
import { readerPriority } from "../../base/urgency.ts";
import type { Clock } from "../../io/clock.ts";
import { BufferPool } from "../../io/system/aligned-buffer.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import { smallBytes } from "../cache/index-file.ts";
import { PassThroughFile } from "../cache/pass-through-file.ts";
import type { Fill } from "./fill.ts";

/** Bytes of a fill that stay valid until they are given back, exactly once. */
export type Loan = { readonly bytes: Uint8Array; giveBack(): void };

/** 16 MiB, made when they are needed. */
export const smallCountMax = 256;

/** Blocks of loads stay warm only for peers that are slightly late, so a load leaves most buffers untouched. */
const warmOfLoadsMax = 2;

type FileKey = Pick<CachedFile, "id" | "isPassThrough">;
type Warm = Map<string, { readonly fill: Fill; readonly buffer: Buffer }>;

export class FillBuffers {
  /** Without those for a slow disk. */
  readonly countMax: number;
  readonly #pool: BufferPool;
  readonly #lentMax: number;
  readonly #warm: Warm = new Map();
  readonly #smallPool: BufferPool;
  readonly #smallWarm: Warm = new Map();
  /** Blocks that a pass-through file has retained. */
  readonly #retained: Warm = new Map();
  readonly #retainedMax: number;
  /** Those of them with a large buffer. */
  #retainedCount = 0;
  /** Loans of each buffer that has any. */
  readonly #lent = new Map<Buffer, number>();
  /** Buffers that become free when their loans end. */
  readonly #awaited = new Set<Buffer>();

  /**
   * `lentMax`: buffers that slow readers may hold on to, while fills continue with the others. `surgeMax`: buffers
   * beyond `countMax`, whose memory is released when it is idle.
   */
  constructor(options: {
    readonly bufferBytes: number;
    readonly countMax: number;
    readonly lentMax?: number;
    readonly surge?: { readonly countMax: number; readonly clock: Clock };
    /** Further buffers for the blocks that pass-through files retain. */
    readonly retainedMax?: number;
    /** Whether threads fill them. */
    readonly isShared?: boolean;
  }) {
    const { bufferBytes, countMax, surge, retainedMax = 0 } = options;
    this.countMax = countMax;
    this.#retainedMax = retainedMax;
    this.#smallPool = new BufferPool({ bufferBytes: smallBytes, countMax: smallCountMax + retainedMax });
    this.#pool = new BufferPool({
      bufferBytes,
      countMax: countMax + (surge?.countMax ?? 0) + retainedMax,
      isShared: options.isShared ?? false,
      ...(surge === undefined ? {} : { keptMax: { count: countMax, clock: surge.clock } }),
    });
    this.#lentMax = Math.min(options.lentMax ?? 0, countMax - 1);
  }

  /** With those for a slow disk. */
  get surgeCountMax(): number {
    return this.#pool.countMax - this.#retainedMax;
  }

  get takenCount(): number {
    return this.#pool.takenCount - this.#retainedCount - this.#warm.size;
  }

  get lentCount(): number {
    return this.#lent.size;
  }

  /** Waits for a buffer. Evicts the oldest warm block if all buffers are in use. */
  take(signal?: AbortSignal, isSmall = false): Promise<Buffer> {
    if (isSmall && smallBytes < this.#pool.bufferBytes) {
      if (this.#smallPool.takenCount >= smallCountMax) this.#retireOldest(this.#smallWarm);
      return this.#smallPool.take(signal);
    }
    if (this.#pool.takenCount - this.#retainedCount >= this.countMax) this.#retireOldest(this.#warm);
    return this.#pool.take(signal);
  }

  /** A further buffer for a ring, if fewer than `share` of the permanent ones are in use. */
  tryTake(share: number): Buffer | undefined {
    if (this.takenCount >= this.countMax * share) return undefined;
    if (this.#pool.takenCount - this.#retainedCount >= this.countMax) this.#retireOldest(this.#warm);
    return this.#pool.tryTake();
  }

  /** `unread`: the buffer is free only when this resolves. */
  give(buffer: Buffer, unread?: Promise<void>): void {
    if (unread !== undefined) void unread.then(() => this.give(buffer));
    else if (this.#lent.has(buffer)) this.#awaited.add(buffer);
    else this.#poolOf(buffer).give(buffer);
  }

  /** Lends verified bytes; undefined if they are not in memory or too many buffers are lent. */
  lend(fill: Fill, offset: number, lengthMax: number): Loan | undefined {
    const bytes = fill.bytes()?.subarray(offset, offset + lengthMax);
    if (bytes === undefined || bytes.length === 0) return undefined;
    const buffer = fill.buffer as Buffer;
    const loans = this.#lent.get(buffer) ?? 0;
    if (loans === 0 && this.#lent.size >= this.#lentMax) return undefined;
    this.#lent.set(buffer, loans + 1);
    return { bytes, giveBack: () => this.#takeBack(buffer) };
  }

  /** The fill has ended; its buffer stays readable for a while. */
  keepWarm(fill: Fill, buffer: Buffer): void {
    const key = warmKey(fill.file, fill.block);
    this.#retire(key);
    const pool = this.#poolOf(buffer);
    const free = (): void => void (this.#retained.get(key)?.fill === fill && this.#retire(key));
    if (fill.file instanceof PassThroughFile && fill.file.retain(fill.block, free)) {
      this.#retained.set(key, { fill, buffer });
      if (pool === this.#pool) this.#retainedCount++;
      return;
    }
    const warm = pool === this.#pool ? this.#warm : this.#smallWarm;
    warm.set(key, { fill, buffer });
    const isSurge = pool === this.#pool && pool.takenCount - this.#retainedCount > this.countMax;
    if (pool.waiterCount > 0 || isSurge) this.#retireOldest(warm);
    if (warm !== this.#warm || fill.priority === readerPriority) return;
    const ofLoads = [...warm].filter(([, entry]) => entry.fill.priority !== readerPriority);
    for (const [oldest] of ofLoads.slice(0, -warmOfLoadsMax)) this.#retire(oldest);
  }

  warm(file: FileKey, block: number): Fill | undefined {
    const key = warmKey(file, block);
    return (this.#warm.get(key) ?? this.#smallWarm.get(key) ?? this.#retained.get(key))?.fill;
  }

  /** Drops a block whose bytes are no longer trusted. */
  forget(file: FileKey, block: number): void {
    this.#retire(warmKey(file, block));
  }

  #takeBack(buffer: Buffer): void {
    const loans = this.#lent.get(buffer) ?? 0;
    assert(loans > 0, "a loan is given back once");
    if (loans > 1) {
      this.#lent.set(buffer, loans - 1);
      return;
    }
    this.#lent.delete(buffer);
    const pool = this.#poolOf(buffer);
    if (this.#awaited.delete(buffer)) pool.give(buffer);
    // A waiter found only lent buffers to evict.
    else if (pool.waiterCount > 0) this.#retireOldest(pool === this.#pool ? this.#warm : this.#smallWarm);
  }

  #poolOf(buffer: Buffer): BufferPool {
    return buffer.length === this.#pool.bufferBytes ? this.#pool : this.#smallPool;
  }

  #retireOldest(warm: Warm): void {
    for (const [key, { buffer }] of warm) {
      if (!this.#lent.has(buffer)) return this.#retire(key);
    }
  }

  #retire(key: string): void {
    const warm = this.#warm.has(key) ? this.#warm : this.#retained.has(key) ? this.#retained : this.#smallWarm;
    const entry = warm.get(key);
    if (entry === undefined) return;
    warm.delete(key);
    if (warm === this.#retained && this.#poolOf(entry.buffer) === this.#pool) this.#retainedCount--;
    this.give(entry.buffer, entry.fill.detach());
  }
}

/** A version can be partly cached and pass through at the same time; the two have their own fills. */
export function warmKey({ id, isPassThrough }: FileKey, block: number): string {
  return `${id}${isPassThrough ? "~" : "/"}${block}`;
}
