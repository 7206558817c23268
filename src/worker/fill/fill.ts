/**
 * One block being fetched: its place in a ring, its waiters and its outcome. Peers follow the ring before verification,
 * and get a checksum afterwards; readers wait for `verified`. A block that owns a buffer stays readable there after it
 * is stored, until the buffer is needed elsewhere. Bytes are copied out synchronously, so that can happen at any time.
 */

import type { BlockIndex, WorkerId } from "../../base/ids.ts";
import { type Priority, readerPriority, type Work } from "../../base/urgency.ts";
import { Ring } from "../../io/ring/ring.ts";
import type { Valve } from "../../io/ring/valve.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import { DomainWaits } from "../peers/domain-waits.ts";

export type FillPhase =
  /** Queued, or asking; bytes may arrive. */
  | "filling"
  /** All bytes are there and checked. */
  | "verified"
  /** Written to the cache, too: present there. */
  | "stored"
  | "failed";

export class Fill {
  /** While it waits for a blob that is read in order: the share of that blob that has arrived. */
  approachedShare = 0;
  readonly file: CachedFile;
  readonly block: BlockIndex;
  readonly length: number;
  priority: Priority;
  /** These two are of the load that gave it its priority. */
  team: Work["team"];
  start: Work["start"];
  /** That of its latest transfer. */
  valve: Valve | undefined;
  /** The peer that the bytes are coming from; it must not be served from this fill. */
  asking: WorkerId | undefined;
  /** Other regions that wait for the block. */
  readonly waits = new DomainWaits();
  /** The block comes from outside the region, usually from the under store. */
  readsOrigin = false;
  /** A peer has asked this worker as the block's owner. */
  isForPeer = false;
  /** Bytes that have arrived encoded. They show progress while `filledBytes` waits for the end of a frame. */
  encodedBytes = 0;
  /** Set during an origin read for readers: hands the rest of the fetch over to another worker. */
  handOver: ((to: WorkerId) => void) | undefined;
  /** Resolves when readers may use the bytes; rejects if the fetch fails. */
  readonly verified: Promise<void>;
  /** Resolves when the block is present in the cache; rejects also when only that failed. */
  readonly stored: Promise<void>;
  /** The load that wanted it has been cancelled. */
  isCancelled = false;
  /** A caller cannot tell when it stops waiting. */
  #isKept = false;
  #isOfLoad = false;
  #waiters: AbortSignal[] | undefined;
  #phase: FillPhase = "filling";
  #buffer: Uint8Array | undefined;
  #ring: Ring | undefined;
  #ringBlock = 0;
  #awaitsResources = false;
  #checksum: Uint8Array | undefined;
  #error: unknown;
  /** Resolves at the next change of the phase or the ring. */
  #changed: PromiseWithResolvers<void> | undefined;
  readonly #verified = Promise.withResolvers<void>();
  readonly #stored = Promise.withResolvers<void>();

  constructor(options: Work & { readonly file: CachedFile; readonly block: BlockIndex }) {
    this.file = options.file;
    this.block = options.block;
    this.length = options.file.blockLength(options.block);
    this.priority = options.priority;
    this.team = options.team;
    this.start = options.start;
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
    return this.#checksum === undefined ? (this.#ring?.receivedOf(this.#ringBlock) ?? 0) : this.length;
  }

  /** The source is ready, and this worker is not: it waits for a slot, a buffer, a limit, the disk or a follower. */
  get awaitsResources(): boolean {
    return this.#awaitsResources || (this.#ring?.get("waiting") ?? 0) > 0 || this.valve?.isShut === true;
  }

  set awaitsResources(awaits: boolean) {
    this.#awaitsResources = awaits;
  }

  /** Its transfer is being slowed for more urgent ones, so its rate says nothing about the source. */
  get isOvertaken(): boolean {
    return this.valve?.isLimited === true;
  }

  /** The ring that the bytes arrive in or are still in. */
  get ring(): Ring | undefined {
    return this.#ring;
  }

  /** The block's number in `ring`. */
  get ringBlock(): number {
    return this.#ringBlock;
  }

  /** The buffer that this block owns. In a run, earlier blocks may pass through it first. */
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

  get isCancellable(): boolean {
    return !this.#isKept && this.priority !== readerPriority;
  }

  /**
   * The signal of a peer that still waits. Undefined for a block that a load only forwards: the workers of a cancelled
   * load wait for each other, and a peer that still needs the block asks further upstream.
   */
  get waiter(): AbortSignal | undefined {
    return this.#isOfLoad && !this.readsOrigin ? undefined : this.#waiters?.find(({ aborted }) => !aborted);
  }

  /** See `FetchOptions.waiter`. */
  addWaiter(waiter: AbortSignal | "load" | undefined): void {
    if (waiter === undefined) this.#isKept = true;
    else if (waiter === "load") this.#isOfLoad = true;
    else (this.#waiters ??= []).push(waiter);
  }

  throwIfFailed(): void {
    if (this.#phase === "failed") throw this.#error;
  }

  /** Takes a buffer that already has `filledBytes` of the block, as a ring of its own. */
  begin(buffer: Uint8Array, filledBytes = 0): void {
    const ring = Ring.create([buffer], this.length, this.length);
    ring.occupy(0);
    ring.set("received", filledBytes);
    this.#buffer = buffer;
    this.join(ring, 0);
  }

  /** The bytes will arrive as this block of the ring. */
  join(ring: Ring, ringBlock: number): void {
    this.#ring?.set("closed", 1);
    this.#ring = ring;
    this.#ringBlock = ringBlock;
    this.#wake();
  }

  /** Discards the bytes after this offset, following a failed attempt. */
  rewind(filledBytes: number): void {
    this.#ring?.set("received", this.#ringBlock * this.#ring.ref.blockBytes + filledBytes);
  }

  /** An attempt may break between the last byte and the checksum, and no source serves an empty range. */
  keepLastByteMissing(): void {
    if (this.#phase === "filling" && this.filledBytes === this.length) this.rewind(this.length - 1);
  }

  /** The whole block has been read from the disk into the buffer. */
  setFilled(checksum: Uint8Array): void {
    this.#ring?.checksumOf(0).set(checksum);
    this.#ring?.set("received", this.length);
    this.#ring?.set("verified", 1);
  }

  /** The verified bytes, without a copy; valid only in this tick. */
  bytes(): Uint8Array | undefined {
    return this.isReadable ? this.#buffer?.subarray(0, this.length) : undefined;
  }

  /** Copies verified bytes from `offset` on. Returns how many, or undefined if they are not in memory. */
  copyTo(target: Uint8Array, offset: number): number | undefined {
    const bytes = this.bytes()?.subarray(offset, offset + target.length);
    if (bytes !== undefined) target.set(bytes);
    return bytes?.length;
  }

  /** Resolves when there are more than `bytes` bytes, or the phase is no longer `filling`. */
  async arrival(bytes: number): Promise<void> {
    const isThere = (): boolean => this.#phase !== "filling" || this.filledBytes > bytes;
    while (!isThere()) {
      const ring = this.#ring;
      if (ring === undefined) await (this.#changed ??= Promise.withResolvers()).promise;
      else await ring.until(() => this.#ring !== ring || isThere());
    }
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
  }

  fail(error: unknown): void {
    const ring = this.#phase === "filling" ? this.#ring : undefined;
    this.#error = error;
    this.#phase = "failed";
    ring?.set("closed", 1);
    this.#verified.reject(error);
    this.#stored.reject(error);
    this.#wake();
  }

  /**
   * Leaves the ring and gives up the buffer. Bytes of a failed attempt are lost, and peers in mid-transfer wait for the
   * next attempt. Returns a promise if one of them is reading the buffer right now.
   */
  detach(): Promise<void> | undefined {
    const ring = this.#ring;
    const unread = this.#buffer === undefined ? undefined : ring?.evict(this.#ringBlock);
    this.#buffer = undefined;
    this.#ring = undefined;
    if (this.#phase === "filling") ring?.set("closed", 1);
    return unread;
  }

  #wake(): void {
    this.#changed?.resolve();
    this.#changed = undefined;
  }
}
