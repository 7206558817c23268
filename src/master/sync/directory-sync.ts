/**
 * Syncs one under store directory into the namespace, page by page. Differences become `sync-rows` commands, and names
 * missing from the listing become `sync-end`. It holds one page in memory and yields between pages. Concurrent callers
 * share one listing, which stops when the last of them cancels.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { ListedRow } from "../../base/file.ts";
import type { InodeId } from "../../base/ids.ts";
import { isWithin, type Path } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import { syncRowsMax } from "../../namespace/command.ts";
import { keyOf } from "../../namespace/registry.ts";
import type { UnderStore } from "../../under-store/under-store.ts";
import type { Proposer } from "../state/proposer.ts";
import type { StoreRequest } from "../state/silent-stores.ts";
import type { Terms } from "../state/term.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import { ListingMerge } from "./listing-merge.ts";
import type { SyncedMount, SyncView } from "./view.ts";

export type SyncCounts = { files: number; added: number; changed: number; removed: number; skipped: number };

export function noCounts(): SyncCounts {
  return { files: 0, added: 0, changed: 0, removed: 0, skipped: 0 };
}

export type SyncedDirectory = {
  readonly counts: Readonly<SyncCounts>;
  /** Names of its subdirectories in the under store; undefined if there are too many. */
  readonly directories: readonly string[] | undefined;
};

type Listed = { readonly directory: Path; readonly key: string; readonly beganMs: number };

type Flight = {
  readonly promise: Promise<SyncedDirectory>;
  readonly controller: AbortController;
  readonly counts: SyncCounts;
  waiters: number;
};

type ListingOptions = {
  readonly signal?: AbortSignal | undefined;
  /** Gets the listing's counts after each page, even if another caller started it. */
  readonly onProgress?: (counts: Readonly<SyncCounts>) => void;
  /** The result must include every change made before this call, which a listing that is already running may miss. */
  readonly mustBeCurrent?: boolean;
};

export type DirectorySyncDependencies = {
  readonly view: SyncView;
  readonly proposer: Pick<Proposer, "propose" | "nowMs">;
  readonly storeOf: (mount: SyncedMount) => Promise<UnderStore>;
  readonly slices: TimeSlices;
  readonly ask: <T>(mount: SyncedMount, request: StoreRequest<T>, signal: AbortSignal) => Promise<T>;
  readonly terms: Terms;
  readonly clock: Clock;
  /** Gets the request for each page, and settles like it. */
  readonly watch: <T>(mount: SyncedMount, directory: Path, page: Promise<T>) => Promise<T>;
};

export class DirectorySync {
  readonly #deps: DirectorySyncDependencies;
  readonly #flights: () => Map<InodeId, Flight>;
  /** The last listing of recent directories, unless it was empty or partial: its key, and when it began (monotonic). */
  readonly #listed: () => BoundedMap<InodeId, Listed>;
  /** The number of names that each directory's last listing skipped, if any. */
  readonly #leftOut = new Map<Path, number>();
  #rowCount = 0;
  #listingCount = 0;

  constructor(dependencies: DirectorySyncDependencies) {
    this.#deps = dependencies;
    const isObsolete = (id: InodeId, { directory }: Listed) => dependencies.view.inode(directory)?.inodeId !== id;
    this.#listed = dependencies.terms.local(() => new BoundedMap({ entriesMax: listedMax, isObsolete }));
    this.#flights = dependencies.terms.local(() => {
      const flights = new Map<InodeId, Flight>();
      const term = dependencies.terms.current;
      term.onEnd(() => {
        for (const { controller } of flights.values()) controller.abort(term.signal.reason);
      });
      return flights;
    });
  }

  /** Total rows journaled. */
  get rowCount(): number {
    return this.#rowCount;
  }

  /** Names at or below `path` that the namespace cannot represent, in this master's listings so far. */
  leftOutBelow(path: Path): number {
    let sum = 0;
    for (const [directory, count] of this.#leftOut) {
      if (isWithin(directory, path)) sum += count;
    }
    return sum;
  }

  /** Total listings started. */
  get listingCount(): number {
    return this.#listingCount;
  }

  /** Whether a listing that began after this monotonic time has found entries, which proves that the directory exists. */
  isListedSince(mount: SyncedMount, directory: Path, sinceMs: number): boolean {
    const { view } = this.#deps;
    const inode = view.inode(directory);
    const listed = inode && this.#listed().get(inode.inodeId);
    return listed?.key === keyOf(view.mount(mount.id) ?? mount, directory) && listed.beganMs > sinceMs;
  }

  /** Resolves when the whole directory is synced. */
  async run(
    mount: SyncedMount,
    directory: Path,
    directoryId: InodeId,
    options: ListingOptions = {},
  ): Promise<SyncedDirectory> {
    const earlier = this.#running(directoryId);
    if (earlier !== undefined && options.mustBeCurrent === true) await this.#join(earlier, directory, options);
    options.signal?.throwIfAborted();
    return this.#join(this.#running(directoryId) ?? this.#begin(mount, directory, directoryId), directory, options);
  }

  /** A cancelled listing may take a while to end, and does not count. */
  #running(directoryId: InodeId): Flight | undefined {
    const flight = this.#flights().get(directoryId);
    return flight?.controller.signal.aborted === false ? flight : undefined;
  }

  async #join(flight: Flight, directory: Path, { signal, onProgress }: ListingOptions): Promise<SyncedDirectory> {
    flight.waiters++;
    const leave = (): void => {
      flight.waiters--;
      if (flight.waiters === 0)
        flight.controller.abort(new HeadpondError("cancelled", `the sync of ${directory} was cancelled`));
    };
    let report: (() => void) | undefined;
    if (onProgress !== undefined) {
      report = () => onProgress(flight.counts);
      this.#reporters.add(report);
    }
    try {
      return await untilAborted(flight.promise, signal);
    } finally {
      if (report !== undefined) this.#reporters.delete(report);
      leave();
    }
  }

  readonly #reporters = new Set<() => void>();

  #begin(mount: SyncedMount, directory: Path, directoryId: InodeId): Flight {
    const controller = new AbortController();
    const counts = noCounts();
    const promise = this.#list(mount, directory, directoryId, counts, controller.signal).finally(() => {
      if (this.#flights().get(directoryId) === flight) this.#flights().delete(directoryId);
    });
    promise.catch(() => {});
    const flight: Flight = { promise, controller, counts, waiters: 0 };
    this.#flights().set(directoryId, flight);
    return flight;
  }

  async #list(
    mount: SyncedMount,
    directory: Path,
    directoryId: InodeId,
    counts: SyncCounts,
    signal: AbortSignal,
  ): Promise<SyncedDirectory> {
    const { storeOf, view, proposer, slices } = this.#deps;
    const store = await storeOf(view.mount(mount.id) ?? mount);
    // Read the root and the version together: the version identifies rows that were listed below an older root.
    const key = keyOf(view.mount(mount.id) ?? mount, directory);
    const listingBeganVersion = view.version;
    const beganMs = this.#deps.clock.monotonicMs();
    this.#listingCount++;
    const merge = new ListingMerge((afterName, limit) => view.children(directory, afterName, limit));
    let continuation: string | undefined;
    let gone: string[] = [];
    const directories: string[] = [];
    let isComplete = true;
    do {
      const options = { isMount: directory === mount.path, continuation };
      const asking = this.#deps.ask(mount, (own) => listPage(store, key, { ...options, signal: own }), signal);
      const page = await this.#deps.watch(mount, directory, asking);
      signal.throwIfAborted();
      if (page.partial === true) isComplete = false;
      const { rows, goneNames } = merge.page(page.entries);
      for (const entry of page.entries) {
        if (entry.kind === "file") counts.files++;
        else if (directories.length <= directoriesMax)
          directories.push(entry.key.slice(entry.key.lastIndexOf("/") + 1));
      }
      counts.skipped += page.skipped;
      for (const part of commandSized(rows)) {
        const done = await proposer.propose({
          kind: "sync-rows",
          mountId: mount.id,
          directoryInodeId: directoryId,
          listingBeganVersion,
          rows: part,
          timeMs: proposer.nowMs(),
        });
        this.#rowCount += part.length;
        counts.added += done.added;
        counts.changed += done.changed;
        counts.removed += done.removed;
      }
      if (isComplete) gone.push(...goneNames);
      // Remove only after the page's rows, so that a file that became a directory is changed, not removed.
      if (gone.length >= syncRowsMax) {
        await this.#removeGone(directoryId, listingBeganVersion, gone.splice(0, syncRowsMax), false, counts);
      }
      for (const report of this.#reporters) report();
      // Yield even if the store and the journal never block.
      await slices.pause(signal);
      continuation = page.next;
    } while (continuation !== undefined);
    // A partial listing never marks the directory as synced, so its names are looked up individually.
    while (isComplete) {
      const more = merge.rest(syncRowsMax - gone.length);
      gone.push(...more);
      if (more.length === 0) break;
      if (gone.length < syncRowsMax) continue;
      await this.#removeGone(directoryId, listingBeganVersion, gone, false, counts);
      gone = [];
      await slices.pause(signal);
    }
    if (isComplete) {
      const isConfirmation = gone.length === 0 && (view.inode(directory)?.syncedMs ?? 0) > 0;
      const ending = this.#removeGone(directoryId, listingBeganVersion, gone, true, counts);
      await (isConfirmation ? this.#briefly(ending) : ending);
    }
    if (isComplete && counts.files + directories.length > 0)
      this.#listed().set(directoryId, { directory, key, beganMs });
    else this.#listed().delete(directoryId);
    if (counts.skipped === 0) this.#leftOut.delete(directory);
    else if (this.#leftOut.size < leftOutDirectoriesMax) this.#leftOut.set(directory, counts.skipped);
    return { counts, directories: directories.length > directoriesMax ? undefined : directories };
  }

  async #briefly(recording: Promise<void>): Promise<void> {
    const late = Promise.withResolvers<void>();
    const timer = this.#deps.clock.timer(confirmationWaitMs, late.resolve);
    await Promise.race([recording, late.promise]).finally(() => timer.clear());
  }

  async #removeGone(
    directoryInodeId: InodeId,
    listingBeganVersion: number,
    goneNames: readonly string[],
    finished: boolean,
    counts: SyncCounts,
  ): Promise<void> {
    const timeMs = this.#deps.proposer.nowMs();
    const done = await this.#deps.proposer.propose({
      kind: "sync-end",
      directoryInodeId,
      listingBeganVersion,
      goneNames,
      finished,
      timeMs,
    });
    counts.removed += done.removed;
  }
}

/**
 * The wait for a journal entry that records only the time of a listing. It usually spares the next request a listing,
 * but a start must not depend on a sync that queues behind a model's data.
 */
const confirmationWaitMs = 100;
/** Directories whose last listing a start can reuse. */
const listedMax = 10_000;
/** Subdirectory names remembered per listing. */
const directoriesMax = 1000;
/** Directories whose skipped names are counted here. The rest appear only in the log and metrics. */
const leftOutDirectoriesMax = 10_000;
/** Approximate size of the rows in one command. Journals accept commands of up to 1 MiB. */
const rowsBytesMax = 256 * 1024;

/** Parts of at most `syncRowsMax` rows and about `rowsBytesMax` bytes. */
function* commandSized(rows: readonly ListedRow[]): Generator<readonly ListedRow[]> {
  let part: ListedRow[] = [];
  let bytes = 0;
  for (const row of rows) {
    // At most three bytes a character, plus numbers and digest.
    const rowBytes = (row.name.length + row.etag.length) * 3 + 128;
    if (part.length >= syncRowsMax || (part.length > 0 && bytes + rowBytes > rowsBytesMax)) {
      yield part;
      part = [];
      bytes = 0;
    }
    part.push(row);
    bytes += rowBytes;
  }
  if (part.length > 0) yield part;
}

/** A directory that vanished from the store lists as empty. The next listing of its parent removes it. */
async function listPage(
  store: UnderStore,
  key: string,
  {
    isMount,
    continuation,
    signal,
  }: { readonly isMount: boolean; readonly continuation: string | undefined; readonly signal: AbortSignal | undefined },
): ReturnType<UnderStore["list"]> {
  try {
    return await store.list(key, {
      limit: syncRowsMax,
      signal,
      continuation,
    });
  } catch (error) {
    // Except at the root of a mount: a deleted bucket must not look like an empty one.
    if (!isMount && continuation === undefined && isHeadpondError(error, "not-found"))
      return { entries: [], skipped: 0 };
    throw error;
  }
}
