/**
 * The worker's block cache, spread over several cache directories. A file version lives entirely in one directory, and
 * space is reserved for each block before it is written. After a restart the cache holds what recovery could verify.
 *
 * Reservations and eviction are in admission.ts and space.ts, space for reads in cache-reads.ts, writes in progress in
 * staging.ts, fetching in `fetch/` and reading in `serve/`.
 */

import { present } from "../../base/assert.ts";
import { HeadpondError } from "../../base/errors.ts";
import { type FileDescriptor, isReusedContent } from "../../base/file.ts";
import { isSameFile } from "../../base/file-system-etag.ts";
import type { BlockIndex, FileVersionId } from "../../base/ids.ts";
import { Mutex } from "../../base/mutex.ts";
import type { Path } from "../../base/path.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { Disk } from "../../io/disk/disk.ts";
import type { Logger } from "../../io/logger.ts";
import type { Boot } from "../../io/system/boot.ts";
import { Admission } from "./admission.ts";
import { emptyIndexState, type IndexState } from "./block-index.ts";
import { CacheDirectory, type CacheDirectoryOptions } from "./cache-directory.ts";
import { CacheReads } from "./cache-reads.ts";
import { CachedFile } from "./cached-file.ts";
import { DriveReturns } from "./drive-returns.ts";
import { type CacheEvents, noListener } from "./events.ts";
import type { KnowsContent } from "./former-cluster.ts";
import { type Forgotten, HungDrives } from "./hung-drives.ts";
import type { IndexFilePosition } from "./index-file.ts";
import { isLeftover, Leftovers } from "./leftovers.ts";
import { type BlockCacheLimits, blockCacheLimits } from "./limits.ts";
import { OwningCluster } from "./owning-cluster.ts";
import { wholePages } from "./pack-format.ts";
import type { PackPlace } from "./packs.ts";
import { PageCacheBudget } from "./page-cache-budget.ts";
import { latestFirst, recoverFiles } from "./recover-files.ts";
import { type Recovery } from "./recovery.ts";
import { saveVerifications } from "./saved-verifications.ts";
import { ScratchSpace } from "./scratch-space.ts";
import { SharedSpace } from "./shared-space.ts";
import { type CacheExports, CacheSpace } from "./space.ts";
import { Staging } from "./staging.ts";
import { UploadCacheSpace } from "./upload-space.ts";

/** Interval between checks of the file systems' free space. */
const spaceCheckMs = 10_000;

export type BlockCacheOptions = {
  readonly disk: Disk;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly directories: readonly CacheDirectoryOptions[];
  /** Shared by all caches in this process; absent if this is the only one. */
  readonly sharedSpace?: SharedSpace;
  /** Mount path of the Hub repositories, if not the default. */
  readonly hubRoot?: Path | undefined;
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
  readonly #clock: Clock;
  readonly #logger: Logger;
  readonly #directories: readonly CacheDirectory[];
  #events = noListener;
  readonly #files = new Map<FileVersionId, CachedFile>();
  readonly #owner: OwningCluster;
  /** Open data files without users, longest idle first. */
  readonly #idle = new Set<CachedFile>();
  /** To be freed when the last reader leaves, each with whether that is urgent. */
  readonly #freedWhenIdle = new Map<CachedFile, boolean>();
  readonly #leftovers: Leftovers;
  readonly #returns: DriveReturns;
  readonly #admissions: Admission;
  readonly #space: CacheSpace;
  #exports: CacheExports | undefined;
  #usedBytes = 0;
  #spaceCheckTimer: Timer | undefined;
  #isClosed = false;
  /** Serializes admissions and removals, so that no space is reserved twice. */
  readonly #admission = new Mutex();

  private constructor(options: BlockCacheOptions) {
    this.limits = { ...blockCacheLimits, ...options.limits };
    this.#clock = options.clock;
    this.#logger = options.logger;
    this.pageCache = new PageCacheBudget(options.clock, options.spareMemoryBytes);
    const sharedSpace = options.sharedSpace ?? new SharedSpace(options.disk);
    this.#directories = options.directories.map(
      (directory) => new CacheDirectory(directory, { ...options, sharedSpace }),
    );
    for (const directory of this.#directories) {
      directory.onFailed = () => this.#onDirectoryFailed(directory);
      directory.onFull = () => this.#scheduleSpaceCheck(0);
    }
    this.#space = new CacheSpace({
      reclaim: (directory, isEnough) => this.scratch.reclaim(directory, isEnough),
      clock: options.clock,
      logger: options.logger,
      hubRoot: options.hubRoot,
      directories: this.#directories,
      exports: () => this.#exports,
      // If the directory turns out to belong to another cluster, a new file there would be mistaken for one of its own.
      takesNewFiles: (directory) => !this.#owner.unclaimed.has(directory) || directory.identity.clusterId === undefined,
      evict: (victims, hasModel) => this.#evict(victims, hasModel),
    });
    this.hungDrives = new HungDrives({
      ...options,
      directories: this.#directories,
      files: this.#files,
      admission: this.#admission,
      couldFit: (bytes) => this.#space.couldFit(bytes),
      hasNoUnderStore: (file) => this.#events.hasNoUnderStore(file),
      isLinked: (file) => this.#exports?.isLinked(file) === true,
      forget: (files) => this.#forget(files),
      relist: (file) => this.#announce(this.#list(file)),
      erase: (forgotten) => this.#erase(forgotten),
    });
    this.scratch = new ScratchSpace({ admission: this.#admission, space: this.#space });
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
      isCached: (id) => this.#files.has(id) || this.hungDrives.displaced.some((file) => file.id === id),
      add: (directory, state) => this.#addStaged(directory, state),
      remove: (file) => this.#remove([file]),
      onDiscarded: (id) => this.#events.onDiscarded(id),
    });
    this.#leftovers = new Leftovers({
      hubRoot: options.hubRoot,
      add: (directory, state) => this.#add(directory, state),
      drop: (file) => this.#drop(file),
    });
    this.#owner = new OwningCluster({
      logger: options.logger,
      directories: this.#directories,
      files: this.#files,
      admission: this.#admission,
      leftovers: this.#leftovers,
      exports: () => this.#exports,
      trustsCluster: options.trustsCluster,
      drop: (file) => this.#drop(file),
      onReplaced: () => this.reads.clear(),
    });
    this.#returns = new DriveReturns({
      clock: options.clock,
      directories: this.#directories,
      admission: this.#admission,
      staging: this.staging,
      clusterId: () => this.#owner.boundId ?? this.clusterId,
      admit: (directory, found) => this.#readmit(directory, found),
    });
    this.#admissions = new Admission({
      lock: this.#admission,
      space: this.#space,
      blockSizeBytesMax: this.limits.blockSizeBytesMax,
      known: (descriptor) => this.#known(descriptor),
      promote: async (descriptor) =>
        this.hungDrives.restore(descriptor.id) ??
        (await this.staging.promote(descriptor)) ??
        (this.#owner.unclaimed.size === 0 ? this.#leftovers.adopt(descriptor) : undefined),
      add: (directory, descriptor) =>
        this.hungDrives.restore(descriptor.id) ?? this.#add(directory, emptyIndexState(descriptor)),
      evict: (files) => this.#evict(files, false),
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
      onStorable: (file, block) => this.#events.onStorable(file, block),
    });
  }

  /** Opens and recovers all directories. Throws `unavailable` if none is in service. */
  static async open(options: BlockCacheOptions): Promise<BlockCache> {
    const cache = new BlockCache(options);
    try {
      for (const directory of cache.#directories) await directory.open();
      for (const directory of latestFirst(cache.#directories)) {
        if (directory.state !== "failed") await cache.#recover(directory);
        if (directory.state !== "failed") await directory.joinSharedSpace();
      }
      cache.#exports = await options.openExports?.(cache);
      cache.#space.noteExports();
      await cache.#space.shrinkToFit();
      cache.#scheduleSpaceCheck(spaceCheckMs);
      cache.#returns.start();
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
    this.#events = { ...noListener, ...events };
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
    const file = this.#files.get(id);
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
    for (const file of this.#files.values()) if (!isLeftover(file.descriptor)) yield file;
  }

  /** Capacity and reservations count only the directories in service. */
  usage(): CacheUsage {
    const healthy = this.#directories.filter((directory) => directory.state !== "failed");
    return {
      capacityBytes: healthy.reduce((sum, directory) => sum + directory.capacityBytes, 0),
      reservedBytes: healthy.reduce((sum, directory) => sum + directory.reservedBytes, 0),
      usedBytes: this.#usedBytes,
      files: this.#files.size - this.#leftovers.count,
    };
  }

  /** The largest file that fits, since a file cannot span directories. */
  get fileBytesMax(): number {
    const healthy = this.#directories.filter((directory) => directory.state !== "failed");
    return Math.max(0, ...healthy.map(({ capacityBytes }) => capacityBytes));
  }

  /** Reserved space that eviction cannot free now; see `CacheSpace.unevictableBytes`. */
  keptBytes(except: (file: CachedFile) => boolean = () => false): number {
    return this.#space.unevictableBytes(except);
  }

  /**
   * Returns the version with its full size reserved, evicting others if that is necessary and sufficient. Throws
   * `no-space`, or `version-mismatch` if the id is cached with different content. A caller that uses the file must call
   * `acquire` or `protect` in the same event-loop tick. `home` is the directory that its model should be in.
   */
  open(descriptor: FileDescriptor, home?: CacheDirectory): Promise<CachedFile> {
    return this.#admissions.reserve(descriptor, { evicts: "models", home });
  }

  /** For files that are about to be opened together: the directory of each one's model, if one can hold all of it. */
  homesOf(descriptors: readonly FileDescriptor[]): ReadonlyMap<FileVersionId, CacheDirectory> {
    return this.#space.homesOf(descriptors, (id) => this.get(id));
  }

  /**
   * Frees versions on request. Pinned and protected ones stay; one that is being read is freed after its last reader.
   * Unless `isUrgent`, the files of an export that was just replaced stay for a while. Returns the bytes freed immediately.
   */
  async free(ids: readonly FileVersionId[], isUrgent = false): Promise<number> {
    for (const id of ids) this.reads.forget(id);
    const wanted = ids.flatMap((id) => this.#files.get(id) ?? []).filter((file) => !file.isPinned && !file.isProtected);
    const unread = wanted.filter((file) => !file.isOpen);
    const kept = this.#exports && (await this.#exports.release(unread, isUrgent ? "evict" : "free"));
    const evicted: CachedFile[] = [];
    let bytes = 0;
    for (const file of wanted) {
      if (file.isPinned || file.isProtected || this.#files.get(file.id) !== file) continue;
      if (file.isOpen || kept?.has(file.id) || this.#exports?.isLinked(file)) {
        this.#freedWhenIdle.set(file, isUrgent || this.#freedWhenIdle.get(file) === true);
        continue;
      }
      bytes += file.heldBytes;
      evicted.push(file);
    }
    await this.#remove(evicted);
    return bytes;
  }

  /** Call when the use of exported files may have changed. Retries the deferred frees of those no longer in use. */
  freeAgain(): void {
    this.#space.noteExports();
    const idle = [...this.#freedWhenIdle].filter(([file]) => !file.isOpen && !this.#exports?.isHeld(file.id));
    for (const [isUrgent, files] of Map.groupBy(idle, (entry) => entry[1])) {
      const ids = files.map(([{ id }]) => id);
      // A failing disk takes its directory out of service by itself.
      this.free(ids, isUrgent).catch(() => {});
    }
  }

  /** Cancels a deferred free. */
  revokeFree(file: CachedFile): void {
    this.#freedWhenIdle.delete(file);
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
    this.#isClosed = true;
    this.#spaceCheckTimer?.clear();
    this.reads.close();
    this.hungDrives.close();
    this.#returns.close();
    await this.staging.close();
    for (const [directory, files] of Map.groupBy(this.#files.values(), (file) => file.directory)) {
      await directory.whileUsable(saveVerifications(directory, files, this.#clock)).catch((error: unknown) => {
        this.#logger.warn("the next start will verify all files again", { directory: directory.path, error });
      });
    }
    const files = [...this.#files.values(), ...this.hungDrives.displaced];
    await Promise.all(files.map((file) => file.directory.whileUsable(file.close())));
    await Promise.all(
      this.#directories.map((each) => (each.watchdog.isHung ? each.whileUsable(each.close()) : each.close())),
    );
    this.#space.close();
  }

  #known(descriptor: FileDescriptor): CachedFile | undefined {
    const file = this.#files.get(descriptor.id);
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

  #addStaged(directory: CacheDirectory, state: IndexState): CachedFile {
    const file = this.#add(directory, state);
    // A complete file is reported when its index is written.
    const { durable } = state;
    for (let block = 0 as BlockIndex; block < durable.length && !durable.isFull; block++) {
      if (durable.has(block)) this.#events.onChange(file, { added: block });
    }
    return file;
  }

  async #evict(victims: readonly CachedFile[], hasModel: boolean): Promise<void> {
    for (const victim of victims) {
      this.#logger.info("evicted", { id: victim.id, path: victim.descriptor.path, bytes: victim.heldBytes });
    }
    const sizes = victims.map((victim) => [victim, victim.heldBytes] as const);
    const forgotten = this.#forget(victims);
    if (hasModel) void this.#events.withdraw(victims);
    // Packed files that go together share a flush. The others each need descriptors.
    await Promise.all(forgotten.filter(({ file }) => !file.hasDataFile).map((each) => this.#erase(each)));
    for (const each of forgotten) if (each.file.hasDataFile) await this.#erase(each);
    for (const [victim, bytes] of sizes) this.#events.onEvicted(victim, bytes);
  }

  #scheduleSpaceCheck(delayMs: number): void {
    this.#spaceCheckTimer?.clear();
    if (this.#isClosed) return;
    this.#spaceCheckTimer = this.#clock.timer(delayMs, () => {
      const checked = Promise.all(this.#directories.map((each) => each.whileUsable(each.refreshCapacity()))).then(() =>
        this.#admission.run(() => this.#space.shrinkToFit()),
      );
      // A failing disk takes its directory out of service, so the error needs no other handling.
      checked.catch(() => {}).finally(() => this.#scheduleSpaceCheck(spaceCheckMs));
    });
  }

  #add(directory: CacheDirectory, state: IndexState, indexEnd?: IndexFilePosition, place?: PackPlace): CachedFile {
    const file = new CachedFile(
      {
        directory,
        clock: this.#clock,
        logger: this.#logger,
        limits: this.limits,
        pageCache: this.pageCache,
        onSynced: (synced) => this.#events.onSynced(synced),
        onChange: (changed, change) => {
          if (this.#files.get(changed.id) !== changed) return;
          if (change.added !== undefined) this.#hold(changed, changed.blockLength(change.added));
          if (change.removed !== undefined) this.#hold(changed, -changed.blockLength(change.removed));
          this.#space.noteChange(changed, change.added);
          if (!isLeftover(changed.descriptor)) this.#events.onChange(changed, change);
        },
        onDamaged: (changed, block) => {
          this.#logger.error("a block on disk is damaged: dropped, and will be fetched again", {
            id: changed.id,
            path: changed.descriptor.path,
            block,
            file: changed.dataPath,
          });
          this.#events.onDamaged(changed, block);
        },
        onTouched: (changed) => {
          this.#logger.warn("another process modified a cached file: verifying all of its blocks again", {
            id: changed.id,
            path: changed.descriptor.path,
            file: changed.dataPath,
          });
          this.#events.onTouched(changed);
        },
        hasNoUnderStore: (asked) => this.#events.hasNoUnderStore(asked),
        onUnusable: (lost, error) => {
          const { id, dataPath } = lost;
          const what = lost.isDiscarded ? "cannot be made whole" : "has vanished or is inaccessible";
          this.#logger.warn(`a cached file ${what}: dropped`, { id, file: dataPath, error });
          this.#events.onLost(lost);
          this.#remove([lost]).catch(() => {});
        },
        onUse: (used) => this.#space.noteUse(used),
        onIdle: (idle) => this.#noteIdle(idle),
      },
      state,
      indexEnd,
      place,
    );
    return this.#list(file);
  }

  #list(file: CachedFile): CachedFile {
    this.#files.set(file.id, file);
    if (isLeftover(file.descriptor)) this.#leftovers.add(file);
    this.#hold(file, file.heldBytes);
    this.#space.add(file);
    return file;
  }

  /** Reports a file that has returned with its blocks. The first event makes the report a full one. */
  #announce(file: CachedFile): void {
    this.#events.onChange(file, { complete: false });
    if (file.isComplete) this.#events.onChange(file, { complete: true });
  }

  #hold({ directory }: CachedFile, bytes: number): void {
    this.#usedBytes += bytes;
    directory.hold(Math.sign(bytes) * wholePages(Math.abs(bytes)));
  }

  /**
   * Forgets the files now and deletes them under the admission lock, so that no admission finds the old file. Resolves
   * when the masters know it, too.
   */
  async #remove(files: readonly CachedFile[]): Promise<void> {
    const forgotten = this.#forget(files);
    if (forgotten.length === 0) return;
    const erased = this.#admission.run(async () => {
      for (const each of forgotten) await this.#erase(each);
    });
    await Promise.all([erased, this.#events.withdraw(forgotten.map(({ file }) => file))]);
  }

  #forget(files: readonly CachedFile[]): readonly Forgotten[] {
    const held = files.filter((file) => this.#files.get(file.id) === file);
    return held.map((file) => {
      this.#files.delete(file.id);
      this.#idle.delete(file);
      this.#freedWhenIdle.delete(file);
      this.reads.forget(file.id);
      this.#usedBytes -= file.heldBytes;
      file.directory.noteDeleted(wholePages(file.heldBytes));
      const reservation = this.#space.remove(file);
      if (isLeftover(file.descriptor)) this.#leftovers.delete(file);
      else this.#events.onChange(file, { gone: true });
      return { file, reservation };
    });
  }

  /** Needs the admission lock. */
  async #drop(file: CachedFile): Promise<void> {
    for (const gone of this.#forget([file])) await this.#erase(gone);
  }

  async #erase({ file, reservation }: Forgotten): Promise<void> {
    try {
      await file.directory.removing(file.remove());
    } catch (error) {
      file.directory.fail(error);
    }
    reservation?.release();
  }

  /** Takes the files of a failed directory out of service and reports them as gone. */
  #onDirectoryFailed(directory: CacheDirectory): void {
    const files = [...this.#files.values()].filter((file) => file.directory === directory);
    this.#exports?.noteFailed(directory);
    this.#returns.noteFailed(directory, [...this.#forget(files), ...this.hungDrives.takeAll(directory)]);
  }

  /** Its files are not READY until they have been verified. */
  async #readmit(directory: CacheDirectory, found: Recovery): Promise<void> {
    await this.#recover(directory, found);
    const files = [...this.list()].filter((file) => file.directory === directory);
    for (const file of files) if (file.isComplete) file.distrust();
    if (directory.state !== "failed") await directory.joinSharedSpace();
    if (directory.state !== "failed") await this.#exports?.noteReturned(directory);
    this.#space.noteExports();
    for (const file of files) if (!file.isGone) this.#announce(file);
  }

  #recover(directory: CacheDirectory, returned?: Recovery): Promise<void> {
    return recoverFiles(
      directory,
      {
        clock: this.#clock,
        logger: this.#logger,
        cached: this.#files,
        drop: (file) => this.#drop(file),
        add: (...recovered) => {
          if (directory.state === "failed") throw directory.failure();
          if (this.#owner.boundId === undefined) this.#owner.unclaimed.add(directory);
          return this.#add(directory, ...recovered);
        },
      },
      returned,
    );
  }

  #noteIdle(file: CachedFile): void {
    this.#idle.delete(file);
    // Checking a file's links opens it and leaves it idle again, so with exports only `freeAgain` frees files.
    if (this.#exports === undefined && this.#freedWhenIdle.delete(file) && !file.isPinned && !file.isProtected) {
      // `remove` takes the directory out of service itself when its disk fails.
      this.#remove([file]).catch(() => {});
      return;
    }
    this.#idle.add(file);
    for (const oldest of this.#idle) {
      if (this.#idle.size <= this.limits.idleOpenFilesMax) return;
      this.#idle.delete(oldest);
      // A failed close needs no handling: a disk fault also shows elsewhere.
      oldest.closeHandles().catch(() => {});
    }
  }
}

/** Files with identical bytes have different etags. The cached descriptor may predate the digest. */
function isSameDigest(held: FileDescriptor, { digest }: FileDescriptor): boolean {
  return digest?.algorithm === "sha256" && (held.digest === undefined || held.digest.value === digest.value);
}
