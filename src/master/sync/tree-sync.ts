/**
 * Syncs a directory tree within one mount, depth first, with a few concurrent listings. Pending work is a stack of
 * cursors into synced directories, so memory use depends on the tree's depth, not its size.
 */

import type { InodeId } from "../../base/ids.ts";
import { joinPath, type Path, relativePath } from "../../base/path.ts";
import type { SyncProgress } from "../../rpc/master/namespace-reads.ts";
import { isUnusableVersion } from "../../under-store/under-store.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import { type DirectorySync, noCounts } from "./directory-sync.ts";
import type { SyncedInode, SyncedMount, SyncView } from "./view.ts";

const childrenPerRead = 1000;
/** Yield to the event loop after skipping this many directories. */
const skippedPerSlice = 64;

export type TreeSyncDependencies = {
  readonly slices: TimeSlices;
  readonly view: SyncView;
  readonly directories: DirectorySync;
  readonly listingsAtOnce: number;
};

export type Tree = {
  readonly mount: SyncedMount;
  readonly path: Path;
  readonly directoryId: InodeId;
  readonly recursive: boolean;
  readonly signal: AbortSignal;
  /**
   * Selects directories that need no listing. Their subdirectories are still visited. Without it, the sync sees every
   * change that was made before it began.
   */
  readonly skip?: (directory: SyncedInode) => boolean;
  /** For a load: the sync need only see the changes before this monotonic time, so later listings are reused. */
  readonly startedMs?: number;
  /** Selects the subtrees to visit, by path relative to the root. */
  readonly isWanted?: (relative: string) => boolean;
  /** Leaves out a subdirectory, with its subtree, just before it would be listed. */
  readonly omits?: (directory: Path) => Promise<boolean>;
  /** Names the subdirectories to visit, once a directory is synced. Undefined: all of them. */
  readonly subdirectories?: (directory: Path) => Promise<readonly string[] | undefined>;
  /** Gets each directory that is visited, as it is known before its listing. */
  readonly onVisit?: (directory: SyncedInode | undefined) => void;
  /** Gets each subdirectory that fails. Unless it throws, the sync goes on with the others. */
  readonly onFailure?: (directory: Path, error: unknown) => void;
};

/** The parts of a tree that a sync visits. */
export type TreeChoice = Pick<Tree, "isWanted" | "omits" | "subdirectories" | "startedMs" | "onVisit" | "onFailure">;

/** `isWhole`: `names` is the complete list. */
type Cursor = { readonly path: Path; names: string[]; afterName: string | undefined; readonly isWhole: boolean };
type Directory = Pick<Tree, "path" | "directoryId">;
type Counts = ReturnType<typeof noCounts>;

export class TreeSync {
  readonly #deps: TreeSyncDependencies;
  readonly #tree: Tree;
  readonly #stop = new AbortController();
  readonly #signal: AbortSignal;
  readonly #total = { ...noCounts(), directories: 0 };
  /** Counts of the running listings. */
  readonly #inFlight = new Set<Counts>();
  readonly #cursors: Cursor[] = [];
  #first: Directory | undefined;
  /** No progress is reported then, because a client repeats only a stream that has not begun. */
  #hasFailed = false;
  #skipped = 0;
  #wakeReader: (() => void) | undefined;
  /** Runners that wait for the cursors of others. */
  #wakeRunners: (() => void)[] = [];

  constructor(dependencies: TreeSyncDependencies, tree: Tree) {
    this.#deps = dependencies;
    this.#tree = tree;
    this.#first = tree;
    this.#signal = AbortSignal.any([tree.signal, this.#stop.signal]);
  }

  /** Yields progress when it has changed and the consumer is ready; the last item has `done`. Call only once. */
  async *run(): AsyncGenerator<SyncProgress> {
    const runners = Array.from({ length: this.#tree.recursive ? this.#deps.listingsAtOnce : 1 }, () => this.#runner());
    let isOver = false;
    let failure: unknown;
    const all = Promise.all(runners)
      .catch((error: unknown) => {
        failure = error;
        this.#stop.abort(error);
      })
      .finally(() => {
        isOver = true;
        this.#changed();
      });
    try {
      while (!isOver) {
        await new Promise<void>((resolve) => {
          this.#wakeReader = resolve;
          if (isOver) resolve();
        });
        if (!isOver && !this.#hasFailed) yield this.#progress(false);
      }
      await all;
      if (failure !== undefined) throw failure as Error;
      yield this.#progress(true);
    } finally {
      // Stop all listings, also if the consumer left early.
      this.#stop.abort();
      await Promise.allSettled(runners);
    }
  }

  /** Lists directories until none is pending and no other listing is running. */
  async #runner(): Promise<void> {
    for (;;) {
      const directory = this.#take();
      if (directory !== undefined) await this.#list(directory);
      else if (this.#inFlight.size === 0) return;
      else await new Promise<void>((resolve) => this.#wakeRunners.push(resolve));
    }
  }

  async #list({ path, directoryId }: Directory): Promise<void> {
    const { view, slices, directories } = this.#deps;
    const { mount, recursive, skip, startedMs, onVisit, onFailure } = this.#tree;
    const counts = noCounts();
    this.#inFlight.add(counts);
    try {
      const known = view.inode(path);
      onVisit?.(known);
      const isReused = startedMs !== undefined && directories.isListedSince(mount, path, startedMs);
      if (isReused || (known !== undefined && skip?.(known) === true)) {
        if (recursive) await this.#descend(path, undefined);
        if (++this.#skipped % skippedPerSlice === 0) await slices.pause(this.#signal);
        return;
      }
      if (path !== this.#tree.path && (await this.#tree.omits?.(path))) return;
      const synced = await directories.run(mount, path, directoryId, {
        signal: this.#signal,
        mustBeCurrent: skip === undefined,
        onProgress: (now) => {
          Object.assign(counts, now);
          this.#changed();
        },
      });
      this.#total.directories++;
      addCounts(this.#total, synced.counts);
      if (recursive) await this.#descend(path, synced.directories);
    } catch (error) {
      const goesOn = isUnusableVersion(error) || (onFailure !== undefined && !this.#signal.aborted);
      if (!goesOn || path === this.#tree.path) {
        this.#hasFailed = true;
        throw error;
      }
      if (!isUnusableVersion(error)) onFailure?.(path, error);
      this.#total.skipped++;
    } finally {
      this.#inFlight.delete(counts);
      const waiting = this.#wakeRunners;
      this.#wakeRunners = [];
      for (const wake of waiting) wake();
      this.#changed();
    }
  }

  async #descend(path: Path, listed: readonly string[] | undefined): Promise<void> {
    const names = (await this.#tree.subdirectories?.(path)) ?? listed;
    this.#cursors.push({ path, names: [...(names ?? [])], afterName: undefined, isWhole: names !== undefined });
  }

  #take(): Directory | undefined {
    const first = this.#first;
    this.#first = undefined;
    if (first !== undefined) return first;
    for (;;) {
      const cursor = this.#cursors.at(-1);
      if (cursor === undefined) return undefined;
      const next = this.#nextDirectory(cursor);
      if (next !== undefined) return next;
      this.#cursors.pop();
    }
  }

  #nextDirectory(cursor: Cursor): Directory | undefined {
    const { view } = this.#deps;
    const { path: root, isWanted = () => true } = this.#tree;
    for (;;) {
      const name = cursor.names.shift();
      if (name !== undefined) {
        const path = joinPath(cursor.path, name);
        if (!isWanted(relativePath(path, root))) continue;
        const inode = view.inode(path);
        if (inode?.kind === "directory" && !inode.isMount) return { path, directoryId: inode.inodeId };
        continue;
      }
      if (cursor.isWhole) return undefined;
      const children = view.children(cursor.path, cursor.afterName, childrenPerRead);
      const last = children.at(-1);
      if (last === undefined) return undefined;
      cursor.afterName = last.name;
      cursor.names = children.filter(({ kind }) => kind === "directory").map((child) => child.name);
    }
  }

  #changed(): void {
    this.#wakeReader?.();
    this.#wakeReader = undefined;
  }

  #progress(done: boolean): SyncProgress {
    const sum = { ...this.#total };
    for (const counts of this.#inFlight) addCounts(sum, counts);
    return { ...sum, done };
  }
}

function addCounts(sum: Counts, more: Readonly<Counts>): void {
  sum.files += more.files;
  sum.added += more.added;
  sum.changed += more.changed;
  sum.removed += more.removed;
  sum.skipped += more.skipped;
}
