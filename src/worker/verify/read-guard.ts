/**
 * Decides whether bytes of a cached file may be served. Every read path asks here and has no rule of its own: streams
 * (gateways, SDK), files that the FUSE server holds, and programs that read a data file by themselves.
 *
 * A digest covers only a whole file, so a cold file's bytes are served before it is known, unless the mount has
 * `verify=before-read`. Two rules keep a reader from finishing with damaged ones:
 *
 * 1. The block that completes the file waits for the digest, so every reader lacks a block until the result is known.
 * 2. After a mismatch, a whole-file read fails at once. A reader of ranges waits for the repaired copy, and continues
 *    only if the blocks that it received (`served-bytes.ts`) were right.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { forEachConcurrently } from "../../base/for-each-concurrently.ts";
import { type BlockIndex, type FileVersionId, type MountId, parseFileVersionId } from "../../base/ids.ts";
import { originFailuresOf } from "../../base/origin-failures.ts";
import { isDigestMismatch, isHandleReader } from "../../base/reader-id.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { aheadOfReaderPriority } from "../../base/urgency.ts";
import type { Clock } from "../../io/clock.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import type { IoThreads } from "../../io/io-threads.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Fetcher } from "../fetch/fetcher.ts";
import { checkRange, rangeBlocksMax } from "./check-range.ts";
import { digestMismatch, type FileDigests } from "./file-digest.ts";
import { type MismatchNotice, readMismatchNotice } from "./mismatch-notices.ts";
import { checksumText } from "./pass-through-digest.ts";
import { Receipt, ServedBytes } from "./served-bytes.ts";

export const readGuardLimits = {
  /** Files whose unverified reads are recorded. The least recently read one is forgotten. */
  filesMax: 10_000,
  /** Recorded readers of one file. Further ones wait for the digest. */
  readersMax: 1024,
  /** A reader that has received nothing for this long makes way for a new one. */
  idleReaderMs: 60 * 60_000,
  /** How long a host that received damaged bytes is refused the rest of the file, unless it reads them again. */
  refusedHostMs: 10 * 60_000,
} as const;

/** Passes over a file after which `verifyWhole` gives up, because the file keeps changing. */
const passesMax = 5;
/** Missing blocks that `verifyWhole` fetches at once. */
const repairsAtOnce = 8;

export type ReadGuardDependencies = {
  readonly clock: Clock;
  readonly cache: Pick<BlockCache, "get" | "open" | "reads">;
  readonly digests: FileDigests;
  readonly fetcher: Pick<Fetcher, "start" | "current">;
  readonly threads: IoThreads;
  /** Fetches all missing blocks at the speed of a load. */
  readonly fetchAll: (file: CachedFile, signal: AbortSignal) => Promise<void>;
  /** Whether the mount has `verify=before-read`. */
  readonly verifiesBeforeRead: (mountId: MountId) => boolean;
  readonly notifyPeers: (id: FileVersionId, notice: MismatchNotice) => void;
  /** A read was refused because its reader has received damaged bytes. */
  readonly onRefused: () => void;
};

/** One request for a range of a file. */
export type GuardedRead = {
  readonly file: CachedFile;
  /** The file as the reader opened it. Files with identical bytes share a cached copy, but not a mount. */
  readonly descriptor: FileDescriptor;
  /** See `base/reader-id.ts`. */
  readonly reader: string;
  readonly position: number;
  readonly end: number;
  /** It delivers the whole file, or continues such a read under its client's own checks. */
  readonly isWhole: boolean;
  /** It has promised its client bytes of a copy that has matched. */
  readonly isVerifiedOnly?: boolean;
  /** Set by the guard when a whole read gets its first unverified bytes. */
  throwIfMismatched?: () => void;
};

export class ReadGuard {
  readonly #deps: ReadGuardDependencies;
  readonly #served = new BoundedMap<FileVersionId, ServedBytes>({ entriesMax: readGuardLimits.filesMax });
  readonly #listeners = new Set<(id: FileVersionId) => void>();

  constructor(dependencies: ReadGuardDependencies) {
    this.#deps = dependencies;
  }

  /** Whether the file's bytes are covered by its digest, or it has none. */
  isVerified(file: CachedFile): boolean {
    return !this.#deps.digests.isPending(file);
  }

  /** Whether a read of any part must first fetch all of the file. */
  needsWholeFile({ digest, mountId }: FileDescriptor): boolean {
    return digest !== undefined && this.#deps.verifiesBeforeRead(mountId);
  }

  /** Call before the first byte of a request. A host that asks for bytes again replaces those that it had. */
  begin({ file, reader, position, end, isWhole }: GuardedRead): void {
    if (this.#deps.digests.hasFailed(file)) this.#deps.digests.throwIfRefused(file);
    if (isWhole || isHandleReader(reader)) return;
    for (const receipt of this.#receiptsOf(file, reader)) receipt.remove(position, end, file.descriptor.blockSizeBytes);
  }

  /** Call after the last byte of a request. */
  finish({ file, reader, isWhole }: GuardedRead): void {
    const receipts = isWhole ? this.#served.get(file.id)?.receipts : undefined;
    receipts?.delete(wholeReadsOf(reader));
    // Another program on the same host may still have the damaged ranges.
    if (isHandleReader(reader)) receipts?.delete(reader);
  }

  /** Whether the read must call `wait` before it gets bytes of this block. */
  mustWait(read: GuardedRead, block: BlockIndex): boolean {
    const { digests } = this.#deps;
    const { file, reader, isWhole } = read;
    if (file.descriptor.digest === undefined) return false;
    read.throwIfMismatched?.();
    if (!digests.isPending(file)) return this.#hasDamagedBytes(read);
    if (read.isVerifiedOnly === true || this.#verifiesBeforeRead(read)) return true;
    if (isWhole) return block === file.blockCount - 1;
    if (digests.hasFailed(file)) return true;
    if (this.#receiptsOf(file, reader).some((each) => each.state !== "unverified" && !each.isEmpty)) return true;
    const served = this.#servedOf(file.id);
    return served.isLastMissing(file, block) || !this.#hasSpaceFor(served, reader);
  }

  /**
   * Waits for the digest. After `no-space`, the cached copy cannot be completed, and the read must continue as a
   * pass-through read. Throws `corrupt` if the reader may not continue, or what a fetch threw.
   */
  async wait(read: GuardedRead, signal: AbortSignal | undefined): Promise<"matched" | "no-space"> {
    const { digests, onRefused } = this.#deps;
    const { file } = read;
    while (digests.isPending(file)) {
      digests.throwIfRefused(file);
      if (!(await this.#reserveRest(read))) return "no-space";
      try {
        await this.#verifyDigest(file, signal);
      } catch (error) {
        // A block that the origin keeps sending wrong never arrives, so the digest would never refuse the file.
        const isOfOrigin = originFailuresOf(toHeadpondError(error)) > 0;
        if (!isDigestMismatch(error) || isOfOrigin || digests.isRefused(file)) throw error;
      }
      read.throwIfMismatched?.();
    }
    if (!this.#hasDamagedBytes(read)) return "matched";
    onRefused();
    const remedy = isHandleReader(read.reader) ? "open the file again" : "download the file again from its start";
    throw digestMismatch(file, `this reader has received bytes of a damaged transfer: discard them, and ${remedy}`);
  }

  /**
   * How many of these bytes may be served now. They count as served. Their blocks must be cached or in memory. After 0,
   * the caller asks `mustWait` and reads them again.
   */
  admit(read: GuardedRead, position: number, lengthBytes: number): number {
    const { digests } = this.#deps;
    const { file } = read;
    const { digest, blockSizeBytes } = file.descriptor;
    if (digest === undefined) return lengthBytes;
    const end = position + lengthBytes;
    for (let at = position; at < end;) {
      const block = Math.floor(at / blockSizeBytes) as BlockIndex;
      const to = Math.min(end, (block + 1) * blockSizeBytes);
      if (this.mustWait(read, block)) return at - position;
      if (!file.isPassThrough && !digests.isPending(file)) break;
      const checksum = this.#checksumOf(file, block);
      if (checksum === undefined) return at - position;
      if (file.isPassThrough && !digests.notePassThrough(file, block, checksum)) return at - position;
      if (digests.isPending(file)) this.#record(read, block, checksum, at, to);
      at = to;
    }
    return lengthBytes;
  }

  /** Calls back when a copy of a file has failed its digest, here or on a peer, until the returned function is called. */
  onMismatch(listener: (id: FileVersionId) => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  /** Call when this worker's copy has failed its digest. */
  noteMismatch({ id }: CachedFile): void {
    const receipts = [...(this.#served.get(id)?.receipts ?? [])];
    const notice = receipts.map(([reader, receipt]) => ({ reader, blocks: receipt.rows() }));
    this.#deps.notifyPeers(id, notice);
    this.#suspect(id);
  }

  /** Call when this worker's copy has matched its digest. */
  noteVerified(file: CachedFile): void {
    const served = this.#served.get(file.id);
    if (served === undefined) return;
    served.forgetServed();
    let wasServed = false;
    for (const [reader, receipt] of served.receipts) {
      if (receipt.state === "damaged") continue;
      receipt.compare((block) => this.#deps.digests.checksumOf(file, block));
      // A block can also be replaced without a mismatch, after an eviction or damage on disk.
      wasServed ||= receipt.state === "unverified" && !receipt.isEmpty;
      receipt.state = "damaged";
      receipt.changedMs = this.#deps.clock.monotonicMs();
      if (receipt.isEmpty) served.receipts.delete(reader);
    }
    if (served.receipts.size === 0) this.#served.delete(file.id);
    if (wasServed) for (const listener of this.#listeners) listener(file.id);
  }

  /** `POST /v1/digests/<fileVersionId>`: a peer's copy has failed its digest. */
  async serveNotice(request: HttpRequest, response: HttpResponse, idText: string): Promise<void> {
    const { cache, clock, digests } = this.#deps;
    const { id } = parseFileVersionId(idText);
    const notice = await readMismatchNotice(request);
    const served = this.#servedOf(id);
    for (const { reader, blocks } of notice) {
      if (!this.#hasSpaceFor(served, reader)) continue;
      const receipt = served.receipts.getOrInsertComputed(reader, () => new Receipt());
      receipt.changedMs = clock.monotonicMs();
      for (const row of blocks) receipt.add(...row);
    }
    this.#suspect(id);
    const file = cache.get(id);
    if (file !== undefined) digests.notePeerMismatch(file);
    response.empty(204);
  }

  /** Whether the file is complete, has matched its digest, and is not suspected of damage. READY depends on this. */
  isReady(file: CachedFile): boolean {
    return file.isComplete && !file.isGone && !file.isSuspect && !this.#deps.digests.isPending(file);
  }

  /**
   * Whether the file may be handed to a program that reads it by itself: `files/`, volumes, FUSE passthrough. With
   * `sinceMs`, only block checks after that monotonic time count.
   */
  mayExpose(file: CachedFile, sinceMs?: number): boolean {
    return this.isReady(file) && file.isFullyVerified(sinceMs);
  }

  /** Whether the kernel may serve a mount's reads from the data file, provided that `mayExpose` holds. */
  allowsPassthrough(file: CachedFile): boolean {
    return file.hasDataFile && this.isReady(file) && !file.verifiesEveryRead;
  }

  /**
   * Verifies the blocks that are not checked, fetches missing and damaged ones, and waits for the digest. Resolves when
   * `mayExpose` holds. Throws `corrupt`, `unavailable`, or what a fetch threw. It does not keep the file from eviction.
   */
  async verifyWhole(file: CachedFile, signal?: AbortSignal, sinceMs?: number): Promise<void> {
    await file.inspect();
    for (let pass = 0; !this.mayExpose(file, sinceMs); pass++) {
      if (file.isGone) throw file.goneError();
      if (pass === passesMax) {
        const message = `${file.descriptor.path}: ${file.dataPath} keeps changing while it is verified: check the disk, and stop programs that write to it`;
        throw new HeadpondError("unavailable", message);
      }
      if (file.isComplete) await this.#checkBlocks(file, signal, sinceMs);
      await this.#fetchMissing(file, signal);
      await file.flush();
      await this.#deps.digests.verify(file, signal);
    }
  }

  /** A read has reserved only its own blocks. A whole read cannot change to another copy, so it throws `no-space`. */
  async #reserveRest({ file, isWhole }: GuardedRead): Promise<boolean> {
    const { cache } = this.#deps;
    if (file.isPassThrough || file.isFull || file.isGone) return true;
    if (!isWhole) return cache.reads.reserveRest(file.descriptor);
    await cache.open(file.descriptor);
    return true;
  }

  async #verifyDigest(file: CachedFile, signal: AbortSignal | undefined): Promise<void> {
    const { digests, fetchAll } = this.#deps;
    const { sizeBytes, blockSizeBytes } = file.descriptor;
    // The check by itself fetches one block at a time, and reports the failures.
    const isFar = !file.isPassThrough && sizeBytes - file.heldBytes > 2 * blockSizeBytes;
    const done = new AbortController();
    if (isFar) fetchAll(file, done.signal).catch(() => {});
    await digests.verify(file, signal).finally(() => done.abort());
  }

  #verifiesBeforeRead({ file, descriptor }: GuardedRead): boolean {
    const { verifiesBeforeRead } = this.#deps;
    return verifiesBeforeRead(descriptor.mountId) || verifiesBeforeRead(file.descriptor.mountId);
  }

  /**
   * For a copy that has matched. A handle is refused everything. A host is refused only blocks that it has not had yet,
   * so that it can start again.
   */
  #hasDamagedBytes({ file, reader, position, end, isWhole }: GuardedRead): boolean {
    if (isWhole || !this.#served.has(file.id)) return false;
    // Receipts from a peer can arrive after the match.
    if (this.#receiptsOf(file, reader).some(({ state }) => state !== "damaged")) this.noteVerified(file);
    const { blockSizeBytes } = file.descriptor;
    const sinceMs = this.#deps.clock.monotonicMs() - readGuardLimits.refusedHostMs;
    return this.#receiptsOf(file, reader).some((receipt) => {
      if (receipt.isEmpty) return false;
      const isRepeated = receipt.hasBlocks(Math.floor(position / blockSizeBytes), Math.ceil(end / blockSizeBytes));
      return isHandleReader(reader) || (!isRepeated && receipt.changedMs > sinceMs);
    });
  }

  #record(read: GuardedRead, block: BlockIndex, checksum: string, from: number, to: number): void {
    const { clock, digests } = this.#deps;
    const { file, isWhole } = read;
    if (isWhole) read.throwIfMismatched ??= digests.watch(file);
    const served = this.#servedOf(file.id);
    served.noteServed(block, file.blockCount);
    const reader = isWhole ? wholeReadsOf(read.reader) : read.reader;
    if (!this.#hasSpaceFor(served, reader)) return;
    const receipt = served.receipts.getOrInsertComputed(reader, () => new Receipt());
    if (isWhole) receipt.remove(from, to, file.descriptor.blockSizeBytes);
    if (receipt.state !== "unverified" && receipt.isEmpty) receipt.state = "unverified";
    receipt.add(block, checksum, from, to);
    receipt.changedMs = clock.monotonicMs();
  }

  #suspect(id: FileVersionId): void {
    for (const receipt of this.#served.get(id)?.receipts.values() ?? []) receipt.state = "suspect";
    for (const listener of this.#listeners) listener(id);
  }

  #servedOf(id: FileVersionId): ServedBytes {
    const known = this.#served.touch(id);
    if (known !== undefined) return known;
    const served = new ServedBytes();
    this.#served.set(id, served);
    return served;
  }

  /** A range may also continue a whole read that broke off. */
  #receiptsOf({ id }: CachedFile, reader: string): Receipt[] {
    const receipts = this.#served.get(id)?.receipts;
    return receipts === undefined ? [] : [reader, wholeReadsOf(reader)].flatMap((key) => receipts.get(key) ?? []);
  }

  #hasSpaceFor({ receipts }: ServedBytes, reader: string): boolean {
    const { readersMax, idleReaderMs } = readGuardLimits;
    if (receipts.size < readersMax || receipts.has(reader)) return true;
    const sinceMs = this.#deps.clock.monotonicMs() - idleReaderMs;
    for (const [other, { changedMs }] of receipts) if (changedMs < sinceMs) receipts.delete(other);
    return receipts.size < readersMax;
  }

  #checksumOf(file: CachedFile, block: BlockIndex): string | undefined {
    const checksum = file.has(block) ? file.checksum(block) : this.#deps.fetcher.current(file, block)?.checksum;
    return checksum && checksumText(checksum);
  }

  /** Drops the blocks that are damaged. */
  async #checkBlocks(file: CachedFile, signal: AbortSignal | undefined, sinceMs: number | undefined): Promise<void> {
    const isDue = (block: number): boolean =>
      file.has(block as BlockIndex) && !file.isVerified(block as BlockIndex, sinceMs);
    for (let first = 0 as BlockIndex; first < file.blockCount; first++) {
      if (!isDue(first)) continue;
      signal?.throwIfAborted();
      let end = first + 1;
      while (end < Math.min(file.blockCount, first + rangeBlocksMax) && isDue(end)) end++;
      const result = await checkRange(file, first, end, this.#deps.threads);
      if (typeof result !== "string") first = (end - 1) as BlockIndex;
      else if (isDue(first)) await this.#fill(file, first, signal);
    }
  }

  async #fetchMissing(file: CachedFile, signal: AbortSignal | undefined): Promise<void> {
    const blocks = Array.from({ length: file.blockCount }, (_, block) => block as BlockIndex);
    await forEachConcurrently(blocks, repairsAtOnce, async (block) => {
      if (!file.isGone && !file.has(block)) await this.#fill(file, block, signal);
    });
  }

  /** A fill verifies a present block, and fetches a missing or damaged one. */
  #fill(file: CachedFile, block: BlockIndex, signal: AbortSignal | undefined): Promise<void> {
    signal?.throwIfAborted();
    return untilAborted(this.#deps.fetcher.start(file, block, { priority: aheadOfReaderPriority }).stored, signal);
  }
}

/** The key of the receipt for a reader's whole-file reads. */
function wholeReadsOf(reader: string): string {
  return `${reader} whole`;
}
