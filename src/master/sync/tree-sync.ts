/**
 * Syncs a directory and all below it that is of the same mount: a few listings at a time, depth first. What is still to be
 * listed is a path of cursors into directories that are taken in already, so memory is that of the tree's depth, not of its
 * size.
 */

import type { InodeId } from "../../base/ids.ts";
import { joinPath, type Path, relativePath } from "../../base/path.ts";
import type { SyncProgress } from "../../rpc/master-service.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import { type DirectorySync, noCounts } from "./directory-sync.ts";
import type { SyncedInode, SyncedMount, SyncView } from "./view.ts";

const childrenPerRead = 1000;
/** Directories that cost no I/O are passed so many at a time. */
const skippedPerTurn = 64;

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
  /** Directories that need no listing of their own, only a look at what is below them. */
  readonly skip?: (directory: SyncedInode) => boolean;
  /** Whether a directory and all below it are looked at, by its path below the root of the tree. */
  readonly isWanted?: (relative: string) => boolean;
};

/** `isWhole`: `names` are all that there are. */
type Cursor = { readonly path: Path; names: string[]; afterName: string | undefined; readonly isWhole: boolean };
type Directory = Pick<Tree, "path" | "directoryId">;
type Counts = ReturnType<typeof noCounts>;

export class TreeSync {
  readonly #deps: TreeSyncDependencies;
  readonly #tree: Tree;
  readonly #stop = new AbortController();
  readonly #signal: AbortSignal;
  readonly #total = { ...noCounts(), directories: 0 };
  /** Of the listings that run. */
  readonly #underWay = new Set<Counts>();
  readonly #cursors: Cursor[] = [];
  #first: Directory | undefined;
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

  /** Yields what is done so far whenever that changed and the reader is ready; the last one says `done`. To be called once. */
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
        if (!isOver) yield this.#progress(false);
      }
      await all;
      if (failure !== undefined) throw failure as Error;
      yield this.#progress(true);
    } finally {
      // The reader has left, or everything is over: nobody lists on.
      this.#stop.abort();
      await Promise.allSettled(runners);
    }
  }

  /** Takes one directory after the other; over when there is none left and nobody lists any more. */
  async #runner(): Promise<void> {
    for (;;) {
      const directory = this.#take();
      if (directory !== undefined) await this.#list(directory);
      else if (this.#underWay.size === 0) return;
      else await new Promise<void>((resolve) => this.#wakeRunners.push(resolve));
    }
  }

  async #list({ path, directoryId }: Directory): Promise<void> {
    const { view, slices, directories } = this.#deps;
    const { mount, recursive, skip } = this.#tree;
    const counts = noCounts();
    this.#underWay.add(counts);
    try {
      const known = view.inode(path);
      if (known !== undefined && skip?.(known) === true) {
        if (recursive) this.#cursors.push({ path, names: [], afterName: undefined, isWhole: false });
        if (++this.#skipped % skippedPerTurn === 0) await slices.pause(this.#signal);
        return;
      }
      const synced = await directories.run(mount, path, directoryId, this.#signal, (now) => {
        Object.assign(counts, now);
        this.#changed();
      });
      this.#total.directories++;
      addCounts(this.#total, synced.counts);
      const names = [...(synced.directories ?? [])];
      const isWhole = synced.directories !== undefined;
      if (recursive) this.#cursors.push({ path, names, afterName: undefined, isWhole });
    } finally {
      this.#underWay.delete(counts);
      const waiting = this.#wakeRunners;
      this.#wakeRunners = [];
      for (const wake of waiting) wake();
      this.#changed();
    }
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
    for (const counts of this.#underWay) addCounts(sum, counts);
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
