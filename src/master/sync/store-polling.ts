/**
 * Polls directories in their under stores, so that new files are found even if no client reads there. Each is polled
 * at its mount's sync interval, or sooner after a failure, and a slow store does not delay the others. Where the polls of
 * a mount visit many directories, one recursive listing comes first, so that only those that have changed cost a request.
 */

import { toHeadpondError } from "../../base/errors.ts";
import { isWithin, type Path, parentPath, rootPath } from "../../base/path.ts";
import { Slots } from "../../base/slots.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import { never, restAfter } from "../state/loop.ts";
import type { Term } from "../state/term.ts";
import type { BulkOptions } from "./bulk-listing.ts";

/** Concurrent polls. A mount that has none may always start one. */
const pollsAtOnce = 8;
/** Polls of one mount between two passes. Most need no request, and would otherwise take all of the leader's time. */
const pollsPerPass = 64;
/** A recursive listing may have the pages for the entries that the polls read too, and one more for this many directories. */
const directoriesPerPage = 16;
const entriesPerPage = 1000;
const joinsAtOnce = 250;
const bulkDirectoriesMin = 4 * directoriesPerPage;
/** A failed poll is repeated after this time, which doubles up to the mount's interval. */
const retryMsMin = 5000;
/** How often a paused mount is checked. */
const pausedMs = 1000;
/** After a recursive listing that was too long, the mount goes without one for this many intervals. */
const bulkPauseIntervals = 12;

/** Gets what a poll has visited in one mount. `isWhole`: nothing has failed. */
export type OnPolled = (polled: Size & { readonly isWhole: boolean }) => void;
type Size = { readonly directories: number; readonly entries: number };
export type PollOptions = { readonly maxAgeMs: number; readonly onPolled?: OnPolled };

type PolledFiles = {
  /** Whether a poll would be skipped, because its store is silent or throttles. */
  isPaused(root: Path): boolean;
  maxAgeMs(root: Path): number;
  mountsOf(root: Path): string;
  /** See `BulkListing.confirm`. */
  confirmListings(path: Path, options: BulkOptions): Promise<boolean>;
};

type PollingDependencies = {
  readonly files: PolledFiles;
  readonly namespace: { readonly mountChanges: number };
  /** Refreshes a root to at most this age. */
  readonly refresh: (root: Path, options: PollOptions, signal: AbortSignal) => Promise<unknown>;
  /** When it changes, all roots are polled for directories that could not be listed before. */
  readonly indexedCount?: () => number;
  /** A set may grow, and is otherwise replaced when it changes. */
  readonly currentRoots: () => readonly ReadonlySet<Path>[];
  /** The shortest pause between two checks of which roots are due. */
  readonly everyMs: number;
  readonly clock: Clock;
  readonly logger: Logger;
};

/** Times are monotonic. */
type Root = {
  readonly path: Path;
  readonly group: Group;
  dueMs: number;
  isBusy: boolean;
  /** It was added during this term, or is known to have changed. It goes first, and no recursive listing delays it. */
  isUrgent: boolean;
  /** Of its last whole poll, or of a later one that has got further. */
  size: Size;
  failingSinceMs?: number | undefined;
};

/** The roots that have the same mounts. */
type Group = {
  readonly store: string;
  readonly maxAgeMs: number;
  readonly roots: Set<Root>;
  /** The polls that may start before the next pass, the first one last. */
  turn: Root[];
  /** The earliest time of the next recursive listing. */
  bulkMs: number;
  isListing: boolean;
  /** Its roots stay due until then, and keep their order. */
  pausedUntilMs: number;
};

export function pollStores(term: Term, dependencies: PollingDependencies): void {
  const polling = new StorePolling(term, dependencies);
  term.loop("store-polling", { everyMs: dependencies.everyMs, dueInMs: () => polling.dueInMs() }, () => polling.pass());
}

class StorePolling {
  readonly #term: Term;
  readonly #deps: PollingDependencies;
  readonly #roots = new Map<Path, Root>();
  readonly #groups = new Map<string, Group>();
  readonly #slots = new Slots({ name: "polls", limit: pollsAtOnce, reserve: { perStore: 1 } });
  /** The paths that are not in `#roots` yet: those from before this term, and later ones. */
  readonly #joining = [new Set<Path>(), new Set<Path>()] as const;
  #mountChanges: number | undefined;
  #indexedCount: number | undefined;
  /** The sets that `#roots` was made from, with their sizes at that time. */
  #seen = new Map<ReadonlySet<Path>, number>();

  constructor(term: Term, dependencies: PollingDependencies) {
    this.#term = term;
    this.#deps = dependencies;
  }

  dueInMs(): number {
    this.#update();
    if (this.#joining.some(({ size }) => size > 0)) return 0;
    let dueMs = never;
    for (const root of this.#roots.values()) dueMs = Math.min(dueMs, dueMsOf(root));
    return dueMs - this.#deps.clock.monotonicMs();
  }

  pass(): void {
    this.#update();
    const nowMs = this.#deps.clock.monotonicMs();
    // Only whole groups show whether a recursive listing is worthwhile.
    const isWhole = this.#joining[0].size === 0;
    for (const group of this.#groups.values()) {
      const due = [...group.roots]
        .filter((root) => dueMsOf(root) <= nowMs && (isWhole || root.isUrgent))
        .sort((a, b) => Number(b.isUrgent) - Number(a.isUrgent) || a.dueMs - b.dueMs);
      const mayList = group.maxAgeMs > 0 && nowMs >= group.bulkMs && due.some(({ isUrgent }) => !isUrgent);
      if (mayList && sumOf(group, "directories") >= bulkDirectoriesMin) void this.#listAll(group);
      group.turn = due
        .filter((root) => dueMsOf(root) <= nowMs)
        .slice(0, pollsPerPass)
        .reverse();
      this.#start(group);
    }
  }

  #update(): void {
    const { files, namespace, currentRoots, indexedCount } = this.#deps;
    const sets = currentRoots().filter(({ size }) => size > 0);
    const [hasNewMounts, indexed] = [namespace.mountChanges !== this.#mountChanges, indexedCount?.()];
    const seen = this.#seen;
    this.#seen = new Map(sets.map((set) => [set, set.size]));
    const mayHaveEnded = [...seen.keys()].some((set) => !this.#seen.has(set));
    for (const root of mayHaveEnded || hasNewMounts || indexed !== this.#indexedCount ? this.#roots.values() : []) {
      const { path, group } = root;
      if (indexed !== this.#indexedCount) root.dueMs = 0;
      const hasMoved =
        hasNewMounts && (files.mountsOf(path) !== group.store || files.maxAgeMs(path) !== group.maxAgeMs);
      if (!hasMoved && sets.some((set) => set.has(path))) continue;
      this.#roots.delete(path);
      group.roots.delete(root);
      if (group.roots.size === 0) this.#groups.delete(group.store);
    }
    const isUrgent = this.#mountChanges !== undefined;
    [this.#mountChanges, this.#indexedCount] = [namespace.mountChanges, indexed];
    for (const set of sets.filter((each) => hasNewMounts || seen.get(each) !== each.size)) {
      for (const path of [...set].slice(hasNewMounts ? 0 : seen.get(set)))
        if (!this.#roots.has(path) && !this.#joining[0].has(path)) this.#joining[isUrgent ? 1 : 0].add(path);
    }
    this.#join(this.#joining[1], sets, true);
    this.#join(this.#joining[0], sets, false);
  }

  /** Takes only some, because a new leader has thousands. */
  #join(paths: Set<Path>, sets: readonly ReadonlySet<Path>[], isUrgent: boolean): void {
    const { files } = this.#deps;
    let left = joinsAtOnce;
    for (const path of paths) {
      if (left-- === 0) return;
      paths.delete(path);
      if (!sets.some((set) => set.has(path))) continue;
      const store = files.mountsOf(path);
      const group = this.#groups.getOrInsertComputed(store, () => {
        const maxAgeMs = files.maxAgeMs(path);
        return { store, maxAgeMs, roots: new Set<Root>(), turn: [], bulkMs: 0, isListing: false, pausedUntilMs: 0 };
      });
      const root = { path, group, dueMs: 0, isBusy: false, isUrgent, size: { directories: 1, entries: 0 } };
      group.roots.add(root);
      this.#roots.set(path, root);
    }
  }

  #start(group: Group): void {
    for (let root = group.turn.at(-1); root !== undefined && !this.#term.signal.aborted; root = group.turn.at(-1)) {
      if (this.#deps.files.isPaused(root.path)) {
        Object.assign(group, { turn: [], pausedUntilMs: this.#deps.clock.monotonicMs() + pausedMs });
        return;
      }
      const release = this.#slots.tryTake({ store: group.store });
      if (release === undefined) return;
      group.turn.pop();
      void this.#poll(root).finally(() => {
        release();
        this.#start(group);
      });
    }
  }

  async #poll(root: Root): Promise<void> {
    const { refresh, clock, logger } = this.#deps;
    const [{ signal }, { maxAgeMs }, atMs] = [this.#term, root.group, clock.monotonicMs()];
    Object.assign(root, { isBusy: true, isUrgent: false, dueMs: never });
    const onPolled: OnPolled = (polled) => this.#notePolled(root, polled);
    try {
      // Reuse a listing that another caller has just made.
      await refresh(root.path, { maxAgeMs: maxAgeMs / 2, onPolled }, signal);
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      if (!signal.aborted && error.code !== "not-found")
        logger.warn("could not poll a directory", { root: root.path, error });
    }
    const nowMs = clock.monotonicMs();
    // It may have become due again meanwhile.
    root.dueMs = Math.min(root.dueMs, Math.max(atMs + maxAgeMs, nowMs + restAfter(nowMs - atMs, "mostly-io")));
    root.isBusy = false;
    this.#term.notify();
  }

  #notePolled(root: Root, { directories, entries, isWhole }: Parameters<OnPolled>[0]): void {
    const nowMs = this.#deps.clock.monotonicMs();
    if (isWhole || directories > root.size.directories) root.size = { directories: Math.max(1, directories), entries };
    root.failingSinceMs = isWhole ? undefined : (root.failingSinceMs ?? nowMs);
    if (root.failingSinceMs === undefined) return;
    root.dueMs = Math.min(root.dueMs, nowMs + Math.max(retryMsMin, nowMs - root.failingSinceMs));
    this.#term.notify();
  }

  async #listAll(group: Group): Promise<void> {
    const { files, clock, logger } = this.#deps;
    const [{ signal }, atMs, roots] = [this.#term, clock.monotonicMs(), [...group.roots]];
    const directory = roots.map(({ path }) => path).reduce(commonAncestor);
    Object.assign(group, { isListing: true, bulkMs: atMs + group.maxAgeMs });
    const onChanged = (changed: Path): void => this.#noteChanged(changed);
    const pages = sumOf(group, "directories") / directoriesPerPage + sumOf(group, "entries") / entriesPerPage;
    try {
      if (await files.confirmListings(directory, { pagesMax: Math.floor(pages), onChanged, signal }))
        for (const root of roots) root.dueMs = Math.min(root.dueMs, atMs);
      else group.bulkMs = atMs + bulkPauseIntervals * group.maxAgeMs;
    } catch (error) {
      // The polls report a store that fails.
      logger.debug("could not list a directory recursively", { directory, error });
    }
    // The polls that have waited get as much time as the listing has taken.
    group.bulkMs = Math.max(group.bulkMs, 2 * clock.monotonicMs() - atMs);
    group.isListing = false;
    this.#term.notify();
  }

  #noteChanged(directory: Path): void {
    const nowMs = this.#deps.clock.monotonicMs();
    for (let at: Path | undefined = directory; at !== undefined; at = parentPath(at)) {
      const root = this.#roots.get(at);
      // The poll of a large root would list all that the recursive listing has not reached yet.
      if (root === undefined || root.isUrgent || root.size.directories >= bulkDirectoriesMin) continue;
      Object.assign(root, { isUrgent: true, dueMs: Math.min(root.dueMs, nowMs) });
      this.#term.notify();
    }
  }
}

function dueMsOf({ isBusy, isUrgent, group, dueMs }: Root): number {
  return isBusy || (group.isListing && !isUrgent) || group.maxAgeMs === never
    ? never
    : Math.max(dueMs, group.pausedUntilMs);
}

function sumOf({ roots }: Group, field: keyof Size): number {
  return roots.values().reduce((sum, { size }) => sum + size[field], 0);
}

function commonAncestor(one: Path, other: Path): Path {
  return isWithin(other, one) ? one : commonAncestor(parentPath(one) ?? rootPath, other);
}
