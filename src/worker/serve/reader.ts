/**
 * Streams verified bytes of a file in order, with backpressure. Cached blocks come from memory or disk, and missing
 * ones are prefetched. `verify/read-guard.ts` decides when each byte may be sent.
 */

import { AdaptiveConcurrency } from "../../base/adaptive-concurrency.ts";
import { HeadpondError, isHeadpondError, isMissingFile } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex } from "../../base/ids.ts";
import { MiB } from "../../base/units.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { readerPriority } from "../../base/urgency.ts";
import type { Clock } from "../../io/clock.ts";
import type { BufferPool } from "../../io/system/aligned-buffer.ts";
import { isShared } from "../../io/system/shared-buffers.ts";
import type { DigestCheck } from "../../rpc/worker-service.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CacheRead } from "../cache/cache-reads.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Fetcher } from "../fetch/fetcher.ts";
import type { FillBuffers, Loan } from "../fill/buffers.ts";
import type { ReaderLoads } from "../loads/reader-loads.ts";
import type { StreamPrefetcher } from "../loads/stream-prefetcher.ts";
import type { GuardedRead, ReadGuard } from "../verify/read-guard.ts";
import { PiecesInFlight } from "./pieces.ts";
import type { ByteSink, ReadRequest } from "./read-request.ts";
import { readWithTrial, trialBlocks } from "./trial-read.ts";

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
/** How often a read may continue in another directory after one failed. */
const reopensMax = 3;
/** How often in a row a piece is read again because the guard did not admit it. */
const rereadsMax = 8;

export type ReaderDependencies = {
  readonly clock: Clock;
  readonly cache: BlockCache;
  readonly fetcher: Fetcher;
  readonly readerLoads: Pick<ReaderLoads, "begin">;
  readonly streams: Pick<StreamPrefetcher, "begin">;
  readonly guard: ReadGuard;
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
    const { cache, guard } = this.#deps;
    cache.reads.noteReader(descriptor, request);
    const isLong = length > trialBlocks * descriptor.blockSizeBytes;
    if (isLong && !guard.needsWholeFile(descriptor) && cache.reads.wouldEvictModel(descriptor, request)) {
      return readWithTrial(descriptor, request, sink, (...part) => this.#read(descriptor, ...part));
    }
    return this.#read(descriptor, request, sink, false);
  }

  async #read(descriptor: FileDescriptor, request: ReadRequest, sink: ByteSink, isTrial: boolean): Promise<void> {
    const { cache, guard } = this.#deps;
    const { position, length } = request;
    const isWhole = request.check !== undefined || (position === 0 && length === descriptor.sizeBytes);
    const fail = (error: unknown): never => {
      this.#deps.onFailure(descriptor, error);
      throw error;
    };
    let at = position;
    let mustPass = false;
    for (let reopens = 0; ; reopens++) {
      const range = guard.needsWholeFile(descriptor)
        ? { position: 0, length: descriptor.sizeBytes }
        : { position: at, length: position + length - at };
      const space = mustPass
        ? cache.reads.beginPassThrough(descriptor, range)
        : await cache.reads.begin(descriptor, range, isTrial).catch(fail);
      const { file } = space;
      try {
        const { reader = "", check } = request;
        const isVerifiedOnly = check !== undefined && guard.isVerified(file);
        const read = { file, descriptor, reader, position: at, end: position + length, isWhole, isVerifiedOnly };
        const outcome = await this.#pump(read, space, request, sink, (sent) => {
          at = sent;
        });
        if (outcome === "sent") return;
        mustPass = true;
      } catch (error) {
        const isUnavailable = isHeadpondError(error, "unavailable");
        const wasEmptied = isUnavailable && isMissingFile(error.cause) && !file.isGone && !file.isPassThrough;
        // The client would continue on another worker, which does not know the unverified bytes that it has received.
        if (wasEmptied && !isWhole && !guard.isVerified(file)) {
          mustPass = true;
          continue;
        }
        const directoryFailed = isUnavailable && file.isGone;
        // The digest check of another copy would not cover the bytes that were already sent.
        const isChecked = descriptor.digest !== undefined && isWhole;
        if (!directoryFailed || reopens >= reopensMax || (isChecked && at > position))
          fail(this.#deps.fetcher.paths.errorFor(file, descriptor, error));
      } finally {
        space.end();
      }
    }
  }

  async #pump(
    read: GuardedRead,
    space: CacheRead,
    { signal, check }: ReadRequest,
    sink: ByteSink,
    onSent: (at: number) => void,
  ): Promise<"sent" | "no-space"> {
    const { guard, fetcher, limits, clock } = this.#deps;
    const { file, position: from, end, isVerifiedOnly } = read;
    const { blockSizeBytes } = file.descriptor;
    const pieces = new PiecesInFlight();
    const spare: Uint8Array[] = [];
    const checksumsTo = isVerifiedOnly === true ? undefined : check;
    guard.begin(read);
    if (check !== undefined) await check.begin(isVerifiedOnly === true ? "verified" : "pending", true);
    const first = Math.floor(from / blockSizeBytes);
    const last = Math.ceil(end / blockSizeBytes);
    const ahead = this.#ahead(file);
    let prefetched = first;
    const missed = new Set<number>();
    const bulk = this.#deps.readerLoads.begin(file, { position: from, length: end - from });
    const stream = this.#deps.streams.begin(file, read.descriptor, first, last);
    for (let block = first as BlockIndex; block < last && bulk.isScheduled(); block++) {
      if (!file.has(block)) missed.add(block);
    }
    try {
      for (let at = from, rereads = 0; at < end;) {
        pieces.throwIfFailed();
        signal?.throwIfAborted();
        const block = Math.floor(at / blockSizeBytes) as BlockIndex;
        const blockEnd = Math.min((block + 1) * blockSizeBytes, end);
        const waiting = space.reach(block, signal);
        if (waiting !== undefined) await waiting;
        ahead.sample(block - first, last - prefetched, clock.monotonicMs());
        const window = bulk.isScheduled() ? 1 : ahead.atOnce;
        prefetched = this.#prefetch(space, Math.max(prefetched, block), block, end, window, missed);
        stream?.reach(prefetched);
        if (guard.mustWait(read, block) && (await guard.wait(read, signal)) === "no-space") {
          await pieces.all();
          pieces.throwIfFailed();
          return "no-space";
        }
        if (sink.sendFile !== undefined) {
          // A block of a run leaves memory at once, so it is sent from the file too.
          if (!file.has(block) && !fetcher.isReady(file, block)) {
            await untilAborted(fetcher.start(file, block, { priority: readerPriority }).verified, signal);
          }
          const onDisk = this.#bytesOnDisk(file, at, end);
          if (onDisk >= limits.sendFileBytesMin) {
            const lastOnDisk = Math.floor((at + onDisk - 1) / blockSizeBytes) as BlockIndex;
            const next = Math.max(prefetched, lastOnDisk);
            prefetched = this.#prefetch(space, next, lastOnDisk, end, window, missed);
            stream?.reach(prefetched);
            await pieces.all();
            const admitted = pieces.hasFailed ? 0 : guard.admit(read, at, onDisk);
            for (let each = block; checksumsTo !== undefined && each * blockSizeBytes < at + admitted; each++) {
              this.#report(file, each, checksumsTo);
            }
            const sent = admitted === 0 ? 0 : await this.#sendFile(file, at, admitted, sink.sendFile, missed);
            at += sent;
            onSent(at);
            if (sent > 0) continue;
          }
        }
        if (pieces.count >= limits.piecesMax) await pieces.fewerThan(limits.piecesMax);
        const piece = await this.#take(file, block, at, blockEnd, spare, signal, sink);
        if (!admitOrReturn(guard, read, at, piece)) {
          if (++rereads <= rereadsMax) continue;
          const why =
            "keeps arriving with other bytes than the file's digest covers: check the network and the under store";
          throw new HeadpondError("corrupt", `${file.descriptor.path}: block ${block} ${why}`);
        }
        rereads = 0;
        if (checksumsTo !== undefined) this.#report(file, block, checksumsTo);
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
    guard.finish(read);
    return "sent";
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
    sink: ByteSink,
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
    for (let at = position; at < end;) {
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
    const { prefetchBytes, prefetchBytesMax } = this.#deps.limits;
    const blocks = (bytes: number): number => Math.max(2, Math.floor(bytes / file.descriptor.blockSizeBytes));
    return new AdaptiveConcurrency(blocks(prefetchBytes), blocks(prefetchBytesMax));
  }

  /** Starts fills for the blocks ahead and records misses. Returns the first block that it did not examine. */
  #prefetch(space: CacheRead, from: number, current: number, end: number, window: number, missed: Set<number>): number {
    const { file } = space;
    const { fetcher } = this.#deps;
    const { blockSizeBytes } = file.descriptor;
    const stop = Math.min(current + window, Math.ceil(end / blockSizeBytes));
    let block = from;
    for (; block < stop && space.mayPrefetch(block as BlockIndex); block++) {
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

/** Gives the piece back unless it may be sent. */
function admitOrReturn(guard: ReadGuard, read: GuardedRead, position: number, piece: Loan): boolean {
  let isAdmitted = false;
  try {
    isAdmitted = guard.admit(read, position, piece.bytes.length) > 0;
    return isAdmitted;
  } finally {
    if (!isAdmitted) piece.giveBack();
  }
}

/** A thread writes to the socket itself, so no other piece may be in flight. */
async function sendAlone(
  piece: Loan,
  pieces: PiecesInFlight,
  send: (bytes: Uint8Array) => Promise<void>,
): Promise<void> {
  await pieces.all();
  if (pieces.hasFailed) return piece.giveBack();
  pieces.add(piece, send(piece.bytes));
  return pieces.all();
}

/** The sink's threaded send function, if it can send these bytes. */
function threadFor(bytes: Uint8Array | undefined, sink: ByteSink): ByteSink["sendShared"] {
  return bytes !== undefined && isShared(bytes) ? sink.sendShared : undefined;
}
