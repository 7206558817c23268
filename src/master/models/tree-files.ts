/** Collects the file descriptors of a directory tree, for loads, revisions, models and `free`. */

import { defined } from "../../base/defined.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor, FileStatus } from "../../base/file.ts";
import { type FileVersionId, fileVersionId, type InodeId, type MountId } from "../../base/ids.ts";
import { belongsToModel } from "../../base/models/model-files.ts";
import { type Path, relativePath } from "../../base/path.ts";
import { notFollowed } from "../../base/symlinks.ts";
import { isWorkerStorage } from "../../base/worker-storage.ts";
import { reusedBytesMin } from "../../io/hash/version-manifest.ts";
import { descriptorOf } from "../../namespace/describe.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { SharedContents } from "../sharing/shared-contents.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { BulkOptions } from "../sync/bulk-listing.ts";
import { omitsDigests } from "../sync/listed-digests.ts";
import type { PollOptions } from "../sync/store-polling.ts";
import type { TreeChoice } from "../sync/tree-sync.ts";
import type { Unlisted } from "../sync/unlisted-directories.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { RetainedVersions } from "./retained-versions.ts";

const pageRows = 500;
/** Lookups of a digest that keep meeting a change of their file. */
const digestRoundsMax = 3;

type ListedFiles = { readonly files: FileDescriptor[]; readonly index: number; readonly listedMs: number };

/** The source of a job's files. */
export interface JobFiles {
  /**
   * All files at or below a path, as its store has had them since the monotonic time `startedMs` (default: now). Throws
   * `not-found`, `invalid` beyond `max`.
   */
  collect(path: Path, max: number, signal: AbortSignal | undefined, startedMs?: number): Promise<FileDescriptor[]>;
  /** Number of known objects at or below `path` whose names the namespace cannot represent. */
  leftOutBelow(path: Path): number;
  /** The file, if it still exists and has this content version. */
  current(inodeId: InodeId, contentVersion: number): FileDescriptor | undefined;
}

export class TreeFiles implements JobFiles {
  readonly #leadership: Leadership;
  readonly #slices: TimeSlices;

  readonly #contents: Pick<SharedContents, "join" | "separate">;
  readonly #blockMap: Pick<BlockMap, "cachedBytes">;
  readonly #held: Pick<RetainedVersions, "has">;

  constructor(dependencies: {
    readonly blockMap: Pick<BlockMap, "cachedBytes">;
    readonly held: Pick<RetainedVersions, "has">;
    readonly leadership: Leadership;
    readonly slices: TimeSlices;
    readonly contents: Pick<SharedContents, "join" | "separate">;
  }) {
    this.#contents = dependencies.contents;
    this.#blockMap = dependencies.blockMap;
    this.#held = dependencies.held;
    this.#leadership = dependencies.leadership;
    this.#slices = dependencies.slices;
  }

  /** The files of a model, refreshed from its under stores. */
  collect(path: Path, max: number, signal: AbortSignal | undefined, startedMs?: number): Promise<FileDescriptor[]> {
    const { namespace, sync } = this.#leadership;
    const aborted = signal ?? new AbortController().signal;
    return this.#leadership.steadily(path, async () => {
      for (const each of this.#leadership.mountsWithin(path)) {
        await sync.freshen(each.path, each.mount, aborted, { isWanted: belongsToModel, ...defined({ startedMs }) });
      }
      if (namespace.find(path)?.linkTarget !== undefined) throw notFollowed(path);
      return this.#askStores(() => this.known(path, max, signal, belongsToModel), signal);
    });
  }

  /**
   * Like `collect`, but trusts earlier listings. `index` is at most that of the state read; `listedMs` is the time of
   * the oldest listing.
   */
  collectListed(path: Path, max: number, signal: AbortSignal): Promise<ListedFiles> {
    return this.#leadership.steadily(path, () => this.#collectListed(path, max, signal));
  }

  /** Lists the directories of a model that were never listed. Returns the time of its oldest listing. */
  async ensureListed(path: Path, signal: AbortSignal): Promise<number> {
    let listedMs = Number.POSITIVE_INFINITY;
    for (const each of this.#leadership.mountsWithin(path)) {
      const choice = { isWanted: belongsToModel };
      listedMs = Math.min(listedMs, await this.#leadership.sync.ensureTree(each.path, each.mount, signal, choice));
    }
    return listedMs;
  }

  /** Lists a model in its stores now. Unlike `collect`, it fails if a store does, and not if the model is gone. */
  async relist(path: Path, signal: AbortSignal): Promise<void> {
    const { sync } = this.#leadership;
    for (const each of this.#leadership.mountsWithin(path)) {
      try {
        for await (const _ of sync.sync(each.path, each.mount, true, signal, { isWanted: belongsToModel }));
      } catch (error) {
        if (!isHeadpondError(error, "not-found")) throw error;
      }
    }
  }

  async #collectListed(path: Path, max: number, signal: AbortSignal): Promise<ListedFiles> {
    const { namespace } = this.#leadership;
    const listedMs = await this.ensureListed(path, signal);
    let index = 0;
    const known = (): Promise<FileDescriptor[]> => {
      ({ index } = namespace.applied);
      return this.known(path, max, signal, belongsToModel);
    };
    const files = await this.#askStores(known, signal);
    return { files, index, listedMs };
  }

  /** The maximum metadata age that the tree's mounts allow. */
  maxAgeMs(path: Path): number {
    const mounts = this.#leadership.mountsWithin(path);
    return mounts.reduce(
      (least, { mount }) => Math.min(least, this.#leadership.sync.maxAgeMs(mount)),
      Number.POSITIVE_INFINITY,
    );
  }

  /** A string that changes whenever the mounts at or below a path do. */
  mountsOf(path: Path): string {
    return this.#leadership
      .mountsWithin(path)
      .map(({ mount }) => mount.id)
      .join();
  }

  /**
   * Refreshes a tree as its mounts' sync policies require, and to at most `maxAgeMs` at `nowMs`. Resolves with the time
   * of the oldest listing, or undefined if the existing metadata must suffice.
   */
  async follow(
    path: Path,
    signal: AbortSignal,
    age: { readonly nowMs?: number } & PollOptions & Pick<TreeChoice, "subdirectories">,
  ): Promise<number | undefined> {
    let oldestMs: number | undefined = Number.POSITIVE_INFINITY;
    for (const { path: root, mount } of this.#leadership.mountsWithin(path)) {
      const timeMs = await this.#leadership.sync.followTree(root, mount, signal, { ...age, isWanted: belongsToModel });
      oldestMs = timeMs === undefined || oldestMs === undefined ? undefined : Math.min(oldestMs, timeMs);
    }
    return oldestMs;
  }

  /** Whether `follow` would skip all of the tree's mounts. */
  isPaused(path: Path): boolean {
    const mounts = this.#leadership.mountsWithin(path);
    return (
      mounts.length > 0 && mounts.every(({ mount }) => this.#leadership.sync.silence.isPaused(mount.id, "refresh"))
    );
  }

  unlistedNear(path: Path): Unlisted[] {
    return this.#leadership.sync.unlistedNear(path, this.#leadership.mountOf(path));
  }

  /** See `BulkListing.confirm`. It leaves out the mounts below the path. */
  async confirmListings(path: Path, options: BulkOptions): Promise<boolean> {
    const mount = this.#leadership.mountOf(path);
    return mount !== undefined && this.#leadership.sync.bulk.confirm(path, mount, options);
  }

  leftOutBelow(path: Path): number {
    return this.#leadership.sync.leftOutBelow(path);
  }

  /** Known complete files at or below `path`, depth first. */
  async known(
    path: Path,
    max: number,
    signal: AbortSignal | undefined,
    isWanted: (relative: string) => boolean = () => true,
  ): Promise<FileDescriptor[]> {
    const files: FileDescriptor[] = [];
    await this.forEach(
      path,
      (status) => {
        const file = this.describe(status);
        if (file === undefined || !isWanted(relativePath(file.path, path))) return;
        if (files.length >= max) {
          throw new HeadpondError("invalid", `${path} has more than ${max} files: take its directories one by one`);
        }
        files.push(file);
      },
      signal,
    );
    return files;
  }

  /** Visits every inode at or below `path`, in time slices. Throws `not-found`. */
  async forEach(path: Path, visit: (status: FileStatus) => void, signal: AbortSignal | undefined): Promise<void> {
    const { namespace } = this.#leadership;
    const status = namespace.stat(path);
    if (status.kind === "file") {
      visit(status);
      return;
    }
    function* rows(): Generator<FileStatus> {
      for (const page of namespace.walk(path, pageRows)) yield* page;
    }
    await this.#slices.forEach(rows(), visit, signal);
  }

  /** Whether this is a `workers://` file. Only `WorkerStorageReplicas` may release its replicas. */
  isInWorkerStorage({ mountId }: Pick<FileDescriptor, "mountId">): boolean {
    return isWorkerStorage(this.#leadership.mountById(mountId));
  }

  /** Whether a policy or an alias retains a content. */
  isRetained(id: FileVersionId): boolean {
    return this.#held.has(id);
  }

  /** A file that currently has this content. It counts as pinned while a policy or an alias retains it. */
  current(inodeId: InodeId, contentVersion: number): FileDescriptor | undefined {
    const file = this.#leadership.namespace.current(fileVersionId(inodeId, contentVersion));
    return file?.pinned === false && this.#held.has(file.id) ? { ...file, pinned: true } : file;
  }

  /** Undefined for directories, symbolic links and files that are being written. */
  describe(status: FileStatus): FileDescriptor | undefined {
    const mount = this.#leadership.mountOfStatus(status);
    // The status may predate a switch of the mount's root.
    if (mount?.root !== undefined) return this.#leadership.namespace.describeStatus(status);
    return descriptorOf(status, mount);
  }

  /** Like `describe`, for a file being opened. `isRelaxed`: only a missing digest is worth a request to the store. */
  async describeOpened(status: FileStatus, isRelaxed: boolean): Promise<FileDescriptor | undefined> {
    const file = this.describe(status);
    if (file === undefined) return file;
    const leadership = this.#leadership;
    // Once it is cached under its own id, no load merges it any more.
    const mayShare = !isRelaxed && leadership.leads && file.sizeBytes >= reusedBytesMin;
    const lacksDigest =
      file.digest === undefined && leadership.sync.digests.isOpen(file, leadership.mountOfStatus(status));
    const isSeparated = !isRelaxed && (await this.#contents.separate([file], undefined));
    if (!isSeparated && !mayShare && (!lacksDigest || (isRelaxed && this.isCached(file)))) return file;
    const known = async (): Promise<FileDescriptor[]> => {
      const now = this.#leadership.namespace.get(status.inodeId);
      return [(now === undefined ? undefined : this.describe(now)) ?? file];
    };
    return (await (mayShare ? this.#askStores(known, undefined) : this.#withDigests(known, undefined)))[0];
  }

  /** Adds what needs extra requests to the store: digests, and whether files can share cached content with others. */
  async #askStores(known: () => Promise<FileDescriptor[]>, signal: AbortSignal | undefined): Promise<FileDescriptor[]> {
    let files = await this.#withDigests(known, signal);
    if (await this.#contents.separate(files, signal)) files = await known();
    return (await this.#contents.join(files, signal)) ? known() : files;
  }

  /** Every file that is not cached yet has its digest, if its under store publishes one. */
  async #withDigests(
    known: () => Promise<FileDescriptor[]>,
    signal: AbortSignal | undefined,
  ): Promise<FileDescriptor[]> {
    const leadership = this.#leadership;
    const { digests } = leadership.sync;
    const mountOf = (id: MountId) => leadership.mountById(id);
    const isCached = (file: FileDescriptor): boolean => this.isCached(file);
    const isOpen = (file: FileDescriptor): boolean => digests.isOpen(file, mountOf(file.mountId)) && !isCached(file);
    let files = await known();
    if (!leadership.leads) {
      const needsLeader = (file: FileDescriptor) => isOpen(file) && omitsDigests(mountOf(file.mountId) ?? { uri: "" });
      if (files.some(needsLeader)) leadership.requireLeader();
      return files;
    }
    for (let round = 1; await digests.ask(files, { mountOf, isCached, signal }); round++) {
      const asked = new Set(files.map(({ id }) => id));
      files = await known();
      const open = files.find((file) => isOpen(file) && (digests.isMissed(file) || !asked.has(file.id)));
      if (open === undefined) break;
      if (round < digestRoundsMax) continue;
      throw new HeadpondError(
        "unavailable",
        `${open.path} is being changed, so its digest is not known yet: try again`,
      );
    }
    return files;
  }

  isCached({ inodeId, contentVersion, sizeBytes, blockSizeBytes }: FileDescriptor): boolean {
    return this.#blockMap.cachedBytes(inodeId, contentVersion, sizeBytes, blockSizeBytes) === sizeBytes;
  }
}
