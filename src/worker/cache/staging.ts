/**
 * Staging area for file versions that are being written, through this worker or another one. A staged file has its
 * space reserved but is invisible to readers, until it enters the cache (`adopt`, `keep`) or is discarded.
 */

import { present } from "../../base/assert.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId } from "../../base/ids.ts";
import type { Mutex } from "../../base/mutex.ts";
import { formatBytes } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import { BufferPool } from "../../io/system/aligned-buffer.ts";
import { blocksPerFileMax, emptyIndexState, type IndexState } from "./block-index.ts";
import { BufferPairs } from "./buffer-pairs.ts";
import type { CacheDirectory } from "./cache-directory.ts";
import type { CachedFile } from "./cached-file.ts";
import { smallBytes } from "./index-file.ts";
import type { PageCacheBudget } from "./page-cache-budget.ts";
import type { CacheSpace } from "./space.ts";
import { Spool } from "./spool.ts";
import { WrittenFile, type WrittenFileOptions } from "./written-file.ts";

export type StagingLimits = {
  /** Concurrent writes through this worker that are cached, with two blocks in memory each. Further ones are not cached. */
  readonly writtenAtOnceMax: number;
  /** The same limit for copies of writes through other workers. */
  readonly copiedAtOnceMax: number;
  /** Concurrent `workers://` writes through this worker, and as many through others. Further ones wait. */
  readonly keptAtOnceMax: number;
  /** All staged files, including those that wait for a master to confirm them. */
  readonly writtenFilesMax: number;
};

type Dependencies = {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits: StagingLimits & { readonly blockSizeBytesMax: number };
  /** The cache's admission lock. */
  readonly admission: Mutex;
  readonly space: CacheSpace;
  readonly pageCache: Pick<PageCacheBudget, "grant" | "transfer">;
  readonly isCached: (id: FileVersionId) => boolean;
  /** Adds a staged file to the cache. */
  readonly add: (directory: CacheDirectory, state: IndexState) => CachedFile;
  /** Removes a file from the cache; takes the admission lock. */
  readonly remove: (file: CachedFile) => Promise<void>;
  readonly onDiscarded: (id: FileVersionId) => void;
};

type Receiving = Omit<WrittenFileOptions, "directory"> & {
  readonly path: string;
  /** Replaces a staged copy of the same version. */
  readonly replaces?: boolean;
};

export class Staging {
  readonly #deps: Dependencies;
  readonly #written = new Map<FileVersionId, WrittenFile>();
  readonly #writeBuffers: Record<"here" | "elsewhere", BufferPool>;
  /** For `workers://` files. Separate pools, so that copies never wait for writes through this worker. */
  readonly #keptBuffers: Record<"here" | "elsewhere", BufferPairs>;
  #isClosed = false;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    const { blockSizeBytesMax: bufferBytes, writtenAtOnceMax, copiedAtOnceMax } = this.#deps.limits;
    const keptMax = { count: 0, clock: dependencies.clock };
    this.#writeBuffers = {
      here: new BufferPool({ bufferBytes, countMax: 2 * writtenAtOnceMax, keptMax }),
      elsewhere: new BufferPool({ bufferBytes, countMax: 2 * copiedAtOnceMax, keptMax }),
    };
    const pairs = this.#deps.limits.keptAtOnceMax;
    this.#keptBuffers = {
      here: new BufferPairs({ bufferBytes, pairs, keptMax }),
      elsewhere: new BufferPairs({ bufferBytes, pairs, keptMax }),
    };
  }

  /** Lets I/O threads fill and hash the blocks of writes through this worker. Call before the first write. */
  shareBuffers(): void {
    const { limits, clock } = this.#deps;
    const shared = { bufferBytes: limits.blockSizeBytesMax, keptMax: { count: 0, clock }, isShared: true };
    this.#writeBuffers.here = new BufferPool({ ...shared, countMax: 2 * limits.writtenAtOnceMax });
    this.#keptBuffers.here = new BufferPairs({ ...shared, pairs: limits.keptAtOnceMax });
  }

  /** The block size of all staged files. */
  get blockSizeBytes(): number {
    return this.#deps.limits.blockSizeBytesMax;
  }

  /**
   * Stages a version that is being written to its under store, through this worker (`here`) or another one. The caller
   * adds the bytes, ends the file, and calls `adopt` or `discard`. Undefined if it will not be cached. Never rejects.
   */
  async receive(
    id: FileVersionId,
    path: string,
    sizeBytes: number,
    where: "here" | "elsewhere" = "here",
    bodyFile?: Receiving["bodyFile"],
  ): Promise<WrittenFile | undefined> {
    const { blockSizeBytesMax: blockSizeBytes, writtenFilesMax } = this.#deps.limits;
    // Fetching a small file later is cheaper than staging it.
    if (sizeBytes <= smallBytes || sizeBytes > blocksPerFileMax * blockSizeBytes) return undefined;
    const pool = this.#writeBuffers[where];
    if (pool.takenCount + 2 > pool.countMax || this.#written.size >= writtenFilesMax) return undefined;
    const buffers = [present(pool.tryTake(), "a buffer"), present(pool.tryTake(), "another one")] as const;
    const isCopy = where === "elsewhere";
    const receiving = { id, path, sizeBytes, blockSizeBytes, pool, buffers, isCopy, bodyFile };
    const file = await this.#receive(receiving).catch((error) => {
      this.#deps.logger.info("a written file is not cached", { id, path, error: toHeadpondError(error).message });
      return undefined;
    });
    if (file === undefined) for (const buffer of buffers) pool.give(buffer);
    else if (!isCopy && bodyFile === undefined && file.directory.takesBufferedWrites)
      file.hasUnsyncedBlocks = this.#deps.pageCache.grant(file, sizeBytes);
    return file;
  }

  /**
   * Like `receive`, for a `workers://` file: waits for buffers, and `keep` or `discard` must follow. Throws `no-space`,
   * `already-exists` or `overloaded`.
   */
  async receiveToKeep(
    id: FileVersionId,
    path: string,
    sizeBytes: number,
    where: "here" | "elsewhere",
    signal?: AbortSignal,
    bodyFile?: Receiving["bodyFile"],
  ): Promise<WrittenFile> {
    const { blockSizeBytesMax: blockSizeBytes } = this.#deps.limits;
    if (sizeBytes > blocksPerFileMax * blockSizeBytes) {
      throw new HeadpondError("invalid", `${path}: ${formatBytes(sizeBytes)} exceeds the maximum file size`);
    }
    const { buffers, pool } = await this.#keptBuffers[where].take(signal);
    try {
      const isCopy = where === "elsewhere";
      const file = await this.#receive({
        id,
        path,
        sizeBytes,
        blockSizeBytes,
        pool,
        buffers,
        isCopy,
        bodyFile,
        replaces: true,
      });
      if (file !== undefined) return file;
      throw new HeadpondError("already-exists", `${path}: ${id} is already stored or being written on this worker`);
    } catch (error) {
      for (const buffer of buffers) pool.give(buffer);
      throw error;
    }
  }

  /**
   * Moves a staged file into the cache, pinned and durable, before any master knows that it is complete. Throws if part
   * of it is missing or the disk fails.
   */
  async keep(descriptor: FileDescriptor): Promise<void> {
    const file = await this.#deps.admission.run(() => this.promote({ ...descriptor, pinned: true }));
    try {
      await file?.completeWhole();
      if (file?.isComplete === true) return;
    } catch (error) {
      if (file !== undefined) await this.#deps.remove(file);
      throw error;
    }
    if (file !== undefined) await this.#deps.remove(file);
    throw new HeadpondError("unavailable", `${descriptor.path}: not all of ${descriptor.id} could be stored`);
  }

  /** Buffers a body of unknown length on disk. Throws `no-space`. */
  spool(id: FileVersionId, path: string, body: AsyncIterable<Uint8Array>): Promise<Spool> {
    const { admission, space } = this.#deps;
    return Spool.take(id, body, (bytes, same) =>
      admission.run(async () => {
        const directory = same ?? (await space.makeSpace(path, bytes));
        if (same !== undefined && !(await space.evictFor(same, () => bytes))) {
          throw new HeadpondError("no-space", `${path}: ${same.path} has no space for the rest of the upload`);
        }
        directory.reserve(bytes);
        return directory;
      }),
    );
  }

  /** Undefined if the version is already cached or staged. Throws `no-space`. */
  #receive({ path, replaces = false, ...options }: Receiving): Promise<WrittenFile | undefined> {
    const { id, sizeBytes, isCopy } = options;
    return this.#deps.admission.run(async () => {
      const other = this.#written.get(id);
      // The writer has restarted, so the copy from its first worker is obsolete.
      if ((!isCopy || replaces) && other?.isCopy === true) await this.#drop(other);
      if (this.#isClosed || this.#deps.isCached(id) || this.#written.has(id)) return undefined;
      const directory = await this.#deps.space.makeSpace(path, sizeBytes);
      directory.reserve(sizeBytes);
      const file = new WrittenFile({ ...options, directory });
      this.#written.set(id, file);
      return file;
    });
  }

  /** A staged file in any state. For workers that replicate it, never for readers. */
  arriving(id: FileVersionId): WrittenFile | undefined {
    return this.#written.get(id);
  }

  /** Fully written files that wait for a master's confirmation. */
  *written(): IterableIterator<WrittenFile> {
    for (const file of this.#written.values()) if (file.isWhole) yield file;
  }

  /** One of `written()`. */
  writtenAs(id: FileVersionId): WrittenFile | undefined {
    const file = this.#written.get(id);
    return file?.isWhole === true ? file : undefined;
  }

  /** Moves a staged file into the cache if it has the content that a master's descriptor names. */
  async adopt(descriptor: FileDescriptor): Promise<void> {
    const file = await this.#deps.admission.run(() => this.promote(descriptor));
    await (file?.hasUnsyncedBlocks === true ? file.flush() : file?.completeWhole());
  }

  async discard(file: WrittenFile): Promise<void> {
    await this.#deps.admission.run(async () => {
      if (this.#written.get(file.id) === file) await this.#drop(file);
    });
  }

  /** Moves a matching staged file into the cache and drops a mismatching one. Requires the admission lock. */
  async promote(descriptor: FileDescriptor): Promise<CachedFile | undefined> {
    const written = this.#written.get(descriptor.id);
    if (written === undefined) return undefined;
    const state = await written.directory.whileUsable(written.seal(descriptor));
    if (state === undefined) {
      await this.#drop(written);
      return undefined;
    }
    this.#written.delete(descriptor.id);
    const { add, pageCache, clock } = this.#deps;
    const { directory, hasUnsyncedBlocks, finalStat: stat } = written;
    const file = add(directory, hasUnsyncedBlocks ? emptyIndexState(descriptor) : state);
    // Its checksums are those of the bytes that were written, as after a fetch.
    if (stat !== undefined && state.durable.isFull) file.restoreVerification({ atMs: clock.monotonicMs(), stat });
    if (hasUnsyncedBlocks) {
      pageCache.transfer(written, file);
      file.adoptUnsynced(state);
    }
    return file;
  }

  /** Drops the staged files of a failed directory, whose recovery would remove their data. */
  async dropAll(directory: CacheDirectory): Promise<void> {
    for (const file of [...this.#written.values()]) if (file.directory === directory) await this.discard(file);
  }

  /** Refuses new files, waits for running admissions, and drops all staged files. */
  async close(): Promise<void> {
    this.#isClosed = true;
    await this.#deps.admission.drained();
    await Promise.all([...this.#written.values()].map((written) => written.drop()));
  }

  async #drop(written: WrittenFile): Promise<void> {
    this.#written.delete(written.id);
    this.#deps.onDiscarded(written.id);
    await written.directory.removing(written.drop());
  }
}
