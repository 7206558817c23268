/**
 * Finds space for reads. A read reserves only its own blocks. It may evict a model only if its file is read in bulk
 * (read-demand.ts) and will fit as a whole. A read that gets no space passes through memory (pass-through-blocks.ts).
 */

import { isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { isSameFile } from "../../base/file-system-etag.ts";
import type { BlockIndex, FileVersionId } from "../../base/ids.ts";
import { orUndefined } from "../../base/lenient.ts";
import { type Path, parsePath } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import type { Admission, SpaceRequest } from "./admission.ts";
import type { CachedFile } from "./cached-file.ts";
import type { CacheEvents } from "./events.ts";
import { PassThroughBlocks, type PassThroughLimits } from "./pass-through-blocks.ts";
import { PassThroughFile, type PassThroughFileDependencies } from "./pass-through-file.ts";
import { type ByteRange, ReadDemand } from "./read-demand.ts";
import type { CacheSpace } from "./space.ts";

/** One read of a range. Its file is not evicted until `end`. */
export type CacheRead = {
  readonly file: CachedFile;
  /** Call before each piece. A pass-through read may have to wait for memory. */
  reach(block: BlockIndex, signal?: AbortSignal): Promise<void> | undefined;
  /** Whether a later block of the range may be fetched now. */
  mayPrefetch(block: BlockIndex): boolean;
  end(): void;
};

type Dependencies = Pick<PassThroughFileDependencies, "directory" | "logger"> & {
  readonly clock: Clock;
  readonly limits: PassThroughLimits & PassThroughFileDependencies["limits"];
  readonly admission: Admission;
  readonly space: CacheSpace;
  readonly cached: (id: FileVersionId) => CachedFile | undefined;
  /** Like `cached`, but throws if the id names other content. */
  readonly known: (descriptor: FileDescriptor) => CachedFile | undefined;
  readonly onWanted: CacheEvents["onWanted"];
  /** The cached file has space for a block that is in pass-through memory, or being fetched into it. */
  readonly onStorable: (file: CachedFile, block: BlockIndex) => void;
};

export class CacheReads {
  readonly #deps: Dependencies;
  readonly #demand: ReadDemand;
  readonly #blocks: PassThroughBlocks<CachedFile>;
  readonly #passThrough = new Map<FileVersionId, PassThroughFile>();
  /** The cached copies of pass-through files that turned out to be read in bulk. */
  readonly #copies = new WeakMap<CachedFile, CachedFile>();
  #passedCount = 0;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    this.#demand = new ReadDemand(dependencies.clock);
    this.#blocks = new PassThroughBlocks(dependencies.clock, dependencies.limits, (file) => this.#retire(file));
  }

  /** Pass-through reads so far, their blocks in memory, and the readers that wait for memory. */
  get passThroughStats(): { readonly reads: number; readonly blocks: number; readonly waiting: number } {
    return { reads: this.#passedCount, blocks: this.#blocks.takenCount, waiting: this.#blocks.waiterCount };
  }

  /** The pass-through file of this version, while it has readers or blocks in memory. */
  passThrough(id: FileVersionId): CachedFile | undefined {
    return this.#passThrough.get(id);
  }

  /** A client's read counts for the version at its path. A header alone does not make that version hold the file. */
  noteReader(descriptor: FileDescriptor, read: ByteRange & { readonly path?: string | undefined }): void {
    const { holds } = this.#deps.space;
    const file = this.#deps.cached(descriptor.id);
    if (file === undefined) return;
    const path = read.path === undefined || read.path === descriptor.path ? descriptor.path : pathOrNothing(read.path);
    const isOfBody = read.position + read.length > Math.min(descriptor.blockSizeBytes, descriptor.sizeBytes - 1);
    if (path !== undefined) holds[isOfBody ? "use" : "touch"](file, path);
  }

  /** Whether a read of this range, as a bulk read, would evict a model. */
  wouldEvictModel(descriptor: FileDescriptor, range: ByteRange): boolean {
    const { space, cached } = this.#deps;
    const file = cached(descriptor.id);
    if (file?.isFull === true || !space.couldFit(file ?? descriptor.sizeBytes)) return false;
    if (file === undefined) return space.wouldEvictModel(range.length);
    return space.wouldEvictModel(space.bytesLacking(file, blocksOf(descriptor, [range])), file.directory);
  }

  /**
   * For a client. A trial does not count towards a bulk read. Throws `invalid` or `version-mismatch`, and `no-space`
   * only for an empty file.
   */
  async begin(descriptor: FileDescriptor, range: ByteRange, isTrial = false): Promise<CacheRead> {
    const cached = this.#deps.known(descriptor);
    if (cached?.isFull === true) return this.#read(cached, descriptor);
    const bulk = isTrial ? undefined : this.#demand.note(descriptor, range);
    const couldFit = this.#deps.space.couldFit(cached ?? descriptor.sizeBytes);
    // A digest is computed from the cached blocks or from those that pass through, so such a file is never split.
    const isUnsplit = descriptor.digest !== undefined && descriptor.sizeBytes > 0;
    if (!couldFit && isUnsplit && (this.#passThrough.has(descriptor.id) || !hasRange(cached, range))) {
      return this.#pass(descriptor, range);
    }
    if (bulk === undefined) return this.#begin(descriptor, range, [range], "files");
    // Evicting for a file that cannot fit would only flush the cache.
    if (!couldFit) return this.#begin(descriptor, range, [range], "nothing");
    // Earlier ranges that passed through are stored as well.
    return this.#begin(descriptor, range, this.#passThrough.has(descriptor.id) ? bulk : [range], "models");
  }

  /** For a peer. The owner of a block gets only its share of the file, so it evicts no model. */
  async beginBlock(descriptor: FileDescriptor, block: BlockIndex): Promise<CacheRead> {
    const cached = this.#deps.known(descriptor);
    if (cached?.has(block) === true) return this.#read(cached, descriptor);
    const position = block * descriptor.blockSizeBytes;
    const range = { position, length: Math.min(descriptor.blockSizeBytes, descriptor.sizeBytes - position) };
    return this.#begin(descriptor, range, [range], "files");
  }

  /** Reserves the rest of a file for prefetching. False if that would evict a model. */
  async reserveAhead(descriptor: FileDescriptor): Promise<boolean> {
    return (await this.#tryReserve(descriptor, { evicts: "files" })) !== undefined;
  }

  /** Reserves blocks ahead of a reader. Undefined if that would evict a model, or if the file's reads pass through. */
  async reserveBlocks(descriptor: FileDescriptor, blocks: ReadonlySet<BlockIndex>): Promise<CachedFile | undefined> {
    const { space, cached } = this.#deps;
    const file = cached(descriptor.id);
    if (file?.directory.state === "full" || !space.couldFit(file ?? descriptor.sizeBytes)) return undefined;
    return this.#tryReserve(descriptor, { blocks, evicts: "files" });
  }

  /** Reserves the rest of a file to verify its digest. False if it does not fit, or only a bulk read could make space. */
  async reserveRest(descriptor: FileDescriptor): Promise<boolean> {
    const evicts = this.#demand.isBulk(descriptor) ? "models" : "files";
    return (await this.#tryReserve(descriptor, { evicts })) !== undefined;
  }

  /** Like `begin`, but never uses the cached copy. */
  beginPassThrough(descriptor: FileDescriptor, range: ByteRange): CacheRead {
    return this.#pass(descriptor, range);
  }

  /** Forgets what was read of a version that has left the cache, or is to be freed. */
  forget(id: FileVersionId): void {
    this.#demand.forget(id);
    const file = this.#passThrough.get(id);
    if (file?.isOpen === false) this.#blocks.discard(file);
  }

  /** Drops all pass-through files, because their ids may name other content now. */
  clear(): void {
    for (const file of this.#passThrough.values()) this.#blocks.discard(file);
    this.#passThrough.clear();
  }

  close(): void {
    this.#blocks.close();
  }

  async #begin(
    descriptor: FileDescriptor,
    range: ByteRange,
    reserved: readonly ByteRange[],
    evicts: SpaceRequest["evicts"],
  ): Promise<CacheRead> {
    const passThrough = this.#passThrough.get(descriptor.id);
    const blocks = blocksOf(descriptor, reserved);
    const isInMemory = passThrough !== undefined && [...blocks].every((block) => this.#blocks.has(passThrough, block));
    const cached = this.#deps.known(descriptor);
    if (cached !== undefined && hasRange(cached, range)) return this.#read(cached, descriptor);
    if (isInMemory && evicts !== "models" && !this.#copies.has(passThrough)) return this.#pass(descriptor, range);
    // The file system is full although the cache is not.
    if (cached?.directory.state === "full") return this.#pass(descriptor, range);
    const file = await this.#tryReserve(descriptor, { blocks, evicts });
    if (file === undefined) return this.#pass(descriptor, range);
    const read = this.#read(file, descriptor);
    if (passThrough !== undefined && evicts === "models") {
      this.#copies.set(passThrough, file);
      for (const block of this.#blocks.blocksOf(passThrough)) this.#store(passThrough, block);
    }
    return read;
  }

  #read(file: CachedFile, descriptor: FileDescriptor): CacheRead {
    return readOf(file, this.#deps.onWanted(file, descriptor));
  }

  async #tryReserve(descriptor: FileDescriptor, request: SpaceRequest): Promise<CachedFile | undefined> {
    try {
      return await this.#deps.admission.reserve(descriptor, request);
    } catch (error) {
      if (!isHeadpondError(error, "no-space") || descriptor.sizeBytes === 0) throw error;
      return undefined;
    }
  }

  #store(passThrough: CachedFile, block: BlockIndex): void {
    const copy = this.#copies.get(passThrough);
    if (copy === undefined || copy.isGone || copy.has(block)) return;
    if (this.#deps.space.bytesLacking(copy, [block]) === 0) this.#deps.onStorable(copy, block);
  }

  #pass(descriptor: FileDescriptor, { position, length }: ByteRange): CacheRead {
    const { blockSizeBytes, sizeBytes } = descriptor;
    const file = this.#passThroughFile(descriptor);
    const end = position + length;
    const cursor = this.#blocks.begin({
      file,
      block: Math.floor(position / blockSizeBytes) as BlockIndex,
      endBlock: Math.ceil(end / blockSizeBytes),
      endsMidBlock: end < sizeBytes && end % blockSizeBytes !== 0,
    });
    this.#passedCount++;
    const read = this.#read(file, descriptor);
    return {
      file,
      reach: (block, signal) => {
        const waiting = this.#blocks.reach(cursor, block);
        return waiting && untilAborted(waiting, signal);
      },
      mayPrefetch: (block) => this.#blocks.tryAhead(cursor, block),
      end: () => {
        read.end();
        this.#blocks.end(cursor);
      },
    };
  }

  #passThroughFile(descriptor: FileDescriptor): PassThroughFile {
    const known = this.#passThrough.get(descriptor.id);
    if (known !== undefined && isSameVersion(known.descriptor, descriptor)) return known;
    const { directory, clock, logger, limits } = this.#deps;
    const file: PassThroughFile = new PassThroughFile(descriptor, {
      directory,
      clock,
      logger,
      limits,
      retain: (block, free) => {
        queueMicrotask(() => this.#store(file, block));
        return this.#blocks.retain(file, block, free);
      },
    });
    this.#passThrough.set(descriptor.id, file);
    logger.info("no cache space for a file: serving it without caching", { id: descriptor.id, path: descriptor.path });
    return file;
  }

  #retire(file: CachedFile): void {
    if (this.#passThrough.get(file.id) === file) this.#passThrough.delete(file.id);
  }
}

/** A read of blocks that the file has, or has reserved. */
export function readOf(file: CachedFile, onEnd?: () => void): CacheRead {
  file.acquire();
  return {
    file,
    reach: () => undefined,
    mayPrefetch: () => true,
    end: () => {
      onEnd?.();
      file.release();
    },
  };
}

function pathOrNothing(text: string): Path | undefined {
  return orUndefined(() => parsePath(text));
}

function hasRange(file: CachedFile | undefined, range: ByteRange): boolean {
  return file !== undefined && [...blocksOf(file.descriptor, [range])].every((block) => file.has(block));
}

function blocksOf({ blockSizeBytes }: FileDescriptor, ranges: readonly ByteRange[]): ReadonlySet<BlockIndex> {
  const blocks = new Set<BlockIndex>();
  for (const { position, length } of ranges) {
    const end = length === 0 ? 0 : Math.ceil((position + length) / blockSizeBytes);
    for (let block = Math.floor(position / blockSizeBytes); block < end; block++) blocks.add(block as BlockIndex);
  }
  return blocks;
}

/** A digest that has become known must apply to the next read. */
function isSameVersion(a: FileDescriptor, b: FileDescriptor): boolean {
  return isSameFile(a.etag, b.etag) && a.sizeBytes === b.sizeBytes && a.digest?.value === b.digest?.value;
}
