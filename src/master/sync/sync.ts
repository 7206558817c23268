/**
 * Metadata sync: keeps the namespace below a mount up to date with its under store. An unknown name is looked up with
 * one `head`, a directory is listed on first use, and metadata older than the mount's interval is refreshed before it
 * is served (master/state/mount-options.ts). A whole tree can be synced on demand, with progress.
 *
 * If the under store is silent, slow or fails, known metadata is still served. Only unknown paths fail, with its error.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { MountId } from "../../base/ids.ts";
import { isInProgress } from "../../base/in-progress.ts";
import { wholeHubUri } from "../../base/models/hub-settings.ts";
import { baseName, joinPath, type Path, parentPath, relativePath } from "../../base/path.ts";
import { SingleFlight } from "../../base/single-flight.ts";
import { Slots } from "../../base/slots.ts";
import { RecentStoreRequests } from "../../base/status/store-requests.ts";
import { waitLimits } from "../../base/status/waits.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import { syncRowsMax } from "../../namespace/command.ts";
import { keyOf } from "../../namespace/registry.ts";
import type { SyncProgress } from "../../rpc/master/namespace-reads.ts";
import { isWithdrawn, type ListEntry, type UnderStore } from "../../under-store/under-store.ts";
import { type SyncPolicy, syncPolicy } from "../state/mount-options.ts";
import type { Proposer } from "../state/proposer.ts";
import { pausesMs, type SilentStores, type StoreRequest } from "../state/silent-stores.ts";
import type { Terms } from "../state/term.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { AbsentNames } from "./absent-names.ts";
import { BulkListing } from "./bulk-listing.ts";
import { DirectorySync, noCounts } from "./directory-sync.ts";
import { ListedDigests } from "./listed-digests.ts";
import { differs, rowOf } from "./listing-merge.ts";
import type { OnPolled } from "./store-polling.ts";
import { type Tree, type TreeChoice, TreeSync } from "./tree-sync.ts";
import { silentReason, type Unlisted, UnlistedDirectories } from "./unlisted-directories.ts";
import type { SyncedInode, SyncedMount, SyncView } from "./view.ts";

export type SyncLimits = {
  /** Size of each cache of absent names and recently checked paths. */
  readonly rememberedMax: number;
  /** Lifetime of a negative lookup result. */
  readonly absentMs: number;
  /** Concurrent listings per tree. */
  readonly listingsAtOnce: number;
  /** Concurrent background refreshes. Beyond this, stale metadata is served for longer. */
  readonly backgroundMax: number;
  /** Background refreshes that each mount may run, even if those of other mounts have reached `backgroundMax`. */
  readonly backgroundPerMount: number;
  /** Time that a request waits for a refresh. Stale metadata is then served while the refresh continues. */
  readonly staleTimeoutMs: number;
  /** Time that a request waits for the digests of files that are already cached. */
  readonly digestTimeoutMs: number;
};

export const syncLimits: SyncLimits = {
  rememberedMax: 100_000,
  absentMs: 2000,
  listingsAtOnce: 8,
  backgroundMax: 32,
  backgroundPerMount: 8,
  staleTimeoutMs: 2500,
  digestTimeoutMs: 3000,
};

/** Maximum time to cache a directory's freshness check. Reads of its children are the hot path. */
const freshMs = 500;
/** Attempts to look up one name while its siblings are being removed. */
const lookupsMax = 20;

/** A running refresh of known metadata. */
type Refresh = {
  readonly done: Promise<void>;
  /** A request has timed out waiting for it, so later requests do not wait. */
  isSlow: boolean;
};

export type TreeAge = TreeChoice & {
  /** Maximum age of a directory's listing at `nowMs` (cluster time; default: now). */
  readonly maxAgeMs?: number;
  readonly nowMs?: number;
  /** Makes it a poll, which goes on past subdirectories that fail. The call may come after the poll has resolved. */
  readonly onPolled?: OnPolled | undefined;
};

type Renewal = { readonly sinceMs: number } & Pick<TreeAge, "onPolled"> & TreeChoice;

export type MetadataSyncDependencies = {
  readonly terms: Terms;
  readonly view: SyncView;
  readonly proposer: Pick<Proposer, "propose" | "nowMs" | "ageMs">;
  readonly storeOf: (mount: SyncedMount) => Promise<UnderStore>;
  readonly silence: SilentStores;
  readonly absentNames?: AbsentNames;
  readonly slices: TimeSlices;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits?: Partial<SyncLimits>;
};

export class MetadataSync {
  /** This master's listings and lookups, and when it last listed a directory of each mount. */
  readonly requests: RecentStoreRequests;
  readonly listedWallMs = new Map<MountId, number>();
  readonly silence: SilentStores;
  readonly #deps: MetadataSyncDependencies;
  readonly #limits: SyncLimits;
  readonly #directories: DirectorySync;
  /** Consulted before files are loaded or listed. */
  readonly digests: ListedDigests;
  readonly bulk: BulkListing;
  readonly unlisted: UnlistedDirectories;
  readonly #policies = new WeakMap<object, SyncPolicy>();
  /** Monotonic expiry times of negative lookups. */
  readonly #absent: () => BoundedMap<Path, number>;
  /** Monotonic times when single files were last checked. */
  readonly #checked: () => BoundedMap<Path, number>;
  /** Monotonic times until which a directory's children count as fresh. */
  readonly #fresh: () => BoundedMap<Path, number>;
  /** Monotonic times until which readers do not repeat the failed refresh of a path. */
  readonly #failed: () => BoundedMap<Path, number>;
  /** By path and root of the mount. */
  readonly #lookups = new SingleFlight<string, void>();
  readonly #refreshes = new Map<Path, Refresh>();
  readonly #background: Slots;

  constructor(dependencies: MetadataSyncDependencies) {
    this.#deps = dependencies;
    this.#limits = { ...syncLimits, ...dependencies.limits };
    const { backgroundMax: limit, backgroundPerMount: perStore } = this.#limits;
    this.#background = new Slots({ name: "background refreshes", limit, reserve: { perStore } });
    const { clock, terms, view } = dependencies;
    const times = (isObsolete: (path: Path, timeMs: number) => boolean) =>
      terms.local(() => new BoundedMap({ entriesMax: this.#limits.rememberedMax, isObsolete }));
    this.#absent = times((_, untilMs) => untilMs <= clock.monotonicMs());
    this.#checked = times((path) => view.inode(path) === undefined);
    this.#fresh = times((_, untilMs) => untilMs <= clock.monotonicMs());
    this.#failed = times((_, untilMs) => untilMs <= clock.monotonicMs());
    this.requests = new RecentStoreRequests(() => clock.monotonicMs());
    this.silence = dependencies.silence;
    this.unlisted = new UnlistedDirectories({ ...dependencies, isStoreFault });
    const watch = async <T>(mount: SyncedMount, directory: Path, request: Promise<T>): Promise<T> => {
      const page = await this.unlisted.watch(directory, this.maxAgeMs(mount), request);
      this.listedWallMs.set(mount.id, Math.round(clock.wallMs()));
      return page;
    };
    this.#directories = new DirectorySync({ ...dependencies, ask: (...request) => this.ask(...request), watch });
    this.bulk = new BulkListing({ ...dependencies, ask: (...request) => this.ask(...request) });
    const lookUp = (path: Path, mount: SyncedMount): Promise<void> => this.#lookUp(path, mount);
    this.digests = new ListedDigests({ ...dependencies, lookUp, timeoutMs: this.#limits.digestTimeoutMs });
  }

  get rowCount(): number {
    return this.#directories.rowCount;
  }

  /** Names at or below `path` that the namespace cannot represent, in this master's listings so far. */
  leftOutBelow(path: Path): number {
    return this.#directories.leftOutBelow(path);
  }

  get listingCount(): number {
    return this.#directories.listingCount;
  }

  /** Also `path` itself if its listing is overdue, because the polls of a silent store are skipped. */
  unlistedNear(path: Path, mount: SyncedMount | undefined): Unlisted[] {
    const found = this.unlisted.near(path);
    if (mount === undefined || mount.root !== undefined || !this.silence.isSilent(mount.id)) return found;
    const { syncedMs = 0 } = this.#deps.view.inode(path) ?? {};
    const intervalMs = this.maxAgeMs(mount);
    const isOverdue = syncedMs > 0 && !this.#isListedWithin(path, intervalMs + waitLimits.stuckMs);
    if (!isOverdue || found.some(({ directory }) => directory === path)) return found;
    return [...found, { directory: path, reason: silentReason, sinceMs: Math.round(syncedMs + intervalMs) }];
  }

  /** Makes a lookup or listing, counts it, and notes whether the store answers. */
  protected ask<T>({ id }: SyncedMount, request: StoreRequest<T>, signal?: AbortSignal): Promise<T> {
    return this.requests.measure(id, () => this.silence.ask(id, request, signal));
  }

  /** Call before a `stat` or `open` under a mount. Returns undefined if the known metadata can be served at once. */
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
    if (policy.kind === "always") return this.#lookUpCurrent(path, mount);
    const parent = parentPath(path) as Path;
    const nowMs = this.#deps.clock.monotonicMs();
    if ((this.#fresh().get(parent) ?? 0) > nowMs) return undefined;
    const listed = this.#deps.view.inode(parent);
    // One listing refreshes all children. A file in a directory that was never listed is checked individually.
    if (listed === undefined || listed.syncedMs === 0) {
      return inode.kind === "file" ? this.#recheck(path, mount, policy.intervalMs) : undefined;
    }
    if (!this.#isStale(listed, policy.intervalMs)) {
      this.#fresh().set(parent, nowMs + Math.min(freshMs, policy.intervalMs));
      return undefined;
    }
    // A version of a model must not wait for a listing of 100,000 others.
    const isOneOfMany = inode.kind === "directory" && (listed.childCount ?? 0) > syncRowsMax;
    return isOneOfMany ? this.#recheck(path, mount, policy.intervalMs) : this.#relist(parent, listed, mount);
  }

  /** Whether no refresh of the path is due, so that a master can serve it without contacting the under store. */
  isFresh(path: Path, mount: SyncedMount, inode: Pick<SyncedInode, "kind" | "complete"> | undefined): boolean {
    if (inode === undefined) return false;
    const policy = this.#policyOf(mount);
    if (path === mount.path || !inode.complete || policy.kind === "never") return true;
    return policy.kind === "interval" && this.#isListedWithin(parentPath(path) as Path, policy.intervalMs);
  }

  /** How much longer `isFresh` holds for a file; 0 or less if it does not. */
  freshForMs(path: Path, mount: SyncedMount): number {
    const policy = this.#policyOf(mount);
    if (policy.kind !== "interval") return policy.kind === "never" ? Number.POSITIVE_INFINITY : 0;
    const syncedMs = this.#deps.view.inode(parentPath(path) ?? path)?.syncedMs ?? 0;
    if (syncedMs > 0) return policy.intervalMs - this.#deps.proposer.ageMs(syncedMs);
    // In a directory that was never listed, each file is checked by itself.
    const checkedMs = this.#checked().get(path);
    return checkedMs === undefined ? 0 : checkedMs + policy.intervalMs - this.#deps.clock.monotonicMs();
  }

  /** Like `isFresh`, for the children of a directory. */
  isListingFresh(path: Path, mount: SyncedMount): boolean {
    const inode = this.#deps.view.inode(path);
    if (inode?.kind !== "directory") return this.isFresh(path, mount, inode);
    const policy = this.#policyOf(mount);
    if (policy.kind === "never") return inode.syncedMs > 0;
    return policy.kind === "interval" && this.#isListedWithin(path, policy.intervalMs);
  }

  /** Call before listing a directory under a mount. */
  async beforeList(path: Path, mount: SyncedMount, signal?: AbortSignal): Promise<void> {
    await this.beforeRead(path, mount);
    const inode = this.#deps.view.inode(path);
    if (inode?.kind !== "directory") return;
    const policy = this.#policyOf(mount);
    if (inode.syncedMs === 0 || policy.kind === "always") {
      await this.#directories.run(mount, path, inode.inodeId, { signal, mustBeCurrent: policy.kind === "always" });
    } else if (policy.kind === "interval" && this.#isStale(inode, policy.intervalMs)) {
      await this.#relist(path, inode, mount);
    }
  }

  /** Whether the directory was never listed, and its listing would download an image. Errors are left to the listing. */
  async lacksIndex(path: Path, mount: SyncedMount, signal: AbortSignal): Promise<boolean> {
    if (this.#deps.view.inode(path)?.syncedMs !== 0) return false;
    const store = await this.#deps.storeOf(mount);
    return (await store.lacksIndex?.(keyOf(mount, path), signal).catch(() => false)) === true;
  }

  /** Syncs one path or its whole subtree now. Ends with `done: true`. */
  async *sync(
    path: Path,
    mount: SyncedMount,
    recursive: boolean,
    signal: AbortSignal,
    choice: TreeChoice = {},
  ): AsyncGenerator<SyncProgress> {
    this.#absent().clear();
    const { startedMs } = choice;
    if (startedMs !== undefined && (yield* this.#relistTree({ ...choice, mount, path, recursive, signal, startedMs })))
      return;
    await untilAborted(this.#lookUpCurrent(path, mount), signal);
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
    const isWholeHub = tree.mount.uri === wholeHubUri && tree.path === tree.mount.path;
    const chosen = isWholeHub ? this.#withoutCallersTokens(tree) : tree;
    return new TreeSync({ view, slices, directories: this.#directories, listingsAtOnce }, chosen).run();
  }

  /** Any caller can cause a sync of the whole Hub mount, so it leaves out what needs the token of one of them. */
  #withoutCallersTokens(tree: Tree): Tree {
    const omits = async (directory: Path): Promise<boolean> =>
      (await this.#deps.storeOf(tree.mount)).usesCallerToken?.(keyOf(tree.mount, directory)) === true ||
      (await tree.omits?.(directory)) === true;
    return { ...tree, omits };
  }

  /**
   * Syncs the whole subtree for a load, with one listing of each directory since the monotonic time `startedMs`. If the
   * under store is silent or fails, falls back to previously synced metadata. With `sync=always`, only a transient failure does.
   */
  async freshen(path: Path, mount: SyncedMount, signal: AbortSignal, choice: TreeChoice = {}): Promise<void> {
    const tree = { startedMs: this.#deps.clock.monotonicMs(), ...choice };
    const isKnown = (): boolean => {
      const known = this.#deps.view.inode(path);
      return known !== undefined && (known.kind === "file" || known.syncedMs > 0);
    };
    signal.throwIfAborted();
    // After a fallback the sync continues without its caller, so that the next one finds its result.
    const cancelling = new AbortController();
    const cancel = (): void => cancelling.abort(signal.reason);
    signal.addEventListener("abort", cancel);
    const syncing = this.#noting(path, mount, async () => {
      for await (const _ of this.sync(path, mount, true, cancelling.signal, tree));
    });
    try {
      await (isKnown() ? this.silence.wait(mount.id, path, syncing) : syncing);
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      const isRefused = isStoreFault(error) && !error.retryable;
      if (signal.aborted || !isKnown() || (isRefused && this.maxAgeMs(mount) === 0)) throw error;
      // A subdirectory that the store has never listed would look empty.
      if (isRefused) await this.ensureTree(path, mount, signal, choice);
      if (!isInProgress(error))
        this.#deps.logger.warn("could not refresh from the under store; using cached metadata", { path, error });
    } finally {
      signal.removeEventListener("abort", cancel);
    }
  }

  /** Syncs a known directory without a lookup of its own name. False unless that has shown that it still exists. */
  async *#relistTree(
    tree: Omit<Tree, "directoryId"> & { readonly startedMs: number },
  ): AsyncGenerator<SyncProgress, boolean> {
    const { path, mount } = tree;
    const inode = this.#deps.view.inode(path);
    if (inode?.kind !== "directory") return false;
    try {
      yield* this.#syncTree({ ...tree, directoryId: inode.inodeId });
    } catch (error) {
      if (isHeadpondError(error, "not-found", "not-a-directory")) return false;
      throw error;
    }
    return this.#directories.isListedSince(mount, path, tree.startedMs);
  }

  /**
   * Lists the directories at or below `path` that were never listed or, if the mount syncs automatically, not since
   * `sinceMs` (cluster time; infinity lists them all). Returns the time of the oldest listing in effect.
   */
  async ensureTree(
    path: Path,
    mount: SyncedMount,
    signal: AbortSignal,
    { sinceMs = 0, ...choice }: { readonly sinceMs?: number } & TreeChoice = {},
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
    const tree = { mount, path, directoryId: inode.inodeId, recursive: true, signal, ...choice };
    for await (const _ of this.#syncTree(sinceMs === Number.POSITIVE_INFINITY ? tree : { ...tree, skip }));
    return oldestMs;
  }

  /** The maximum metadata age that the mount allows. */
  maxAgeMs(mount: SyncedMount): number {
    const policy = this.#policyOf(mount);
    return policy.kind === "interval" ? policy.intervalMs : policy.kind === "always" ? 0 : Number.POSITIVE_INFINITY;
  }

  /**
   * Makes a tree as fresh as both the mount and `age` require. Returns the time of the oldest listing in effect, or
   * undefined if an interval-synced store failed or is slow and stale metadata must be used.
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
    if (policy.kind === "always")
      return this.#renewNow(path, mount, signal, { sinceMs: Number.POSITIVE_INFINITY, ...choice });
    const sinceMs = nowMs - Math.min(maxAgeMs, policy.intervalMs);
    return this.#renewTree(path, mount, signal, { sinceMs, ...choice });
  }

  /** Drops the negative lookup of a name that was created through Headpond. */
  nameMade(path: Path): void {
    this.#absent().delete(path);
  }

  /** Drops all negative lookups after a mount or its root has changed. */
  forgetAbsent(): void {
    this.#absent().clear();
  }

  /** Looks up one path now, without joining a lookup that started earlier. */
  async refreshPath(path: Path, mount: SyncedMount): Promise<void> {
    await this.#lookups.get(this.#lookupName(path, mount))?.catch(() => {});
    await this.#lookUp(path, mount);
  }

  /** Looks up a just-changed name in the background, because the under store may have more metadata for it. */
  refreshLater(path: Path, mount: SyncedMount): void {
    void this.#inBackground(path, mount, () => this.#lookUp(path, mount));
  }

  /**
   * Adopts the etags that an object store has given to the copies of a renamed file or tree. Resolves when that is done,
   * or after `staleTimeoutMs` while it continues. Never rejects.
   */
  async refreshCopies(path: Path, mount: SyncedMount): Promise<void> {
    const { signal } = this.#deps.terms.current;
    const refresh = async (): Promise<void> => {
      await this.refreshPath(path, mount);
      const inode = this.#deps.view.inode(path);
      if (inode?.kind !== "directory") return;
      try {
        for await (const _ of this.#syncTree({ mount, path, directoryId: inode.inodeId, recursive: true, signal }));
      } catch (error) {
        // It has been removed since.
        if (!isHeadpondError(error, "not-found")) throw error;
      }
    };
    await this.#waitBriefly(path, mount, { done: this.#orPause(path, mount, refresh), isSlow: false });
  }

  /**
   * Like `ensureTree`, for a known tree. If the under store fails or is slow, the known metadata stays in use and a
   * slow refresh continues in the background.
   */
  async #renewTree(path: Path, mount: SyncedMount, signal: AbortSignal, age: Renewal): Promise<number | undefined> {
    if (age.onPolled === undefined ? this.#isPaused(path, mount) : this.silence.isPaused(mount.id, "refresh")) {
      age.onPolled?.({ directories: 0, entries: 0, isWhole: false });
      return undefined;
    }
    let oldestMs: number | undefined;
    // Concurrent callers share the directory listings.
    const done = this.#orPause(path, mount, async () => {
      oldestMs = await this.#renewNow(path, mount, this.#deps.terms.current.signal, age);
    });
    await untilAborted(this.#waitBriefly(path, mount, { done, isSlow: false }), signal);
    return oldestMs;
  }

  /** Like `ensureTree`, but a poll returns undefined if a subdirectory has failed. */
  async #renewNow(path: Path, mount: SyncedMount, signal: AbortSignal, renewal: Renewal): Promise<number | undefined> {
    const { onPolled, ...age } = renewal;
    if (onPolled === undefined) return this.ensureTree(path, mount, signal, age);
    const polled = { directories: 0, entries: 0, isWhole: false };
    let hasFailed = false;
    const onVisit = (directory: SyncedInode | undefined): void => {
      polled.directories++;
      polled.entries += directory?.childCount ?? 0;
    };
    const onFailure = (directory: Path, error: unknown): void => {
      if (!isStoreFault(error)) return;
      if (!hasFailed) this.#deps.logger.warn("could not poll a directory", { directory, error });
      hasFailed = true;
      this.silence.noteOutdated(mount.id, directory);
    };
    try {
      const finding = this.#deps.view.inode(path) === undefined ? this.beforeRead(path, mount) : undefined;
      if (finding !== undefined) await this.unlisted.watch(path, this.maxAgeMs(mount), finding);
      const oldestMs = await this.ensureTree(path, mount, signal, { ...age, onVisit, onFailure });
      polled.isWhole = !hasFailed;
      return polled.isWhole ? oldestMs : undefined;
    } finally {
      onPolled(polled);
    }
  }

  #findUnknown(path: Path, mount: SyncedMount, policy: SyncPolicy): Promise<void> | undefined {
    const nowMs = this.#deps.clock.monotonicMs();
    if ((this.#absent().get(path) ?? 0) > nowMs) return undefined;
    if (policy.kind === "never") {
      // A fully listed directory gains no names until it is synced on demand.
      const parent = parentPath(path);
      const listed = parent === undefined ? undefined : this.#deps.view.inode(parent);
      if (listed !== undefined && listed.syncedMs > 0) return undefined;
    }
    // A recorded absence is known metadata too.
    const { absentNames } = this.#deps;
    if (absentNames?.has(path, mount)) return this.#refresh(path, mount, () => this.#lookUp(path, mount));
    const lookup = this.#lookUp(path, mount);
    if (policy.kind === "always" || absentNames?.isPresumed(path, mount) !== true) return lookup;
    return this.silence.wait(mount.id, path, lookup).then(
      () => {},
      (error: unknown) => {
        if (!isStoreFault(error)) throw error;
      },
    );
  }

  #isListedWithin(directory: Path, intervalMs: number): boolean {
    const syncedMs = this.#deps.view.inode(directory)?.syncedMs ?? 0;
    return syncedMs > 0 && this.#deps.proposer.ageMs(syncedMs) < intervalMs;
  }

  #isStale({ syncedMs }: SyncedInode, intervalMs: number): boolean {
    return this.#deps.proposer.ageMs(syncedMs) >= intervalMs;
  }

  #relist(directory: Path, { inodeId }: SyncedInode, mount: SyncedMount): Promise<void> | undefined {
    return this.#refresh(directory, mount, async () => {
      await this.#directories.run(mount, directory, inodeId);
    });
  }

  #recheck(path: Path, mount: SyncedMount, intervalMs: number): Promise<void> | undefined {
    const nowMs = this.#deps.clock.monotonicMs();
    const checkedMs = this.#checked().get(path);
    if (checkedMs === undefined) this.#checked().set(path, nowMs);
    else if (nowMs - checkedMs >= intervalMs) return this.#refresh(path, mount, () => this.#lookUp(path, mount));
    return undefined;
  }

  /** Returns undefined if stale metadata must be served. Never rejects. */
  #refresh(path: Path, mount: SyncedMount, work: () => Promise<void>): Promise<void> | undefined {
    let refresh = this.#refreshes.get(path);
    if (refresh === undefined) {
      const done = this.#inBackground(path, mount, work);
      if (this.#isPaused(path, mount)) this.silence.noteOutdated(mount.id, path);
      if (done === undefined) return undefined;
      refresh = { done: done.finally(() => this.#refreshes.delete(path)), isSlow: false };
      this.#refreshes.set(path, refresh);
    }
    return refresh.isSlow ? undefined : this.#waitBriefly(path, mount, refresh);
  }

  async #waitBriefly(path: Path, { id }: SyncedMount, refresh: Refresh): Promise<void> {
    if (!(await this.silence.wait(id, path, refresh.done, this.#limits.staleTimeoutMs))) refresh.isSlow = true;
  }

  /** Single-flight `head` of one path. The result adds, updates or removes the inode. */
  #lookUp(path: Path, mount: SyncedMount): Promise<void> {
    return this.#lookups.run(this.#lookupName(path, mount), () => this.#head(path, mount));
  }

  /** Like `#lookUp`, but sees every change that was made before this call. */
  #lookUpCurrent(path: Path, mount: SyncedMount): Promise<void> {
    return this.#lookups.runAfterCurrent(this.#lookupName(path, mount), () => this.#head(path, mount));
  }

  #lookupName(path: Path, mount: SyncedMount): string {
    return `${path}\0${this.#deps.view.mount(mount.id)?.root ?? ""}`;
  }

  /** Throws `unavailable` if the result cannot be applied, because an existing file would otherwise appear missing. */
  async #head(path: Path, mount: SyncedMount): Promise<void> {
    // The root of a mount exists as long as the mount does.
    if (path === mount.path) return;
    for (let attempts = 0; attempts < lookupsMax; attempts++) if (await this.#headOnce(path, mount)) return;
    throw new HeadpondError(
      "unavailable",
      `${path}: the lookup keeps conflicting with removals in its directory: try again`,
    );
  }

  /** Returns false if the mount's root moved, or a concurrent removal in the directory may have affected this name. */
  async #headOnce(path: Path, mount: SyncedMount): Promise<boolean> {
    const { view, clock } = this.#deps;
    const store = await this.#deps.storeOf(view.mount(mount.id) ?? mount);
    const now = view.mount(mount.id) ?? mount;
    const listingBeganVersion = view.version;
    let entry: ListEntry | undefined;
    try {
      const options = { isKnown: view.inode(path) !== undefined };
      entry = await this.ask(mount, (signal) => store.head(keyOf(now, path), { ...options, signal }));
    } catch (thrown) {
      if (isWithdrawn(thrown)) {
        this.#checked().set(path, clock.monotonicMs());
        return true;
      }
      if (isInProgress(thrown)) throw thrown;
      const error = toHeadpondError(thrown);
      const where = `${path}: under store ${store.uri} of mount ${mount.path} did not answer`;
      throw new HeadpondError(error.code, `${where}: ${error.message}`, {
        cause: thrown,
        retryable: error.retryable,
        details: error.details,
      });
    }
    this.#checked().set(path, clock.monotonicMs());
    // The result is for an outdated root.
    if (view.mount(mount.id)?.root !== now.root) return false;
    if (entry === undefined) {
      await this.#applyAbsence(path, listingBeganVersion);
      await this.#deps.absentNames?.add(path, mount);
      return true;
    }
    if (entry.kind === "file" && store.traits.listsAllMetadata !== true) {
      this.digests.noteAnswer(mount.id, entry.info, entry.info.digest !== undefined);
    }
    try {
      await this.#applyEntry(path, mount, entry, listingBeganVersion);
    } catch (error) {
      // Its directory was removed.
      if (!isHeadpondError(error, "not-found")) throw error;
    }
    // A change in progress will set the path's state when it completes.
    return view.inode(path) !== undefined || view.isChanging(path);
  }

  /** Creates the missing ancestors of `path`, then the entry itself. */
  async #applyEntry(path: Path, mount: SyncedMount, entry: ListEntry, listingBeganVersion: number): Promise<void> {
    const { view, proposer } = this.#deps;
    this.#absent().delete(path);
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

  async #applyAbsence(path: Path, listingBeganVersion: number): Promise<void> {
    const { view, proposer, clock } = this.#deps;
    this.#absent().set(path, clock.monotonicMs() + this.#limits.absentMs);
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

  #isPaused(path: Path, { id }: SyncedMount): boolean {
    return this.silence.isPaused(id, "refresh") || (this.#failed().get(path) ?? 0) > this.#deps.clock.monotonicMs();
  }

  /** Returns undefined if the path is paused or too many refreshes are running. Never rejects. */
  #inBackground(path: Path, mount: SyncedMount, work: () => Promise<void>): Promise<void> | undefined {
    const release = this.#isPaused(path, mount) ? undefined : this.#background.tryTake({ store: mount.id });
    return release && this.#orPause(path, mount, work).finally(release);
  }

  /** Never rejects: after a failure, the known metadata stays in use. */
  async #orPause(path: Path, mount: SyncedMount, work: () => Promise<void>): Promise<void> {
    try {
      await this.#noting(path, mount, work);
    } catch (error) {
      if (!isStoreFault(error)) return;
      // A refusal is an answer, and says nothing about the other paths.
      if (this.silence.isSilent(mount.id) || isHeadpondError(error, "overloaded"))
        this.silence.pause(mount.id, "refresh");
      else this.#failed().set(path, this.#deps.clock.monotonicMs() + pausesMs.refresh);
      const message = "could not refresh from the under store; using cached metadata";
      this.#deps.logger.warn(message, { mount: mount.path, path, error });
    }
  }

  /** Runs a refresh whose failure leaves the known metadata in use, so that starts can warn of that. */
  async #noting(path: Path, { id }: SyncedMount, work: () => Promise<void>): Promise<void> {
    const beganMs = this.#deps.clock.monotonicMs();
    try {
      await work();
      this.silence.noteRefreshed(id, path, beganMs);
    } catch (error) {
      if (isStoreFault(error) && this.#deps.view.inode(path) !== undefined) this.silence.noteOutdated(id, path);
      throw error;
    }
  }

  #policyOf(mount: SyncedMount): SyncPolicy {
    return this.#policies.getOrInsertComputed(mount, () => syncPolicy(mount.options));
  }
}

/** A deleted repository is an answer, and says nothing about the others in its mount. */
function isStoreFault(error: unknown): boolean {
  return !isHeadpondError(error, "cancelled", "not-leader") && !isWithdrawn(error) && !isInProgress(error);
}
