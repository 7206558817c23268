/**
 * The leases of one worker, each a file in a cache directory (docs/formats/leases.md). A lease is written before it is
 * acknowledged, and is read again before the first eviction, so it needs neither a master nor a running worker. It is
 * also synced first, unless a reboot would end its holder too. No lease waits for the file of another.
 *
 * Renewals are not written: after a restart, the holder of a renewed lease gets its whole duration to reconnect.
 */

import { present } from "../../base/assert.ts";
import type { SizedFile, TeamLease } from "../../base/auth/quotas.ts";
import { defined } from "../../base/defined.ts";
import { errnoOf, HeadpondError } from "../../base/errors.ts";
import type { FileVersionId, WorkerId } from "../../base/ids.ts";
import { addToCount } from "../../base/maps.ts";
import { type LeaseKind, type LeaseStatus, protectsFiles, workerLeasesMax } from "../../base/models/leases.ts";
import { KeyedMutex } from "../../base/mutex.ts";
import type { Path } from "../../base/path.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import { isFullDisk, readTextFile } from "../../io/disk/disk.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { Logger } from "../../io/logger.ts";
import type { Permission } from "../../rpc/tickets.ts";
import type { CacheDirectory } from "../cache/cache-directory.ts";
import { endedName, LeaseFolder } from "./lease-folder.ts";
import type { Files, TreeRecord } from "./model-tree.ts";

/** Leases of one authenticated caller on one worker, so that no caller can use up the worker's limit. */
const ownerLeasesMax = 1024;
/** Longest interval between checks for expired leases. It bounds the effect of a step of the wall clock. */
const expiryCheckMaxMs = 60_000;

/** A start by `run`. `hash` covers the caller, the model without its revision, and the selection. */
export type Start = { readonly hash: string; readonly revision: string; readonly permission?: Permission | undefined };

export type LeaseRequest = {
  /** The holder's secret. It renews and releases the lease, and makes a repeated request idempotent. */
  readonly key: string;
  readonly path: Path;
  readonly directory: string;
  readonly kind: LeaseKind;
  /** Ignored for a permanent lease. */
  readonly durationMs: number;
  readonly holder: string;
  readonly owner?: string | undefined;
  readonly team?: string | undefined;
  /** Its holder does not survive a reboot of this machine. True of every renewed lease. */
  readonly endsWithBoot?: boolean | undefined;
  readonly start?: Start | undefined;
};

/** What a lease protects. */
export type LeasedTree = {
  /** The cache directory that has the tree, and stores the lease. */
  readonly cacheDirectory: string;
  readonly tree: TreeRecord;
  readonly bytes: number;
  /** For the lease of a team. */
  readonly files?: SizedFile[];
  /** The cluster in which the file version ids of `tree` are valid. */
  readonly clusterId?: string | undefined;
};

type LeaseFile = Omit<LeaseRequest, "key" | "endsWithBoot"> &
  Omit<LeasedTree, "cacheDirectory"> & {
    readonly format: 1;
    readonly keySha256: string;
    readonly createdMs: number;
    /** It is reported to the masters, but protects nothing here. */
    readonly isEvictable?: boolean;
  };

export type Lease = LeaseFile & { readonly id: string; readonly cacheDirectory: string };

/** Counts since the worker started. */
export type LeaseTotals = Record<"acquired" | "released" | "expired" | "revoked", number>;

type Dependencies = { readonly clock: Clock; readonly logger: Logger };

export class LeaseStore {
  readonly totals: LeaseTotals = { acquired: 0, released: 0, expired: 0, revoked: 0 };
  /** Called after a lease was added or has ended. */
  onChange: (files: readonly FileVersionId[]) => void = () => {};
  /** The files of the leases that have begun or ended since `onChange`. */
  readonly #touched: FileVersionId[] = [];
  /** Called when a holder gives up its key, which may have no lease yet. */
  onRelease: (key: string) => void = () => {};
  onEnd: (lease: Lease) => void = () => {};
  readonly #deps: Dependencies;
  readonly #leases = new Map<string, Lease>();
  /** Monotonic time of the last renewal, by lease id. */
  readonly #renewedMs = new Map<string, number>();
  /** The number of leases on each directory and file version. */
  readonly #directories = new Map<string, number>();
  readonly #files = new Map<FileVersionId, number>();
  /** Of the cache directories in service, by their paths. Leases elsewhere protect nothing. */
  readonly #folders = new Map<string, LeaseFolder>();
  /** Those whose leases have been read, also if they have failed since. */
  readonly #known = new Map<string, LeaseFolder>();
  /** By cache directory and lease id. */
  readonly #writes = new KeyedMutex<string>();
  readonly #running = new Set<Promise<unknown>>();
  #statuses: LeaseStatus[] | undefined;
  #ofTeams: TeamLease[] | undefined;
  #timer: Timer | undefined;
  #isClosed = false;

  private constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** Reads the leases of the previous run. Unreadable ones are logged and skipped. */
  static async open(directories: readonly CacheDirectory[], dependencies: Dependencies): Promise<LeaseStore> {
    const store = new LeaseStore(dependencies);
    await store.#admit(directories.filter(({ state }) => state !== "failed"));
    return store;
  }

  get all(): readonly Lease[] {
    return [...this.#leases.values()];
  }

  /** Without the evictable ones. */
  get protecting(): readonly Lease[] {
    return this.all.filter(protectsFiles);
  }

  hasDirectory(directory: string): boolean {
    return this.#directories.has(directory);
  }

  hasFile(id: FileVersionId): boolean {
    return this.#files.has(id);
  }

  /** Returns the same array until something changes. */
  statuses(worker: WorkerId): LeaseStatus[] {
    this.#statuses ??= this.all.map((lease) => leaseStatus(lease, worker));
    return this.#statuses;
  }

  /** Each directory once for each team that leases it. Returns the same array until something changes. */
  ofTeams(): TeamLease[] {
    this.#ofTeams ??= [
      ...new Map(this.protecting.map((lease) => [`${lease.directory} ${lease.team}`, lease])).values(),
    ].flatMap(({ team, path, files = [], cacheDirectory }) =>
      team === undefined || !this.#folders.has(cacheDirectory) ? [] : { team, path, files },
    );
    return this.#ofTeams;
  }

  has(lease: Lease): boolean {
    return this.#leases.get(lease.id)?.createdMs === lease.createdMs;
  }

  /** Sets aside the space that leases need on a full disk. Never rejects. */
  async reserveSpace(): Promise<void> {
    await Promise.all(Array.from(this.#folders.values(), (each) => each.directory.whileUsable(each.reserve())));
  }

  /** Stores the leases of a cache directory again, after another program has emptied it. Throws disk errors. */
  async restore(cacheDirectory: string): Promise<void> {
    const own = this.all.filter((lease) => lease.cacheDirectory === cacheDirectory);
    await Promise.all(own.map((lease) => this.#store(lease, true)));
  }

  /** The leases of a failed cache directory stay listed until they end, but no longer protect any file. */
  noteFailed(cacheDirectory: string): void {
    for (const lease of this.all) if (lease.cacheDirectory === cacheDirectory) this.#count(lease, -1);
    this.#folders.delete(cacheDirectory);
    this.#ofTeams = undefined;
  }

  /** The leases of a failed cache directory protect their files again. Throws disk errors. */
  async noteReturned(directory: CacheDirectory): Promise<void> {
    await this.#admit([directory]);
    await this.restore(directory.path);
    this.#changed();
  }

  async #admit(directories: readonly CacheDirectory[]): Promise<void> {
    for (const directory of directories) {
      this.#folders.set(directory.path, new LeaseFolder(directory));
      for (const lease of this.all) if (lease.cacheDirectory === directory.path) this.#count(lease, 1);
    }
    const folders = [...this.#folders.values()];
    const lists = await Promise.all(folders.map((each) => each.directory.whileUsable(each.readEnded(directories))));
    const ended = new Map(lists.flatMap((list) => list ?? []));
    for (const folder of folders)
      if (directories.includes(folder.directory)) await folder.directory.starting(() => this.#recover(folder, ended));
    for (const remove of ended.values()) await remove();
    await this.#expire();
  }

  /**
   * Protects the tree at once, and resolves when the lease is stored. Replaces the lease with the same key, if any.
   * Throws `overloaded`, `no-space` and disk errors.
   */
  async add({ key, endsWithBoot, ...request }: LeaseRequest, leased: LeasedTree): Promise<Lease> {
    const { clock, logger } = this.#deps;
    const keySha256 = digestHex("sha256", key);
    const lease: Lease = {
      format: 1,
      keySha256,
      createdMs: clock.wallMs(),
      ...request,
      ...leased,
      id: idOf(keySha256),
    };
    const { cacheDirectory } = lease;
    const before = this.#leases.get(lease.id);
    if (before === undefined) this.#requireCapacity(request.owner);
    else this.#forget(before);
    this.#remember(lease);
    try {
      await this.#store(lease, lease.kind !== "renewed" && endsWithBoot !== true);
    } catch (error) {
      if (this.#leases.get(lease.id) === lease) {
        this.#forget(lease);
        if (before !== undefined) this.#remember(before);
        this.#changed();
      }
      if (!isFullDisk(error)) throw error;
      const message = `cannot store a lease: the disk of ${cacheDirectory} is full`;
      throw new HeadpondError("no-space", message, { cause: error });
    }
    if (before === undefined) this.totals.acquired++;
    else if (before.cacheDirectory !== cacheDirectory) await this.#erase(before);
    if (this.has(lease)) logger.info("lease acquired", logFields(lease));
    this.#changed();
    return lease;
  }

  /** Gives the leases on a directory its present file ids, such as those of another cluster. Never rejects. */
  async rebind(
    directory: string,
    { files, ...ids }: Required<Pick<LeasedTree, "tree" | "files" | "clusterId">>,
  ): Promise<void> {
    const storing = this.all
      .filter((each) => each.directory === directory)
      .filter(({ tree, clusterId }) => clusterId !== ids.clusterId || tree.files.join() !== ids.tree.files.join())
      .map((before) => {
        const lease = { ...before, ...ids, ...(before.team !== undefined && { files }) };
        this.#forget(before);
        this.#remember(lease);
        return this.#store(lease, true).catch((error: unknown) => {
          this.#deps.logger.warn("could not update a lease file: the next start tries again", { id: lease.id, error });
        });
      });
    await Promise.all(storing);
    if (storing.length > 0) this.#changed();
  }

  /** Throws `not-found` if the lease has ended. */
  renew(key: string): void {
    const lease = this.withKey(key);
    if (lease === undefined) throw new HeadpondError("not-found", "the lease has expired or was released");
    this.#renewedMs.set(lease.id, this.#deps.clock.monotonicMs());
  }

  /** Does nothing if the lease has ended. */
  release(key: string): Promise<void> {
    this.onRelease(key);
    return this.#end(this.withKey(key), "released");
  }

  /** Does nothing if the lease has ended. Throws disk errors. */
  async makeEvictable(key: string): Promise<void> {
    const before = this.withKey(key);
    if (before === undefined) return;
    const lease = { ...before, isEvictable: true };
    this.#forget(before);
    this.#remember(lease);
    this.#changed();
    // A failed cache directory gets its leases when it returns.
    if (this.#folders.has(lease.cacheDirectory)) await this.#store(lease, false);
  }

  /** Ends a lease without its key, on the leader's order. */
  revoke(id: string): Promise<void> {
    return this.#end(this.#leases.get(id), "revoked");
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    this.#timer?.clear();
    while (this.#running.size > 0) await Promise.allSettled(this.#running);
  }

  withKey(key: string): Lease | undefined {
    const keySha256 = digestHex("sha256", key);
    const lease = this.#leases.get(idOf(keySha256));
    return lease?.keySha256 === keySha256 ? lease : undefined;
  }

  #requireCapacity(owner: string | undefined): void {
    const remedy = "release some (headpond leases ls)";
    if (this.#leases.size >= workerLeasesMax) {
      throw new HeadpondError("overloaded", `the worker has the maximum of ${workerLeasesMax} leases: ${remedy}`);
    }
    if (owner !== undefined && this.all.filter((lease) => lease.owner === owner).length >= ownerLeasesMax) {
      throw new HeadpondError(
        "overloaded",
        `${owner} has the maximum of ${ownerLeasesMax} leases on this worker: ${remedy}`,
      );
    }
  }

  async #end(lease: Lease | undefined, how: Exclude<keyof LeaseTotals, "acquired">): Promise<void> {
    if (lease === undefined) return;
    this.#forget(lease);
    this.onEnd(lease);
    await this.#erase(lease);
    this.totals[how]++;
    this.#deps.logger.info(`lease ${how}`, logFields(lease));
    this.#changed();
  }

  /** Without `isDurable`, the sync follows in the background. It also shows a dead drive before the next start. */
  async #store(lease: Lease, isDurable: boolean): Promise<void> {
    const { id, cacheDirectory, ...file } = lease;
    const folder = present(this.#folders.get(cacheDirectory), "a cache directory in service");
    const bytes = Buffer.from(JSON.stringify(file));
    await this.#track(
      folder,
      this.#writes.run(`${cacheDirectory} ${id}`, () => folder.write(id, bytes, isDurable)),
    );
    if (!isDurable) this.#track(folder, folder.sync(id)).catch(() => {});
  }

  /** Never rejects: a lease on a failed disk must be able to end. */
  async #erase(lease: Lease): Promise<void> {
    const { id, cacheDirectory, kind } = lease;
    const folder = present(this.#folders.get(cacheDirectory) ?? this.#known.get(cacheDirectory), "a lease's folder");
    const succeeds = (on: LeaseFolder, work: Promise<void>) =>
      on.directory.whileUsable(this.#track(on, work).then(() => true)).catch(() => false);
    // A renewed lease that returns after a power cut expires by itself.
    const removed = this.#writes.run(`${cacheDirectory} ${id}`, () => folder.remove(id, kind !== "renewed"));
    if (await succeeds(folder, removed)) return;
    // A drive that is returning works before its leases are admitted.
    for (const other of new Map([...this.#known, ...this.#folders]).values())
      if (other !== folder && other.directory.isUsable && (await succeeds(other, other.recordEnded(lease)))) return;
    const message = "could not remove a lease file: the lease may return after a restart";
    this.#deps.logger.warn(message, { id, directory: cacheDirectory });
  }

  /** Lets `close` wait for the work unless its drive hangs, and reports disk errors to the directory. */
  #track(folder: LeaseFolder, work: Promise<void>): Promise<void> {
    const checked = work.catch((error: unknown) => {
      if (errnoOf(error) === "EIO" || errnoOf(error) === "EROFS") folder.directory.writeFailed(error);
    });
    const ended = folder.directory.whileUsable(checked).finally(() => this.#running.delete(ended));
    this.#running.add(ended);
    return work;
  }

  #remember(lease: Lease): void {
    this.#leases.set(lease.id, lease);
    this.#renewedMs.set(lease.id, this.#deps.clock.monotonicMs());
    this.#count(lease, 1);
  }

  #forget(lease: Lease): void {
    this.#leases.delete(lease.id);
    this.#renewedMs.delete(lease.id);
    this.#count(lease, -1);
  }

  #count({ directory, tree, cacheDirectory, isEvictable }: Lease, step: number): void {
    this.#statuses = undefined;
    this.#ofTeams = undefined;
    if (isEvictable || !this.#folders.has(cacheDirectory)) return;
    addToCount(this.#directories, directory, step);
    for (const [, id] of tree.files) addToCount(this.#files, id, step);
    for (const [, id] of tree.files) this.#touched.push(id);
  }

  #changed(): void {
    this.#scheduleExpiry();
    this.onChange(this.#touched.splice(0));
  }

  #remainingMs({ id, kind, createdMs, durationMs }: Lease): number {
    const { clock } = this.#deps;
    if (kind === "timed") return createdMs + durationMs - clock.wallMs();
    if (kind === "renewed") return (this.#renewedMs.get(id) ?? 0) + durationMs - clock.monotonicMs();
    return Number.POSITIVE_INFINITY;
  }

  #scheduleExpiry(): void {
    this.#timer?.clear();
    const nextMs = Math.min(...this.all.map((lease) => this.#remainingMs(lease)));
    if (this.#isClosed || nextMs === Number.POSITIVE_INFINITY) return;
    this.#timer = this.#deps.clock.timer(Math.min(Math.max(1, nextMs), expiryCheckMaxMs), () => void this.#expire());
  }

  /** Never rejects. */
  async #expire(): Promise<void> {
    const ending = this.all
      .filter((lease) => this.#remainingMs(lease) <= 0)
      .map((lease) => this.#end(lease, "expired"));
    this.#scheduleExpiry();
    await Promise.all(ending);
  }

  async #recover(folder: LeaseFolder, ended: ReadonlyMap<string, unknown>): Promise<void> {
    const { logger } = this.#deps;
    const { disk, path: cacheDirectory } = folder.directory;
    const isKnown = this.#known.has(cacheDirectory);
    this.#known.set(cacheDirectory, folder);
    const names = await disk.list(folder.path).catch((error: unknown) => {
      if (errnoOf(error) !== "ENOENT") logger.error("could not list the leases", { directory: folder.path, error });
      return [];
    });
    for (const path of names.map((name) => `${folder.path}/${name}`)) {
      try {
        // A crash has interrupted the write, or a power cut has ended the lease before its sync.
        const text = path.endsWith(".new") ? "" : await readTextFile(disk, path);
        if (text === "" || text.includes("\0")) await disk.unlink(path);
        else {
          const file = parseLeaseFile(text, path);
          const id = idOf(file.keySha256);
          const other = this.#leases.get(id);
          // A start that has moved to another drive has taken its lease again there.
          const hasEnded = isKnown
            ? other?.cacheDirectory !== cacheDirectory
            : (other?.createdMs ?? 0) > file.createdMs;
          if (hasEnded || ended.has(endedName({ ...file, id }))) await folder.remove(id, true);
          else if (!isKnown) {
            await this.#end(other, "released");
            // The cache directory may have had another path when the lease was written.
            const directory = file.directory.replace(/^.*(?=\/files\/\.versions\/)/, () => cacheDirectory);
            this.#remember({ ...file, id, cacheDirectory, directory });
          }
        }
      } catch (error) {
        logger.error("could not read a lease: it does not protect its model", { file: path, error });
      }
    }
  }
}

export function sizedFiles(files: Files): SizedFile[] {
  return Array.from(files, ([id, { descriptor }]) => ({ id, sizeBytes: descriptor.sizeBytes }));
}

export function leaseStatus(lease: Lease, worker: WorkerId): LeaseStatus {
  const { id, path, tree, directory, bytes, kind, holder, createdMs, durationMs, owner, team } = lease;
  return {
    id,
    worker,
    path,
    commit: tree.commit,
    directory,
    bytes,
    kind,
    holder,
    createdMs,
    ...defined({ isEvictable: lease.isEvictable }),
    ...(kind === "timed" ? { expiresMs: createdMs + durationMs } : {}),
    ...defined({ owner, team }),
  };
}

function parseLeaseFile(text: string, path: string): LeaseFile {
  const lease = JSON.parse(text) as LeaseFile;
  const isValid = lease.format === 1 && Array.isArray(lease.tree?.files);
  if (isValid && path.endsWith(`/${idOf(lease.keySha256)}.json`)) return lease;
  throw new HeadpondError("corrupt", `${path} is not a lease of format 1`);
}

function idOf(keySha256: string): string {
  return keySha256.slice(0, 16);
}

function logFields({ id, path, tree, kind, holder }: Lease): Record<string, string> {
  return { id, path, commit: tree.commit, kind, holder };
}
