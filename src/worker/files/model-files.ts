/**
 * Exports READY models as ordinary directories on this machine (`worker.files: ready`). Each commit that the masters
 * call READY here becomes a tree of links to cached files (model-tree.ts), and a model's name switches atomically to a
 * new commit once that is complete. Each selection of a commit's files is a tree of its own, so trees never change.
 *
 * A directory never outlives its files: the cache calls `release` before it evicts one, and all links to it are removed
 * first. Files that are open or linked elsewhere stay cached, because evicting them would free no space. A replaced
 * commit stays for a while unless its space is needed, so that a program that started reading it finds its other files.
 * A leased directory (lease-store.ts) is never removed or replaced, and its files stay cached. Only trees
 * whose files count as verified are handed out (export-checks.ts).
 *
 * This file schedules the work, and decides about releases. catalogue-follower.ts decides what to export,
 * exported-trees.ts makes and removes the trees, lease-requests.ts grants leases, and tree-use.ts finds their users.
 */

import { defined } from "../../base/defined.ts";
import type { FileVersionId } from "../../base/ids.ts";
import type { ModelCatalogue } from "../../base/models/catalogue.ts";
import { type ExportProblem, exportError, syncingProblem } from "../../base/models/export-problems.ts";
import { repositoryOf } from "../../base/models/model-roots.ts";
import type { ShownModel } from "../../base/models/model-status.ts";
import { Mutex } from "../../base/mutex.ts";
import type { Path } from "../../base/path.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { Links } from "../../io/disk/links.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { Logger } from "../../io/logger.ts";
import { shownModelsMax } from "../../rpc/master/workers.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CacheDirectory } from "../cache/cache-directory.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import { isLeftover } from "../cache/leftovers.ts";
import type { CacheExports } from "../cache/space.ts";
import { CatalogueFollower } from "./catalogue-follower.ts";
import { type Drive, type ExportCheckLimits, ExportChecks, exportCheckLimits, type Tree } from "./export-checks.ts";
import { ExportedTrees } from "./exported-trees.ts";
import type { LeaseQuotas } from "./lease-quotas.ts";
import { LeaseRequests } from "./lease-requests.ts";
import { type Lease, type LeaseRequest, LeaseStore } from "./lease-store.ts";
import { keyOf, ModelTrees } from "./model-tree.ts";
import type { ExportGuard } from "./verification-passes.ts";

export type ModelFilesLimits = ExportCheckLimits & {
  /** Debounce time for cache changes, capped by `settleMsMax`. */
  readonly settleMs: number;
  readonly settleMsMax: number;
  /** Interval between checks for open files. */
  readonly checkMs: number;
  /** Interval at which the masters are polled when nothing has changed here. */
  readonly followMs: number;
  /** How long a commit stays after it was replaced. */
  readonly replacedKeptMs: number;
};

export const modelFilesLimits: ModelFilesLimits = {
  ...exportCheckLimits,
  settleMs: 50,
  settleMsMax: 1000,
  checkMs: 10_000,
  followMs: 30_000,
  replacedKeptMs: 600_000,
};

const treesNotifiedPerMs = 10;
/** Repositories that are exported one by one. For more, one comparison of all is cheaper. */
const completedMax = 32;

export type ModelFilesDependencies = {
  readonly cache: BlockCache;
  readonly links: Links;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly hubRoot: Path;
  readonly limits: ModelFilesLimits;
};

export class ModelFiles implements CacheExports {
  readonly leases: LeaseStore;
  readonly #deps: ModelFilesDependencies;
  readonly #exports: ExportedTrees;
  readonly #requests: LeaseRequests;
  /** By lease id: why its holder may have files open that can no longer be read. A later lease may have the same id. */
  readonly #broken = new Map<string, { readonly lease: Lease; readonly why: string }>();
  /** Linked elsewhere at the last check. */
  readonly #linkedElsewhere = new Set<FileVersionId>();
  #aliasesTag: string | undefined;
  #followedClusterId: string | undefined;
  /** A lease on each directory that could not be repaired yet. */
  readonly #damaged = new Map<string, Lease>();
  /** Verified trees whose model has no name yet. They are reported once the masters were asked what the name means. */
  readonly #awaitingName = new Set<Tree>();
  /** Repositories of which a file has become complete since the last reconciliation. */
  readonly #completed = new Set<Path>();
  #shown: ShownModel[] | undefined;
  #notifiedMs = Number.NEGATIVE_INFINITY;
  #onShown: () => void = () => {};
  /** Each wakes a request in `awaitExport`. */
  readonly #waiters = new Set<AbortController>();
  #notifyTimer: Timer | undefined;
  #catalogue: { readonly follower: CatalogueFollower; readonly reported: () => Promise<void> } | undefined;
  readonly #reconciling = new Mutex();
  #changedMs = Number.NEGATIVE_INFINITY;
  #reconciledMs = Number.NEGATIVE_INFINITY;
  /** The running usage check. Never rejects. */
  #checking: Promise<void> = Promise.resolve();
  /** When the next usage check is due. */
  #checkDueMs = 0;
  /** When the next poll of the masters is due. */
  #followMs = 0;
  #timer: Timer | undefined;
  #timerMs = Number.POSITIVE_INFINITY;
  #isClosed = false;

  private constructor(dependencies: ModelFilesDependencies, leases: LeaseStore) {
    this.#deps = dependencies;
    this.leases = leases;
    const listener = { onChange: () => this.#notifyShown(), onCaughtUp: () => this.noteChange() };
    const exports = new ExportedTrees(dependencies, leases, listener);
    this.#exports = exports;
    this.#requests = new LeaseRequests({ ...dependencies, exports, leases, isClosed: () => this.#isClosed });
    leases.onChange = () => {
      for (const [id, { lease }] of this.#broken) if (!leases.has(lease)) this.#broken.delete(id);
      this.#onShown();
      dependencies.cache.freeAgain();
    };
  }

  /** Restores the exports of the previous run, as far as their files are still cached. */
  static async open(dependencies: ModelFilesDependencies): Promise<ModelFiles> {
    const files = new ModelFiles(dependencies, await openLeases(dependencies));
    for (const directory of dependencies.cache.directories) {
      if (directory.state !== "failed") await files.#exports.recover(directory);
      if (directory.state === "failed") files.noteFailed(directory);
    }
    await files.leases.reserveSpace();
    const records = [
      ...Array.from(files.#exports.all.values(), ({ record }) => record),
      ...files.leases.all.map(({ tree }) => tree),
    ];
    for (const { trees } of files.#exports.drives.values()) {
      await trees.keepParts(records).catch((error: unknown) => {
        dependencies.logger.warn("could not remove leftover model parts: they still use disk space", {
          directory: trees.path,
          error,
        });
      });
    }
    return files;
  }

  /** Removes the links of a previous run when exports are off; they would keep evicted files on disk. */
  static async clear(dependencies: Omit<ModelFilesDependencies, "hubRoot" | "limits">): Promise<void> {
    const { cache, links, logger } = dependencies;
    const leases = await openLeases(dependencies);
    await leases.close();
    for (const { path, state, disk } of cache.directories) {
      if (state === "failed") continue;
      if (leases.all.some(({ cacheDirectory }) => cacheDirectory === path)) {
        const remedy = "set worker.files: ready until the leases have ended";
        logger.warn(`leased model files stay on disk, outside the cache's capacity: ${remedy}`, { directory: path });
        continue;
      }
      await new ModelTrees(path, { disk, links }).clear().catch((error: unknown) => {
        logger.warn("could not remove leftover model files: they still use disk space", { directory: path, error });
      });
    }
  }

  /** Starts to verify and offer the exports of the previous run, those with a lease or a pin first. Needs no master. */
  guardWith(guard: ExportGuard): void {
    const checks = new ExportChecks({
      ...this.#deps,
      guard,
      trees: this.#exports.all,
      relink: async ({ record, drive }) => (await this.#exports.make(record, drive)) !== undefined,
      onOffersChanged: (tree) => {
        const { record, state } = tree;
        if (state === "offered") this.#exports.problems.delete(record.root);
        if (state === "offered" && !this.#exports.names.has(record.name)) this.#awaitingName.add(tree);
        this.#notifyShown();
        this.noteChange();
      },
      onVerified: () => {
        this.noteChange();
        void this.#repairLeased();
      },
      onFailure: ({ drive, record }, error) => this.#exports.fail(drive, record.root, error),
    });
    this.#exports.checks = checks;
    const rank = ({ held }: Tree): number =>
      Number([...held.values()].some((file) => file.isPinned || this.isLeased(file.id)));
    for (const tree of [...this.#exports.all.values()].sort((a, b) => rank(b) - rank(a))) checks.checkSoon(tree);
    void this.#repairLeased();
  }

  noteFailed(directory: CacheDirectory): void {
    const why = `${directory.path} is out of service`;
    for (const lease of this.leases.all) {
      if (lease.cacheDirectory === directory.path) this.#broken.set(lease.id, { lease, why });
    }
    this.leases.noteFailed(directory.path);
    this.#exports.noteFailed(directory);
  }

  async noteReturned(directory: CacheDirectory): Promise<void> {
    await this.leases.noteReturned(directory);
    await this.#exports.recover(directory);
  }

  /** A cached file has left the cache. */
  noteGone({ id, descriptor, directory, isDiscarded, wasExported }: CachedFile): void {
    if (!wasExported || !this.isLeased(id) || !(isDiscarded || directory.state === "failed")) return;
    const why = isDiscarded ? `${descriptor.path} could not be made whole` : `${directory.path} is out of service`;
    for (const lease of this.leases.all)
      if (lease.tree.files.some((file) => file[1] === id)) this.#broken.set(lease.id, { lease, why });
  }

  /** A cached file became complete, durable, incomplete or suspect, or was removed. */
  noteFile(id: FileVersionId): void {
    for (const tree of this.#exports.treesOf(id)) this.#exports.checks?.checkSoon(tree);
    const file = this.#deps.cache.get(id);
    if (file?.isComplete === true) this.#noteCompleted(repositoryOf(file.descriptor.path, this.#deps.hubRoot));
  }

  #noteCompleted(repository: Path | undefined): void {
    if (repository !== undefined && this.#completed.size <= completedMax) this.#completed.add(repository);
  }

  /** `reported` resolves when the masters know the cache's contents. `onShown` is called when `shown` changes. */
  start(
    catalogue: ModelCatalogue,
    parts: { readonly reported: () => Promise<void>; readonly onShown: () => void },
  ): void {
    const given = { ...this.#deps, catalogue, aliasesTag: () => this.#aliasesTag, onChange: () => this.#notifyShown() };
    this.#catalogue = { follower: new CatalogueFollower(given, this.#exports), reported: parts.reported };
    this.#onShown = parts.onShown;
    this.#scheduleReconcile(0);
  }

  /** A cached file became complete or was removed. */
  noteChange(): void {
    this.#changedMs = this.#deps.clock.monotonicMs();
    this.#followMs = 0;
    if (this.#catalogue !== undefined) this.#scheduleReconcile(this.#deps.limits.settleMs);
  }

  /** A changed tag means that an alias or a Hub ref may have moved. */
  noteAliases(tag: string): void {
    if (tag === this.#aliasesTag) return;
    this.#aliasesTag = tag;
    this.noteChange();
  }

  /** Returns the same object until something changes. */
  shown(): ShownModel[] {
    this.#shown ??= [...this.#exports.all.values()]
      .filter((tree) => tree.state === "offered" && !this.#awaitingName.has(tree))
      .flatMap(({ record, drive, roots, use }) =>
        Array.from(roots, (path) => ({
          path,
          commit: record.commit,
          directory: drive.trees.pathOf(record),
          ...defined({ inUse: use, subset: record.subset }),
        })),
      )
      .slice(-shownModelsMax);
    return this.#shown;
  }

  /** Verifications that take long or have failed. */
  verifications(): readonly ExportProblem[] {
    return this.#exports.checks?.problems() ?? [];
  }

  problems(): readonly string[] {
    const unwanted = [...this.#exports.all.values()].flatMap(({ record, use, isUnwanted }) => {
      if (!isUnwanted || use === undefined) return [];
      const why = use === "open" ? "a program has its files open" : "its files are linked from elsewhere";
      return [`${record.root}: to be freed, but ${why}`];
    });
    if (this.#exports.all.size > shownModelsMax) {
      const remedy = "free old versions, or give their policy --free";
      unwanted.unshift(
        `only the newest ${shownModelsMax} of its ${this.#exports.all.size} models can be started: ${remedy}`,
      );
    }
    const damaged = Array.from(
      // A former cluster's lease still has its files, as leftovers.
      [...this.#damaged.values()].filter(({ clusterId }) => clusterId === this.#deps.cache.clusterId),
      ({ path, id }) => `${path}: the files of lease ${id} are no longer all cached: load the model again`,
    );
    const broken = this.leases.all.flatMap(({ id, path, holder }) => {
      const why = this.#broken.get(id)?.why;
      return why === undefined ? [] : `${path}: ${holder} (lease ${id}) has lost its files, because ${why}: restart it`;
    });
    const unverified = this.verifications().map(({ message }) => message);
    return [...broken, ...unverified, ...this.#exports.problems.values(), ...damaged, ...unwanted];
  }

  /**
   * Waits briefly until the directories of a model differ from those that `knownTag` stands for, and returns their tag.
   * It is empty while there are none. Throws `unavailable` if they stay the same because of an `ExportProblem`.
   */
  async awaitExport(path: Path, knownTag: string, commit?: string): Promise<string> {
    const { clock, limits } = this.#deps;
    const isNewlyAwaited = this.#exports.noteAwaited(path);
    if (this.#catalogue?.follower.request(path, commit) === true || isNewlyAwaited) {
      this.#noteCompleted(repositoryOf(`${path}/file` as Path, this.#deps.hubRoot));
      this.noteChange();
    }
    // The caller's load has ended, so a pending change need not wait for further ones.
    if (this.#followMs === 0) {
      this.#changedMs = Number.NEGATIVE_INFINITY;
      this.#scheduleReconcile(0);
    }
    for (const untilMs = clock.monotonicMs() + limits.leaseWaitMs; ; ) {
      const directories = this.shown().flatMap((model) => (model.path === path ? model.directory : []));
      const tag = directories.length === 0 ? "" : digestHex("sha1", directories.join());
      if (tag !== knownTag) return tag;
      if (this.#isClosed || clock.monotonicMs() >= untilMs) break;
      const waiter = new AbortController();
      this.#waiters.add(waiter);
      await clock.sleep(untilMs - clock.monotonicMs(), waiter.signal).catch(() => {});
      this.#waiters.delete(waiter);
    }
    const problem = this.verifications().find((each) => each.path === path);
    if (problem !== undefined) throw exportError(problem);
    const message = this.#exports.problems.get(path);
    if (message !== undefined) throw exportError({ code: "export-failed", path, message });
    const behind = [...this.#exports.drives.values()].find(({ queue }) => queue.isBehind)?.directory;
    if (behind !== undefined) throw exportError(syncingProblem(path, behind.path, behind.watchdog.progress));
    return knownTag;
  }

  /**
   * Throws `not-found` unless the model is exported in the requested directory, and `unavailable` with the progress
   * while its files are being verified, repaired or synced.
   */
  lease(request: LeaseRequest, quotas?: LeaseQuotas): Promise<Lease> {
    return this.#requests.lease(request, quotas);
  }

  isExported(id: FileVersionId): boolean {
    return this.#exports.hasFile(id) || this.isLeased(id);
  }

  isLeased(id: FileVersionId): boolean {
    return this.leases.hasFile(id);
  }

  isLinked(file: CachedFile): boolean {
    return [...this.#exports.treesOf(file.id)].some(({ held }) => held.get(file.id) === file);
  }

  isHeld(id: FileVersionId): boolean {
    if (this.isLeased(id) || this.#linkedElsewhere.has(id)) return true;
    for (const { use } of this.#exports.treesOf(id)) if (use !== undefined) return true;
    return false;
  }

  async release(files: readonly CachedFile[], why: "evict" | "free"): Promise<ReadonlySet<FileVersionId>> {
    const exports = this.#exports;
    const kept = new Set<FileVersionId>();
    const touched = (): Set<Tree> => new Set(files.flatMap(({ id }) => [...exports.treesOf(id)]));
    // The drive of a file may be in the middle of exporting it.
    const drives = new Set([
      ...files.flatMap(({ directory }) => exports.drives.get(directory.path) ?? []),
      ...Array.from(touched(), ({ drive }) => drive),
    ]);
    for (const drive of drives) {
      await drive.queue.run(async () => {
        for (const tree of touched()) {
          if (tree.drive !== drive) continue;
          tree.isUnwanted = true;
          await exports.use.check(tree);
          const isKept = why === "free" ? exports.use.isHeld(tree) : tree.use !== undefined;
          if (isKept || !(await exports.remove(tree))) for (const [, id] of tree.record.files) kept.add(id);
        }
      });
    }
    for (const file of files) {
      if (this.leases.hasFile(file.id)) kept.add(file.id);
      if (kept.has(file.id) || !(await exports.use.isLinkedElsewhere(file))) continue;
      this.#linkedElsewhere.add(file.id);
      if (!isLeftover(file.descriptor))
        exports.problems.set(file.id, `${file.descriptor.path}: to be freed, but it is linked from elsewhere`);
      kept.add(file.id);
    }
    // An export that has ended meanwhile keeps its files.
    for (const { id } of files) if (exports.hasFile(id)) kept.add(id);
    return kept;
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    this.#timer?.clear();
    this.#notifyTimer?.clear();
    await this.#exports.checks?.close();
    await this.#reconciling.drained();
    await this.#checking;
    await Promise.all(Array.from(this.#exports.drives.values(), ({ queue }) => queue.drained()));
    await this.leases.close();
  }

  #scheduleReconcile(delayMs: number): void {
    const { clock } = this.#deps;
    const atMs = clock.monotonicMs() + delayMs;
    if (this.#isClosed || atMs >= this.#timerMs) return;
    this.#timer?.clear();
    this.#timerMs = atMs;
    this.#timer = clock.timer(delayMs, () => {
      this.#timerMs = Number.POSITIVE_INFINITY;
      const nowMs = clock.monotonicMs();
      const { settleMs, settleMsMax } = this.#deps.limits;
      // Debounce: a load completes file after file.
      if (nowMs - this.#changedMs < settleMs && nowMs - this.#reconciledMs < settleMsMax)
        return this.#scheduleReconcile(settleMs);
      this.#reconciledMs = nowMs;
      void this.#reconciling.run(async () => {
        await this.#reconcile();
        const { checkMs } = this.#deps.limits;
        const followInMs = this.#followMs - clock.monotonicMs();
        this.#scheduleReconcile(followInMs > 0 ? Math.min(followInMs, checkMs) : checkMs);
      });
    });
  }

  /** Never rejects. */
  async #reconcile(): Promise<void> {
    if (this.#catalogue === undefined) return;
    const { follower, reported } = this.#catalogue;
    const { cache, clock, limits, logger } = this.#deps;
    const awaiting = [...this.#awaitingName];
    try {
      if (clock.monotonicMs() >= this.#followMs) {
        // The masters' view of models may lag, so poll twice after a change.
        const hasChanged = this.#followMs === 0;
        this.#followMs =
          clock.monotonicMs() + Math.min(limits.followMs, hasChanged ? 2 * limits.settleMsMax : Infinity);
        // The masters need the latest holdings to decide what is READY.
        const completed = [...this.#completed];
        this.#completed.clear();
        await reported();
        if (this.#isClosed) return;
        await this.#followCluster();
        const isFew = completed.length <= completedMax && awaiting.length === 0;
        if (isFew) await follower.exportRepositories(completed);
        // A comparison of all of this worker's models waits 1 ms per tree.
        const dueMs = follower.followedMs + this.#exports.all.size;
        if (!isFew || clock.monotonicMs() >= dueMs) await follower.follow();
        else if (this.#followMs !== 0) this.#followMs = dueMs;
      }
    } catch (error) {
      this.#followMs = 0;
      // Existing exports are complete and stay, even without a master.
      logger.debug("could not get the READY models from the masters", { error });
    }
    for (const tree of awaiting) if (this.#awaitingName.delete(tree)) this.#notifyShown();
    await this.#repairLeased();
    // Checking thousands of models takes a while, and must not delay a new one.
    if (clock.monotonicMs() < this.#checkDueMs) return;
    this.#checkDueMs = Number.POSITIVE_INFINITY;
    this.#checking = this.#checkTrees()
      .catch((error: unknown) => logger.warn("could not check the use of exported models", { error }))
      .then(() => {
        this.#checkDueMs = clock.monotonicMs() + limits.checkMs / 2;
        cache.freeAgain();
      });
  }

  /** After the worker has joined another cluster, settles which trees and leases are still valid there. */
  async #followCluster(): Promise<void> {
    const { clusterId } = this.#deps.cache;
    if (clusterId === this.#followedClusterId) return;
    this.#followedClusterId = clusterId;
    const settling = Array.from(this.#exports.drives.values(), (drive) =>
      drive.queue.run(async () => {
        for (const tree of [...this.#exports.all.values()].filter((each) => each.drive === drive)) {
          if (this.#exports.isIntact(tree)) await this.#exports.rebindLeases(tree);
          else await this.#exports.abandon(tree);
        }
      }),
    );
    await Promise.all(settling);
  }

  /**
   * Relinks leased directories that a crash or a disk fault has damaged, once their files are cached again. Removes
   * those whose leases have ended before that. Never rejects.
   */
  async #repairLeased(): Promise<void> {
    if (this.#isClosed) return;
    if (this.leases.all.length === 0 && this.#damaged.size === 0) return;
    const leased = new Map([...this.#damaged, ...this.leases.all.map((lease) => [lease.directory, lease] as const)]);
    for (const [directory, lease] of leased) {
      const drive = this.#exports.drives.get(lease.cacheDirectory);
      const tree = this.#exports.at(directory);
      if (drive === undefined || (tree !== undefined && this.#exports.isIntact(tree))) this.#damaged.delete(directory);
      else if (!this.#isClosed) await drive.queue.runBriefly(() => this.#repair(lease, drive));
    }
  }

  async #repair(lease: Lease, drive: Drive): Promise<void> {
    const { directory, tree: record, clusterId } = lease;
    const tree = this.#exports.at(directory);
    if (!this.leases.hasDirectory(directory)) {
      if (tree === undefined)
        await drive.trees.remove(record, new Map()).catch((error) => this.#exports.fail(drive, record.root, error));
    } else if (tree === undefined || !this.#exports.isIntact(tree)) {
      // After a restore of the masters, a file version id may name other content.
      if (clusterId !== this.#deps.cache.clusterId || (await this.#exports.make(record, drive)) === undefined) {
        this.#damaged.set(directory, lease);
        return;
      }
      this.#notifyShown();
    }
    this.#damaged.delete(directory);
  }

  /** Checks for open files, as far as the system reports them. */
  async #checkTrees(): Promise<void> {
    for (const tree of [...this.#exports.all.values()]) {
      if (this.#isClosed) return;
      await tree.drive.queue.runBriefly(async () => {
        if (this.#exports.all.get(keyOf(tree.record)) !== tree) return;
        await this.#exports.use.check(tree);
        // The last complete commit keeps the name until its successor is complete or its space is needed.
        const isNamed = tree.names.size > 0 && ![...tree.held.values()].some(({ isGone }) => isGone);
        if (tree.replacedMs !== undefined && !isNamed && !this.#exports.use.isHeld(tree))
          await this.#exports.remove(tree);
      });
    }
    for (const id of [...this.#linkedElsewhere]) {
      const file = this.#deps.cache.get(id);
      if (file !== undefined && (await this.#exports.use.isLinkedElsewhere(file))) continue;
      this.#linkedElsewhere.delete(id);
      this.#exports.problems.delete(id);
    }
  }

  #notifyShown(): void {
    const { clock } = this.#deps;
    this.#shown = undefined;
    for (const waiter of this.#waiters) waiter.abort("changed");
    // Each notification lists all models, so the interval between two grows with their number.
    const delayMs = Math.max(0, this.#notifiedMs + this.#exports.all.size / treesNotifiedPerMs - clock.monotonicMs());
    this.#notifyTimer ??= clock.timer(delayMs, () => {
      this.#notifyTimer = undefined;
      this.#notifiedMs = clock.monotonicMs();
      this.#onShown();
    });
  }
}

function openLeases({ cache, clock, logger }: Pick<ModelFilesDependencies, "cache" | "clock" | "logger">) {
  const directories = cache.directories.filter(({ state }) => state !== "failed");
  return LeaseStore.open(directories, { clock, logger });
}
