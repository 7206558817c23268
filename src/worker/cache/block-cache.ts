/**
 * The blocks that this worker holds, over several cache directories. A file version lives whole in one of them; its
 * space is reserved before the first byte moves. What it holds is the truth for this worker: after a start it is what
 * recovery could trust.
 *
 * Leaves out: where bytes come from (`fetch/fetcher.ts`), who reads them (`serve/reader.ts`).
 */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, FileVersionId } from "../../base/ids.ts";
import { Mutex } from "../../base/mutex.ts";
import type { Path } from "../../base/path.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { Disk } from "../../io/disk/disk.ts";
import type { Logger } from "../../io/logger.ts";
import { directAlignmentBytes } from "../../io/system/aligned-buffer.ts";
import { emptyIndexState, type IndexState } from "./block-index.ts";
import { CacheDirectory, type CacheDirectoryOptions } from "./cache-directory.ts";
import { CachedFile, type FileChange, type MarkLimits } from "./cached-file.ts";
import { bindDirectories, dropSuperseded, type KnowsContent, refusalOf, sortOut } from "./former-cluster.ts";
import type { IndexFilePosition } from "./index-file.ts";
import type { PackPlace } from "./packs.ts";
import { PassingFile } from "./passing-file.ts";
import { recoverDirectory } from "./recovery.ts";
import { SharedRoom } from "./shared-room.ts";
import { type CacheExports, CacheSpace } from "./space.ts";
import { Staging, type StagingLimits } from "./staging.ts";

export type BlockCacheLimits = MarkLimits &
  StagingLimits & {
    /** Largest block of a file that is accepted; fill buffers have this size. */
    readonly blockSizeBytesMax: number;
    /** Data files kept open though nobody reads them now. */
    readonly idleOpenFilesMax: number;
    /** Files without room that are read through at once: each needs some blocks in memory. */
    readonly passingFilesMax: number;
  };

export const blockCacheLimits: BlockCacheLimits = {
  // A sync makes a slow disk stop for some tenths of a second; a kill loses what was not marked, and it is fetched again.
  markBlocks: 256,
  markDelayMs: 2000,
  blockSizeBytesMax: 4 * 1024 * 1024,
  idleOpenFilesMax: 256,
  passingFilesMax: 4,
  writtenAtOnceMax: 8,
  copiedAtOnceMax: 8,
  keptAtOnceMax: 8,
  writtenFilesMax: 256,
};

/** How often the room of the file systems is looked at. */
const lookMs = 10_000;

export type BlockCacheOptions = {
  readonly disk: Disk;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly directories: readonly CacheDirectoryOptions[];
  /** Of the caches in this process; absent: there is no other. */
  readonly room?: SharedRoom;
  /** Where the repositories of the Hub are; the usual place, if absent. */
  readonly hubRoot?: Path | undefined;
  /** Made when it is known what the cache holds, before anything is given up; absent: its files have no other names. */
  readonly openExports?: (cache: BlockCache) => Promise<CacheExports | undefined>;
  readonly limits?: Partial<BlockCacheLimits>;
};

/** `gone`: nothing of it is held any more. */
export type CacheChange = FileChange | { readonly gone: true };

export type CacheEvents = {
  /** Every change of what is held. */
  readonly onChange: (file: CachedFile, change: CacheChange) => void;
  /** Every block that did not match its checksum. */
  readonly onDamaged: (file: CachedFile, block: BlockIndex) => void;
  /** Somebody else has written into its data file: it may be damaged anywhere. */
  readonly onTouched: (file: CachedFile) => void;
  readonly onEvicted: (file: CachedFile) => void;
  /** What was written as this version is not held, after all. */
  readonly onForsaken: (id: FileVersionId) => void;
  /**
   * These versions are not held any more as far as anybody is told, and their bytes are still there: resolves when whoever may have
   * said that they are READY here has heard it, or cannot be waited for. Must not reject.
   */
  readonly withdraw: (files: readonly CachedFile[]) => Promise<void>;
  /** Whether the file has no store that would give it again, as far as is known. */
  readonly isNowhereElse: (file: CachedFile) => boolean;
};

const unheard: CacheEvents = {
  onChange: () => {},
  onDamaged: () => {},
  onTouched: () => {},
  onEvicted: () => {},
  onForsaken: () => {},
  withdraw: () => Promise.resolve(),
  isNowhereElse: () => false,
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
  readonly #clock: Clock;
  readonly #logger: Logger;
  readonly #directories: readonly CacheDirectory[];
  #events = unheard;
  readonly #files = new Map<FileVersionId, CachedFile>();
  /** Directories with files of an earlier life, until a master has said that it is of their cluster. */
  readonly #unclaimed = new Set<CacheDirectory>();
  /** Of a former cluster, until it is known what its ids mean in this one: nobody gets them. */
  #doubted: ReadonlySet<CachedFile> = new Set();
  /** Open data files without users, in the order in which they fell idle. */
  readonly #idle = new Set<CachedFile>();
  /** To be freed, but still read. */
  readonly #freedWhenIdle = new Set<CachedFile>();
  /** Being read, but not kept. */
  readonly #passing = new Map<FileVersionId, PassingFile>();
  readonly #space: CacheSpace;
  #exports: CacheExports | undefined;
  #usedBytes = 0;
  #lookTimer: Timer | undefined;
  #isClosed = false;
  /** Admissions, one after another: two must not be promised the same space. */
  readonly #admission = new Mutex();

  private constructor(options: BlockCacheOptions) {
    this.limits = { ...blockCacheLimits, ...options.limits };
    this.#clock = options.clock;
    this.#logger = options.logger;
    const room = options.room ?? new SharedRoom(options.disk);
    this.#directories = options.directories.map((directory) => new CacheDirectory(directory, { ...options, room }));
    for (const directory of this.#directories) {
      directory.onFailed = () => this.#takeOut(directory);
      directory.onFull = () => this.#lookSoon(0);
    }
    this.#space = new CacheSpace({
      clock: options.clock,
      logger: options.logger,
      hubRoot: options.hubRoot,
      directories: this.#directories,
      files: this.#files,
      exports: () => this.#exports,
      // If the directory turns out to belong to another cluster, a new file there would be mistaken for one of its own.
      takesNewFiles: (directory) => !this.#unclaimed.has(directory) || directory.identity.clusterId === undefined,
      stagedBytes: (directory) => this.staging.reservedBytes(directory),
      evict: (victims) => this.#evict(victims),
    });
    this.staging = new Staging({
      clock: options.clock,
      logger: options.logger,
      limits: this.limits,
      admission: this.#admission,
      space: this.#space,
      isCached: (id) => this.#files.has(id),
      add: (directory, state) => this.#addStaged(directory, state),
      remove: (file) => this.#removeInTurn([file]),
      onDiscarded: (id) => this.#events.onForsaken(id),
    });
  }

  /** Opens and recovers all directories. Throws `unavailable` if none is in service. */
  static async open(options: BlockCacheOptions): Promise<BlockCache> {
    const cache = new BlockCache(options);
    try {
      for (const directory of cache.#directories) await directory.open();
      for (const directory of cache.#latestFirst()) {
        if (directory.state !== "failed") await cache.#recover(directory);
        if (directory.state !== "failed") await directory.takeRoom();
      }
      cache.#exports = await options.openExports?.(cache);
      await cache.#space.shrinkToFit();
      cache.#lookSoon(lookMs);
      if (cache.#directories.every((directory) => directory.state === "failed")) {
        throw new HeadpondError(
          "unavailable",
          `no cache directory is usable: ${cache.problems().join("; ")}; mend it, or name another one in worker.dirs`,
        );
      }
    } catch (error) {
      await cache.close();
      throw error;
    }
    return cache;
  }

  /** One listener: it hears of everything from now on. */
  listen(events: Partial<CacheEvents>): void {
    this.#events = { ...unheard, ...events };
  }

  get directories(): readonly CacheDirectory[] {
    return this.#directories;
  }

  /** Clear states of trouble, for status and masters. */
  problems(): readonly string[] {
    return this.#directories.flatMap((directory) => directory.problem ?? []);
  }

  /** The version if anything is known of it here, also when it holds no block yet. */
  get(id: FileVersionId): CachedFile | undefined {
    const file = this.#files.get(id);
    return file === undefined || this.#doubted.has(file) ? undefined : file;
  }

  list(): IterableIterator<CachedFile> {
    return this.#files.values();
  }

  /** Present bytes; capacity of the directories that are in service. */
  usage(): CacheUsage {
    const healthy = this.#directories.filter((directory) => directory.state !== "failed");
    return {
      capacityBytes: healthy.reduce((sum, directory) => sum + directory.capacityBytes, 0),
      reservedBytes: healthy.reduce((sum, directory) => sum + directory.reservedBytes, 0),
      usedBytes: this.#usedBytes,
      files: this.#files.size,
    };
  }

  /** No larger file fits: each lies whole in one directory. */
  get fileBytesMax(): number {
    const healthy = this.#directories.filter((directory) => directory.state !== "failed");
    return Math.max(0, ...healthy.map(({ capacityBytes }) => capacityBytes));
  }

  /**
   * Reserved for what no eviction may take as things are, what is `except`ed left out: nobody should count on that space. A moment old
   * where it is costly.
   */
  keptBytes(except: (file: CachedFile) => boolean = () => false): number {
    return this.#space.unevictableBytes(except);
  }

  /**
   * The version, with its whole size reserved: others are evicted if that is needed and enough. Throws `no-space`, or
   * `version-mismatch` when the id names another content here. A caller that goes on using it calls `acquire` or `protect` in
   * the same turn.
   */
  async open(descriptor: FileDescriptor): Promise<CachedFile> {
    const known = this.#known(descriptor);
    if (known !== undefined) return known;
    const { blockSizeBytes } = descriptor;
    if (blockSizeBytes === 0 || blockSizeBytes % directAlignmentBytes !== 0) {
      throw new HeadpondError(
        "invalid",
        `${descriptor.path}: blocks of ${blockSizeBytes} bytes are no multiple of 4096`,
      );
    }
    if (blockSizeBytes > this.limits.blockSizeBytesMax) {
      throw new HeadpondError(
        "invalid",
        `${descriptor.path}: blocks of ${blockSizeBytes} bytes, this worker takes ${this.limits.blockSizeBytesMax} at most`,
      );
    }
    const file = await this.#admission.run(() => this.#known(descriptor) ?? this.#admit(descriptor));
    await file.completeWhole();
    return file;
  }

  /** As `open`; when there is no room for it, one that is read through and not kept. Throws `no-space` when too many of those are read already. */
  async openOrPass(descriptor: FileDescriptor): Promise<CachedFile> {
    try {
      return await this.open(descriptor);
    } catch (error) {
      if (!isHeadpondError(error, "no-space") || descriptor.sizeBytes === 0) throw error;
      const known = this.#passing.get(descriptor.id);
      if (known !== undefined) return known;
      const [directory] = this.#directories;
      if (directory === undefined || this.#passing.size >= this.limits.passingFilesMax) throw error;
      const file: PassingFile = new PassingFile(descriptor, {
        directory,
        clock: this.#clock,
        logger: this.#logger,
        limits: this.limits,
        onIdle: () => {
          if (this.#passing.get(descriptor.id) === file) this.#passing.delete(descriptor.id);
        },
      });
      this.#passing.set(descriptor.id, file);
      this.#logger.info("there is no room for a file: it is read through, and not kept", {
        id: descriptor.id,
        path: descriptor.path,
      });
      return file;
    }
  }

  /**
   * Drops versions by wish; those that are pinned or protected stay, and one that is read goes when its last reader has
   * left. Returns the bytes that were dropped now.
   */
  async free(ids: readonly FileVersionId[]): Promise<number> {
    const wanted = ids.flatMap((id) => this.#files.get(id) ?? []).filter((file) => !file.isPinned && !file.isProtected);
    const kept =
      this.#exports &&
      (await this.#exports.release(
        wanted.filter((file) => !file.isOpen),
        "free",
      ));
    const going: CachedFile[] = [];
    let bytes = 0;
    for (const file of wanted) {
      if (file.isPinned || file.isProtected || this.#files.get(file.id) !== file) continue;
      if (file.isOpen || kept?.has(file.id)) {
        this.#freedWhenIdle.add(file);
        continue;
      }
      bytes += file.heldBytes;
      going.push(file);
    }
    await this.#removeInTurn(going);
    return bytes;
  }

  /** What was to be freed and was held elsewhere goes, if it no longer is. */
  freeAgain(): void {
    const idle = [...this.#freedWhenIdle].filter((file) => !file.isOpen && !this.#exports?.isHeld(file.id));
    // A disk that fails takes its directory out of service itself.
    if (idle.length > 0) this.free(idle.map(({ id }) => id)).catch(() => {});
  }

  /** It is wanted again: what was freed before, and is still read, stays. */
  revokeFree(file: CachedFile): void {
    this.#freedWhenIdle.delete(file);
  }

  /**
   * Why this cache must not serve a cluster: file version ids mean something only within one, and it holds files of another. Undefined: it
   * may, also one that was restored from its own. What it holds stays: a wrong address looks the same as a new cluster.
   */
  refusal(clusterId: string): string | undefined {
    const unclaimed = [...this.#unclaimed];
    return refusalOf({ clusterId, hasLeft: this.hasLeft(clusterId), unclaimed, files: this.#files });
  }

  /** It belonged to that cluster before this was restored as another one. */
  hasLeft(clusterId: string): boolean {
    return this.#directories.some((directory) => directory.hasLeft(clusterId));
  }

  /** The cluster that its file version ids belong to; undefined: it serves none yet. */
  get clusterId(): string | undefined {
    return this.#directories.find(({ state }) => state !== "failed")?.identity.clusterId;
  }

  /**
   * From now on it serves this cluster. If it holds files of one that this cluster was restored from, `knows` says which of them go on. Throws `invalid` when it must not
   * serve it, and what `knows` throws; durable when it resolves.
   */
  async bindCluster(clusterId: string, knows: KnowsContent): Promise<void> {
    const refusal = this.refusal(clusterId);
    if (refusal !== undefined) throw new HeadpondError("invalid", refusal);
    await this.#sortOut(clusterId, knows);
    await bindDirectories(this.#directories, clusterId);
    this.#doubted = new Set();
    this.#unclaimed.clear();
  }

  /** Until it has succeeded nothing of them is given out: the same id may name another content now. */
  async #sortOut(clusterId: string, knows: KnowsContent): Promise<void> {
    const isFormer = ({ directory: { identity } }: CachedFile): boolean =>
      identity.clusterId !== undefined && identity.clusterId !== clusterId;
    const files = [...this.#files.values()].filter(isFormer);
    if (files.length === 0) return;
    this.#doubted = new Set(files);
    await this.#admission.run(async () => {
      await sortOut(files, knows, {
        logger: this.#logger,
        withdraw: async (unknown) => void (await this.#exports?.release(unknown, "evict")),
        drop: async (file) => {
          for (const gone of this.#forget([file])) await this.#erase(gone);
        },
      });
      const kept = files.filter((file) => this.#files.get(file.id) === file);
      for (const directory of new Set(kept.map((file) => file.directory))) directory.storeFor(clusterId);
      await CachedFile.repack(kept);
    });
  }

  /** Everything present is made durable first. */
  async close(): Promise<void> {
    this.#isClosed = true;
    this.#lookTimer?.clear();
    await this.staging.close();
    await Promise.all([...this.#files.values()].map((file) => file.close()));
    await Promise.all(this.#directories.map((directory) => directory.close()));
  }

  #known(descriptor: FileDescriptor): CachedFile | undefined {
    const file = this.#files.get(descriptor.id);
    if (file === undefined) return undefined;
    if (this.#doubted.has(file)) {
      const why = `the masters were restored, and have not said yet what ${descriptor.id} means`;
      throw new HeadpondError("unavailable", `${descriptor.path}: ${why}`);
    }
    const held = file.descriptor;
    if (
      held.sizeBytes !== descriptor.sizeBytes ||
      held.blockSizeBytes !== descriptor.blockSizeBytes ||
      (held.etag !== descriptor.etag && !isSameDigest(held, descriptor))
    ) {
      throw new HeadpondError(
        "version-mismatch",
        `${descriptor.path}: ${descriptor.id} is held with ${held.sizeBytes} bytes and etag ${held.etag}, not ${descriptor.sizeBytes} and ${descriptor.etag}`,
      );
    }
    return file;
  }

  async #admit(descriptor: FileDescriptor): Promise<CachedFile> {
    const written = await this.staging.promote(descriptor);
    if (written !== undefined) return written;
    const state = emptyIndexState(descriptor);
    return this.#add(await this.#space.makeSpace(descriptor.path, descriptor.sizeBytes), state);
  }

  #addStaged(directory: CacheDirectory, state: IndexState): CachedFile {
    const file = this.#add(directory, state);
    // The index of one that is whole says so, and tells of it.
    const { durable } = state;
    for (let block = 0 as BlockIndex; block < durable.length && !durable.isFull; block++) {
      if (durable.has(block)) this.#events.onChange(file, { added: block });
    }
    return file;
  }

  async #evict(victims: readonly CachedFile[]): Promise<void> {
    for (const victim of victims) {
      this.#logger.info("evicted", { id: victim.id, path: victim.descriptor.path, bytes: victim.heldBytes });
    }
    await this.#takeOff(this.#forget(victims));
    for (const victim of victims) this.#events.onEvicted(victim);
  }

  #lookSoon(delayMs: number): void {
    this.#lookTimer?.clear();
    if (this.#isClosed) return;
    this.#lookTimer = this.#clock.timer(delayMs, () => {
      const looked = Promise.all(this.#directories.map((directory) => directory.lookAround())).then(() =>
        this.#admission.run(() => this.#space.shrinkToFit()),
      );
      // A disk that fails takes its directory out of service; there is nobody else to tell.
      looked.catch(() => {}).finally(() => this.#lookSoon(lookMs));
    });
  }

  #add(directory: CacheDirectory, state: IndexState, indexEnd?: IndexFilePosition, place?: PackPlace): CachedFile {
    directory.reserve(state.descriptor.sizeBytes);
    const file = new CachedFile(
      {
        directory,
        clock: this.#clock,
        logger: this.#logger,
        limits: this.limits,
        onChange: (changed, change) => {
          if (this.#files.get(changed.id) !== changed) return;
          if (change.added !== undefined) this.#hold(changed, changed.blockLength(change.added));
          if (change.removed !== undefined) this.#hold(changed, -changed.blockLength(change.removed));
          this.#events.onChange(changed, change);
        },
        onDamaged: (changed, block) => {
          this.#logger.error("a block on disk is damaged: dropped, to be fetched again", {
            id: changed.id,
            path: changed.descriptor.path,
            block,
            file: changed.dataPath,
          });
          this.#events.onDamaged(changed, block);
        },
        onTouched: (changed) => {
          this.#logger.warn("somebody else has written into a cached file: all of it is compared again", {
            id: changed.id,
            path: changed.descriptor.path,
            file: changed.dataPath,
          });
          this.#events.onTouched(changed);
        },
        isNowhereElse: (asked) => this.#events.isNowhereElse(asked),
        onUnusable: (lost, error) => {
          const { id, dataPath } = lost;
          this.#logger.warn("a cached file was taken away from the worker: dropped", { id, file: dataPath, error });
          this.#removeInTurn([lost]).catch(() => {});
        },
        onIdle: (idle) => this.#noteIdle(idle),
      },
      state,
      indexEnd,
      place,
    );
    this.#files.set(file.id, file);
    this.#hold(file, file.heldBytes);
    this.#space.noteAdded(file);
    return file;
  }

  #hold({ directory }: CachedFile, bytes: number): void {
    this.#usedBytes += bytes;
    directory.hold(bytes);
  }

  /** Not held any more from this moment; off the disk among the admissions: none may find the old file under its name. */
  #removeInTurn(files: readonly CachedFile[]): Promise<void> {
    const forgotten = this.#forget(files);
    if (forgotten.length === 0) return Promise.resolve();
    return this.#admission.run(() => this.#takeOff(forgotten));
  }

  #forget(files: readonly CachedFile[]): readonly CachedFile[] {
    const held = files.filter((file) => this.#files.get(file.id) === file);
    for (const file of held) {
      this.#files.delete(file.id);
      this.#idle.delete(file);
      this.#freedWhenIdle.delete(file);
      this.#usedBytes -= file.heldBytes;
      file.directory.letGo(file.heldBytes);
      this.#events.onChange(file, { gone: true });
    }
    return held;
  }

  async #takeOff(forgotten: readonly CachedFile[]): Promise<void> {
    await this.#events.withdraw(forgotten);
    for (const file of forgotten) await this.#erase(file);
  }

  async #erase(file: CachedFile): Promise<void> {
    try {
      await file.remove();
    } catch (error) {
      file.directory.fail(error);
    }
    file.directory.release(file.descriptor.sizeBytes);
  }

  /** A directory has failed: its files are out of service, and masters hear of it. */
  #takeOut(directory: CacheDirectory): void {
    for (const file of [...this.#files.values()]) {
      if (file.directory !== directory) continue;
      this.#files.delete(file.id);
      this.#idle.delete(file);
      this.#usedBytes -= file.heldBytes;
      this.#events.onChange(file, { gone: true });
    }
  }

  /** A directory that was away while the masters were restored has files of the former cluster. */
  #latestFirst(): readonly CacheDirectory[] {
    const isFormer = ({ identity: { clusterId } }: CacheDirectory): boolean =>
      clusterId !== undefined && this.#directories.some((other) => other.hasLeft(clusterId));
    return this.#directories.toSorted((a, b) => Number(isFormer(a)) - Number(isFormer(b)));
  }

  async #recover(directory: CacheDirectory): Promise<void> {
    try {
      const { files, findings } = await recoverDirectory(directory);
      for (const finding of findings)
        this.#logger.warn("recovery found something", { directory: directory.path, finding });
      let bytes = 0;
      for (const { state, indexEnd, place } of files) {
        const known = this.#files.get(state.descriptor.id);
        if (known !== undefined && known.directory.hasLeft(directory.identity.clusterId ?? "")) {
          await dropSuperseded(directory, { state, ...(place === undefined ? {} : { place }) }, this.#logger);
          continue;
        }
        if (known !== undefined) {
          // An older release, which knows no packs, has brought it in once more.
          if (place !== undefined) await place.free();
          else
            this.#logger.warn("a version lies in two directories: the second is ignored", { id: state.descriptor.id });
          continue;
        }
        bytes += this.#add(directory, state, indexEnd, place).heldBytes;
        this.#unclaimed.add(directory);
      }
      this.#logger.info("cache directory recovered", {
        directory: directory.path,
        files: files.length,
        bytes,
        findings: findings.length,
      });
    } catch (error) {
      directory.fail(error);
    }
  }

  #noteIdle(file: CachedFile): void {
    this.#idle.delete(file);
    // Whoever asks for the other names looks at the file for it, and leaves it idle again: `freeAgain` has its own time.
    if (this.#exports === undefined && this.#freedWhenIdle.delete(file) && !file.isPinned && !file.isProtected) {
      // `remove` takes the directory out of service itself when its disk fails.
      this.#removeInTurn([file]).catch(() => {});
      return;
    }
    this.#idle.add(file);
    for (const oldest of this.#idle) {
      if (this.#idle.size <= this.limits.idleOpenFilesMax) return;
      this.#idle.delete(oldest);
      // A descriptor that cannot be closed is of no use to anybody; the disk's own trouble shows elsewhere.
      oldest.closeHandles().catch(() => {});
    }
  }
}

/** Another file with the same bytes has an etag of its own. What is held may be from before its digest was known. */
function isSameDigest(held: FileDescriptor, { digest }: FileDescriptor): boolean {
  return digest?.algorithm === "sha256" && (held.digest === undefined || held.digest.value === digest.value);
}
