/**
 * The blocks that this worker holds, over several cache directories. A file version lives whole in one of them; its
 * space is reserved before the first byte moves. What it holds is the truth for this worker: after a start it is what
 * recovery could trust.
 *
 * Leaves out: where bytes come from (`fetch/fetcher.ts`), who reads them (`serve/reader.ts`).
 */

import { present } from "../../base/assert.ts";
import { shareLineage } from "../../base/cluster-lineage.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, FileVersionId } from "../../base/ids.ts";
import { modelOf, modelRoots, repositoryOf } from "../../base/models/model-roots.ts";
import { type Path, parentPath } from "../../base/path.ts";
import { formatBytes } from "../../base/units.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { Disk } from "../../io/disk/disk.ts";
import type { Logger } from "../../io/logger.ts";
import { BufferPool, directAlignmentBytes } from "../../io/system/aligned-buffer.ts";
import { blocksPerFileMax, emptyIndexState, type IndexState } from "./block-index.ts";
import { BufferPairs } from "./buffer-pairs.ts";
import { CacheDirectory, type CacheDirectoryOptions } from "./cache-directory.ts";
import { CachedFile, type FileChange, type MarkLimits } from "./cached-file.ts";
import { chooseEvictions, type EvictionCandidate, isEvictable, unevictableBytes } from "./eviction.ts";
import { dropSuperseded, type KnowsContent, sortOut } from "./former-cluster.ts";
import { type IndexFilePosition, smallBytes } from "./index-file.ts";
import type { PackPlace } from "./packs.ts";
import { PassingFile } from "./passing-file.ts";
import { recoverDirectory } from "./recovery.ts";
import { SharedRoom } from "./shared-room.ts";
import { Spool } from "./spool.ts";
import { WrittenFile, type WrittenFileOptions } from "./written-file.ts";

export type BlockCacheLimits = MarkLimits & {
  /** Largest block of a file that is accepted; fill buffers have this size. */
  readonly blockSizeBytesMax: number;
  /** Data files kept open though nobody reads them now. */
  readonly idleOpenFilesMax: number;
  /** Files without room that are read through at once: each needs some blocks in memory. */
  readonly passingFilesMax: number;
  /** Files that are written through and kept at once: each has two blocks in memory. Others are written and not kept. */
  readonly writtenAtOnceMax: number;
  /** The same of files that are written through other workers, and that this one keeps, too. */
  readonly copiedAtOnceMax: number;
  /** The same of files that are nowhere else, through this worker and through others: more of them wait. */
  readonly keptAtOnceMax: number;
  /** With those that wait until a master says that they are complete. */
  readonly writtenFilesMax: number;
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

/** Folders whose place is remembered. */
const homesMax = 100_000;

/** What took a millisecond to add up may be a tenth of a second old. */
const rememberedPerCost = 100;

/** Names by which other programs open files of the cache (`files/model-files.ts`). */
export interface CacheOutlets {
  /** Whether giving the version up would bring no room, or harm somebody, as far as is known. */
  isHeld(id: FileVersionId): boolean;
  /**
   * Takes all names of these away, because they are to be given up: for others that need their room, or by somebody's wish, which has time.
   * Returns those that are held, and stay as they are.
   */
  release(files: readonly CachedFile[], why: "room" | "wish"): Promise<ReadonlySet<FileVersionId>>;
}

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
  readonly openOutlets?: (cache: BlockCache) => Promise<CacheOutlets | undefined>;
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

type Receiving = Omit<WrittenFileOptions, "directory"> & {
  readonly path: string;
  /** Another copy that is on its way. */
  readonly replaces?: boolean;
};

export type CacheUsage = {
  readonly capacityBytes: number;

  readonly usedBytes: number;
  readonly reservedBytes: number;
  readonly files: number;
};

export class BlockCache {
  readonly limits: BlockCacheLimits;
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
  /** Written through this worker or another one, and not known to be complete. */
  readonly #written = new Map<FileVersionId, WrittenFile>();
  readonly #writeBuffers: Readonly<Record<"here" | "elsewhere", BufferPool>>;
  /** Of files that are nowhere else. They have their own, so that those through other workers never wait for those through this one. */
  readonly #keptBuffers: Readonly<Record<"here" | "elsewhere", BufferPairs>>;
  readonly #hubRoot: Path | undefined;
  /** Where the last file of a repository or folder went: links reach no further than one file system. */
  readonly #homes = new Map<Path, CacheDirectory>();
  #outlets: CacheOutlets | undefined;
  #usedBytes = 0;
  #kept = { bytes: 0, untilMs: 0 };
  #lookTimer: Timer | undefined;
  #isClosed = false;
  /** Admissions, one after another: two must not be promised the same space. */
  #admission: Promise<unknown> = Promise.resolve();

  private constructor(options: BlockCacheOptions) {
    this.limits = { ...blockCacheLimits, ...options.limits };
    this.#clock = options.clock;
    this.#logger = options.logger;
    const { blockSizeBytesMax: bufferBytes, writtenAtOnceMax, copiedAtOnceMax } = this.limits;
    const keptMax = { count: 0, clock: options.clock };
    this.#writeBuffers = {
      here: new BufferPool({ bufferBytes, countMax: 2 * writtenAtOnceMax, keptMax }),
      elsewhere: new BufferPool({ bufferBytes, countMax: 2 * copiedAtOnceMax, keptMax }),
    };
    const pairs = this.limits.keptAtOnceMax;
    this.#keptBuffers = {
      here: new BufferPairs({ bufferBytes, pairs, keptMax }),
      elsewhere: new BufferPairs({ bufferBytes, pairs, keptMax }),
    };
    this.#hubRoot = options.hubRoot;
    const room = options.room ?? new SharedRoom(options.disk);
    this.#directories = options.directories.map((directory) => new CacheDirectory(directory, { ...options, room }));
    for (const directory of this.#directories) {
      directory.onFailed = () => this.#takeOut(directory);
      directory.onFull = () => this.#lookSoon(0);
    }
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
      cache.#outlets = await options.openOutlets?.(cache);
      await cache.#fitIn();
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
    const nowMs = this.#clock.monotonicMs();
    if (nowMs < this.#kept.untilMs) return this.#kept.bytes;
    const files = this.#candidates((file) => file.directory.state !== "failed" && !except(file));
    const bytes = unevictableBytes(files) + this.#writtenBytes();
    const doneMs = this.#clock.monotonicMs();
    this.#kept = { bytes, untilMs: doneMs + (doneMs - nowMs) * rememberedPerCost };
    return bytes;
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
    const admitted = this.#admission.then(() => this.#known(descriptor) ?? this.#admit(descriptor));
    this.#admission = admitted.catch(() => {});
    const file = await admitted;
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
   * Takes a version that is written to its under store, through this worker (`here`) or another one; the caller adds its bytes, ends it, and
   * then `adopt`s or `forsake`s it. Undefined: it is not kept. Never rejects.
   */
  async receive(
    id: FileVersionId,
    path: string,
    sizeBytes: number,
    where: "here" | "elsewhere" = "here",
  ): Promise<WrittenFile | undefined> {
    const { blockSizeBytesMax: blockSizeBytes, writtenFilesMax } = this.limits;
    // A small one is brought in sooner than this is done.
    if (sizeBytes <= smallBytes || sizeBytes > blocksPerFileMax * blockSizeBytes) return undefined;
    const pool = this.#writeBuffers[where];
    if (pool.takenCount + 2 > pool.countMax || this.#written.size >= writtenFilesMax) return undefined;
    const buffers = [present(pool.tryTake(), "a buffer"), present(pool.tryTake(), "another one")] as const;
    const isCopy = where === "elsewhere";
    const file = await this.#receive({ id, path, sizeBytes, blockSizeBytes, pool, buffers, isCopy }).catch((error) => {
      this.#logger.info("a file is written and not kept", { id, path, error: toHeadpondError(error).message });
      return undefined;
    });
    if (file === undefined) for (const buffer of buffers) pool.give(buffer);
    return file;
  }

  /**
   * As `receive`, of a file that is nowhere else: it waits for its turn, and `keep` or `forsake` must follow. Throws what is in its way:
   * `no-space`, `already-exists`, `overloaded`.
   */
  async receiveToKeep(
    id: FileVersionId,
    path: string,
    sizeBytes: number,
    where: "here" | "elsewhere",
    signal?: AbortSignal,
  ): Promise<WrittenFile> {
    const { blockSizeBytesMax: blockSizeBytes } = this.limits;
    if (sizeBytes > blocksPerFileMax * blockSizeBytes) {
      throw new HeadpondError("invalid", `${path}: ${formatBytes(sizeBytes)} are more than one file may have`);
    }
    const { buffers, pool } = await this.#keptBuffers[where].take(signal);
    try {
      const isCopy = where === "elsewhere";
      const file = await this.#receive({
        ...{ id, path, sizeBytes, blockSizeBytes, pool, buffers, isCopy },
        replaces: true,
      });
      if (file !== undefined) return file;
      throw new HeadpondError("already-exists", `${path}: ${id} is here, or is being written here`);
    } catch (error) {
      for (const buffer of buffers) pool.give(buffer);
      throw error;
    }
  }

  /**
   * What was received has this content, and is held from now on and not let go of: durable when it resolves, and before any master knows that the
   * file is complete. Throws when not all of it is here, or the disk fails.
   */
  async keep(descriptor: FileDescriptor): Promise<void> {
    const taken = this.#admission.then(() => this.#takeIn({ ...descriptor, pinned: true }));
    this.#admission = taken.catch(() => {});
    const file = await taken;
    try {
      await file?.completeWhole();
      if (file?.isComplete === true) return;
    } catch (error) {
      if (file !== undefined) await this.#removeInTurn([file]);
      throw error;
    }
    if (file !== undefined) await this.#removeInTurn([file]);
    throw new HeadpondError("unavailable", `${descriptor.path}: not all of ${descriptor.id} could be stored`);
  }

  /** A body of unknown length, on the disk of this worker. Throws `no-space`. */
  spool(id: FileVersionId, path: string, body: AsyncIterable<Uint8Array>): Promise<Spool> {
    return Spool.take(id, body, async (bytes, same) => {
      const made = this.#admission.then(async () => {
        const directory = same ?? (await this.#makeRoom(path, bytes));
        if (same !== undefined && !(await this.#evictFor(same, () => same.shortageFor(bytes)))) {
          throw new HeadpondError("no-space", `${path}: ${same.path} has no room for more of it`);
        }
        directory.reserve(bytes);
        return directory;
      });
      this.#admission = made.catch(() => {});
      return made;
    });
  }

  /** Undefined: it is here already, or comes in another way. Throws `no-space`. */
  #receive({ path, replaces = false, ...options }: Receiving): Promise<WrittenFile | undefined> {
    const { id, sizeBytes, isCopy } = options;
    const received = this.#admission.then(async () => {
      const other = this.#written.get(id);
      // A writer that began anew: what came by its first worker is of no use any more.
      if ((!isCopy || replaces) && other?.isCopy === true) await this.#drop(other);
      if (this.#isClosed || this.#files.has(id) || this.#written.has(id)) return undefined;
      const directory = await this.#makeRoom(path, sizeBytes);
      directory.reserve(sizeBytes);
      const file = new WrittenFile({ ...options, directory });
      this.#written.set(id, file);
      return file;
    });
    this.#admission = received.catch(() => {});
    return received;
  }

  /** As far as it has come, if it is not known to be complete: for other workers that are to keep it, and for no reader. */
  arriving(id: FileVersionId): WrittenFile | undefined {
    return this.#written.get(id);
  }

  /** What was written and waits for its masters' word. */
  *written(): IterableIterator<WrittenFile> {
    for (const file of this.#written.values()) if (file.isWhole) yield file;
  }

  /** The same of one version. */
  writtenAs(id: FileVersionId): WrittenFile | undefined {
    const file = this.#written.get(id);
    return file?.isWhole === true ? file : undefined;
  }

  /** A master says what the version has: what came of it is held from now on, if it is that. */
  async adopt(descriptor: FileDescriptor): Promise<void> {
    const adopted = this.#admission.then(() => this.#takeIn(descriptor));
    this.#admission = adopted.catch(() => {});
    await (await adopted)?.completeWhole();
  }

  /** The version will not be complete, or not by what came. */
  async forsake(file: WrittenFile): Promise<void> {
    const dropped = this.#admission.then(async () => {
      if (this.#written.get(file.id) === file) await this.#drop(file);
    });
    this.#admission = dropped.catch(() => {});
    await dropped;
  }

  /**
   * Drops versions by wish; those that are pinned or protected stay, and one that is read goes when its last reader has
   * left. Returns the bytes that were dropped now.
   */
  async free(ids: readonly FileVersionId[]): Promise<number> {
    const wanted = ids.flatMap((id) => this.#files.get(id) ?? []).filter((file) => !file.isPinned && !file.isProtected);
    const kept =
      this.#outlets &&
      (await this.#outlets.release(
        wanted.filter((file) => !file.isOpen),
        "wish",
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
    const idle = [...this.#freedWhenIdle].filter((file) => !file.isOpen && !this.#outlets?.isHeld(file.id));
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
    const foreign = [...this.#unclaimed].flatMap((directory) => {
      const { clusterId: former } = directory.identity;
      const mayFollow = former !== undefined && shareLineage(former, clusterId) && !this.hasLeft(clusterId);
      if (directory.state === "failed" || mayFollow) return [];
      const files = [...this.#files.values()].filter((file) => file.directory === directory);
      if (files.length === 0) return [];
      const bytes = formatBytes(files.reduce((sum, file) => sum + file.heldBytes, 0));
      const owner = former ?? "that its headpond-cache.json does not name";
      return [`${directory.path} holds ${files.length} files (${bytes}) of cluster ${owner}`];
    });
    if (foreign.length === 0) return undefined;
    return (
      `${foreign.join(", ")}, and the master belongs to ${clusterId}. Nothing was erased. If the address is wrong, correct worker.masters; ` +
      "if the files are to be given up, stop the worker and empty the directory"
    );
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
    for (const directory of this.#directories) {
      const { identity, state } = directory;
      if (state === "failed" || identity.clusterId === clusterId) continue;
      const { clusterId: former, formerClusterIds = [] } = identity;
      const formers = former === undefined ? {} : { formerClusterIds: [...new Set([...formerClusterIds, former])] };
      try {
        // What has gone might be back after a crash.
        if (former !== undefined) await directory.syncNames();
        await directory.setIdentity({ ...identity, clusterId, ...formers });
      } catch (error) {
        // The next attempt goes on without a disk that has failed.
        throw directory.writeFailed(error);
      }
    }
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
    const sorted = this.#admission.then(async () => {
      await sortOut(files, knows, {
        logger: this.#logger,
        withdraw: async (unknown) => void (await this.#outlets?.release(unknown, "room")),
        drop: async (file) => {
          for (const gone of this.#forget([file])) await this.#erase(gone);
        },
      });
      const kept = files.filter((file) => this.#files.get(file.id) === file);
      for (const directory of new Set(kept.map((file) => file.directory))) directory.storeFor(clusterId);
      await CachedFile.repack(kept);
    });
    this.#admission = sorted.catch(() => {});
    await sorted;
  }

  /** Everything present is made durable first. */
  async close(): Promise<void> {
    this.#isClosed = true;
    this.#lookTimer?.clear();
    await this.#admission;
    await Promise.all([...this.#written.values()].map((written) => written.drop()));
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
    const written = await this.#takeIn(descriptor);
    if (written !== undefined) return written;
    const state = emptyIndexState(descriptor);
    return this.#add(await this.#makeRoom(descriptor.path, descriptor.sizeBytes), state);
  }

  /** Undefined: nothing came of this content. */
  async #takeIn(descriptor: FileDescriptor): Promise<CachedFile | undefined> {
    const written = this.#written.get(descriptor.id);
    if (written === undefined) return undefined;
    const state = await written.seal(descriptor);
    if (state !== undefined) {
      this.#written.delete(descriptor.id);
      const file = this.#add(written.directory, state);
      // The index of one that is whole says so, and tells of it.
      const { durable } = state;
      for (let block = 0 as BlockIndex; block < durable.length && !durable.isFull; block++) {
        if (durable.has(block)) this.#events.onChange(file, { added: block });
      }
      return file;
    }
    await this.#drop(written);
    return undefined;
  }

  async #drop(written: WrittenFile): Promise<void> {
    this.#written.delete(written.id);
    this.#events.onForsaken(written.id);
    await written.drop();
  }

  /** A directory that has so much room, if need be after others were evicted. Throws `no-space`. */
  async #makeRoom(path: string, needed: number): Promise<CacheDirectory> {
    // A file of a cluster that turns out to be another one would be taken for one of its own.
    const isOurs = (directory: CacheDirectory): boolean =>
      !this.#unclaimed.has(directory) || directory.identity.clusterId === undefined;
    const healthy = this.#directories.filter((directory) => directory.state === "healthy" && isOurs(directory));
    const folder = this.#folderOf(path);
    const home = this.#outlets && this.#homes.get(folder);
    if (home !== undefined && healthy.length > 1 && healthy.includes(home)) {
      await this.#clock.nextTurn();
      // A model that is larger than its directory goes on in the next one: its files must not push out each other.
      const isOfIt = ({ descriptor }: CachedFile): boolean => this.#folderOf(descriptor.path) === folder;
      const isTooLarge = this.#victims(home, home.shortageFor(needed))?.some(isOfIt) === true;
      if (!isTooLarge && (await this.#evictFor(home, () => home.shortageFor(needed)))) return home;
    }
    const roomiest = healthy.toSorted((a, b) => b.freeBytes - a.freeBytes)[0];
    if (roomiest !== undefined && roomiest.freeBytes >= needed) return roomiest;
    // Whoever was given a file a moment ago takes hold of it first: it would look like one that nobody wants.
    await this.#clock.nextTurn();
    for (const directory of healthy) {
      if (await this.#evictFor(directory, () => directory.shortageFor(needed))) return directory;
    }
    const why =
      healthy.length === 0
        ? this.problems().join("; ") || "nothing is kept before a master of its cluster has answered"
        : `the cache has ${healthy.map((d) => `${formatBytes(d.freeBytes)} free in ${d.path}`).join(", ")} and nothing more may be evicted`;
    throw new HeadpondError("no-space", `${path} needs ${formatBytes(needed)}: ${why}`);
  }

  /** What should lie in one directory: a repository, or else a folder. */
  #folderOf(path: string): Path {
    const folder = parentPath(path as Path) ?? (path as Path);
    return repositoryOf(folder, this.#hubRoot) ?? folder;
  }

  /** Evicts as much as is asked for. False: so much may not go. */
  async #evictFor(directory: CacheDirectory, bytesNeeded: () => number): Promise<boolean> {
    for (;;) {
      const victims = this.#victims(directory, bytesNeeded());
      if (victims === undefined) return false;
      if (this.#outlets === undefined || victims.length === 0) {
        await this.#evict(victims);
        return true;
      }
      const kept = await this.#outlets.release(victims, "room");
      // Meanwhile somebody may have begun to read one.
      const going = victims.filter((file) => isEvictable(this.#candidate(file)) && !kept.has(file.id));
      await this.#evict(going);
      if (going.length === victims.length) return true;
    }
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
      const looked = Promise.all(this.#directories.map((directory) => directory.lookAround())).then(() => {
        const fitted = this.#admission.then(() => this.#fitIn());
        this.#admission = fitted.catch(() => {});
        return fitted;
      });
      // A disk that fails takes its directory out of service; there is nobody else to tell.
      looked.catch(() => {}).finally(() => this.#lookSoon(lookMs));
    });
  }

  /** Gives up what no longer has room, because others fill the disk or the capacity was lowered: as much as may go. */
  async #fitIn(): Promise<void> {
    for (const directory of this.#directories) {
      if (directory.state === "failed" || directory.excessBytes === 0) continue;
      const candidates = this.#candidates((file) => file.directory === directory);
      const bytes = Math.min(
        directory.excessBytes,
        directory.reservedBytes - unevictableBytes(candidates) - this.#writtenBytes(directory),
      );
      if (bytes <= 0) continue;
      this.#logger.warn("the cache has more than its room: files are evicted", {
        directory: directory.path,
        capacity: formatBytes(directory.capacityBytes),
        excess: formatBytes(directory.excessBytes),
      });
      const leftBytes = directory.reservedBytes - bytes;
      await this.#evictFor(directory, () => directory.reservedBytes - leftBytes);
    }
  }

  /** Reserved for what is being written; of one directory, or of all. */
  #writtenBytes(directory?: CacheDirectory): number {
    let bytes = 0;
    for (const file of this.#written.values()) {
      if (directory === undefined || file.directory === directory) bytes += file.sizeBytes;
    }
    return bytes;
  }

  /** Files of other directories go with their model, but bring no space. */
  #victims(directory: CacheDirectory, bytesNeeded: number): readonly CachedFile[] | undefined {
    const ids = chooseEvictions(
      this.#candidates((file) => file.directory === directory),
      bytesNeeded,
    );
    return ids?.flatMap((id) => this.#files.get(id) ?? []);
  }

  #candidates(counts: (file: CachedFile) => boolean): EvictionCandidate[] {
    const files = [...this.#files.values()];
    const paths = files.map(({ descriptor }) => descriptor.path);
    const roots = modelRoots(paths, this.#hubRoot);
    return files.map((file) => ({
      id: file.id,
      model: modelOf(file.descriptor.path, roots),
      reservedBytes: counts(file) ? file.descriptor.sizeBytes : 0,
      lastAccessMs: file.lastAccessMs,
      complete: file.isComplete,
      ...this.#candidate(file),
    }));
  }

  #candidate(file: CachedFile): Pick<EvictionCandidate, "pinned" | "open" | "protected"> {
    const isHeld = file.isOpen || this.#outlets?.isHeld(file.id) === true;
    return { pinned: file.isPinned, open: isHeld, protected: file.isProtected };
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
    if (this.#homes.size >= homesMax) this.#homes.clear();
    if (this.#directories.length > 1) this.#homes.set(this.#folderOf(file.descriptor.path), directory);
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
    const removed = this.#admission.then(() => this.#takeOff(forgotten));
    this.#admission = removed.catch(() => {});
    return removed;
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
    if (this.#outlets === undefined && this.#freedWhenIdle.delete(file) && !file.isPinned && !file.isProtected) {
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
