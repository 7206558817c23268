/**
 * The worker's block cache, spread over several cache directories. A file version lives entirely in one directory, and
 * space is reserved for each block before it is written. After a restart the cache holds what recovery could verify.
 *
 * This file connects the parts, and is their interface to the rest of the worker. The files are listed in file-table.ts.
 * Directories enter and leave service in drive-lifecycle.ts. Reservations and eviction are in admission.ts and space.ts,
 * space for reads in cache-reads.ts, writes in progress in staging.ts, fetching in `fetch/` and reading in `serve/`.
 */

import { present } from "../../base/assert.ts";
import { HeadpondError } from "../../base/errors.ts";
import { type FileDescriptor, isReusedContent } from "../../base/file.ts";
import { isSameFile } from "../../base/file-system-etag.ts";
import type { FileVersionId } from "../../base/ids.ts";
import { Mutex } from "../../base/mutex.ts";
import { isWithin, type Path } from "../../base/path.ts";
import { holdingPathsMax } from "../../base/worker-messages.ts";
import type { Clock } from "../../io/clock.ts";
import type { Disk } from "../../io/disk/disk.ts";
import type { Logger } from "../../io/logger.ts";
import type { Boot } from "../../io/system/boot.ts";
import { Admission } from "./admission.ts";
import { emptyIndexState } from "./block-index.ts";
import { CacheDirectory, type CacheDirectoryDependencies, type CacheDirectoryOptions } from "./cache-directory.ts";
import { CacheReads } from "./cache-reads.ts";
import { CachedFile } from "./cached-file.ts";
import { DriveLifecycle } from "./drive-lifecycle.ts";
import { type CacheEvents, noListener } from "./events.ts";
import { FileTable } from "./file-table.ts";
import type { KnowsContent } from "./former-cluster.ts";
import { FreeRequests } from "./free-requests.ts";
import type { Holds } from "./holds.ts";
import { HungDrives } from "./hung-drives.ts";
import { isLeftover, Leftovers } from "./leftovers.ts";
import { type BlockCacheLimits, blockCacheLimits } from "./limits.ts";
import { OwningCluster } from "./owning-cluster.ts";
import { wholePages } from "./pack-format.ts";
import { PageCacheBudget } from "./page-cache-budget.ts";
import { ScratchSpace } from "./scratch-space.ts";
import { SharedSpace } from "./shared-space.ts";
import { type CacheExports, CacheSpace } from "./space.ts";
import { Staging } from "./staging.ts";
import { UploadCacheSpace } from "./upload-space.ts";

export type BlockCacheOptions = {
  readonly disk: Disk;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly directories: readonly CacheDirectoryOptions[];
  /** Shared by all caches in this process; absent if this is the only one. */
  readonly sharedSpace?: SharedSpace;
  /** Mount path of the Hub repositories, if not the default. */
  readonly hubRoot?: Path | undefined;
  /** Default: it is on. */
  readonly hasAccessControl?: () => boolean;
  readonly prepareDirectory?: CacheDirectoryDependencies["prepareDirectory"];
  /** Called after recovery and before any eviction; absent if cached files have no other hard links. */
  readonly openExports?: (cache: BlockCache) => Promise<CacheExports | undefined>;
  /** Blocks are written through the page cache only if these three are given. */
  readonly buffersWrites?: boolean;
  readonly spareMemoryBytes?: (() => number) | undefined;
  readonly boot?: Boot | undefined;
  /** Whether masters of this cluster are known to be the right ones, whichever cluster the cache has served. */
  readonly trustsCluster?: ((clusterId: string) => boolean) | undefined;
  readonly limits?: Partial<BlockCacheLimits>;
};

export type CacheUsage = {
  readonly capacityBytes: number;
  readonly usedBytes: number;
  readonly reservedBytes: number;
  readonly files: number;
};

export class BlockCache {
  readonly limits: BlockCacheLimits;
  readonly staging: Staging;
  readonly uploads: UploadCacheSpace;
  readonly scratch: ScratchSpace;
  readonly reads: CacheReads;
  readonly pageCache: PageCacheBudget;
  readonly hungDrives: HungDrives;
  readonly holds: Holds<CachedFile>;
  readonly #directories: readonly CacheDirectory[];
  readonly #table: FileTable;
  readonly #frees: FreeRequests;
  readonly #owner: OwningCluster;
  readonly #leftovers: Leftovers;
  readonly #drives: DriveLifecycle;
  readonly #admissions: Admission;
  readonly #space: CacheSpace;
  #exports: CacheExports | undefined;
  /** Serializes admissions and removals, so that no space is reserved twice. */
  readonly #admission = new Mutex();

  private constructor(options: BlockCacheOptions) {
    this.limits = { ...blockCacheLimits, ...options.limits };
    this.pageCache = new PageCacheBudget(options.clock, options.spareMemoryBytes);
    const sharedSpace = options.sharedSpace ?? new SharedSpace(options.disk);
    this.#directories = options.directories.map(
      (directory) => new CacheDirectory(directory, { ...options, sharedSpace }),
    );
    this.#space = new CacheSpace({
      reclaim: (directory, isEnough) => this.scratch.reclaim(directory, isEnough),
      clock: options.clock,
      logger: options.logger,
      hubRoot: options.hubRoot,
      directories: this.#directories,
      exports: () => this.#exports,
      // If the directory turns out to belong to another cluster, a new file there would be mistaken for one of its own.
      takesNewFiles: (directory) => !this.#owner.unclaimed.has(directory) || directory.identity.clusterId === undefined,
      evict: (victims, hasModel) => this.#table.evict(victims, hasModel),
      onShared: (file) => this.#frees.revoke(file),
    });
    this.holds = this.#space.holds;
    this.#leftovers = new Leftovers({
      hubRoot: options.hubRoot,
      hasAccessControl: options.hasAccessControl ?? (() => true),
      add: (directory, state) => this.#table.add(directory, state),
      drop: (file) => this.#table.drop(file),
    });
    this.scratch = new ScratchSpace({
      blockSizeBytes: this.limits.blockSizeBytesMax,
      admission: this.#admission,
      space: this.#space,
      add: (directory, state) => this.#table.add(directory, state),
    });
    this.#table = new FileTable({
      ...options,
      scratch: this.scratch,
      limits: this.limits,
      pageCache: this.pageCache,
      admission: this.#admission,
      space: this.#space,
      leftovers: this.#leftovers,
      onForgotten: (file) => {
        this.#frees.forget(file);
        this.reads.forget(file.id);
      },
      freeIfDue: (file) => this.#frees.freeIfDue(file),
    });
    this.#frees = new FreeRequests(
      this.#table,
      () => this.#exports,
      () => this.hungDrives.displaced,
    );
    this.hungDrives = new HungDrives({
      ...options,
      directories: this.#directories,
      files: this.#table.files,
      admission: this.#admission,
      couldFit: (bytes) => this.#space.couldFit(bytes),
      hasNoUnderStore: (file) => this.#table.events.hasNoUnderStore(file),
      isLinked: (file) => this.#exports?.isLinked(file) === true,
      forget: (files) => this.#table.forget(files),
      relist: (file) => this.#table.announce(this.#table.list(file)),
      erase: (forgotten) => this.#table.erase(forgotten),
    });
    this.uploads = new UploadCacheSpace({
      directories: this.#directories,
      admission: this.#admission,
      space: this.#space,
    });
    this.staging = new Staging({
      clock: options.clock,
      logger: options.logger,
      limits: this.limits,
      admission: this.#admission,
      space: this.#space,
      pageCache: this.pageCache,
      isCached: (id) => this.#table.files.has(id) || this.hungDrives.displaced.some((file) => file.id === id),
      add: (directory, state) => this.#table.addStaged(directory, state),
      remove: (file) => this.#table.remove([file]),
      onDiscarded: (id) => this.#table.events.onDiscarded(id),
    });
    this.#owner = new OwningCluster({
      logger: options.logger,
      directories: this.#directories,
      files: this.#table.files,
      admission: this.#admission,
      leftovers: this.#leftovers,
      exports: () => this.#exports,
      trustsCluster: options.trustsCluster,
      drop: (file) => this.#table.drop(file),
      onReplaced: () => this.reads.clear(),
    });
    this.#drives = new DriveLifecycle({
      ...options,
      directories: this.#directories,
      admission: this.#admission,
      table: this.#table,
      space: this.#space,
      staging: this.staging,
      owner: this.#owner,
      hungDrives: this.hungDrives,
      exports: () => this.#exports,
    });
    this.#admissions = new Admission({
      lock: this.#admission,
      space: this.#space,
      blockSizeBytesMax: this.limits.blockSizeBytesMax,
      known: (descriptor) => this.#known(descriptor),
      promote: async (descriptor) =>
        this.hungDrives.restore(descriptor.id) ??
        (await this.staging.promote(descriptor)) ??
        (await this.scratch.adopt(descriptor)) ??
        (this.#owner.unclaimed.size === 0 ? this.#leftovers.adopt(descriptor) : undefined),
      add: (directory, descriptor) =>
        this.hungDrives.restore(descriptor.id) ?? this.#table.add(directory, emptyIndexState(descriptor)),
      evict: (files) => this.#table.evict(files, false),
    });
    this.reads = new CacheReads({
      clock: options.clock,
      logger: options.logger,
      limits: this.limits,
      directory: present(this.#directories[0], "a cache directory"),
      admission: this.#admissions,
      space: this.#space,
      cached: (id) => this.get(id),
      known: (descriptor) => this.#known(descriptor),
      onWanted: (file, descriptor) => this.#table.events.onWanted(file, descriptor),
      onStorable: (file, block) => this.#table.events.onStorable(file, block),
    });
  }

  /** Opens and recovers all directories. Throws `unavailable` if none is in service. */
  static async open(options: BlockCacheOptions): Promise<BlockCache> {
    const cache = new BlockCache(options);
    try {
      await cache.#drives.open();
      cache.#exports = await options.openExports?.(cache);
      await cache.#drives.start();
      if (cache.#directories.every((directory) => directory.state === "failed")) {
        throw new HeadpondError(
          "unavailable",
          `no cache directory is usable: ${cache.problems().join("; ")}; repair it, or set another one in worker.dirs`,
        );
      }
    } catch (error) {
      await cache.close();
      throw error;
    }
    return cache;
  }

  /** Sets the cache's only listener. */
  listen(events: Partial<CacheEvents>): void {
    this.#table.events = { ...noListener, ...events };
  }

  get directories(): readonly CacheDirectory[] {
    return this.#directories;
  }

  /** For the status page and the masters. */
  problems(): readonly string[] {
    return this.#directories.flatMap((directory) => directory.problem ?? []);
  }

  /** False while every drive has failed or hangs. */
  get hasUsableDrive(): boolean {
    return this.#directories.some(({ isUsable, watchdog }) => isUsable && !watchdog.isHung);
  }

  /** Also returns a version that has no cached block yet. */
  get(id: FileVersionId): CachedFile | undefined {
    const file = this.#table.files.get(id);
    return file === undefined || this.#owner.unconfirmed.has(file) || isLeftover(file.descriptor) ? undefined : file;
  }

  /** The leftover with the content of a former cluster's version. */
  leftover(descriptor: FileDescriptor): CachedFile | undefined {
    return this.#leftovers.find(descriptor);
  }

  /** The pass-through file of this version, if there is one. */
  passThrough(id: FileVersionId): CachedFile | undefined {
    return this.reads.passThrough(id);
  }

  *list(): IterableIterator<CachedFile> {
    for (const file of this.#table.files.values()) if (!isLeftover(file.descriptor)) yield file;
  }

  /** Capacity and reservations count only the directories in service. */
  usage(): CacheUsage {
    const healthy = this.#directories.filter((directory) => directory.state !== "failed");
    return {
      capacityBytes: healthy.reduce((sum, directory) => sum + directory.capacityBytes, 0),
      reservedBytes: healthy.reduce((sum, directory) => sum + directory.reservedBytes, 0),
      usedBytes: this.#table.usedBytes,
      files: this.#table.files.size - this.#leftovers.count,
    };
  }

  /** The largest file that fits, since a file cannot span directories. */
  get fileBytesMax(): number {
    const healthy = this.#directories.filter((directory) => directory.state !== "failed");
    return Math.max(0, ...healthy.map(({ capacityBytes }) => capacityBytes));
  }

  /** When each cached model was last used, by the monotonic clock. */
  lastUses(): Map<string, number> {
    return this.#space.lastUses();
  }

  /** Reserved space that eviction cannot free now; see `CacheSpace.unevictableBytes`. */
  keptBytes(except: (file: CachedFile) => boolean = () => false): number {
    return this.#space.unevictableBytes(except);
  }

  /**
   * Returns the version with its full size reserved, evicting others if that is necessary and sufficient. Throws
   * `no-space`, or `version-mismatch` if the id is cached with different content. A caller that uses the file must call
   * `acquire` or `protect` in the same event-loop tick. A file that is not cached yet goes to `home` if it can.
   */
  open(descriptor: FileDescriptor, home?: CacheDirectory): Promise<CachedFile> {
    return this.#admissions.reserve(descriptor, { evicts: "models", home });
  }

  /** For files that are about to be opened together. See `CacheSpace.homesOf`. */
  homesOf(descriptors: readonly FileDescriptor[]): ReadonlyMap<FileVersionId, CacheDirectory> {
    return this.#space.homesOf(descriptors.filter(({ id }) => this.get(id) === undefined));
  }

  /**
   * Drops the holds at or below a path, except those of a running load.
   * Returns the files that others may hold, with the paths that are on record, the latest first.
   */
  dropVersion(root: Path, ids: readonly FileVersionId[]): { id: FileVersionId; paths: Path[]; isUncertain: boolean }[] {
    return ids
      .flatMap((id) => this.get(id) ?? [])
      .flatMap((file) => {
        const all = this.holds.of(file).filter(({ isDropped }) => !isDropped);
        const { own = [], others = [] } = Object.groupBy(all, ({ path }) => (isWithin(path, root) ? "own" : "others"));
        for (const hold of own.reverse()) if (hold.users === 0 || !file.isProtected) this.holds.drop(hold);
        const paths = others.slice(0, holdingPathsMax).map(({ path }) => path);
        const isUncertain = this.holds.isUncertain(file) || paths.length < others.length;
        return paths.length === 0 && !isUncertain ? [] : { id: file.id, paths, isUncertain };
      });
  }

  /** See `FreeRequests.free`. */
  free(ids: readonly FileVersionId[], isUrgent = false): Promise<number> {
    for (const id of ids) this.reads.forget(id);
    return this.#frees.free(ids, isUrgent);
  }

  /** Waits for running frees while these files lack space, so that nothing else is evicted for them. */
  untilFreedFor(descriptors: readonly FileDescriptor[]): Promise<void> {
    const lacking = (descriptor: FileDescriptor): number => {
      const file = this.get(descriptor.id);
      return file === undefined ? wholePages(descriptor.sizeBytes) : this.#space.bytesLacking(file);
    };
    const bytes = descriptors.reduce((sum, descriptor) => sum + lacking(descriptor), 0);
    return this.#frees.until(() => this.#directories.some((each) => each.isUsable && each.freeBytes >= bytes));
  }

  /** Call when the use of exported files may have changed. Retries the deferred frees of those no longer in use. */
  freeAgain(ids?: readonly FileVersionId[]): void {
    this.#space.noteExports(ids?.flatMap((id) => this.get(id) ?? []));
    this.#frees.retry();
  }

  /** Cancels a pending or deferred free. */
  revokeFree(file: CachedFile): void {
    this.#frees.revoke(file);
  }

  /** This and the next three: see `OwningCluster`. */
  mayFollow(former: string | undefined, next: string): boolean {
    return this.#owner.mayFollow(former, next);
  }

  get clusterId(): string | undefined {
    return this.#owner.clusterId;
  }

  get isChangingCluster(): boolean {
    return this.#owner.unconfirmed.size > 0;
  }

  bindCluster(clusterId: string, knows: KnowsContent): Promise<void> {
    return this.#owner.bindCluster(clusterId, knows);
  }

  /** Makes all present blocks durable first. */
  async close(): Promise<void> {
    this.reads.close();
    await this.#frees.close();
    await this.#drives.close();
    this.#space.close();
  }

  #known(descriptor: FileDescriptor): CachedFile | undefined {
    const file = this.#table.files.get(descriptor.id);
    if (file === undefined) return undefined;
    if (this.get(file.id) === undefined) {
      const why = `the masters were replaced and have not yet confirmed version ${descriptor.id}`;
      throw new HeadpondError("unavailable", `${descriptor.path}: ${why}`);
    }
    const held = file.descriptor;
    if (
      held.sizeBytes !== descriptor.sizeBytes ||
      held.blockSizeBytes !== descriptor.blockSizeBytes ||
      (!isSameFile(held.etag, descriptor.etag) && !isSameDigest(held, descriptor) && !isReusedContent(held, descriptor))
    ) {
      throw new HeadpondError(
        "version-mismatch",
        `${descriptor.path}: ${descriptor.id} is cached with ${held.sizeBytes} bytes and etag ${held.etag}, not ${descriptor.sizeBytes} and ${descriptor.etag}`,
      );
    }
    file.adoptDigest(descriptor);
    return file;
  }
}

/** Files with identical bytes have different etags. The cached descriptor may predate the digest. */
function isSameDigest(held: FileDescriptor, { digest }: FileDescriptor): boolean {
  return digest?.algorithm === "sha256" && (held.digest === undefined || held.digest.value === digest.value);
}
