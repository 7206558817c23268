/**
 * One cache directory: a capacity, a lock, an identity, and a state. `failed`: its disk let us down; its files are out of
 * service and nothing new goes there, but the worker lives on. `full`: the file system said so before the capacity was used up;
 * fills stop until it has room again, reads do not. How much it may hold changes with what others write there (shared-room.ts).
 *
 * Layout: `headpond-cache.json` (identity), `lock`, `versions/<fileVersionId>.data` and `.index`, `packs/<number>.pack` (packs.ts).
 */

import { errnoOf, HeadpondError } from "../../base/errors.ts";
import type { FileVersionId } from "../../base/ids.ts";
import { formatBytes, MiB } from "../../base/units.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import { type Disk, type DiskLock, isFullDisk, replaceFile } from "../../io/disk/disk.ts";
import type { Logger } from "../../io/logger.ts";
import { Packs } from "./packs.ts";
import { SharedRoom, type Tenant } from "./shared-room.ts";

/** After the file system was full, it is looked at again this much later, and fills go on once it has room. */
const fullRetryMs = 5000;
/** Room for a few blocks: with less, fills would stop again at once. */
const fullFreeBytes = 16 * MiB;
/** With less than this of what it was given, an operator should know. */
const shortShare = 0.9;
/** Reads that fail before the disk counts as failed; one that fails costs only its block. */
const readErrorsMax = 3;

export type CacheIdentity = {
  readonly format: 1;
  readonly workerId?: string;
  /** File version ids mean something only within one cluster. */
  readonly clusterId?: string;
  /** Clusters that it belonged to before they were restored as another one: it never goes back. */
  readonly formerClusterIds?: readonly string[];
};

export type CacheDirectoryState = "healthy" | "full" | "failed";

/** Without a capacity it takes its share of what there is. */
export type CacheDirectoryOptions = { readonly path: string; readonly capacityBytes?: number | undefined };

export type CacheDirectoryDependencies = {
  readonly disk: Disk;
  /** Of all caches in the process; absent: there is no other. */
  readonly room?: SharedRoom;
  readonly clock: Clock;
  readonly logger: Logger;
};

export class CacheDirectory implements Tenant {
  readonly path: string;
  readonly givenBytes: number | undefined;
  readonly disk: Disk;
  /** Its small files. */
  readonly packs: Packs;
  /** Called once, when the directory has failed. */
  onFailed: (directory: CacheDirectory) => void = () => {};
  /** Called when a write found the file system full. */
  onFull: () => void = () => {};
  readonly #room: SharedRoom;
  readonly #clock: Clock;
  readonly #logger: Logger;
  #lock: DiskLock | undefined;
  #identity: CacheIdentity = { format: 1 };
  #nextClusterId: string | undefined;
  #capacityBytes: number;
  #excessBytes = 0;
  #reservedBytes = 0;
  #heldBytes = 0;
  /** Given up since the last look at the room, and between that and the one before. */
  #left: readonly [number, number] = [0, 0];
  #failure: string | undefined;
  /** The flush of names that runs, or ran last; never rejects. */
  #syncing: Promise<unknown> = Promise.resolve();
  /** The one that begins then. */
  #nextSync: Promise<void> | undefined;
  /** Set while the file system is full. */
  #full: Timer | undefined;
  #readErrors = 0;
  #hasSetAside = false;

  constructor(
    options: CacheDirectoryOptions,
    { disk, room = new SharedRoom(disk), clock, logger }: CacheDirectoryDependencies,
  ) {
    this.path = options.path;
    this.givenBytes = options.capacityBytes;
    this.#capacityBytes = options.capacityBytes ?? 0;
    this.disk = disk;
    this.packs = new Packs({
      disk,
      path: `${this.path}/packs`,
      clusterId: () => this.#nextClusterId ?? this.#identity.clusterId,
      onFailed: (error) => this.fail(error),
    });
    this.#room = room;
    this.#clock = clock;
    this.#logger = logger.child({ directory: options.path });
  }

  /** Where files lie that restored masters did not know (`former-cluster.ts`): for people, who take them away. */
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

  /** What an operator should know; undefined: nothing. */
  get problem(): string | undefined {
    if (this.#failure !== undefined) return `${this.path}: ${this.#failure}; its files are out of service`;
    if (this.state === "full") return `${this.path}: no space, fills stopped`;
    if (this.#capacityBytes > 0 && !this.#isShort) {
      const aside = `${this.setAsidePath} has files that the restored masters did not know: copy back what is wanted, and delete it`;
      return this.#hasSetAside ? aside : undefined;
    }
    const capacity = this.givenBytes === undefined ? "the cache" : `a capacity of ${formatBytes(this.givenBytes)}`;
    return `${this.path}: the file system has room for ${formatBytes(this.#capacityBytes)} of ${capacity}: others fill it, or it is smaller`;
  }

  /** Much less than it was given; a little is always kept free. */
  get #isShort(): boolean {
    return this.givenBytes !== undefined && this.#capacityBytes < this.givenBytes * shortShare;
  }

  /** What it may hold as things are: never more than it was given, nor than there is. */
  get capacityBytes(): number {
    return this.#capacityBytes;
  }

  /** What it holds beyond that and is to give up. */
  get excessBytes(): number {
    return this.#excessBytes;
  }

  get diskBytes(): number {
    return this.#heldBytes + this.#left[0] + this.#left[1];
  }

  /** Space promised to file versions, whether their bytes are there yet or not. */
  get reservedBytes(): number {
    return this.#reservedBytes;
  }

  get freeBytes(): number {
    return Math.max(0, this.capacityBytes - this.#reservedBytes);
  }

  /** What has to go before so many bytes more may be promised. */
  shortageFor(bytes: number): number {
    return Math.max(0, this.#reservedBytes + bytes - this.#capacityBytes);
  }

  /** Blocks came in. */
  hold(bytes: number): void {
    this.#heldBytes += bytes;
  }

  /** They are about to leave the disk. */
  letGo(bytes: number): void {
    this.#heldBytes -= bytes;
    this.#left = [this.#left[0] + bytes, this.#left[1]];
  }

  setRoom(capacityBytes: number, excessBytes: number): void {
    this.#capacityBytes = capacityBytes;
    this.#excessBytes = excessBytes;
  }

  /** Takes its place among those that share the file system, when all that it holds is known. */
  async takeRoom(): Promise<void> {
    try {
      await this.#room.join(this);
    } catch (error) {
      this.fail(error);
    }
  }

  /** What others have written, or removed, counts from now on. A file system that does not say leaves it as it is. */
  async lookAround(): Promise<void> {
    if (this.#failure !== undefined) return;
    await this.#room.look(this).catch(() => {});
    await this.lookAside();
    this.#left = [0, this.#left[0]];
  }

  async lookAside(): Promise<void> {
    this.#hasSetAside = (await this.disk.list(this.setAsidePath).catch(() => [])).length > 0;
  }

  dataPath(id: FileVersionId): string {
    return `${this.versionsPath}/${id}.data`;
  }

  indexPath(id: FileVersionId): string {
    return `${this.versionsPath}/${id}.index`;
  }

  /** Takes the directory for this process. Throws `unavailable` when another one has it. Disk errors make it `failed`. */
  async open(): Promise<void> {
    try {
      await this.disk.makeDirectory(this.versionsPath);
      // A durable file in a directory whose own name is lost would be no use.
      await this.disk.syncDirectory(this.path);
      const parent = this.path.slice(0, this.path.lastIndexOf("/"));
      if (parent !== "") await this.disk.syncDirectory(parent).catch(() => {});
      this.#lock = await this.disk.lock(`${this.path}/lock`);
    } catch (error) {
      this.fail(error);
      return;
    }
    if (this.#lock === undefined) {
      throw new HeadpondError("unavailable", `${this.path} is in use by another worker: give each its own directory`);
    }
    try {
      this.#identity = await this.#readIdentity();
      await this.lookAside();
    } catch (error) {
      this.fail(error);
    }
  }

  async close(): Promise<void> {
    this.#setFull(false);
    this.#room.leave(this);
    await this.packs.close();
    const lock = this.#lock;
    this.#lock = undefined;
    await lock?.release();
  }

  get #identityPath(): string {
    return `${this.path}/headpond-cache.json`;
  }

  /** Makes names of file versions durable that were made before: one flush for all who ask while another runs. */
  syncNames(): Promise<void> {
    this.#nextSync ??= this.#syncing.then(() => {
      this.#nextSync = undefined;
      const synced = this.disk.syncDirectory(this.versionsPath);
      this.#syncing = synced.catch(() => {});
      return synced;
    });
    return this.#nextSync;
  }

  /** Whether it has left that cluster for one that was restored from it. */
  hasLeft(clusterId: string): boolean {
    return this.#identity.formerClusterIds?.includes(clusterId) === true;
  }

  /** Small files are stored for that cluster from now on. They count as soon as the directory belongs to it; then those of the former one do not. */
  storeFor(clusterId: string): void {
    this.#nextClusterId = clusterId;
  }

  /** Durable when it resolves. */
  async setIdentity(identity: CacheIdentity): Promise<void> {
    await replaceFile(this.disk, this.#identityPath, Buffer.from(`${JSON.stringify(identity)}\n`));
    this.#identity = identity;
    this.#nextClusterId = undefined;
  }

  reserve(bytes: number): void {
    this.#reservedBytes += bytes;
  }

  /** Space came back, so a full file system may have some again. */
  release(bytes: number): void {
    this.#reservedBytes -= bytes;
    this.#setFull(false);
  }

  /** Sorts what the disk threw during a fill: full stops fills, everything else the directory. Returns what to throw. */
  writeFailed(error: unknown): HeadpondError {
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
    this.#readErrors++;
    this.#logger.error("a read failed", { error: String(error), readErrors: this.#readErrors });
    if (this.#readErrors >= readErrorsMax) this.fail(error);
  }

  fail(error: unknown): void {
    if (this.#failure !== undefined) return;
    this.#failure = `failed (${error instanceof HeadpondError ? error.message : (errnoOf(error) ?? String(error))})`;
    this.#room.leave(this);
    this.#logger.error("the cache directory failed: its files are out of service", { error: String(error) });
    this.onFailed(this);
  }

  /** What users of a failed directory get. */
  failure(): HeadpondError {
    return new HeadpondError("unavailable", `${this.path}: ${this.#failure ?? "not failed"}`, {
      details: { directoryFailed: true },
    });
  }

  #setFull(isFull: boolean): void {
    this.#full?.clear();
    this.#full = isFull ? this.#clock.timer(fullRetryMs, () => void this.#lookForRoom()) : undefined;
  }

  async #lookForRoom(): Promise<void> {
    const looked = this.#full;
    // A quota does not show there, and a disk that does not even say this much is tried as well: the next write tells.
    const freeBytes = await this.disk.space(this.path).then(
      (space) => space.freeBytes,
      () => fullFreeBytes,
    );
    if (this.#full === looked) this.#setFull(freeBytes < fullFreeBytes);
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
      // Maybe a newer release wrote it. Whoever made a new one would give up what the directory holds.
      const reason = error instanceof Error ? error.message : String(error);
      throw new HeadpondError(
        "corrupt",
        `headpond-cache.json cannot be read: ${reason}; nothing was changed: restore it, or empty the directory`,
      );
    }
  }
}
