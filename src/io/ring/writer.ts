/**
 * Fills a ring: hashes bytes while they are in the CPU cache, and writes each verified block whose slot is needed again
 * to the file. Unverified bytes never reach the file. A new writer continues where the previous one stopped.
 *
 * Before it reuses a slot, the writer waits for followers that still need it, for a bounded time. That keeps
 * followers of about its own speed in step. A slower one is dropped, and reads from the file until it has caught up.
 */

import { present } from "../../base/assert.ts";
import { errnoOf } from "../../base/errors.ts";
import { type FileRef, fileAt } from "../disk/node-disk.ts";
import { OwnWrites } from "../disk/own-writes.ts";
import type { CrcAlgorithm } from "../hash/crc-combine.ts";
import { xxh64 } from "../hash/hash.ts";
import { type StreamingDigest, streamingDigest } from "../hash/streaming-digest.ts";
import type { IoThreads, Operation } from "../io-threads.ts";
import { canHashInPlace, InPlaceHash } from "../system/in-place-hash.ts";
import { type BytesRef, bytesAt, isShared, refOf } from "../system/shared-buffers.ts";
import { systemCalls } from "../system/system-calls.ts";
import { Ring, type RingRef } from "./ring.ts";

type WriteTarget = {
  readonly file: FileRef<"write">;
  readonly position: number;
  /** The file was opened for direct I/O. */
  readonly isDirect?: boolean;
  /** The buffer of the file's `OwnWrites`. */
  readonly writes?: SharedArrayBuffer | undefined;
};

export type WriteOrder = {
  readonly ring: RingRef;
  /** The file, and the position of the run in it. Absent if every block has a slot of its own. */
  readonly target: WriteTarget | undefined;
  /** The xxh64 that each block must have, where that is known beforehand. */
  readonly knownChecksums?: readonly (Uint8Array | undefined)[];
  /** Also computes this CRC of each block. */
  readonly crc: CrcAlgorithm | undefined;
  /** The writer may wait `firstMs` for followers, and `share` more for each millisecond in which it does not wait. */
  readonly hold: { readonly firstMs: number; readonly share: number };
};

/** A failed write, in a form that can be posted. */
export type WriteFailure = { readonly message: string; readonly code: string | undefined };

type BlockHashes = {
  readonly block: number;
  readonly xxh64: InPlaceHash | undefined;
  readonly crc: StreamingDigest | undefined;
  hashedBytes: number;
};

/** The longest wait, as a multiple of `firstMs`. It must stay well below the time after which other followers give up. */
const holdFactorMax = 5;
const wordBytes = 8;

export class RingWriter {
  readonly ring: Ring;
  failure: WriteFailure | undefined;
  readonly #order: WriteOrder;
  readonly #onWritten: () => void;
  #hashes: BlockHashes | undefined;
  /** Settles when the writes so far have, and never rejects. */
  #writes: Promise<void> = Promise.resolve();
  #allocated: Promise<void> | undefined;
  /** The hold time that was left at `#heldAtMs`. */
  #holdLeftMs: number;
  #heldAtMs = performance.now();

  constructor(order: WriteOrder, onWritten: () => void) {
    this.ring = new Ring(order.ring);
    this.#order = order;
    this.#onWritten = onWritten;
    this.#holdLeftMs = order.hold.firstMs;
  }

  /** The block that is being received; `blockCount` at the end. */
  get block(): number {
    return this.ring.get("verified");
  }

  get isBlockFull(): boolean {
    return this.ring.receivedOf(this.block) === this.ring.lengthOf(this.block);
  }

  /** The unfilled rest of the current block, once its slot is free. Undefined after a failed write. */
  async nextBuffer(): Promise<Uint8Array | undefined> {
    const { ring, block } = this;
    const previous = block - ring.ref.slots.length;
    if (previous >= 0 && !ring.holds(block)) await this.#freeSlot(previous);
    if (this.failure !== undefined) return undefined;
    ring.occupy(block);
    return ring.bytesOf(block).subarray(ring.receivedOf(block));
  }

  /** Accounts for bytes that were put at the start of the buffer from `nextBuffer`. */
  advance(bytes: Uint8Array): void {
    this.ring.set("received", this.ring.get("received") + bytes.length);
    this.#hash();
  }

  /** Completes the full block. If its xxh64 is not the `expected` or the known one, discards its bytes and returns false. */
  endBlock(expected: Uint8Array | undefined): boolean {
    const { ring, block } = this;
    const { xxh64: hash, crc } = this.#hash();
    const bytes = ring.bytesOf(block);
    const checksum = hash?.digest(bytes.length) ?? xxh64(bytes);
    this.#hashes = undefined;
    // Also of a wrong block: the same one again shows that its source is wrong, and not the transfer.
    ring.checksumOf(block).set(checksum);
    const required = [expected, this.#order.knownChecksums?.[block]];
    if (required.some((each) => each !== undefined && Buffer.compare(checksum, each) !== 0)) {
      ring.set("received", block * ring.ref.blockBytes);
      return false;
    }
    if (crc !== undefined) ring.crcOf(block).set(Buffer.from(crc.hex(), "hex"));
    ring.set("verified", block + 1);
    if (block < ring.keptFrom) this.#write(block, bytes);
    return true;
  }

  /** Resolves when no write is in progress. Call it before the file or the slots are released. */
  settled(): Promise<void> {
    return this.#writes;
  }

  /** Brings the current block's hashes up to date, whichever source sent its bytes. */
  #hash(): BlockHashes {
    const { ring, block } = this;
    const bytes = ring.bytesOf(block);
    if (this.#hashes?.block !== block) {
      const crc = this.#order.crc && streamingDigest(this.#order.crc);
      this.#hashes = { block, xxh64: canHashInPlace(bytes) ? new InPlaceHash(bytes) : undefined, crc, hashedBytes: 0 };
    }
    const hashes = this.#hashes;
    const receivedBytes = ring.receivedOf(block);
    hashes.xxh64?.update(receivedBytes);
    // A digest may copy its input, and V8 copies shared memory byte by byte unless it starts at a word boundary.
    const end = receivedBytes === bytes.length ? receivedBytes : receivedBytes - (receivedBytes % wordBytes);
    hashes.crc?.update(bytes.subarray(hashes.hashedBytes, end));
    hashes.hashedBytes = end;
    return hashes;
  }

  #write(block: number, bytes: Uint8Array): void {
    const { ring } = this;
    const target = present(this.#order.target, "a file for the run");
    const { file, position } = target;
    const at = position + block * ring.ref.blockBytes;
    // Some kernels serialize direct writes into holes. A failure here shows in the write. Buffered writes leave the
    // allocation to write-back: it can wait for the drive, and holds the file's lock meanwhile.
    this.#allocated ??= systemCalls().then((calls) => {
      if (typeof file !== "number" || target.isDirect !== true) return undefined;
      return asOwn(target, async () => calls?.allocate(file, at, position + ring.ref.lengthBytes - at));
    });
    const write = this.#allocated
      .then(() => asOwn(target, () => fileAt(file).write(bytes, at)))
      .then(
        () => undefined,
        (error: unknown): WriteFailure => ({ message: (error as Error).message, code: errnoOf(error) }),
      );
    // Writes count in order, so that the blocks before a failed one are kept.
    this.#writes = Promise.all([write, this.#writes]).then(([failure]) => {
      this.failure ??= failure;
      if (this.failure !== undefined) return ring.wake();
      ring.set("written", block + 1);
      return this.#onWritten();
    });
  }

  async #freeSlot(block: number): Promise<void> {
    const { ring } = this;
    const isWritten = (): boolean => ring.get("written") > block || this.failure !== undefined;
    if (!isWritten()) {
      ring.set("waiting", 1);
      await ring.until(isWritten);
    }
    if (this.failure === undefined && ring.isNeeded(block)) {
      ring.set("waiting", 2);
      await this.#hold(block);
    }
    if (ring.get("waiting") !== 0) ring.set("waiting", 0);
    if (this.failure === undefined) await ring.evict(block);
  }

  async #hold(block: number): Promise<void> {
    const { ring } = this;
    const beganMs = performance.now();
    const { firstMs, share } = this.#order.hold;
    const earnedMs = share * (beganMs - this.#heldAtMs);
    const leftMs = Math.min(holdFactorMax * firstMs, this.#holdLeftMs + earnedMs);
    let isOver = false;
    const timer = setTimeout(() => {
      ring.dropFollowers(block);
      isOver = true;
      ring.wake();
    }, leftMs);
    await ring.untilFollowers(() => isOver || !ring.isNeeded(block));
    clearTimeout(timer);
    this.#heldAtMs = performance.now();
    this.#holdLeftMs = Math.max(0, leftMs - (this.#heldAtMs - beganMs));
  }
}

function asOwn({ file, writes }: WriteTarget, write: () => Promise<void>): Promise<void> {
  const descriptor = typeof file === "number" ? file : file.descriptor;
  return writes === undefined || descriptor === undefined ? write() : new OwnWrites(writes).run(descriptor, write);
}

/** The xxh64 of bytes that do not change meanwhile. */
export const hashBlock: Operation<BytesRef, Uint8Array> = {
  name: "hash-block",
  run: (ref) => xxh64(bytesAt(ref)),
};

/** Falls back to this thread if the bytes are not in shared memory, or if the other thread dies. */
export async function hashOnThread(threads: IoThreads, bytes: Uint8Array): Promise<Uint8Array> {
  return isShared(bytes) ? threads.run(hashBlock, refOf(bytes)).catch(() => xxh64(bytes)) : xxh64(bytes);
}
