/**
 * Streams verified bytes of a file in order, with backpressure. Cached blocks come from memory or disk, and missing
 * ones are prefetched. If the file's digest is not yet verified, a whole-file read withholds the last block until the
 * digest matches, and fails if any check of the digest failed during the read.
 */

import { AdaptiveConcurrency } from "../../base/adaptive-concurrency.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex } from "../../base/ids.ts";
import { MiB } from "../../base/units.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import type { BufferPool } from "../../io/system/aligned-buffer.ts";
import { isShared } from "../../io/system/shared-buffers.ts";
import type { DigestCheck } from "../../rpc/worker-service.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Fetcher } from "../fetch/fetcher.ts";
import type { FillBuffers, Loan } from "../fill/buffers.ts";
import type { ReaderLoads } from "../loads/reader-loads.ts";
import { readerPriority } from "../slots.ts";
import type { FileDigests, PassingDigest } from "../verify/file-digest.ts";
import { PiecesUnderWay } from "./pieces.ts";

export type ReaderLimits = {
  /** Initial prefetch window per reader, and the size that it may grow to while that raises throughput. */
  readonly prefetchBytes: number;
  readonly prefetchBytesMax: number;
  /** In-flight pieces per reader. */
  readonly piecesMax: number;
  /** Smallest range sent with `sendfile`; below it the call costs more than the copy. */
  readonly sendFileBytesMin: number;
  /** Largest range sent with `sendfile` before the following blocks are checked again. */
  readonly sendFileBytesMax: number;
};

export const readerLimits: ReaderLimits = {
  prefetchBytes: 32 * MiB,
  prefetchBytesMax: 128 * MiB,
  piecesMax: 3,
  sendFileBytesMin: 256 * 1024,
  sendFileBytesMax: 64 * MiB,
};

/** A reader that gets no pooled buffer allocates a small one, so slow readers cannot starve others. */
const privatePieceBytes = 64 * 1024;
/** Prefetch window of a pass-through file: small, because its blocks must stay in memory until they are read. */
const passingBlocks = 4;
/** How often a read may continue in another directory after one failed. */
const reopensMax = 3;

export type ByteSink = {
  /** Resolves when the buffer may be reused. May be called before earlier writes have resolved. */
  write(bytes: Uint8Array): Promise<void>;
  /**
   * Sends a file range by descriptor, after all writes have resolved. Resolves with the bytes sent, which are fewer
   * than requested if the file was short. Absent if the sink only takes bytes.
   */
  readonly sendFile?: (range: FileRange, onSent: (bytes: number) => void) => Promise<number>;
  /**
   * Like `write`, on a thread, for a shared buffer (`io/system/shared-buffers.ts`). No other write may be in flight.
   */
  readonly sendShared?: (bytes: Uint8Array) => Promise<void>;
};

export type FileRange = { readonly descriptor: number; readonly position: number; readonly lengthBytes: number };

export type ReadRequest = {
  readonly position: number;
  readonly length: number;
  readonly signal?: AbortSignal | undefined;
  /** Given by a client that can continue a whole read in another request. */
  readonly check?: DigestCheck | undefined;
};

export type ReaderDependencies = {
  readonly clock: Clock;
  readonly cache: BlockCache;
  readonly fetcher: Fetcher;
  readonly readerLoads: Pick<ReaderLoads, "begin">;
  readonly digests: FileDigests;
  /** Blocks in memory, some of which are sent to readers without a copy. */
  readonly buffers: FillBuffers;
  /** Send buffers of all readers. With the small private ones, this bounds their memory. */
  readonly pool: BufferPool;
  readonly limits: ReaderLimits;
  readonly onRead: (file: CachedFile, bytes: number, hit: boolean) => void;
  /** A read has failed. The client may retry it. */
  readonly onFailure: (file: FileDescriptor, error: unknown) => void;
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
    const fail = (error: unknown): never => {
      this.#deps.onFailure(descriptor, error);
      throw error;
    };
    let at = position;
    for (let reopens = 0; ; reopens++) {
      const file = await this.#deps.cache.openOrPass(descriptor).catch(fail);
      file.acquire();
      try {
        await this.#pump(file, request, isWhole, at, sink, (sent) => {
          at = sent;
        });
        return;
      } catch (error) {
        const directoryFailed = isHeadpondError(error, "unavailable") && file.isGone;
        // The digest check of another copy would not cover the bytes that were already sent.
        const isChecked = descriptor.digest !== undefined && (isWhole || request.check !== undefined);
        if (!directoryFailed || reopens >= reopensMax || (isChecked && at > position)) fail(error);
      } finally {
        file.release();
      }
    }
  }

  async #pump(
    file: CachedFile,
    { position, length, signal, check }: ReadRequest,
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
    // A client resumes a whole-file read that failed its digest with a range.
    if (!isWhole && digests.hasFailed(file)) await digests.verify(file, signal);
    // A pass-through file is hashed as it streams, which is impossible from the middle.
    const passing = isWhole && file.isPassing ? digests.follow(file) : undefined;
    const throwIfMismatched = isWhole && passing === undefined ? digests.watch(file) : undefined;
    const wasVerified = check !== undefined && !digests.isPending(file);
    const checksumsTo = wasVerified ? undefined : check;
    if (check !== undefined) await check.begin(wasVerified ? "verified" : "pending", true);
    let passed = false;
    const first = Math.floor(from / blockSizeBytes);
    const last = Math.ceil(end / blockSizeBytes);
    const ahead = this.#ahead(file);
    let prefetched = first;
    const missed = new Set<number>();
    const bulk = this.#deps.readerLoads.begin(file, end - from);
    for (let block = first as BlockIndex; block < last && bulk.isScheduled(); block++) {
      if (!file.has(block)) missed.add(block);
    }
    try {
      for (let at = from; at < end; ) {
        pieces.throwIfFailed();
        signal?.throwIfAborted();
        const block = Math.floor(at / blockSizeBytes) as BlockIndex;
        const blockEnd = Math.min((block + 1) * blockSizeBytes, end);
        ahead.look(block - first, last - prefetched, clock.monotonicMs());
        const window = bulk.isScheduled() ? 1 : ahead.atOnce;
        prefetched = this.#prefetch(file, Math.max(prefetched, block), block, end, window, missed);
        const isLast = isWhole && blockEnd === end;
        // A verified file is pending again after a damaged block was dropped.
        if ((isLast || wasVerified) && passing === undefined && digests.isPending(file))
          await digests.verify(file, signal);
        throwIfMismatched?.();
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
            prefetched = this.#prefetch(file, next, lastOnDisk, end, window, missed);
            await pieces.all();
            for (let each = block; checksumsTo !== undefined && each <= lastOnDisk; each++) {
              this.#report(file, each, checksumsTo);
            }
            const sent = pieces.hasFailed ? 0 : await this.#sendFile(file, at, onDisk, sink.sendFile, missed);
            at += sent;
            onSent(at);
            if (sent > 0) continue;
          }
        }
        if (pieces.count >= limits.piecesMax) await pieces.fewerThan(limits.piecesMax);
        const piece = await this.#take(file, block, at, blockEnd, spare, signal, sink);
        if (wasVerified && digests.isPending(file)) {
          piece.giveBack();
          continue;
        }
        if (checksumsTo !== undefined) this.#report(file, block, checksumsTo);
        if (!passed) passing?.update(piece.bytes);
        this.#count(file, at, piece.bytes.length, missed);
        at += piece.bytes.length;
        onSent(at);
        const send = piece.bytes.length >= limits.sendFileBytesMin ? threadFor(piece.bytes, sink) : undefined;
        if (send === undefined) pieces.add(piece, sink.write(piece.bytes));
        else await sendAlone(piece, pieces, send);
      }
    } finally {
      bulk.end();
      await pieces.all();
    }
    pieces.throwIfFailed();
  }

  #report(file: CachedFile, block: BlockIndex, check: DigestCheck): void {
    const checksum = file.has(block) ? file.checksum(block) : this.#deps.fetcher.current(file, block)?.checksum;
    if (checksum !== undefined) check.block(block, checksum);
  }

  /**
   * Returns the next verified bytes in [at, blockEnd): lent from memory if possible, else copied from memory or disk.
   * `spare` holds this stream's reusable small buffers.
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
    const options = signal === undefined ? { priority: readerPriority } : { priority: readerPriority, signal };
    const offset = at - block * file.descriptor.blockSizeBytes;
    if (!fetcher.isReady(file, block)) await untilAborted(fetcher.start(file, block, options).verified, signal);
    const fill = fetcher.current(file, block);
    // An I/O thread monitors the reader's progress itself.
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

  /** Hashes a pass-through file, and releases its last block only after the digest matched. */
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
   * How many bytes in [at, end) can be sent from disk. Blocks that were read back for verification are in the page
   * cache, which is cheaper to send from than a buffer; freshly fetched blocks are not.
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

  /** Returns the bytes sent: 0 if the disk has no descriptors or fails. */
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

  /** A block fetched for this read counts as a miss, even if the prefetch was in time. */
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

  /** The reader's prefetch window, in blocks. */
  #ahead(file: CachedFile): AdaptiveConcurrency {
    if (file.isPassing) return new AdaptiveConcurrency(passingBlocks, passingBlocks);
    const { prefetchBytes, prefetchBytesMax } = this.#deps.limits;
    const blocks = (bytes: number): number => Math.max(2, Math.floor(bytes / file.descriptor.blockSizeBytes));
    return new AdaptiveConcurrency(blocks(prefetchBytes), blocks(prefetchBytesMax));
  }

  /** Starts fills for the blocks ahead and records misses. Returns the first block that it did not examine. */
  #prefetch(file: CachedFile, from: number, current: number, end: number, window: number, missed: Set<number>): number {
    const { fetcher } = this.#deps;
    const { blockSizeBytes } = file.descriptor;
    const stop = Math.min(current + window, Math.ceil(end / blockSizeBytes));
    let block = from;
    for (; block < stop; block++) {
      // Cached but unverified blocks are read only one ahead: the disk is fast.
      if (file.has(block as BlockIndex) && block > current + 1) break;
      if (!fetcher.isReady(file, block as BlockIndex)) {
        if (!file.has(block as BlockIndex)) missed.add(block);
        fetcher.start(file, block as BlockIndex, { priority: readerPriority });
      }
    }
    return block;
  }
}

/** A thread writes to the socket itself, so no other piece may be in flight. */
async function sendAlone(
  piece: Loan,
  pieces: PiecesUnderWay,
  send: (bytes: Uint8Array) => Promise<void>,
): Promise<void> {
  await pieces.all();
  if (pieces.hasFailed) return piece.giveBack();
  pieces.add(piece, send(piece.bytes));
  return pieces.all();
}

/** The sink's threaded send function, if it can send these bytes. */
function threadFor(bytes: Uint8Array | undefined, sink: ByteSink | undefined): ByteSink["sendShared"] {
  return bytes !== undefined && isShared(bytes) ? sink?.sendShared : undefined;
}
