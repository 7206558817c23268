/**
 * Exports READY models as ordinary directories on this machine (`worker.files: ready`). Each commit, and each selection
 * of its files, becomes a tree of links to cached files (model-tree.ts). A directory never outlives its files: the cache
 * calls `release` before it evicts one. Files that are leased, open or linked elsewhere stay cached.
 *
 * This file is the interface to the rest of the worker. core/ decides, reconciler.ts acts, catalogue.ts asks the
 * masters, and lease-requests.ts serves starts.
 */

import { defined } from "../../base/defined.ts";
import type { FileVersionId } from "../../base/ids.ts";
import type { AliasNews, ModelCatalogue } from "../../base/models/catalogue.ts";
import type { ExportProblem } from "../../base/models/export-problems.ts";
import type { ShownModel } from "../../base/models/model-status.ts";
import { isWithin, type Path } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { Links } from "../../io/disk/links.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { Logger } from "../../io/logger.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import { shownModelsMax } from "../../rpc/master/workers.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CacheDirectory } from "../cache/cache-directory.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import { isLeftover } from "../cache/leftovers.ts";
import type { CacheExports } from "../cache/space.ts";
import { Catalogue, type CatalogueLimits } from "./catalogue.ts";
import type { Tree } from "./core/state.ts";
import { EarlierStarts } from "./earlier-starts.ts";
import { FileLists } from "./file-lists.ts";
import { cachedFiles, hasDisplacedFiles, namedFiles } from "./findings.ts";
import type { LeaseQuotas } from "./lease-quotas.ts";
import { type LeaseLimits, LeaseRequests, type StartRequest } from "./lease-requests.ts";
import { type Lease, LeaseStore } from "./lease-store.ts";
import { ModelTrees } from "./model-tree.ts";
import { Reconciler, type ReconcilerLimits } from "./reconciler.ts";
import { isLinkedElsewhere, treesLinking } from "./tree-use.ts";
import type { ExportGuard } from "./verification-passes.ts";

export type ModelFilesLimits = ReconcilerLimits & CatalogueLimits & LeaseLimits;

export const modelFilesLimits: ModelFilesLimits = {
  verifiedAtOnce: 4,
  turnMs: 60_000,
  reportAfterMs: 2000,
  retryMs: 5000,
  compareMs: 2000,
  comparedFilesMax: 250,
  leaseWaitMs: 2000,
  probeWaitMs: 100,
  settleMs: 50,
  settleMsMax: 1000,
  checkMs: 10_000,
  followMs: 30_000,
  fewTrees: 200,
  replacedKeptMs: 600_000,
  settledFirst: 100,
};

const treesNotifiedPerMs = 10;
/** A start that lacks space waits for two heartbeats, which must show that the previous engine has closed its files. */
const openCheckMs = 500;
/** A sweep asks the disk about each tree. */
const sweepRestPerTreeMs = 10;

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
  readonly earlierStarts: EarlierStarts;
  readonly #deps: ModelFilesDependencies;
  readonly #lists = new FileLists();
  readonly #reconciler: Reconciler;
  readonly #requests: LeaseRequests;
  /** By lease id: files that its holder may have open, and that have left the cache. A later lease may have the same id. */
  readonly #lost = new Map<string, { readonly files: Set<CachedFile>; readonly lease: Lease }>();
  /** Files that were to be freed, and were linked elsewhere at the last check. */
  readonly #linkedElsewhere = new Map<FileVersionId, CachedFile>();
  /** By lease id: the record whose files it uses, and the ends of those uses. */
  readonly #uses = new Map<string, { readonly tree: Lease["tree"]; readonly ends: readonly (() => void)[] }>();
  #catalogue: Catalogue | undefined;
  #shown: ShownModel[] | undefined;
  readonly #shownRows = new WeakMap<Tree, Pick<Tree, "record" | "roots" | "use"> & { readonly rows: ShownModel[] }>();
  #onShown: () => void = () => {};
  #notifiedMs = -Infinity;
  #notifyTimer: Timer | undefined;
  #sweepDueMs = 0;
  #openTimer: Timer | undefined;
  #isClosed = false;

  private constructor(dependencies: ModelFilesDependencies, leases: LeaseStore) {
    this.#deps = dependencies;
    this.leases = leases;
    const listener = { onReport: () => this.#notifyShown(), onCaughtUp: () => this.noteChange() };
    const reconciler = new Reconciler({ ...dependencies, leases, ...listener });
    this.#reconciler = reconciler;
    this.earlierStarts = new EarlierStarts({ ...dependencies, state: reconciler.state, reconciler, leases });
    this.#requests = new LeaseRequests({
      lists: this.#lists,
      ...dependencies,
      reconciler,
      leases,
      catalogue: () => this.#catalogue,
    });
    leases.onChange = (files) => {
      for (const [id, { lease }] of this.#lost) if (!leases.has(lease)) this.#lost.delete(id);
      this.#holdLeased();
      this.#onShown();
      dependencies.cache.freeAgain(files);
    };
  }

  /** Restores the exports of the previous run, as far as their files are still cached. */
  static async open(dependencies: ModelFilesDependencies): Promise<ModelFiles> {
    const files = new ModelFiles(dependencies, await LeaseStore.open(dependencies.cache.directories, dependencies));
    for (const directory of dependencies.cache.directories) {
      await directory.starting(() => files.#reconciler.recover(directory));
      if (directory.state === "failed") files.noteFailed(directory);
    }
    files.#holdLeased();
    await files.leases.reserveSpace();
    await files.#reconciler.removeStrayParts();
    return files;
  }

  /** Removes the links of a previous run when exports are off; they would keep evicted files on disk. */
  static async clear(dependencies: Omit<ModelFilesDependencies, "hubRoot" | "limits">): Promise<void> {
    const { cache, links, logger } = dependencies;
    const leases = await LeaseStore.open(cache.directories, dependencies);
    await leases.close();
    for (const directory of cache.directories) {
      const { path, disk } = directory;
      if (leases.protecting.some(({ cacheDirectory }) => cacheDirectory === path)) {
        const remedy = "set worker.files: ready until the leases have ended";
        logger.warn(`leased model files stay on disk, outside the cache's capacity: ${remedy}`, { directory: path });
        continue;
      }
      const clear = () => new ModelTrees(path, { disk, links }).clear();
      await directory.starting(clear).catch((error: unknown) => {
        logger.warn("could not remove leftover model files: they still use disk space", { directory: path, error });
      });
    }
  }

  /** Starts to verify and offer the exports of the previous run. Needs no master. */
  guardWith(guard: ExportGuard): void {
    this.#reconciler.start(guard);
  }

  /** `reported` resolves when the masters know the cache's contents. `onShown` is called when `shown` changes. */
  start(
    masters: ModelCatalogue,
    parts: { readonly reported: () => Promise<void>; readonly onShown: () => void },
  ): void {
    const onPass = (): void => void this.#sweep();
    this.#catalogue = new Catalogue({
      ...this.#deps,
      ...parts,
      masters,
      lists: this.#lists,
      reconciler: this.#reconciler,
      onPass,
    });
    this.#onShown = parts.onShown;
  }

  noteFailed(directory: CacheDirectory): void {
    this.leases.noteFailed(directory.path);
    this.#holdLeased();
    this.#reconciler.noteFailed(directory);
  }

  async noteReturned(directory: CacheDirectory): Promise<void> {
    await this.leases.noteReturned(directory);
    await this.#reconciler.recover(directory);
  }

  /** A cached file has left the cache. It may still be truncated afterwards. */
  noteGone(file: CachedFile): void {
    if (!file.wasExported || !(this.isLeased(file.id) || file.directory.state === "failed")) return;
    for (const lease of this.leases.protecting.filter(({ tree }) => tree.files.some(([, id]) => id === file.id))) {
      // The tree of a failed drive is forgotten. Any other may have another copy of the file.
      if ((this.#reconciler.state.trees.get(lease.directory)?.held.get(file.id) ?? file) !== file) continue;
      this.#lost.getOrInsertComputed(lease.id, () => ({ lease, files: new Set<CachedFile>() })).files.add(file);
    }
  }

  /** A cached file became complete, durable, incomplete or suspect, or was removed. */
  noteFile(id: FileVersionId): void {
    for (const tree of this.#reconciler.state.byFile.get(id) ?? []) void this.#reconciler.check(tree);
    const file = this.#deps.cache.get(id);
    if (file?.isComplete === true) this.#catalogue?.noteChange(file.descriptor.path);
  }

  /** `file`: the one that has left the cache. */
  noteChange(file?: Path): void {
    this.#catalogue?.noteChange(file);
  }

  /** The cache has gained this file, or the masters have announced other ids. */
  noteNewIds(file?: Path): void {
    this.#lists.generation++;
    this.#catalogue?.noteChange(file);
  }

  /** A changed tag means that an alias or a Hub ref may have moved. */
  noteAliases(news: AliasNews): void {
    this.#catalogue?.noteAliases(news);
  }

  /** Returns the same object until something changes. */
  shown(): ShownModel[] {
    this.#shown ??= [...this.#reconciler.state.trees.values()]
      .filter(({ isListed }) => isListed)
      .flatMap((tree) => this.#rowsOf(tree))
      .slice(-shownModelsMax);
    return this.#shown;
  }

  /** The same objects until the tree changes, so that a heartbeat has only the others. */
  #rowsOf(tree: Tree): readonly ShownModel[] {
    const { record, directory, roots, use } = tree;
    const known = this.#shownRows.get(tree);
    if (known?.record === record && known.roots === roots && known.use === use) return known.rows;
    const rows = roots.map((path) => ({
      path,
      commit: record.commit,
      directory,
      ...defined({ inUse: use, subset: record.subset }),
    }));
    this.#shownRows.set(tree, { record, roots, use, rows });
    return rows;
  }

  /** Verifications that take long or have failed. */
  verifications(): readonly ExportProblem[] {
    return this.#reconciler.verifier?.passes.problems() ?? [];
  }

  problems(): readonly string[] {
    const { trees } = this.#reconciler.state;
    const waiting = [...trees.values()].filter(({ isUnwanted }) => isUnwanted);
    const unwanted = waiting.map(({ record, use }) => {
      const why = use === "open" ? "a program has its files open" : "its files are linked from elsewhere";
      return `${record.root}: to be freed, but ${why}`;
    });
    for (const { descriptor } of this.#linkedElsewhere.values())
      if (!isLeftover(descriptor)) unwanted.push(`${descriptor.path}: to be freed, but it is linked from elsewhere`);
    if (trees.size > shownModelsMax) {
      const remedy = "free old versions, or give their policy --free";
      unwanted.unshift(`only the newest ${shownModelsMax} of its ${trees.size} models can be started: ${remedy}`);
    }
    const ofLeases = this.leases.protecting.flatMap((lease) => this.#problemOf(lease) ?? []);
    const unverified = this.verifications().map(({ message }) => message);
    return [...ofLeases, ...unverified, ...this.#reconciler.problems.values(), ...unwanted];
  }

  /**
   * For starts without a lease. Waits briefly until the directories of a model differ from those
   * that `knownTag` stands for, and returns their tag, which is empty for none. Throws `unavailable` with an obstacle.
   */
  async awaitExport(path: Path, knownTag: string, commit?: string): Promise<string> {
    const reconciler = this.#reconciler;
    using timeout = timeoutSignal(this.#deps.clock, this.#deps.limits.leaseWaitMs);
    this.#catalogue?.exportForStart(path, commit).catch(() => {});
    for (;;) {
      const trees = [...(reconciler.state.byRoot.get(path) ?? [])];
      const pending = trees.filter((tree) => !tree.isListed && tree.replacedMs === undefined);
      for (const tree of pending) reconciler.note({ kind: "started", tree });
      const directories = trees.flatMap(({ isListed, directory }) => (isListed ? directory : []));
      const tag = directories.length === 0 ? "" : digestHex("sha1", directories.join());
      const obstacle = tag === knownTag && timeout.signal.aborted && this.#requests.obstacle(path, pending[0]);
      if (obstacle) throw obstacle;
      if (tag !== knownTag || timeout.signal.aborted) return tag;
      await untilAborted(reconciler.changed, timeout.signal).catch(() => {});
    }
  }

  /** Throws `not-found` if the model must be loaded, and `unavailable` with the progress of a verification or a sync. */
  async lease(request: StartRequest, quotas?: LeaseQuotas): Promise<Lease> {
    const { cache } = this.#deps;
    const lease = await this.#requests.lease(request, quotas);
    for (const named of namedFiles(cache, lease.path, lease.tree)) cache.holds.use(...named);
    return lease;
  }

  isExported(id: FileVersionId): boolean {
    return this.#reconciler.state.byFile.has(id) || this.isLeased(id);
  }

  isLeased(id: FileVersionId): boolean {
    return this.leases.hasFile(id);
  }

  isLinked(file: CachedFile): boolean {
    return treesLinking(this.#reconciler.state, file).length > 0;
  }

  isHeld(id: FileVersionId): boolean {
    if (this.isLeased(id) || this.#linkedElsewhere.has(id)) return true;
    for (const tree of this.#reconciler.state.byFile.get(id) ?? []) {
      const isStuck =
        !this.#reconciler.driveOf(tree).directory.isUsable && tree.held.get(id) === this.#deps.cache.get(id);
      if (tree.use !== undefined || isStuck || this.leases.hasDirectory(tree.directory)) return true;
    }
    return false;
  }

  async release(files: readonly CachedFile[], why: "evict" | "free"): Promise<ReadonlySet<FileVersionId>> {
    const { state } = this.#reconciler;
    using _ = this.#reconciler.pauseExports(files.map(({ id }) => id));
    for (const tree of new Set(files.flatMap((file) => treesLinking(state, file))))
      await this.#reconciler.remove(tree, why);
    for (const file of files) {
      if (this.isLeased(file.id) || this.isLinked(file)) continue;
      if ((await isLinkedElsewhere(state, this.#deps.links, file)) && !file.isOpen)
        this.#linkedElsewhere.set(file.id, file);
    }
    // An export that has ended meanwhile keeps its files.
    const isKept = (file: CachedFile) =>
      this.isLeased(file.id) || this.isLinked(file) || this.#linkedElsewhere.has(file.id);
    return new Set(files.filter(isKept).map(({ id }) => id));
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    await this.#catalogue?.close();
    await this.#reconciler.close();
    this.#notifyTimer?.clear();
    this.#openTimer?.clear();
    await this.leases.close();
  }

  /** A lease counts as a use of its version until it ends. */
  #holdLeased(): void {
    const { cache } = this.#deps;
    const inService = this.leases.protecting.filter(({ directory }) => this.leases.hasDirectory(directory));
    const leases = new Map(inService.map((lease) => [lease.id, lease]));
    for (const [id, { tree, ends }] of this.#uses) {
      if (leases.get(id)?.tree === tree) continue;
      this.#uses.delete(id);
      for (const end of ends) end();
    }
    for (const { id, path, tree } of leases.values()) {
      this.#uses.getOrInsertComputed(id, () => {
        return { tree, ends: namedFiles(cache, path, tree).map((named) => cache.holds.useUntilReleased(...named)) };
      });
    }
  }

  /** A shared content may have been fetched through another model. */
  #pathIn(directory: string, model: Path, { id, descriptor }: CachedFile): string {
    if (isWithin(descriptor.path, model)) return descriptor.path;
    const [name] = this.#reconciler.state.trees.get(directory)?.record.files.find((file) => file[1] === id) ?? [];
    return name === undefined ? "one of them" : `${model}/${name}`;
  }

  #problemOf({ id, path, holder, directory, cacheDirectory }: Lease): string | undefined {
    const { cache } = this.#deps;
    const lost = [...(this.#lost.get(id)?.files ?? [])];
    const truncated = lost.find(({ isDiscarded }) => isDiscarded);
    const drives = [this.#reconciler.drives.get(cacheDirectory), ...lost].map((each) => each?.directory);
    const failed = drives.find((each) => each?.state === "failed");
    const why = failed
      ? `${failed.path} is out of service`
      : truncated && `${this.#pathIn(directory, path, truncated)} could not be made whole`;
    if (why !== undefined) return `${path}: ${holder} (lease ${id}) has lost its files, because ${why}: restart it`;
    const tree = this.#reconciler.state.trees.get(directory);
    if (tree?.stage !== "withdrawn" || hasDisplacedFiles(cache, tree) || cachedFiles(cache, tree.record))
      return undefined;
    return `${path}: the files of lease ${id} are no longer all cached: load the model again`;
  }

  /** Finds the trees that programs use, and removes those without a reason to stay. Never rejects. */
  async #sweep(): Promise<void> {
    const { cache, clock, limits, links } = this.#deps;
    const { state } = this.#reconciler;
    if (clock.monotonicMs() < this.#sweepDueMs) return;
    this.#sweepDueMs = Infinity;
    const { size } = state.trees;
    for (const tree of [...state.trees.values()]) if (!this.#isClosed) await this.#reconciler.remove(tree, "sweep");
    if (!this.#isClosed) await this.#reconciler.removeStrayParts();
    for (const [id, file] of this.#linkedElsewhere)
      if (cache.get(id) !== file || !(await isLinkedElsewhere(state, links, file))) this.#linkedElsewhere.delete(id);
    this.#sweepDueMs = clock.monotonicMs() + Math.max(limits.checkMs / 2, size * sweepRestPerTreeMs);
    if (!this.#isClosed) cache.freeAgain();
  }

  /** Follows the trees that programs have open. Nothing announces the end of such a use. */
  #watchOpen(): void {
    const check = async (): Promise<void> => {
      const open = [...this.#reconciler.state.trees.values()].filter(({ use }) => use === "open");
      for (const tree of open) {
        if (this.#isClosed || this.leases.hasDirectory(tree.directory)) continue;
        await this.#reconciler.remove(tree, "sweep");
        if (tree.use === undefined && !this.#isClosed) this.#deps.cache.freeAgain([...tree.held.keys()]);
      }
      this.#openTimer = undefined;
      if (open.length > 0) this.#watchOpen();
    };
    if (!this.#isClosed) this.#openTimer ??= this.#deps.clock.timer(openCheckMs, () => void check());
  }

  #notifyShown(): void {
    this.#watchOpen();
    const { clock } = this.#deps;
    this.#shown = undefined;
    // Each notification lists all models, so the interval between two grows with their number.
    const dueMs = this.#notifiedMs + this.#reconciler.state.trees.size / treesNotifiedPerMs;
    this.#notifyTimer ??= clock.timer(Math.max(0, dueMs - clock.monotonicMs()), () => {
      this.#notifyTimer = undefined;
      this.#notifiedMs = clock.monotonicMs();
      this.#onShown();
    });
  }
}
