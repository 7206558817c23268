/**
 * Verified bytes of a file, in order, at the pace of whoever takes them. What is here comes from memory or disk, what is
 * missing is fetched some blocks ahead. A whole file whose digest is still to be confirmed gives away its last block
 * only after the digest matched.
 */

import { AdaptiveConcurrency } from "../../base/adaptive-concurrency.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex } from "../../base/ids.ts";
import { MiB } from "../../base/units.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import type { BufferPool } from "../../io/system/aligned-buffer.ts";
import { sharedMemoryOf } from "../../io/system/shared-buffers.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Fetcher } from "../fetch/fetcher.ts";
import type { FillBuffers, Loan } from "../fill/buffers.ts";
import { readerPriority } from "../slots.ts";
import type { FileDigests, PassingDigest } from "../verify/file-digest.ts";
import { PiecesUnderWay } from "./pieces.ts";

export type ReaderLimits = {
  /** Bytes fetched ahead of each reader, to begin with; and at most, if it gets them faster by that. */
  readonly prefetchBytes: number;
  readonly prefetchBytesMax: number;
  /** Pieces that are on their way to one reader at once. */
  readonly piecesMax: number;
  /** Of what lies on the disk, given away at once where the sink takes files: at least so much, else the way costs more than the bytes. */
  readonly sendFileBytesMin: number;
  /** At most so much, before the blocks that follow are looked at again. */
  readonly sendFileBytesMax: number;
};

export const readerLimits: ReaderLimits = {
  prefetchBytes: 32 * MiB,
  prefetchBytesMax: 128 * MiB,
  piecesMax: 3,
  sendFileBytesMin: 256 * 1024,
  sendFileBytesMax: 64 * MiB,
};

/** A reader that finds no pooled buffer free goes on with a small one of its own: slow readers cannot starve others. */
const privatePieceBytes = 64 * 1024;
/** Fetched ahead of a file that is not kept: in memory only, which must not lose them before they are read. */
const passingBlocks = 4;
/** Times that a read goes on in another directory after one failed. */
const reopensMax = 3;

export type ByteSink = {
  /** Resolves when the bytes are gone and the buffer may be used again; called before earlier promises resolved. */
  write(bytes: Uint8Array): Promise<void>;
  /**
   * Takes a range of a file by its descriptor, after all writes have resolved. Resolves with how many bytes are gone: fewer than
   * asked for if the file did not give more. Absent: the sink takes bytes only.
   */
  readonly sendFile?: (range: FileRange, onSent: (bytes: number) => void) => Promise<number>;
  /** As `write`, by a thread, for bytes in a shared buffer (`io/system/shared-buffers.ts`); nothing else is on its way meanwhile. */
  readonly sendShared?: (bytes: Uint8Array) => Promise<void>;
};

export type FileRange = { readonly descriptor: number; readonly position: number; readonly lengthBytes: number };

export type ReadRequest = {
  readonly position: number;
  readonly length: number;
  readonly signal?: AbortSignal;
};

export type ReaderDependencies = {
  readonly clock: Clock;
  readonly cache: BlockCache;
  readonly fetcher: Fetcher;
  readonly digests: FileDigests;
  /** Of the blocks that are in memory: readers are sent some of them without a copy. */
  readonly buffers: FillBuffers;
  /** For the pieces of all readers; bounds their memory together with the small private ones. */
  readonly pool: BufferPool;
  readonly limits: ReaderLimits;
  readonly onRead: (file: CachedFile, bytes: number, hit: boolean) => void;
};

export class Reader {
  readonly #deps: ReaderDependencies;

  constructor(dependencies: ReaderDependencies) {
    this.#deps = dependencies;
  }

  /**
   * Writes exactly the bytes [position, position + length) to `sink`. Throws `invalid` for a range outside the file,
   * `version-mismatch` (`details.gone`) when missing bytes can no longer be had, `corrupt`, `no-space`, `overloaded`,
   * `under-store`, or what the sink threw.
   */
  async read(descriptor: FileDescriptor, request: ReadRequest, sink: ByteSink): Promise<void> {
    const { position, length } = request;
    if (!(position >= 0 && length >= 0 && position + length <= descriptor.sizeBytes)) {
      const range = `${position} + ${length}`;
      throw new HeadpondError("invalid", `${descriptor.path} has ${descriptor.sizeBytes} bytes, not ${range}`);
    }
    const isWhole = position === 0 && length === descriptor.sizeBytes;
    let at = position;
    for (let reopens = 0; ; reopens++) {
      const file = await this.#deps.cache.openOrPass(descriptor);
      file.acquire();
      try {
        await this.#pump(file, request, isWhole, at, sink, (sent) => {
          at = sent;
        });
        return;
      } catch (error) {
        const directoryFailed = isHeadpondError(error, "unavailable") && file.isGone;
        if (!directoryFailed || reopens >= reopensMax) throw error;
      } finally {
        file.release();
      }
    }
  }

  async #pump(
    file: CachedFile,
    { position, length, signal }: ReadRequest,
    isWhole: boolean,
    from: number,
    sink: ByteSink,
    onSent: (at: number) => void,
  ): Promise<void> {
    const { digests, limits, clock } = this.#deps;
    const { blockSizeBytes } = file.descriptor;
    const end = position + length;
    const pieces = new PiecesUnderWay();
    const spare: Uint8Array[] = [];
    // What is not kept is summed as it passes; from its middle on that cannot be.
    const passing = isWhole && file.isPassing ? digests.follow(file) : undefined;
    if (passing !== undefined && from > 0) throw noRoomHalfway(file);
    let passed = false;
    const first = Math.floor(from / blockSizeBytes);
    const last = Math.ceil(end / blockSizeBytes);
    const ahead = this.#ahead(file);
    let prefetched = first;
    const missed = new Set<number>();
    try {
      for (let at = from; at < end; ) {
        pieces.throwIfFailed();
        signal?.throwIfAborted();
        const block = Math.floor(at / blockSizeBytes) as BlockIndex;
        const blockEnd = Math.min((block + 1) * blockSizeBytes, end);
        ahead.look(block - first, last - prefetched, clock.monotonicMs());
        prefetched = this.#prefetch(file, Math.max(prefetched, block), block, end, ahead.atOnce, missed);
        const isLast = isWhole && blockEnd === end;
        if (isLast && passing === undefined && digests.isPending(file)) await digests.verify(file, signal);
        if (isLast && passing !== undefined && !passed) {
          await this.#sum(file, block, at, blockEnd, passing, spare, signal);
          passed = true;
        }
        if (sink.sendFile !== undefined) {
          const lastBegin = Math.floor((end - 1) / blockSizeBytes) * blockSizeBytes;
          const onDisk = this.#bytesOnDisk(file, at, isWhole && digests.isPending(file) ? lastBegin : end);
          if (onDisk >= limits.sendFileBytesMin) {
            const lastOnDisk = Math.floor((at + onDisk - 1) / blockSizeBytes) as BlockIndex;
            const next = Math.max(prefetched, lastOnDisk);
            prefetched = this.#prefetch(file, next, lastOnDisk, end, ahead.atOnce, missed);
            await pieces.all();
            const sent = pieces.hasFailed ? 0 : await this.#sendFile(file, at, onDisk, sink.sendFile, missed);
            at += sent;
            onSent(at);
            if (sent > 0) continue;
          }
        }
        if (pieces.count >= limits.piecesMax) await pieces.fewerThan(limits.piecesMax);
        const piece = await this.#take(file, block, at, blockEnd, spare, signal, sink);
        if (!passed) passing?.update(piece.bytes);
        this.#count(file, at, piece.bytes.length, missed);
        at += piece.bytes.length;
        onSent(at);
        await this.#give(piece, pieces, sink);
      }
    } finally {
      await pieces.all();
    }
    pieces.throwIfFailed();
  }

  /** Resolves when the next piece may follow. */
  async #give(piece: Loan, pieces: PiecesUnderWay, sink: ByteSink): Promise<void> {
    const send = piece.bytes.length >= this.#deps.limits.sendFileBytesMin ? threadFor(piece.bytes, sink) : undefined;
    if (send === undefined) return pieces.add(piece, sink.write(piece.bytes));
    await pieces.all();
    if (pieces.hasFailed) return piece.giveBack();
    pieces.add(piece, send(piece.bytes));
    return pieces.all();
  }

  /**
   * The next checked bytes from `at` on, at most up to `blockEnd`: where they lie in memory if they may be lent, else copied out of there
   * or off the disk. `spare`: small buffers of this stream, to be used again. `sink`: who is to get them.
   */
  async #take(
    file: CachedFile,
    block: BlockIndex,
    at: number,
    blockEnd: number,
    spare: Uint8Array[],
    signal: AbortSignal | undefined,
    sink?: ByteSink,
  ): Promise<Loan> {
    const { fetcher, buffers, pool } = this.#deps;
    const options = { priority: readerPriority, ...(signal === undefined ? {} : { signal }) };
    const offset = at - block * file.descriptor.blockSizeBytes;
    if (!fetcher.isReady(file, block)) await untilAborted(fetcher.start(file, block, options).verified, signal);
    const fill = fetcher.current(file, block);
    // A thread watches the reader's progress by itself.
    const lentMax =
      threadFor(fill?.buffer, sink) === undefined ? Math.min(pool.bufferBytes, blockEnd - at) : blockEnd - at;
    const loan = fill?.isReadable ? buffers.lend(fill, offset, lentMax) : undefined;
    if (loan !== undefined) return loan;
    const pooled = pool.tryTake();
    const buffer = pooled ?? spare.pop() ?? new Uint8Array(privatePieceBytes);
    const giveBack = (): void => {
      if (pooled !== undefined) pool.give(pooled);
      else spare.push(buffer);
    };
    try {
      const bytes = buffer.subarray(0, Math.min(buffer.length, blockEnd - at));
      await fetcher.readPiece(file, block, offset, bytes, options);
      return { bytes, giveBack };
    } catch (error) {
      giveBack();
      throw error;
    }
  }

  /** The last block of a file that passes: it leaves after the digest of the whole has matched. */
  async #sum(
    file: CachedFile,
    block: BlockIndex,
    from: number,
    blockEnd: number,
    digest: PassingDigest,
    spare: Uint8Array[],
    signal: AbortSignal | undefined,
  ): Promise<void> {
    for (let at = from; at < blockEnd; ) {
      const piece = await this.#take(file, block, at, blockEnd, spare, signal);
      digest.update(piece.bytes);
      at += piece.bytes.length;
      piece.giveBack();
    }
    digest.verify();
  }

  /**
   * How many bytes from `at` on, at most up to `end`, can be sent off the disk. Blocks that were read back to be checked are in the page
   * cache, and leave from there better than from a buffer of ours; what has just been filled is not.
   */
  #bytesOnDisk(file: CachedFile, at: number, end: number): number {
    const { limits } = this.#deps;
    const { blockSizeBytes } = file.descriptor;
    const stop = Math.min(end, at + limits.sendFileBytesMax);
    let reached = at;
    while (reached < stop) {
      const block = Math.floor(reached / blockSizeBytes) as BlockIndex;
      if (!file.has(block) || !file.isChecked(block)) break;
      reached = Math.min((block + 1) * blockSizeBytes, stop);
    }
    return reached - at;
  }

  /** Returns how many bytes are gone: 0 where the disk has no descriptors, or fails. */
  async #sendFile(
    file: CachedFile,
    position: number,
    lengthBytes: number,
    send: NonNullable<ByteSink["sendFile"]>,
    missed: Set<number>,
  ): Promise<number> {
    let at = position;
    const onSent = (bytes: number): void => {
      this.#count(file, at, bytes, missed);
      at += bytes;
    };
    const sent = await file.withDescriptor({ position, lengthBytes }, (descriptor) =>
      send({ descriptor, position, lengthBytes }, onSent),
    );
    return sent ?? 0;
  }

  /** What was fetched for this read is no hit, however early it came. */
  #count(file: CachedFile, position: number, lengthBytes: number, missed: Set<number>): void {
    const { blockSizeBytes } = file.descriptor;
    const end = position + lengthBytes;
    for (let at = position; at < end; ) {
      const block = Math.floor(at / blockSizeBytes);
      const blockEnd = (block + 1) * blockSizeBytes;
      const stop = Math.min(blockEnd, end);
      this.#deps.onRead(file, stop - at, !missed.has(block));
      if (stop === blockEnd) missed.delete(block);
      at = stop;
    }
  }

  /** How many blocks are fetched ahead of a reader. */
  #ahead(file: CachedFile): AdaptiveConcurrency {
    if (file.isPassing) return new AdaptiveConcurrency(passingBlocks, passingBlocks);
    const { prefetchBytes, prefetchBytesMax } = this.#deps.limits;
    const blocks = (bytes: number): number => Math.max(2, Math.floor(bytes / file.descriptor.blockSizeBytes));
    return new AdaptiveConcurrency(blocks(prefetchBytes), blocks(prefetchBytesMax));
  }

  /** Starts fills of the blocks ahead, and notes those that were not held; returns the first block that was not looked at. */
  #prefetch(file: CachedFile, from: number, current: number, end: number, window: number, missed: Set<number>): number {
    const { fetcher } = this.#deps;
    const { blockSizeBytes } = file.descriptor;
    const stop = Math.min(current + window, Math.ceil(end / blockSizeBytes));
    let block = from;
    for (; block < stop; block++) {
      // What is here but not yet compared is read one block ahead only: the disk is near.
      if (file.has(block as BlockIndex) && block > current + 1) break;
      if (!fetcher.isReady(file, block as BlockIndex)) {
        if (!file.has(block as BlockIndex)) missed.add(block);
        fetcher.start(file, block as BlockIndex, { priority: readerPriority });
      }
    }
    return block;
  }
}

/** How a thread sends bytes that lie there; undefined: none can. */
function threadFor(bytes: Uint8Array | undefined, sink: ByteSink | undefined): ByteSink["sendShared"] {
  return bytes !== undefined && sharedMemoryOf(bytes) !== undefined ? sink?.sendShared : undefined;
}

function noRoomHalfway(file: CachedFile): HeadpondError {
  const message = `${file.descriptor.path}: its cache directory failed, and there is no room in another: read it again`;
  return new HeadpondError("unavailable", message);
}
