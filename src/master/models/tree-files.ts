/** The files of a directory tree as the caches name them: what loads, revisions, models and `free` work on. */

import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor, FileStatus } from "../../base/file.ts";
import { type FileVersionId, fileVersionId, type InodeId } from "../../base/ids.ts";
import { belongsToModel } from "../../base/models/model-files.ts";
import { type Path, relativePath } from "../../base/path.ts";
import { isWorkerStorage } from "../../base/worker-storage.ts";
import { descriptorOf } from "../../namespace/describe.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { SharedContents } from "../sync/shared-contents.ts";
import type { CachedContents } from "./cached-contents.ts";

const pageRows = 500;

type ListedFiles = { readonly files: FileDescriptor[]; readonly index: number; readonly listedMs: number };

/** The source of a job's files. */
export interface JobFiles {
  /** All files at or below a path, after the path has been synced. Throws `not-found`, `invalid` beyond `max`. */
  collect(path: Path, max: number, signal: AbortSignal | undefined): Promise<FileDescriptor[]>;
  /** Objects at or below `path` whose names the namespace cannot express, as far as is known. */
  leftOutBelow(path: Path): number;
  /** The file, if it still is and its current content is this one. */
  current(inodeId: InodeId, contentVersion: number): FileDescriptor | undefined;
}

export class TreeFiles implements JobFiles {
  readonly #leadership: Leadership;
  readonly #slices: TimeSlices;

  readonly #contents: Pick<SharedContents, "join">;
  readonly #held: Pick<CachedContents, "has">;

  constructor(dependencies: {
    readonly held: Pick<CachedContents, "has">;
    readonly leadership: Leadership;
    readonly slices: TimeSlices;
    readonly contents: Pick<SharedContents, "join">;
  }) {
    this.#contents = dependencies.contents;
    this.#held = dependencies.held;
    this.#leadership = dependencies.leadership;
    this.#slices = dependencies.slices;
  }

  /** The files of a model as its stores have them now. */
  collect(path: Path, max: number, signal: AbortSignal | undefined): Promise<FileDescriptor[]> {
    const { sync } = this.#leadership;
    const aborted = signal ?? new AbortController().signal;
    return this.#leadership.steadily(path, async () => {
      for (const each of this.#leadership.mountsWithin(path)) {
        await sync.freshen(each.path, each.mount, aborted, belongsToModel);
      }
      return this.#askStores(() => this.known(path, max, signal, belongsToModel), signal);
    });
  }

  /** As `collect`, but directories that were listed before are taken as they are. `index`: of the state that it was read from, or older; `listedMs`: when the oldest of their listings was taken in. */
  collectListed(path: Path, max: number, signal: AbortSignal): Promise<ListedFiles> {
    return this.#leadership.steadily(path, () => this.#collectListed(path, max, signal));
  }

  async #collectListed(path: Path, max: number, signal: AbortSignal): Promise<ListedFiles> {
    const { namespace, sync } = this.#leadership;
    let listedMs = Number.POSITIVE_INFINITY;
    for (const each of this.#leadership.mountsWithin(path)) {
      const choice = { isWanted: belongsToModel };
      listedMs = Math.min(listedMs, await sync.ensureTree(each.path, each.mount, signal, choice));
    }
    let index = 0;
    const known = (): Promise<FileDescriptor[]> => {
      ({ index } = namespace.applied);
      return this.known(path, max, signal, belongsToModel);
    };
    const files = await this.#askStores(known, signal);
    return { files, index, listedMs };
  }

  /** How old what is known of a tree may be, as its mounts say. */
  maxAgeMs(path: Path): number {
    const mounts = this.#leadership.mountsWithin(path);
    return mounts.reduce(
      (least, { mount }) => Math.min(least, this.#leadership.sync.maxAgeMs(mount)),
      Number.POSITIVE_INFINITY,
    );
  }

  /** Another text whenever something else is mounted at or below a path. */
  mountsOf(path: Path): string {
    return this.#leadership
      .mountsWithin(path)
      .map(({ mount }) => mount.id)
      .join();
  }

  /**
   * Makes what is known of a tree as new as its mounts promise, or no older than `maxAgeMs` at `nowMs`. Resolves with the time of the oldest
   * listing; undefined: what is known has to do.
   */
  async follow(
    path: Path,
    signal: AbortSignal,
    age: { readonly nowMs?: number; readonly maxAgeMs: number },
  ): Promise<number | undefined> {
    let oldestMs: number | undefined = Number.POSITIVE_INFINITY;
    for (const { path: root, mount } of this.#leadership.mountsWithin(path)) {
      const timeMs = await this.#leadership.sync.followTree(root, mount, signal, { ...age, isWanted: belongsToModel });
      oldestMs = timeMs === undefined || oldestMs === undefined ? undefined : Math.min(oldestMs, timeMs);
    }
    return oldestMs;
  }

  leftOutBelow(path: Path): number {
    return this.#leadership.sync.leftOutBelow(path);
  }

  /** Complete files at or below `path` that the namespace knows, in the order of a depth-first walk. */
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

  /** Every inode at or below `path`, in slices of time. Throws `not-found`. */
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

  /** Whether a file is nowhere but on workers: they are told by `WorkerStorageReplicas` alone whether they may let go of it. */
  isKept({ mountId }: Pick<FileDescriptor, "mountId">): boolean {
    return isWorkerStorage(this.#leadership.mountById(mountId));
  }

  /** Whether a policy or an alias holds on to a content. */
  isHeld(id: FileVersionId): boolean {
    return this.#held.has(id);
  }

  /** A file that has this content now; it counts as pinned while a policy or an alias holds on to it. */
  current(inodeId: InodeId, contentVersion: number): FileDescriptor | undefined {
    const file = this.#leadership.namespace.current(fileVersionId(inodeId, contentVersion));
    return file?.pinned === false && this.#held.has(file.id) ? { ...file, pinned: true } : file;
  }

  /** Undefined of directories and of files that are being written. */
  describe(status: FileStatus): FileDescriptor | undefined {
    const mount = this.#leadership.mountOfStatus(status);
    // The status may be from before the mount's root has moved.
    if (mount?.root !== undefined) return this.#leadership.namespace.describeStatus(status);
    return descriptorOf(status, mount);
  }

  /** As `describe`, of a file that somebody opens. Small ones are not worth a question to their store. */
  async describeOpened(status: FileStatus): Promise<FileDescriptor | undefined> {
    const file = this.describe(status);
    if (file === undefined || file.sizeBytes <= file.blockSizeBytes || !this.#leadership.leads) return file;
    const known = async (): Promise<FileDescriptor[]> => {
      const now = this.#leadership.namespace.get(status.inodeId);
      return [(now === undefined ? undefined : this.describe(now)) ?? file];
    };
    return (await this.#askStores(known, undefined))[0];
  }

  /** Files with what their stores tell only when they are asked: digests, and whether they may share what the caches have of others. */
  async #askStores(known: () => Promise<FileDescriptor[]>, signal: AbortSignal | undefined): Promise<FileDescriptor[]> {
    const { digests } = this.#leadership.sync;
    let files = await known();
    if (await digests.ask(files, (id) => this.#leadership.mountById(id), signal)) files = await known();
    return (await this.#contents.join(files, signal)) ? known() : files;
  }
}
