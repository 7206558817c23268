/**
 * One block being fetched: its buffer, its waiters and its outcome. Peers read from the growing buffer before
 * verification, and get a checksum afterwards; readers wait for `verified`. After the block is stored, the buffer stays
 * readable until it is needed elsewhere. Bytes are copied out synchronously, so it can be reclaimed between any two
 * ticks.
 */

import type { BlockIndex, WorkerId } from "../../base/ids.ts";
import { xxh64 } from "../../io/hash/hash.ts";
import { canHashInPlace, InPlaceHash } from "../../io/system/in-place-hash.ts";
import { SharedBuffer, sharedMemoryOf, untilWriterStopped } from "../../io/system/shared-buffers.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import { DomainWaits } from "../peers/domain-waits.ts";
import type { Priority } from "../slots.ts";

export type FillPhase =
  /** Queued, or asking; bytes may arrive. */
  | "filling"
  /** All bytes are there and checked. */
  | "verified"
  /** Written to the cache, too: present there. */
  | "stored"
  | "failed";

export class Fill {
  readonly file: CachedFile;
  readonly block: BlockIndex;
  readonly length: number;
  priority: Priority;
  /** Workers that a requester found dead; passed on in peer requests. */
  readonly after: ReadonlySet<WorkerId>;
  /** The peer that the bytes are coming from; it must not be served from this fill. */
  asking: WorkerId | undefined;
  /** Other regions that wait for the block. */
  readonly waits = new DomainWaits();
  /** The block comes from outside the region, usually from the under store. */
  readsOrigin = false;
  /** Set during an origin read for readers: hands the rest of the fetch over to another worker. */
  handOver: ((to: WorkerId) => void) | undefined;
  /** The source is ready, and the fill waits for a slot, a buffer or the egress meter. */
  awaitsResources = false;
  /** Bytes after this block that will be read next; the under store may be asked for them in one request. */
  aheadBytes = 0;
  /** Resolves when readers may use the bytes; rejects if the fetch fails. */
  readonly verified: Promise<void>;
  /** Resolves when the block is present in the cache; rejects also when only that failed. */
  readonly stored: Promise<void>;
  #phase: FillPhase = "filling";
  #buffer: Uint8Array | undefined;
  #filledBytes = 0;
  /** The buffer, if threads fill it or send from it. */
  #shared: SharedBuffer | undefined;
  /** Hashes the bytes while they are still in the CPU cache. */
  #hash: InPlaceHash | undefined;
  #checksum: Uint8Array | undefined;
  #error: unknown;
  #waiters = new Set<() => void>();
  readonly #leavers = new Set<() => void>();
  readonly #verified = Promise.withResolvers<void>();
  readonly #stored = Promise.withResolvers<void>();

  constructor(options: {
    readonly file: CachedFile;
    readonly block: BlockIndex;
    readonly priority: Priority;
    readonly after?: ReadonlySet<WorkerId>;
  }) {
    this.file = options.file;
    this.block = options.block;
    this.length = options.file.blockLength(options.block);
    this.priority = options.priority;
    this.after = options.after ?? new Set();
    this.verified = this.#verified.promise;
    this.stored = this.#stored.promise;
    // Waiters see a failure, but there may be none.
    this.verified.catch(() => {});
    this.stored.catch(() => {});
  }

  get phase(): FillPhase {
    return this.#phase;
  }

  get filledBytes(): number {
    return this.#filledBytes;
  }

  /** While its bytes are in memory: the buffer that they are in. */
  get buffer(): Uint8Array | undefined {
    return this.#buffer;
  }

  /** Known from `verified` on. */
  get checksum(): Uint8Array | undefined {
    return this.#checksum;
  }

  /** Its bytes are checked, and still in memory. */
  get isReadable(): boolean {
    return this.#checksum !== undefined && this.#buffer !== undefined;
  }

  throwIfFailed(): void {
    if (this.#phase === "failed") throw this.#error;
  }

  /** The bytes so far start in this buffer. */
  begin(buffer: Uint8Array): void {
    this.#buffer = buffer;
    this.#filledBytes = 0;
    this.#shared = sharedMemoryOf(buffer) === undefined ? undefined : new SharedBuffer(buffer);
    this.#shared?.cut(0);
    if (this.#waiters.size > 0) this.#shared?.await();
    this.#hash = this.#shared?.hash ?? (canHashInPlace(buffer) ? new InPlaceHash(buffer) : undefined);
  }

  /** Discards the bytes after this offset, following a failed attempt. */
  rewind(filledBytes: number): void {
    this.#hash?.rewind(filledBytes);
    this.#shared?.cut(filledBytes);
    this.#filledBytes = filledBytes;
  }

  /**
   * The destination of the next bytes; a source may write there directly before it calls `append`. Call it again for
   * each attempt, after the previous one has stopped writing.
   */
  async room(): Promise<Uint8Array | undefined> {
    while (this.#buffer !== undefined) {
      const quiet = untilWriterStopped(this.#buffer);
      if (quiet === undefined) break;
      await quiet;
    }
    // Bytes that were written but not appended are discarded.
    this.rewind(this.#filledBytes);
    return this.#buffer?.subarray(this.#filledBytes, this.length);
  }

  /** Appends the chunk, copying it unless it is already in place. False if it would exceed the block. */
  append(chunk: Uint8Array): boolean {
    const buffer = this.#buffer;
    if (buffer === undefined || this.#filledBytes + chunk.length > this.length) return false;
    const isInPlace = chunk.buffer === buffer.buffer && chunk.byteOffset === buffer.byteOffset + this.#filledBytes;
    if (!isInPlace) buffer.set(chunk, this.#filledBytes);
    this.#filledBytes += chunk.length;
    this.#hash?.update(this.#filledBytes);
    this.#shared?.grow(this.#filledBytes);
    this.#wake();
    return true;
  }

  /** The whole block has been put into the buffer. */
  setFilled(): void {
    this.#filledBytes = this.length;
    this.#shared?.grow(this.length);
  }

  /** xxh64 of all bytes so far. */
  digest(): Uint8Array {
    return this.#hash?.digest(this.#filledBytes) ?? xxh64(this.bytes() ?? new Uint8Array(0));
  }

  /** All bytes so far, without a copy; valid only in this tick. */
  bytes(): Uint8Array | undefined {
    return this.#buffer?.subarray(0, this.#filledBytes);
  }

  /** Copies bytes from `offset` on; returns how many (0: none yet), or undefined when the buffer is gone. */
  copyTo(target: Uint8Array, offset: number): number | undefined {
    if (this.#buffer === undefined) return undefined;
    const count = Math.min(target.length, this.#filledBytes - offset);
    if (count <= 0) return 0;
    target.set(this.#buffer.subarray(offset, offset + count));
    return count;
  }

  /** Resolves when there are more than `bytes` bytes, or the phase is no longer `filling`. */
  async progress(bytes: number): Promise<void> {
    while (this.#phase === "filling" && this.#filledBytes <= bytes) {
      this.#shared?.await();
      await new Promise<void>((resolve) => this.#waiters.add(resolve));
    }
  }

  /** Like `progress`, for zero-copy senders: bytes count as soon as a receive thread has written them. */
  async arrival(bytes: number): Promise<void> {
    if (this.#shared === undefined || this.#shared.filledBytes <= bytes) await this.progress(bytes);
  }

  /** Calls back if the buffer is reclaimed before the block is complete. Returns a function that unsubscribes. */
  onLeft(callback: () => void): () => void {
    this.#leavers.add(callback);
    return () => this.#leavers.delete(callback);
  }

  setVerified(checksum: Uint8Array): void {
    this.#checksum = checksum;
    this.#phase = "verified";
    this.#verified.resolve();
    this.#wake();
  }

  setStored(): void {
    this.#phase = "stored";
    this.#stored.resolve();
    this.#wake();
  }

  /** A block that was verified but could not be stored stays readable for its waiters until its buffer is reclaimed. */
  fail(error: unknown): void {
    this.#error = error;
    this.#phase = "failed";
    this.#verified.reject(error);
    this.#stored.reject(error);
    for (const left of this.#leavers) left();
    this.#wake();
  }

  /** Gives up the buffer. Bytes of a failed attempt are lost, and peers in mid-transfer wait for the next attempt. */
  detach(): void {
    this.#buffer = undefined;
    // Their state is stored with the buffer and passes to its next owner.
    this.#shared = undefined;
    this.#hash = undefined;
    if (this.#phase === "filling") this.#filledBytes = 0;
    if (this.#phase === "filling" || this.#phase === "failed") for (const left of this.#leavers) left();
    this.#wake();
  }

  #wake(): void {
    const waiters = this.#waiters;
    if (waiters.size === 0) return;
    this.#waiters = new Set();
    for (const wake of waiters) wake();
  }
}
