/**
 * One cache directory, with its capacity, lock, identity and state. In state `failed` (a disk error) its files, exports
 * and leases are out of service and it takes no new ones, until it works again (drive-returns.ts). In state `full` (ENOSPC below
 * the capacity) fills stop until there is space again, and reads continue. A drive that only hangs has not failed
 * (hung-drives.ts). The capacity follows the free space (shared-space.ts).
 *
 * Layout: `headpond-cache.json` (identity), `lock`, `versions/<fileVersionId>.data` and `.index`,
 * `packs/<number>.pack`.
 */

import { errnoOf, HeadpondError, isHeadpondError, isMissingFile, messageOf } from "../../base/errors.ts";
import type { FileVersionId } from "../../base/ids.ts";
import { driveStalled, outOfService } from "../../base/status/problem-codes.ts";
import { formatBytes, GiB, KiB, MiB } from "../../base/units.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import { type Disk, type DiskLock, isFullDisk, replaceFile } from "../../io/disk/disk.ts";
import { watchedDisk } from "../../io/disk/watched-disk.ts";
import type { Logger } from "../../io/logger.ts";
import type { Boot } from "../../io/system/boot.ts";
import { BackgroundSync } from "./background-sync.ts";
import { DriveWatchdog } from "./drive-watchdog.ts";
import { Packs } from "./packs.ts";
import { ReadProbe } from "./read-probe.ts";
import { SharedSpace, type Tenant } from "./shared-space.ts";

/** Interval at which a full file system is checked for free space. */
const fullRetryMs = 5000;
/** Free space needed to resume fills; with less they would stop again at once. */
const fullFreeBytes = 16 * MiB;
/** Below this fraction of the configured capacity, the directory reports a problem. */
const shortShare = 0.9;
/** Read errors within `readErrorsForMs` before the disk counts as failed. A single error only costs its block. */
const readErrorsMax = 3;
const readErrorsForMs = 600_000;

/** Indexes and pack tables up to this size do not count against the capacity, so that data can fill it exactly. */
const metadataAllowanceBytes = 256 * KiB;
/** A pack's tables are freed only with its last file, so one pack takes at most this share of the capacity. */
const packShare = 1 / 16;

export type CacheIdentity = {
  readonly format: 1;
  readonly workerId?: string;
  /** File version ids are only valid within one cluster. */
  readonly clusterId?: string;
  /** Clusters that it belonged to earlier. */
  readonly formerClusterIds?: readonly string[];
};

export type CacheDirectoryState = "healthy" | "full" | "failed";

/** Without a capacity, the directory gets a share of the file system's free space. */
export type CacheDirectoryOptions = { readonly path: string; readonly capacityBytes?: number | undefined };

export type CacheDirectoryDependencies = {
  readonly disk: Disk;
  /** Shared by all caches in the process; absent if this is the only one. */
  readonly sharedSpace?: SharedSpace;
  /** Runs before a directory is used, and before it returns to service. */
  readonly prepareDirectory?: ((path: string) => Promise<void>) | undefined;
  readonly buffersWrites?: boolean;
  readonly boot?: Boot | undefined;
  readonly clock: Clock;
  readonly logger: Logger;
};

export class CacheDirectory implements Tenant {
  /** The part of the reserved bytes that scratch-space.ts can give back. */
  scratchBytes = 0;
  readonly path: string;
  readonly givenBytes: number | undefined;
  /** Its calls count for the watchdog. */
  readonly disk: Disk;
  readonly watchdog: DriveWatchdog;
  /** Its small files. */
  packs: Packs;
  /** How often it has gone out of service. */
  failureCount = 0;
  readonly backgroundSync: BackgroundSync;
  readonly boot: Boot | undefined;
  /** Called when the directory has failed. */
  onFailed: (directory: CacheDirectory) => void = () => {};
  /** Called when a write found the file system full. */
  onFull: () => void = () => {};
  /** Called every second while its drive hangs. */
  onHung: () => void = () => {};
  readonly #unwatchedDisk: Disk;
  readonly #prepare: (path: string) => Promise<void>;
  #resumed = Promise.withResolvers<void>();
  readonly #waiters = new Set<() => void>();
  #isBypassed = false;
  #removalCount = 0;
  readonly #sharedSpace: SharedSpace;
  readonly #buffersWrites: boolean;
  readonly #clock: Clock;
  readonly readProbe: ReadProbe;
  readonly #logger: Logger;
  #hadRoom = true;
  #lock: DiskLock | undefined;
  #identity: CacheIdentity = { format: 1 };
  #nextClusterId: string | undefined;
  #capacityBytes: number;
  #excessBytes = 0;
  #reservedBytes = 0;
  #heldBytes = 0;
  #indexBytes = 0;
  /** Bytes released since the last space check, and in the interval before it. */
  #left: readonly [number, number] = [0, 0];
  #failure: string | undefined;
  /** The running or latest directory sync; never rejects. */
  #syncing: Promise<unknown> = Promise.resolve();
  /** The sync queued behind it. */
  #nextSync: Promise<void> | undefined;
  /** Set while the file system is full. */
  #full: Timer | undefined;
  #readErrorsMs: number[] = [];
  /** Why the last attempt to return it to service has failed. */
  #obstacle: string | undefined;
  #hasSetAside = false;
  /** The file system on which the first `open` has failed; -1 if it was too broken to say. */
  #unopenedDevice: number | undefined;
  /** The file system, and the inodes of `versions` and `lock`, when they were set up. */
  #layout:
    | { readonly device: number | undefined; readonly versions: number | undefined; readonly lock: number | undefined }
    | undefined;

  constructor(
    options: CacheDirectoryOptions,
    {
      disk,
      sharedSpace = new SharedSpace(disk),
      prepareDirectory = async () => {},
      boot,
      buffersWrites = false,
      clock,
      logger,
    }: CacheDirectoryDependencies,
  ) {
    this.path = options.path;
    this.givenBytes = options.capacityBytes;
    this.#capacityBytes = options.capacityBytes ?? 0;
    this.watchdog = new DriveWatchdog(clock, {
      onHung: () => this.onHung(),
      probe: () => void this.#probe().catch((error: unknown) => this.writeFailed(error)),
    });
    this.disk = watchedDisk(disk, this.watchdog.watch);
    const onError = (error: unknown): boolean => {
      this.readFailed(error);
      return this.state !== "failed";
    };
    this.readProbe = new ReadProbe({ disk: this.disk, clock, path: this.#identityPath, onError });
    this.#unwatchedDisk = disk;
    this.#prepare = prepareDirectory;
    this.boot = boot;
    this.#buffersWrites = buffersWrites && boot !== undefined;
    this.backgroundSync = new BackgroundSync(clock);
    this.packs = this.#makePacks();
    this.#sharedSpace = sharedSpace;
    this.#clock = clock;
    this.#logger = logger.child({ directory: options.path });
  }

  #makePacks(): Packs {
    return new Packs({
      disk: this.disk,
      path: `${this.path}/packs`,
      clusterId: () => this.#nextClusterId ?? this.#identity.clusterId,
      packBytesMax: () => Math.min(GiB, Math.max(metadataAllowanceBytes, this.#capacityBytes * packShare)),
      onFailed: (error) => this.fail(error),
    });
  }

  /** Holds files that restored masters did not know (former-cluster.ts), until an operator removes them. */
  get setAsidePath(): string {
    return `${this.path}/set-aside`;
  }

  get versionsPath(): string {
    return `${this.path}/versions`;
  }

  get identity(): CacheIdentity {
    return this.#identity;
  }

  get state(): CacheDirectoryState {
    if (this.#failure !== undefined) return "failed";
    return this.#full === undefined ? "healthy" : "full";
  }

  /** It has not failed, and is not bypassed because its drive hangs. */
  get isUsable(): boolean {
    return this.#failure === undefined && !this.#isBypassed;
  }

  get problem(): string | undefined {
    if (this.#failure !== undefined) {
      const lastCheck = this.#obstacle === undefined ? "" : ` (last check: ${this.#obstacle})`;
      return `${this.path}: ${this.#failure}; ${outOfService}${lastCheck}`;
    }
    if (this.watchdog.isStalled) return `${this.path}: ${noProgress(this.watchdog.idleMs)}: check the drive`;
    if (this.state === "full") return `${this.path}: no space, fills stopped`;
    if (this.#capacityBytes > 0 && !this.#isShort) {
      const aside = `${this.setAsidePath} has files that restored or new masters did not know: copy back what is wanted, and delete it`;
      const unwritten = `${this.path}: a background write has failed recently: check the drive`;
      if (this.backgroundSync.hasFailedRecently) return unwritten;
      return this.#hasSetAside ? aside : undefined;
    }
    const capacity = this.givenBytes === undefined ? "the cache" : `a capacity of ${formatBytes(this.givenBytes)}`;
    return `${this.path}: the file system has room for ${formatBytes(this.#capacityBytes)} of ${capacity}: free some space, or lower worker.reserve (cache.reserve in the chart)`;
  }

  /** Well below the configured capacity; the reserve alone does not count. */
  get #isShort(): boolean {
    return this.givenBytes !== undefined && this.#capacityBytes < this.givenBytes * shortShare;
  }

  /** The lesser of the configured capacity and the available space. */
  get capacityBytes(): number {
    return this.#capacityBytes;
  }

  /** Bytes above the capacity that must be evicted. */
  get excessBytes(): number {
    return this.#excessBytes;
  }

  get diskBytes(): number {
    return this.#heldBytes + this.#indexBytes + this.packs.tableBytes + this.#left[0] + this.#left[1];
  }

  /** Index files and pack tables, also those of deleted files, as far as they count against the capacity. */
  get metadataBytes(): number {
    return Math.max(0, this.#indexBytes + this.packs.tableBytes - metadataAllowanceBytes);
  }

  /** Space reserved for file versions, written or not. */
  get reservedBytes(): number {
    return this.#reservedBytes;
  }

  get freeBytes(): number {
    return Math.max(0, this.capacityBytes - this.#reservedBytes);
  }

  /** Bytes that must be evicted before `bytes` more can be reserved. */
  shortageFor(bytes: number): number {
    return Math.max(0, this.#reservedBytes + bytes - this.#capacityBytes);
  }

  /** Counts bytes written to disk. */
  hold(bytes: number): void {
    this.#heldBytes += bytes;
  }

  countIndex(bytes: number): void {
    this.#indexBytes += bytes;
  }

  /** Counts bytes that are about to be deleted. */
  noteDeleted(bytes: number): void {
    this.#heldBytes -= bytes;
    this.#left = [this.#left[0] + bytes, this.#left[1]];
  }

  setCapacity(capacityBytes: number, excessBytes: number): void {
    this.#capacityBytes = capacityBytes;
    this.#excessBytes = excessBytes;
    if (capacityBytes === 0 && this.#hadRoom) this.#logger.warn("nothing can be cached here", { reason: this.problem });
    this.#hadRoom = capacityBytes > 0;
  }

  /** Joins the directories that share its file system. Call it after recovery. */
  async joinSharedSpace(): Promise<void> {
    try {
      await this.#sharedSpace.join(this);
    } catch (error) {
      this.fail(error);
    }
  }

  /** Recomputes the capacity from the free space. Leaves it unchanged if the file system does not report any. */
  async refreshCapacity(): Promise<void> {
    if (!this.isUsable) return;
    await this.#sharedSpace.rebalance(this).catch(() => {});
    await this.checkSetAside();
    this.#left = [0, this.#left[0]];
  }

  async checkSetAside(): Promise<void> {
    this.#hasSetAside = (await this.disk.list(this.setAsidePath).catch(() => [])).length > 0;
  }

  dataPath(id: FileVersionId): string {
    return `${this.versionsPath}/${id}.data`;
  }

  indexPath(id: FileVersionId): string {
    return `${this.versionsPath}/${id}.index`;
  }

  unsyncedIndexPath(id: FileVersionId): string {
    return `${this.versionsPath}/${id}.${this.boot?.id}.unsynced`;
  }

  get takesBufferedWrites(): boolean {
    return this.#buffersWrites && !this.backgroundSync.hasFailedRecently;
  }

  /**
   * Runs a step of its recovery, unless the directory has failed. If its drive hangs while another one answers, the
   * worker goes on without it. It then returns like a failed directory, but not before the step has ended.
   */
  async starting(step: () => Promise<unknown>): Promise<void> {
    if (this.isUsable) await this.removing(step());
    if (!this.isUsable)
      this.fail(new HeadpondError("unavailable", `during its recovery, ${noProgress(this.watchdog.idleMs)}`));
  }

  /** Undefined unless it has failed. Resolves when it is in service again. */
  get outage(): Promise<void> | undefined {
    return this.#failure === undefined ? undefined : this.#resumed.promise;
  }

  /** Locks the directory. Throws `unavailable` if another process has it. A disk error makes it `failed`. */
  async open(): Promise<void> {
    await this.#open().catch(async (error: unknown) => {
      if (isHeadpondError(error, "unavailable")) throw error;
      this.#unopenedDevice = await this.disk.space(this.path).then(
        ({ device }) => device,
        (cause: unknown) => (errnoOf(cause) === "EIO" ? -1 : undefined),
      );
      this.fail(error);
    });
  }

  async #open(): Promise<void> {
    const { watch } = this.watchdog;
    // On a frozen file system, even the attempt to create an existing directory waits.
    if ((await this.#inodeOf(this.path)) === undefined) await this.disk.makeDirectory(this.path);
    this.watchdog.useCounters(await watch("other", async () => this.#unwatchedDisk.driveCounters?.(this.path)));
    await watch("other", () => this.#prepare(this.path));
    await this.disk.makeDirectory(this.versionsPath);
    // A durable file is of no use if the entry of its directory is lost.
    await this.disk.syncDirectory(this.path);
    const parent = this.path.slice(0, this.path.lastIndexOf("/"));
    await this.disk.syncDirectory(parent || "/").catch(() => {});
    this.#lock ??= await this.disk.lock(this.#lockPath);
    if (this.#lock === undefined) {
      throw new HeadpondError("unavailable", `${this.path} is in use by another worker: give each its own directory`);
    }
    this.#identity = await this.#readIdentity();
    this.#layout ??= await this.#readLayout();
    await this.checkSetAside();
  }

  /** Prepares a failed directory for its recovery. Throws unless its drive takes a synced write. */
  async reopen(): Promise<void> {
    const hasCache = (await this.#inodeOf(this.#identityPath)) !== undefined;
    const device = this.#layout?.device ?? (hasCache ? undefined : this.#unopenedDevice);
    // After an unmount, the cache must not fill the file system below.
    if (device !== undefined && (await this.disk.space(this.path)).device !== device)
      throw new Error("it is on another file system now: restart the worker to use that");
    await this.#open();
    await this.#probe();
    await this.packs.close().catch(() => {});
    this.packs = this.#makePacks();
  }

  noteObstacle(error: unknown): void {
    this.#obstacle = errnoOf(error) ?? messageOf(error);
  }

  /** Ends the state `failed`. */
  resume(): void {
    this.#failure = undefined;
    this.#obstacle = undefined;
    this.#readErrorsMs = [];
    this.#resumed.resolve();
    this.#resumed = Promise.withResolvers();
    this.#logger.info("the cache directory is in service again");
  }

  /**
   * Recreates what another program has removed: the directory, `versions`, the lock and the identity. Returns whether
   * there was anything to do. Never rejects. Calls must not overlap.
   */
  async restoreLayout(): Promise<boolean> {
    const before = this.#layout;
    if (before === undefined || this.#lock === undefined) return false;
    try {
      const [versions, lock, identity] = await Promise.all(
        [this.versionsPath, this.#lockPath, this.#identityPath].map((path) => this.#inodeOf(path)),
      );
      const lacksIdentity = identity === undefined && this.#identity.workerId !== undefined;
      // The other program may have removed again what the last call created, before that call recorded it.
      const hasVersions = isSameInode(versions, before.versions);
      const hasLock = isSameInode(lock, before.lock);
      if (hasVersions && hasLock && !lacksIdentity) return false;
      this.#logger.warn("another program has emptied or removed the cache directory: setting it up again");
      await this.disk.makeDirectory(this.versionsPath);
      // After an unmount, the cache must not fill the file system below.
      const { device = before.device } = await this.#readLayout();
      if (device !== (before.device ?? device)) throw new Error("it is on another file system now");
      if (!hasLock) {
        await this.#lock.release();
        this.#lock = await this.disk.lock(this.#lockPath);
        if (this.#lock === undefined) throw new Error("another worker has taken it");
      }
      if (lacksIdentity) await replaceFile(this.disk, this.#identityPath, identityBytes(this.#identity));
      this.#layout = await this.#readLayout();
      return true;
    } catch (error) {
      // The other program may still be removing files. The next call tries again.
      this.writeFailed(error);
      return false;
    }
  }

  async #readLayout() {
    const { device } = await this.disk.space(this.path).catch(() => ({ device: undefined }));
    return { device, versions: await this.#inodeOf(this.versionsPath), lock: await this.#inodeOf(this.#lockPath) };
  }

  async #inodeOf(path: string): Promise<number | undefined> {
    try {
      return (await this.disk.stat(path)).inode;
    } catch (error) {
      if (isMissingFile(error)) return undefined;
      throw error;
    }
  }

  get #lockPath(): string {
    return `${this.path}/lock`;
  }

  async close(): Promise<void> {
    await this.backgroundSync.close();
    this.#setFull(false);
    this.#sharedSpace.leave(this);
    await this.packs.close().finally(() => this.watchdog.stop());
    const lock = this.#lock;
    this.#lock = undefined;
    await lock?.release();
  }

  get #identityPath(): string {
    return `${this.path}/headpond-cache.json`;
  }

  /** Makes existing directory entries durable. Callers that arrive during a sync share the next one. */
  syncNames(): Promise<void> {
    this.#nextSync ??= this.#syncing.then(() => {
      this.#nextSync = undefined;
      const synced = this.disk.syncDirectory(this.versionsPath);
      this.#syncing = synced.catch(() => {});
      return synced;
    });
    return this.#nextSync;
  }

  /** Whether it left that cluster for another. */
  hasLeft(clusterId: string): boolean {
    return this.#identity.formerClusterIds?.includes(clusterId) === true;
  }

  /** Tags new packs with that cluster. They become valid, and older packs invalid, when the identity changes. */
  storeFor(clusterId: string): void {
    this.#nextClusterId = clusterId;
  }

  /** Durable when it resolves. */
  async setIdentity(identity: CacheIdentity): Promise<void> {
    await replaceFile(this.disk, this.#identityPath, identityBytes(identity));
    this.#identity = identity;
    this.#nextClusterId = undefined;
  }

  reserve(bytes: number): void {
    this.#reservedBytes += bytes;
  }

  /** Releases a reservation; a full file system may have space again. */
  release(bytes: number): void {
    this.#reservedBytes -= bytes;
    this.#setFull(false);
  }

  /**
   * Classifies a write error: a full disk stops fills, a removed file or directory fails only this write, and any other
   * error fails the directory. Returns the error to throw.
   */
  writeFailed(error: unknown): HeadpondError {
    if (errnoOf(error) === "ENOENT") {
      const message = `${this.path}: another program has removed files from the cache directory: try again`;
      return new HeadpondError("unavailable", message, { cause: error });
    }
    if (isFullDisk(error)) {
      if (this.state === "healthy") this.#logger.warn("no space: fills stop", { code: errnoOf(error) });
      this.#setFull(true);
      this.onFull();
      return new HeadpondError("no-space", `${this.path}: the file system is full: free cached files or disk space`, {
        cause: error,
        details: { retryAfterMs: fullRetryMs },
      });
    }
    this.fail(error);
    return this.failure();
  }

  readFailed(error: unknown): void {
    const nowMs = this.#clock.monotonicMs();
    this.#readErrorsMs = [...this.#readErrorsMs.filter((atMs) => nowMs - atMs < readErrorsForMs), nowMs];
    const readErrors = this.#readErrorsMs.length;
    this.#logger.error("a read failed", { error: String(error), readErrors });
    if (readErrors >= readErrorsMax) this.fail(error);
  }

  fail(error: unknown): void {
    if (this.#failure !== undefined) return;
    this.#failure = `failed (${error instanceof HeadpondError ? error.message : (errnoOf(error) ?? String(error))})`;
    this.failureCount++;
    this.#sharedSpace.leave(this);
    this.#logger.error("the cache directory failed: its files are out of service", { error: String(error) });
    this.onFailed(this);
    for (const wake of this.#waiters) wake();
  }

  setBypassed(isBypassed: boolean): void {
    this.#isBypassed = isBypassed;
    if (isBypassed) for (const wake of this.#waiters) wake();
  }

  /** Resolves with undefined as soon as the directory is not usable. The work goes on, and may never end. */
  whileUsable<T>(work: Promise<T>): Promise<T | undefined> {
    const { promise, resolve, reject } = Promise.withResolvers<T | undefined>();
    const wake = (): void => resolve(undefined);
    if (this.isUsable) this.#waiters.add(wake);
    else wake();
    work.finally(() => this.#waiters.delete(wake)).then(resolve, reject);
    return promise;
  }

  /** `whileUsable` for the removal of files. No file of the same name may be created while `isRemoving`. */
  async removing(removal: Promise<unknown>): Promise<void> {
    this.#removalCount++;
    await this.whileUsable(removal.finally(() => this.#removalCount--));
  }

  get isRemoving(): boolean {
    return this.#removalCount > 0;
  }

  async #probe(): Promise<void> {
    await replaceFile(this.disk, `${this.path}/probe`, Uint8Array.of(0));
    await this.disk.unlink(`${this.path}/probe`);
  }

  /** The error for users of a failed directory. */
  failure(): HeadpondError {
    return new HeadpondError("unavailable", `${this.path}: ${this.#failure ?? "not failed"}`, {
      details: { directoryFailed: true },
    });
  }

  #setFull(isFull: boolean): void {
    this.#full?.clear();
    this.#full = isFull ? this.#clock.timer(fullRetryMs, () => void this.#retryWhenFull()) : undefined;
  }

  async #retryWhenFull(): Promise<void> {
    const checked = this.#full;
    // Quotas do not show in the free space, and the call may fail: retry anyway, and let the next write decide.
    const freeBytes = await this.disk.space(this.path).then(
      (space) => (space.totalBytes === 0 ? fullFreeBytes : space.freeBytes),
      () => fullFreeBytes,
    );
    if (this.#full === checked) this.#setFull(freeBytes < fullFreeBytes);
  }

  async #readIdentity(): Promise<CacheIdentity> {
    let text: string;
    try {
      const file = await this.disk.open(this.#identityPath, "read");
      try {
        const buffer = Buffer.alloc(4096);
        text = buffer.subarray(0, await file.read(buffer, 0)).toString("utf8");
      } finally {
        await file.close();
      }
    } catch (error) {
      if (errnoOf(error) === "ENOENT") return { format: 1 };
      throw error;
    }
    try {
      const value = JSON.parse(text) as Partial<CacheIdentity>;
      if (value.format !== 1) throw new Error(`format ${String(value.format)}`);
      return {
        format: 1,
        ...(typeof value.workerId === "string" ? { workerId: value.workerId } : {}),
        ...(typeof value.clusterId === "string" ? { clusterId: value.clusterId } : {}),
        ...(Array.isArray(value.formerClusterIds) ? { formerClusterIds: value.formerClusterIds.map(String) } : {}),
      };
    } catch (error) {
      // A newer release may have written it. Replacing it would discard the directory's contents.
      const reason = messageOf(error);
      throw new HeadpondError(
        "corrupt",
        `headpond-cache.json cannot be read: ${reason}; nothing was changed: restore it, or empty the directory`,
      );
    }
  }
}

function noProgress(idleMs: number): string {
  return `${driveStalled} for ${Math.round(idleMs / 1000)} s`;
}

function identityBytes(identity: CacheIdentity): Uint8Array {
  return Buffer.from(`${JSON.stringify(identity)}\n`);
}

function isSameInode(now: number | undefined, before: number | undefined): boolean {
  return now !== undefined && now === before;
}
