/**
 * Metadata sync: the namespace below a mount follows its under store. A name that nobody asked for yet is looked up by one
 * `head`, a directory that was never listed is listed when somebody lists it, and what is older than the mount's interval
 * is looked at anew before it is served (master/state/mount-options.ts). On demand, a whole tree is synced, with progress, as long as somebody
 * wants it.
 *
 * When the under store cannot be reached, or takes too long, what is known is still served; only what is not known fails, with the
 * store's error.
 */

import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { MountId } from "../../base/ids.ts";
import { baseName, joinPath, type Path, parentPath, relativePath } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import { keyOf } from "../../namespace/registry.ts";
import type { SyncProgress } from "../../rpc/master-service.ts";
import type { ListEntry, UnderStore } from "../../under-store/under-store.ts";
import { type SyncPolicy, syncPolicy } from "../state/mount-options.ts";
import type { Proposer } from "../state/proposer.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import { DirectorySync, noCounts } from "./directory-sync.ts";
import { ListedDigests } from "./listed-digests.ts";
import { differs, rowOf } from "./listing-merge.ts";
import { type Tree, TreeSync } from "./tree-sync.ts";
import type { SyncedInode, SyncedMount, SyncView } from "./view.ts";

export type SyncLimits = {
  /** Names known to be absent, and files looked at lately. */
  readonly rememberedMax: number;
  /** How long a name that was absent is taken to be so. */
  readonly absentMs: number;
  /** After a store failed, background work leaves it alone for so long. */
  readonly pauseAfterFailureMs: number;
  /** Directories of one tree that are listed at the same time. */
  readonly listingsAtOnce: number;
  /** Looks in the background at one time; beyond, stale answers stay stale for a while longer. */
  readonly backgroundMax: number;
  /** How long somebody waits for a store that is looked at anew; then what is known is served, and the look goes on. */
  readonly stalePatienceMs: number;
  /** How long somebody waits for a store that is asked for a digest; then it goes without. */
  readonly digestPatienceMs: number;
};

export const syncLimits: SyncLimits = {
  rememberedMax: 100_000,
  absentMs: 2000,
  pauseAfterFailureMs: 5000,
  listingsAtOnce: 8,
  backgroundMax: 32,
  stalePatienceMs: 2500,
  digestPatienceMs: 3000,
};

/** For so long at most a directory that was found fresh is not looked at again: reads of its children are the hot path. */
const freshMs = 500;
/** Times that one name is looked up while others beside it are removed. */
const lookupsMax = 20;

/** A look at something that is known already, at its store. */
type Look = {
  readonly done: Promise<void>;
  /** Somebody has waited for it in vain: others are served at once. */
  isSlow: boolean;
};

export type TreeAge = Pick<Tree, "isWanted"> & {
  /** How old the listing of a directory may be at `nowMs` (of the state's time; absent: now). */
  readonly maxAgeMs?: number;
  readonly nowMs?: number;
};

export type MetadataSyncDependencies = {
  readonly view: SyncView;
  readonly proposer: Proposer;
  readonly storeOf: (mount: SyncedMount) => Promise<UnderStore>;
  readonly slices: TimeSlices;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits?: Partial<SyncLimits>;
};

export class MetadataSync {
  readonly #deps: MetadataSyncDependencies;
  readonly #limits: SyncLimits;
  readonly #directories: DirectorySync;
  /** To be asked before files are loaded or shown. */
  readonly digests: ListedDigests;
  readonly #policies = new WeakMap<object, SyncPolicy>();
  /** Monotonic times up to which names are absent. */
  readonly #absent = new Map<Path, number>();
  /** Monotonic times when single files were looked at. */
  readonly #checked = new Map<Path, number>();
  /** Monotonic times up to which the children of a directory are taken to be fresh without a look at it. */
  readonly #fresh = new Map<Path, number>();
  /** By path and root of the mount. */
  readonly #lookups = new Map<string, Promise<void>>();
  readonly #looks = new Map<Path, Look>();
  readonly #pausedUntilMs = new Map<MountId, number>();
  #background = 0;
  #closing = new AbortController();

  constructor(dependencies: MetadataSyncDependencies) {
    this.#deps = dependencies;
    this.#limits = { ...syncLimits, ...dependencies.limits };
    this.#directories = new DirectorySync(dependencies);
    const lookUp = (path: Path, mount: SyncedMount): Promise<void> => this.#lookUp(path, mount);
    this.digests = new ListedDigests({ ...dependencies, lookUp, patienceMs: this.#limits.digestPatienceMs });
  }

  get rowCount(): number {
    return this.#directories.rowCount;
  }

  /** Names at or below `path` that the namespace cannot express, as far as this master has listed. */
  leftOutBelow(path: Path): number {
    return this.#directories.leftOutBelow(path);
  }

  get listingCount(): number {
    return this.#directories.listingCount;
  }

  /** Before a `stat` or `open` of a path under a mount. Undefined: what is known may be served at once. */
  beforeRead(
    path: Path,
    mount: SyncedMount,
    inode: { readonly kind: "file" | "directory"; readonly complete: boolean } | undefined = this.#deps.view.inode(
      path,
    ),
  ): Promise<void> | undefined {
    const policy = this.#policyOf(mount);
    if (inode === undefined) return this.#findUnknown(path, mount, policy);
    if (path === mount.path || !inode.complete || policy.kind === "never") return undefined;
    if (policy.kind === "always") return this.#lookUp(path, mount);
    const parent = parentPath(path) as Path;
    const nowMs = this.#deps.clock.monotonicMs();
    if ((this.#fresh.get(parent) ?? 0) > nowMs) return undefined;
    const listed = this.#deps.view.inode(parent);
    // One listing refreshes all children; a file whose directory was never listed is looked at alone.
    if (listed === undefined || listed.syncedMs === 0) {
      return inode.kind === "file" ? this.#recheckFile(path, mount, policy.intervalMs) : undefined;
    }
    if (!this.#isStale(listed, policy.intervalMs)) {
      this.#remember(this.#fresh, parent, nowMs + Math.min(freshMs, policy.intervalMs));
      return undefined;
    }
    return this.#relist(parent, listed, mount);
  }

  /** Whether what is known of a path may be served by a master that looks at no store: nothing is due to be looked at. */
  isFresh(path: Path, mount: SyncedMount, inode: Pick<SyncedInode, "kind" | "complete"> | undefined): boolean {
    if (inode === undefined) return false;
    const policy = this.#policyOf(mount);
    if (path === mount.path || !inode.complete || policy.kind === "never") return true;
    return policy.kind === "interval" && this.#isListedWithin(parentPath(path) as Path, policy.intervalMs);
  }

  /** As `isFresh`, of the children of a directory. */
  isListingFresh(path: Path, mount: SyncedMount): boolean {
    const inode = this.#deps.view.inode(path);
    if (inode?.kind !== "directory") return this.isFresh(path, mount, inode);
    const policy = this.#policyOf(mount);
    if (policy.kind === "never") return inode.syncedMs > 0;
    return policy.kind === "interval" && this.#isListedWithin(path, policy.intervalMs);
  }

  /** Before a directory under a mount is listed. */
  async beforeList(path: Path, mount: SyncedMount, signal?: AbortSignal): Promise<void> {
    await this.beforeRead(path, mount);
    const inode = this.#deps.view.inode(path);
    if (inode?.kind !== "directory") return;
    const policy = this.#policyOf(mount);
    if (inode.syncedMs === 0 || policy.kind === "always") {
      await this.#directories.run(mount, path, inode.inodeId, signal);
    } else if (policy.kind === "interval" && this.#isStale(inode, policy.intervalMs)) {
      await this.#relist(path, inode, mount);
    }
  }

  /** One path, or all below it, as the store has it now. Ends with `done: true`. */
  async *sync(
    path: Path,
    mount: SyncedMount,
    recursive: boolean,
    signal: AbortSignal,
    choice: Pick<Tree, "isWanted"> = {},
  ): AsyncGenerator<SyncProgress> {
    this.#absent.clear();
    await untilAborted(this.#lookUp(path, mount), signal);
    const inode = this.#deps.view.inode(path);
    if (inode?.kind !== "directory") {
      if (inode === undefined)
        throw new HeadpondError("not-found", `${path} is not in ${mount.uri} of mount ${mount.path}`);
      yield { ...noCounts(), files: 1, directories: 0, done: true };
      return;
    }
    yield* this.#syncTree({ mount, path, directoryId: inode.inodeId, recursive, signal, ...choice });
  }

  #syncTree(tree: Tree): AsyncGenerator<SyncProgress> {
    const { view, slices } = this.#deps;
    const { listingsAtOnce } = this.#limits;
    return new TreeSync({ view, slices, directories: this.#directories, listingsAtOnce }, tree).run();
  }

  /** As `sync` of all below `path`, to the end. When the store fails, what was synced before has to do. */
  async freshen(path: Path, mount: SyncedMount, signal: AbortSignal, isWanted?: TreeAge["isWanted"]): Promise<void> {
    try {
      for await (const _ of this.sync(path, mount, true, signal, isWanted === undefined ? {} : { isWanted }));
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      const known = this.#deps.view.inode(path);
      const isKnown = known !== undefined && (known.kind === "file" || known.syncedMs > 0);
      if (signal.aborted || !error.retryable || !isKnown) throw error;
      this.#deps.logger.warn("an under store cannot be reached, what is known of it is used", { path, error });
    }
  }

  /**
   * Lists those directories at or below `path` that were never listed, or not since `sinceMs` (of the state's time) where the mount
   * follows its store by itself. Resolves with the time of the oldest listing that now stands.
   */
  async ensureTree(
    path: Path,
    mount: SyncedMount,
    signal: AbortSignal,
    { sinceMs = 0, ...choice }: { readonly sinceMs?: number } & Pick<Tree, "isWanted"> = {},
  ): Promise<number> {
    await this.beforeRead(path, mount);
    const inode = this.#deps.view.inode(path);
    if (inode?.kind !== "directory") return 0;
    const { proposer } = this.#deps;
    const isFollowed = this.#policyOf(mount).kind !== "never";
    let oldestMs = proposer.nowMs();
    const skip = ({ syncedMs }: SyncedInode): boolean => {
      const listedMs = proposer.nowMs() - proposer.ageMs(syncedMs);
      if (syncedMs === 0 || (isFollowed && listedMs < sinceMs)) return false;
      oldestMs = Math.min(oldestMs, listedMs);
      return true;
    };
    const tree = { mount, path, directoryId: inode.inodeId, recursive: true, signal, skip, ...choice };
    for await (const _ of this.#syncTree(tree));
    return oldestMs;
  }

  /** How old what is known may be, as the mount says. */
  maxAgeMs(mount: SyncedMount): number {
    const policy = this.#policyOf(mount);
    return policy.kind === "interval" ? policy.intervalMs : policy.kind === "always" ? 0 : Number.POSITIVE_INFINITY;
  }

  /**
   * Makes what is known of a tree as new as the mount promises, and as `age` wants it. Resolves with the time of the oldest listing that now
   * stands; undefined: a store that follows by an interval failed or takes long, and what is known has to do.
   */
  async followTree(
    path: Path,
    mount: SyncedMount,
    signal: AbortSignal,
    age: TreeAge = {},
  ): Promise<number | undefined> {
    const { nowMs = this.#deps.proposer.nowMs(), maxAgeMs = Number.POSITIVE_INFINITY, ...choice } = age;
    const policy = this.#policyOf(mount);
    if (policy.kind === "never") return Number.POSITIVE_INFINITY;
    // What was listed in this very millisecond may have been listed before the store changed.
    if (policy.kind === "always") return this.ensureTree(path, mount, signal, { sinceMs: nowMs + 1, ...choice });
    const sinceMs = nowMs - Math.min(maxAgeMs, policy.intervalMs);
    return this.#renewTree(path, mount, signal, { sinceMs, ...choice });
  }

  /** Forgets that a name was absent: somebody has made it through Headpond. */
  nameMade(path: Path): void {
    this.#absent.delete(path);
  }

  /** Forgets that names were absent: something else is mounted, or shows another root. */
  forgetAbsent(): void {
    this.#absent.clear();
  }

  /** One path as its store has it now, and not when somebody else began to ask. */
  async lookAgain(path: Path, mount: SyncedMount): Promise<void> {
    await this.#lookups.get(this.#lookupName(path, mount))?.catch(() => {});
    await this.#lookUp(path, mount);
  }

  /** Looks at one name in the background: its store may know more of it than the change that was just made. */
  refreshLater(path: Path, mount: SyncedMount): void {
    void this.#inBackground(mount, () => this.#lookUp(path, mount));
  }

  close(): void {
    this.#closing.abort(new HeadpondError("cancelled", "this master leads no more, or is closing"));
    this.#closing = new AbortController();
    this.#directories.close();
    this.#absent.clear();
    this.#checked.clear();
    this.#fresh.clear();
  }

  /**
   * As `ensureTree`, of a tree that is known: a store that fails or takes long leaves what is known, and a long look goes on for those
   * who ask later.
   */
  async #renewTree(
    path: Path,
    mount: SyncedMount,
    signal: AbortSignal,
    age: { readonly sinceMs: number } & Pick<Tree, "isWanted">,
  ): Promise<number | undefined> {
    if (this.#isPaused(mount)) return undefined;
    let oldestMs: number | undefined;
    // Many that ask at once wait for the same listings of its directories.
    const listed = this.ensureTree(path, mount, this.#closing.signal, age).then((timeMs) => {
      oldestMs = timeMs;
    });
    await untilAborted(this.#waitAWhile({ done: this.#orPause(mount, listed), isSlow: false }), signal);
    return oldestMs;
  }

  #findUnknown(path: Path, mount: SyncedMount, policy: SyncPolicy): Promise<void> | undefined {
    const nowMs = this.#deps.clock.monotonicMs();
    if ((this.#absent.get(path) ?? 0) > nowMs) return undefined;
    if (policy.kind === "never") {
      // A directory that was taken in as a whole has no other names until it is synced on demand.
      const parent = parentPath(path);
      const listed = parent === undefined ? undefined : this.#deps.view.inode(parent);
      if (listed !== undefined && listed.syncedMs > 0) return undefined;
    }
    return this.#lookUp(path, mount);
  }

  #isListedWithin(directory: Path, intervalMs: number): boolean {
    const syncedMs = this.#deps.view.inode(directory)?.syncedMs ?? 0;
    return syncedMs > 0 && this.#deps.proposer.ageMs(syncedMs) < intervalMs;
  }

  #isStale({ syncedMs }: SyncedInode, intervalMs: number): boolean {
    return this.#deps.proposer.ageMs(syncedMs) >= intervalMs;
  }

  #relist(directory: Path, { inodeId }: SyncedInode, mount: SyncedMount): Promise<void> | undefined {
    return this.#lookAnew(directory, mount, async () => {
      await this.#directories.run(mount, directory, inodeId);
    });
  }

  #recheckFile(path: Path, mount: SyncedMount, intervalMs: number): Promise<void> | undefined {
    const nowMs = this.#deps.clock.monotonicMs();
    const checkedMs = this.#checked.get(path);
    if (checkedMs === undefined) this.#remember(this.#checked, path, nowMs);
    else if (nowMs - checkedMs >= intervalMs) return this.#lookAnew(path, mount, () => this.#lookUp(path, mount));
    return undefined;
  }

  /** Undefined: what is known has to do. Never rejects. */
  #lookAnew(path: Path, mount: SyncedMount, work: () => Promise<void>): Promise<void> | undefined {
    let look = this.#looks.get(path);
    if (look === undefined) {
      const done = this.#inBackground(mount, work);
      if (done === undefined) return undefined;
      look = { done: done.finally(() => this.#looks.delete(path)), isSlow: false };
      this.#looks.set(path, look);
    }
    return look.isSlow ? undefined : this.#waitAWhile(look);
  }

  async #waitAWhile(look: Look): Promise<void> {
    const over = new AbortController();
    const patience = this.#deps.clock.sleep(this.#limits.stalePatienceMs, over.signal).then(
      () => {
        look.isSlow = true;
      },
      () => {},
    );
    await Promise.race([look.done, patience]);
    over.abort();
  }

  /** Single-flight `head` of one path; its result becomes rows, or the end of an inode. */
  #lookUp(path: Path, mount: SyncedMount): Promise<void> {
    const name = this.#lookupName(path, mount);
    let lookup = this.#lookups.get(name);
    if (lookup === undefined) {
      lookup = this.#ask(path, mount).finally(() => this.#lookups.delete(name));
      this.#lookups.set(name, lookup);
    }
    return lookup;
  }

  #lookupName(path: Path, mount: SyncedMount): string {
    return `${path}\0${this.#deps.view.mount(mount.id)?.root ?? ""}`;
  }

  /** Throws `unavailable` when the state cannot take in what the store has: it would be said not to be there. */
  async #ask(path: Path, mount: SyncedMount): Promise<void> {
    // The root of a mount is there as long as the mount is.
    if (path === mount.path) return;
    for (let attempts = 0; attempts < lookupsMax; attempts++) if (await this.#askOnce(path, mount)) return;
    throw new HeadpondError("unavailable", `${path}: names beside it are being removed all the time: ask again`);
  }

  /** False: a name beside it was removed meanwhile, and it could have been this one for all that the state knows; or the root is another. */
  async #askOnce(path: Path, mount: SyncedMount): Promise<boolean> {
    const { view, clock } = this.#deps;
    const store = await this.#deps.storeOf(view.mount(mount.id) ?? mount);
    const now = view.mount(mount.id) ?? mount;
    const listingBeganVersion = view.version;
    let entry: ListEntry | undefined;
    try {
      entry = await store.head(keyOf(now, path));
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      if (error.retryable) this.#pause(mount);
      const where = `${path}: under store ${store.uri} of mount ${mount.path} did not answer`;
      throw new HeadpondError(error.code, `${where}: ${error.message}`, {
        cause: thrown,
        retryable: error.retryable,
        ...(error.details === undefined ? {} : { details: error.details }),
      });
    }
    this.#remember(this.#checked, path, clock.monotonicMs());
    // Of another root nothing is known any more.
    if (view.mount(mount.id)?.root !== now.root) return false;
    if (entry === undefined) {
      await this.#takeAway(path, listingBeganVersion);
      return true;
    }
    try {
      await this.#takeIn(path, mount, entry, listingBeganVersion);
    } catch (error) {
      // Its directory went.
      if (!isHeadpondError(error, "not-found")) throw error;
    }
    // What a change under way makes or removes is there when that ends.
    return view.inode(path) !== undefined || view.isChanging(path);
  }

  /** Makes what is missing of the way to `path`, then the entry itself. */
  async #takeIn(path: Path, mount: SyncedMount, entry: ListEntry, listingBeganVersion: number): Promise<void> {
    const { view, proposer } = this.#deps;
    this.#absent.delete(path);
    const names = relativePath(path, mount.path).split("/");
    let directory = mount.path;
    for (const [position, name] of names.entries()) {
      const child = joinPath(directory, name);
      const isLast = position === names.length - 1;
      const row = isLast ? rowOf(entry) : rowOf({ kind: "directory", key: name });
      const known = view.inode(child);
      const parent = view.inode(directory);
      if (parent === undefined) return;
      const knownChild = known === undefined ? undefined : view.child(directory, name);
      if (knownChild === undefined || differs(knownChild, row)) {
        await proposer.propose({
          kind: "sync-rows",
          mountId: mount.id,
          directoryInodeId: parent.inodeId,
          listingBeganVersion,
          rows: [row],
          timeMs: proposer.nowMs(),
        });
      }
      directory = child;
    }
  }

  async #takeAway(path: Path, listingBeganVersion: number): Promise<void> {
    const { view, proposer, clock } = this.#deps;
    this.#remember(this.#absent, path, clock.monotonicMs() + this.#limits.absentMs);
    const inode = view.inode(path);
    const parent = parentPath(path);
    if (inode === undefined || !inode.complete || parent === undefined) return;
    const directory = view.inode(parent);
    if (directory === undefined) return;
    await proposer.propose({
      kind: "sync-end",
      directoryInodeId: directory.inodeId,
      listingBeganVersion,
      goneNames: [baseName(path)],
      finished: false,
      timeMs: proposer.nowMs(),
    });
  }

  /** Undefined: the store is left alone for now. Never rejects. */
  #inBackground(mount: SyncedMount, work: () => Promise<void>): Promise<void> | undefined {
    if (this.#background >= this.#limits.backgroundMax || this.#isPaused(mount)) return undefined;
    this.#background++;
    return this.#orPause(mount, work()).finally(() => this.#background--);
  }

  /** Never rejects: what is known has to do. */
  async #orPause(mount: SyncedMount, work: Promise<unknown>): Promise<void> {
    try {
      await work;
    } catch (error) {
      if (isHeadpondError(error, "cancelled")) return;
      this.#pause(mount);
      const message = "an under store was looked at anew in vain, what is known of it is used";
      this.#deps.logger.warn(message, { mount: mount.path, error });
    }
  }

  #isPaused({ id }: SyncedMount): boolean {
    return (this.#pausedUntilMs.get(id) ?? 0) > this.#deps.clock.monotonicMs();
  }

  #pause(mount: SyncedMount): void {
    this.#pausedUntilMs.set(mount.id, this.#deps.clock.monotonicMs() + this.#limits.pauseAfterFailureMs);
  }

  #policyOf(mount: SyncedMount): SyncPolicy {
    let policy = this.#policies.get(mount);
    if (policy === undefined) {
      policy = syncPolicy(mount.options);
      this.#policies.set(mount, policy);
    }
    return policy;
  }

  /** The oldest entries go first. */
  #remember(map: Map<Path, number>, path: Path, timeMs: number): void {
    map.delete(path);
    map.set(path, timeMs);
    if (map.size <= this.#limits.rememberedMax) return;
    for (const oldest of map.keys()) {
      map.delete(oldest);
      break;
    }
  }
}
