/**
 * Cached files for a reader in this process that keeps them open and reads them in small pieces: the FUSE server. A
 * held file is not evicted. Its verified bytes are read without the streaming machinery of `reader.ts`.
 */

import { HeadpondError, ignoring, isHeadpondError } from "../../base/errors.ts";
import { type FileDescriptor, isReusedContent } from "../../base/file.ts";
import { isSameFile } from "../../base/file-system-etag.ts";
import type { BlockIndex, FileVersionId } from "../../base/ids.ts";
import { SingleFlight } from "../../base/single-flight.ts";
import { aheadOfReaderPriority } from "../../base/urgency.ts";
import type { Clock } from "../../io/clock.ts";
import type { IoThreads } from "../../io/io-threads.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Fetcher } from "../fetch/fetcher.ts";
import type { Scheduler } from "../loads/scheduler.ts";
import type { ClusterBinding } from "../masters/cluster-binding.ts";
import type { Descriptors } from "../masters/descriptors.ts";
import { checkRange } from "../verify/check-range.ts";
import type { ReadGuard } from "../verify/read-guard.ts";

export type HeldFilesDependencies = {
  readonly cache: BlockCache;
  readonly binding: Pick<ClusterBinding, "isBound">;
  readonly descriptors: Pick<Descriptors, "find">;
  readonly fetcher: Fetcher;
  readonly scheduler: Scheduler<CachedFile>;
  readonly guard: ReadGuard;
  readonly clock: Clock;
  readonly threads: IoThreads;
  /** Counts bytes that were served from the disk. */
  readonly onHit: (bytes: number) => void;
};

export const heldFileLimits = {
  /** Blocks after a reader's position that are verified, or fetched, ahead of it. */
  aheadBlocks: 8,
  /** A reader this many blocks ahead of its file's load fetches ahead for itself. */
  farAheadBlocks: 256,
  /** How long an open waits for a complete file to be verified for passthrough. Then it is read block by block. */
  verifyMsMax: 2000,
} as const;

/** Ahead of all load jobs, but behind the block that a reader waits for. */
const priority = aheadOfReaderPriority;

export class HeldFiles {
  readonly #deps: HeldFilesDependencies;
  readonly #listeners = new Set<(id: FileVersionId) => void>();

  constructor(dependencies: HeldFilesDependencies) {
    this.#deps = dependencies;
  }

  get clusterId(): string | undefined {
    return this.#deps.cache.clusterId;
  }

  async confirm(descriptor: FileDescriptor, clusterId: string | undefined): Promise<void> {
    const { cache, binding, descriptors } = this.#deps;
    const { id, path } = descriptor;
    if (binding.isBound && clusterId === cache.clusterId) return;
    const cached = cache.get(id);
    if (cached?.isComplete === true && isSameContent(cached.descriptor, descriptor)) return;
    if (!binding.isBound) throw new HeadpondError("unavailable", `${path}: no master has answered this worker yet`);
    const known = await descriptors.find(id).catch(ignoring("not-found"));
    if (known !== undefined && isSameContent(known, descriptor)) return;
    const message = `${path}: the restored or new masters do not know version ${id}: open it again, or mount its model again`;
    throw new HeadpondError("compacted", message);
  }

  find(descriptor: FileDescriptor): HeldFile | undefined {
    const file = this.#deps.cache.get(descriptor.id);
    // After a restore of the masters, an id may name other content. `hold` reports that.
    const isSame = file?.descriptor.sizeBytes === descriptor.sizeBytes && isSameContent(file.descriptor, descriptor);
    // `hold` also gives the cached file a digest that it lacks.
    const lacksDigest = descriptor.digest !== undefined && file?.descriptor.digest === undefined;
    return isSame && !lacksDigest ? this.#use(file, descriptor) : undefined;
  }

  findLeftover(descriptor: FileDescriptor): HeldFile | undefined {
    const file = this.#deps.cache.leftover(descriptor);
    return file && new HeldFile(this.#deps, file, descriptor);
  }

  keep(id: FileVersionId): HeldFile | undefined {
    const file = this.#deps.cache.get(id);
    return file && new HeldFile(this.#deps, file, file.descriptor);
  }

  onCached(listener: (id: FileVersionId) => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  onMismatch(listener: (id: FileVersionId) => void): () => void {
    return this.#deps.guard.onMismatch(listener);
  }

  /** Call when the cache has got bytes of a file. */
  noteCached(id: FileVersionId): void {
    for (const listener of this.#listeners) listener(id);
  }

  async hold(descriptor: FileDescriptor): Promise<HeldFile | "no-space" | "too-large"> {
    const { cache } = this.#deps;
    try {
      return this.#use(await cache.open(descriptor), descriptor);
    } catch (error) {
      if (!isHeadpondError(error, "no-space")) throw error;
      return descriptor.sizeBytes > cache.fileBytesMax ? "too-large" : "no-space";
    }
  }

  wouldEvictModel(descriptor: FileDescriptor): boolean {
    return this.#deps.cache.reads.wouldEvictModel(descriptor, { position: 0, length: descriptor.sizeBytes });
  }

  space(): { readonly totalBytes: number; readonly freeBytes: number } {
    const { capacityBytes, reservedBytes } = this.#deps.cache.usage();
    return { totalBytes: capacityBytes, freeBytes: Math.max(0, capacityBytes - reservedBytes) };
  }

  #use(file: CachedFile, opened: FileDescriptor): HeldFile {
    this.#deps.cache.holds.use(file, opened.path);
    return new HeldFile(this.#deps, file, opened);
  }
}

class HeldFile {
  readonly #deps: HeldFilesDependencies;
  readonly #file: CachedFile;
  /** The file as its holder opened it. */
  readonly #opened: FileDescriptor;
  /** Blocks that are being read back and verified. */
  readonly #checking = new SingleFlight<BlockIndex, void>();
  #isReleased = false;

  constructor(dependencies: HeldFilesDependencies, file: CachedFile, opened: FileDescriptor) {
    this.#deps = dependencies;
    this.#opened = opened;
    this.#file = file;
    file.acquire();
  }

  get descriptor(): FileDescriptor {
    return this.#file.descriptor;
  }

  get isGone(): boolean {
    return this.#file.isGone;
  }

  get isFull(): boolean {
    return this.#file.isFull;
  }

  get isVerified(): boolean {
    return this.#deps.guard.isVerified(this.#file);
  }

  readNow(position: number, lengthBytes: number, readCached: (descriptor: number) => number, reader: string): boolean {
    const file = this.#file;
    try {
      const descriptor = file.isGone ? undefined : file.descriptorNow(position, lengthBytes);
      if (descriptor === undefined || !this.#admit(reader, position, lengthBytes)) return false;
      if (readCached(descriptor) !== lengthBytes) return false;
    } catch {
      return false;
    }
    this.#deps.onHit(lengthBytes);
    return true;
  }

  async read(target: Uint8Array, position: number, reader: string): Promise<boolean> {
    const file = this.#file;
    const block = this.#blockAt(position);
    if (!file.hasDataFile || !file.has(block) || file.verifiesEveryRead) return false;
    // The reader would read and verify the block a second time. But it is faster for a block that is still in memory.
    for (let each = block; each <= this.#blockAt(position + target.length - 1) && file.has(each); each++)
      if (!this.#deps.fetcher.isReady(file, each)) await this.#check(each);
    if (!this.#admit(reader, position, target.length)) return false;
    // Any failure is left to the reader, which repairs the file or moves to another directory.
    if ((await file.readAt(target, position).catch(() => 0)) !== target.length) return false;
    this.#deps.onHit(target.length);
    return true;
  }

  readAhead(position: number): void {
    const file = this.#file;
    const { aheadBlocks, farAheadBlocks } = heldFileLimits;
    const current = this.#blockAt(position);
    const end = Math.min(current + 1 + aheadBlocks, file.blockCount);
    const next = (current + 1) as BlockIndex;
    // Blocks are written past the page cache, so this also reads them from the disk, several at once.
    for (let block = next; block < end && this.#checking.size < aheadBlocks; block++)
      if (file.has(block) && !file.isVerified(block)) void this.#check(block);
    const isSequential = current > 0 && file.has((current - 1) as BlockIndex);
    if (!isSequential || file.isFull || current < this.#blockAt(file.heldBytes) + farAheadBlocks) return;
    for (let block = next; block < end; block++)
      if (!file.has(block)) this.#deps.fetcher.start(file, block, { priority });
  }

  async withCompleteFile<T>(use: (descriptor: number) => Promise<T>): Promise<T | undefined> {
    const file = this.#file;
    const { guard, clock } = this.#deps;
    if (!guard.allowsPassthrough(file)) return undefined;
    await file.inspect();
    if (!guard.mayExpose(file)) {
      using deadline = timeoutSignal(clock, heldFileLimits.verifyMsMax);
      await guard.verifyWhole(file, deadline.signal).catch(() => {});
    }
    return file.withSource(async ({ descriptor }) =>
      descriptor !== undefined && guard.mayExpose(file) ? use(descriptor) : undefined,
    );
  }

  async fetch(order: number, signal: AbortSignal): Promise<void> {
    const file = this.#file;
    if (file.isFull) return;
    const { scheduler, fetcher } = this.#deps;
    await fetcher.paths.during(file, this.#opened, () =>
      scheduler.fetch(file, {
        priority,
        order: Number.MIN_SAFE_INTEGER + order,
        isForReaders: true,
        signal,
      }),
    );
  }

  release({ isSpare = false } = {}): void {
    if (this.#isReleased) return;
    this.#isReleased = true;
    this.#file.release();
    this.#file.isSpare = isSpare && !this.#file.isOpen;
  }

  /** After false, the stream of `reader.ts` waits or fails. */
  #admit(reader: string, position: number, lengthBytes: number): boolean {
    const end = position + lengthBytes;
    const read = { file: this.#file, descriptor: this.#opened, reader, position, end, isWhole: false };
    return this.#deps.guard.admit(read, position, lengthBytes) === lengthBytes;
  }

  /** Never rejects: a block that fails stays unverified, or is dropped. */
  #check(block: BlockIndex): Promise<void> {
    const settle = (): void => {};
    const check = () => checkRange(this.#file, block, block + 1, this.#deps.threads).then(settle, settle);
    return this.#checking.run(block, check);
  }

  #blockAt(position: number): BlockIndex {
    return Math.floor(position / this.#file.descriptor.blockSizeBytes) as BlockIndex;
  }
}

function isSameContent(a: FileDescriptor, b: FileDescriptor): boolean {
  return (
    isSameFile(a.etag, b.etag) ||
    isReusedContent(a, b) ||
    (b.digest?.algorithm === "sha256" && a.digest?.value === b.digest.value)
  );
}
