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
 */

import type { ShownModel } from "../../base/cluster.ts";
import { errnoOf, HeadpondError } from "../../base/errors.ts";
import type { FileVersionId } from "../../base/ids.ts";
import { splitAlias } from "../../base/models/aliases.ts";
import type { ModelCatalogue, ReadyModel } from "../../base/models/catalogue.ts";
import { linkOfRef, versionOfPath } from "../../base/models/hub-layout.ts";
import { repositoryName, repositoryOf } from "../../base/models/model-roots.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import { Mutex } from "../../base/mutex.ts";
import { isWithin, type Path, relativePath } from "../../base/path.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { Disk } from "../../io/disk/disk.ts";
import type { Links } from "../../io/disk/links.ts";
import type { Logger } from "../../io/logger.ts";
import { shownModelsMax } from "../../rpc/master/workers.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { CacheExports } from "../cache/space.ts";
import { type ExportCheckLimits, ExportChecks, exportCheckLimits, hideNames, type Tree } from "./export-checks.ts";
import { type Lease, type LeaseRequest, LeaseStore } from "./lease-store.ts";
import { keyOf, ModelTrees, type TreeName, type TreeRecord } from "./model-tree.ts";
import type { ExportGuard } from "./verification-passes.ts";

export type ModelFilesLimits = ExportCheckLimits & {
  /** Debounce time for cache changes, capped by `settleMsMax`. */
  readonly settleMs: number;
  readonly settleMsMax: number;
  /** Interval between checks for open files. */
  readonly lookMs: number;
  /** Interval at which the masters are polled when nothing has changed here. */
  readonly followMs: number;
  /** How long a commit stays after it was replaced. */
  readonly replacedKeptMs: number;
  /** From this many trees on, a new model is exported by itself, and a comparison of all waits 1 ms per tree. */
  readonly manyTrees: number;
};

export const modelFilesLimits: ModelFilesLimits = {
  ...exportCheckLimits,
  settleMs: 50,
  settleMsMax: 1000,
  lookMs: 10_000,
  followMs: 30_000,
  replacedKeptMs: 600_000,
  manyTrees: 200,
};

const treesNotifiedPerMs = 10;
/** Repositories that are exported one by one. For more, one comparison of all is cheaper. */
const completedMax = 32;

export type ModelFilesDependencies = {
  readonly cache: BlockCache;
  readonly disk: Disk;
  readonly links: Links;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly hubRoot: Path;
  readonly limits: ModelFilesLimits;
};

export class ModelFiles implements CacheExports {
  readonly leases: LeaseStore;
  readonly #deps: ModelFilesDependencies;
  readonly #roots = new Map<string, ModelTrees>();
  /** By `keyOf`. */
  readonly #trees = new Map<string, Tree>();
  readonly #byFile = new Map<FileVersionId, Set<Tree>>();
  /** The commit that each name or alias points to. */
  readonly #names = new Map<string, Tree>();
  /** The aliases among `#names`, and the masters' tag for the current state of all aliases. */
  readonly #aliases = new Set<string>();
  #aliasesTag: string | undefined;
  /** Per Hub repository: its last known refs, and the commits here and the masters' tag at that time. */
  readonly #refs = new Map<string, { readonly state: string; readonly refs: ReadonlyMap<string, string> }>();
  /** Linked elsewhere at the last check. */
  readonly #linkedElsewhere = new Set<FileVersionId>();
  /** By subject. */
  readonly #problems = new Map<string, string>();
  /** A lease on each directory that could not be repaired yet. */
  readonly #damaged = new Map<string, Lease>();
  /** Verified trees whose model has no name yet. They are reported once the masters were asked what the name means. */
  readonly #awaitingName = new Set<Tree>();
  /** Repositories of which a file has become complete since the last reconciliation. */
  readonly #completed = new Set<Path>();
  /** When all models were last compared with the masters'. */
  #followedMs = Number.NEGATIVE_INFINITY;
  #shown: ShownModel[] | undefined;
  #notifiedMs = Number.NEGATIVE_INFINITY;
  #onShown: () => void = () => {};
  #notifyTimer: Timer | undefined;
  #catalogue: { readonly of: ModelCatalogue; readonly reported: () => Promise<void> } | undefined;
  readonly #work = new Mutex();
  /** Undefined until the worker has a read guard. Until then nothing is handed out. */
  #checks: ExportChecks | undefined;
  /** Serializes reconciliations. Never rejects. */
  #reconciling: Promise<void> = Promise.resolve();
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
    leases.onChange = () => {
      this.#onShown();
      dependencies.cache.freeAgain();
    };
  }

  /** Restores the exports of the previous run, as far as their files are still cached. */
  static async open(dependencies: ModelFilesDependencies): Promise<ModelFiles> {
    const files = new ModelFiles(dependencies, await openLeases(dependencies));
    for (const directory of dependencies.cache.directories) {
      if (directory.state !== "failed") await files.#recover(directory.path);
    }
    const records = [
      ...Array.from(files.#trees.values(), ({ record }) => record),
      ...files.leases.all.map(({ tree }) => tree),
    ];
    for (const trees of files.#roots.values()) {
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
    const { cache, disk, links, logger } = dependencies;
    const leases = await openLeases(dependencies);
    await leases.close();
    for (const { path, state } of cache.directories) {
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
      trees: this.#trees,
      work: this.#work,
      relink: async ({ record, trees }) => (await this.#make(record, trees)) !== undefined,
      onOffersChanged: (tree) => {
        const { record, state } = tree;
        if (state === "offered") this.#problems.delete(record.root);
        if (state === "offered" && !this.#names.has(record.name)) this.#awaitingName.add(tree);
        this.#notifyShown();
        this.noteChange();
      },
      onVerified: () => {
        this.noteChange();
        void this.#repairLeased();
      },
      onFailure: ({ record }, error) => this.#fail(record.root, error),
    });
    this.#checks = checks;
    const rank = ({ held }: Tree): number =>
      Number([...held.values()].some((file) => file.isPinned || this.isLeased(file.id)));
    for (const tree of [...this.#trees.values()].sort((a, b) => rank(b) - rank(a))) checks.checkSoon(tree);
    void this.#repairLeased();
  }

  /** A cached file became complete, incomplete or suspect, or was removed. */
  noteFile(id: FileVersionId): void {
    for (const tree of this.#byFile.get(id) ?? []) this.#checks?.checkSoon(tree);
    const file = this.#deps.cache.get(id);
    const repository = file?.isComplete === true ? repositoryOf(file.descriptor.path, this.#deps.hubRoot) : undefined;
    if (repository !== undefined && this.#completed.size <= completedMax) this.#completed.add(repository);
  }

  /** `reported` resolves when the masters know the cache's contents. `onShown` is called when `shown` changes. */
  start(
    catalogue: ModelCatalogue,
    parts: { readonly reported: () => Promise<void>; readonly onShown: () => void },
  ): void {
    this.#catalogue = { of: catalogue, reported: parts.reported };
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
    this.#shown ??= [...this.#trees.values()]
      .filter((tree) => tree.state === "offered" && !this.#awaitingName.has(tree))
      .flatMap(({ record, trees, roots, use }) =>
        Array.from(roots, (path) => ({
          path,
          commit: record.commit,
          directory: trees.pathOf(record),
          ...(use === undefined ? {} : { inUse: use }),
          ...(record.subset === undefined ? {} : { subset: record.subset }),
        })),
      )
      .slice(0, shownModelsMax);
    return this.#shown;
  }

  problems(): readonly string[] {
    const unwanted = [...this.#trees.values()].flatMap(({ record, use, isUnwanted }) => {
      if (!isUnwanted || use === undefined) return [];
      const why = use === "open" ? "a program has its files open" : "its files are linked from elsewhere";
      return [`${record.root}: to be freed, but ${why}`];
    });
    const damaged = Array.from(
      this.#damaged.values(),
      ({ path, id }) => `${path}: the files of lease ${id} are no longer all cached: load the model again`,
    );
    return [...(this.#checks?.problems() ?? []), ...this.#problems.values(), ...damaged, ...unwanted];
  }

  /**
   * Throws `not-found` unless the model is exported in the requested directory, and `unavailable` with the progress
   * while its files are being verified or repaired.
   */
  async lease(request: LeaseRequest): Promise<Lease> {
    const { clock, limits } = this.#deps;
    const untilMs = clock.monotonicMs() + limits.leaseWaitMs;
    for (let pauseMs = 10; ; pauseMs *= 2) {
      const outcome = await this.#work.run(() => this.#tryLease(request));
      if (!(outcome instanceof HeadpondError)) return outcome;
      if (this.#isClosed || clock.monotonicMs() >= untilMs) throw outcome;
      await clock.sleep(Math.min(pauseMs, untilMs - clock.monotonicMs()));
    }
  }

  async #tryLease(request: LeaseRequest): Promise<Lease | HeadpondError> {
    const { path, directory, key } = request;
    const tree = this.#treeAt(directory);
    const refusal = tree?.roots.has(path) === true && this.#checks ? await this.#checks.refusal(tree, key) : "lost";
    if (tree === undefined || refusal === "lost") {
      throw new HeadpondError("not-found", `${path} is not exported in that directory (any more): load it again`);
    }
    if (refusal !== undefined) return refusal;
    const bytes = [...tree.held.values()].reduce((sum, { descriptor }) => sum + descriptor.sizeBytes, 0);
    const { clusterId } = this.#deps.cache;
    return this.leases.add(request, { cacheDirectory: tree.trees.cacheDirectory, tree: tree.record, bytes, clusterId });
  }

  isExported(id: FileVersionId): boolean {
    return this.#byFile.has(id) || this.isLeased(id);
  }

  isLeased(id: FileVersionId): boolean {
    return this.leases.hasFile(id);
  }

  isHeld(id: FileVersionId): boolean {
    if (this.isLeased(id) || this.#linkedElsewhere.has(id)) return true;
    for (const { use } of this.#byFile.get(id) ?? []) if (use !== undefined) return true;
    return false;
  }

  release(files: readonly CachedFile[], why: "evict" | "free"): Promise<ReadonlySet<FileVersionId>> {
    return this.#work.run(async () => {
      const kept = new Set(files.map(({ id }) => id).filter((id) => this.leases.hasFile(id)));
      const touched = new Set(files.flatMap(({ id }) => [...(this.#byFile.get(id) ?? [])]));
      for (const tree of touched) {
        tree.isUnwanted = true;
        await this.#checkUse(tree);
        const isKept = why === "free" ? this.#isHeld(tree) : tree.use !== undefined;
        if (isKept || !(await this.#removeTree(tree))) for (const [, id] of tree.record.files) kept.add(id);
      }
      for (const file of files) {
        if (kept.has(file.id) || !(await this.#isLinkedElsewhere(file))) continue;
        this.#linkedElsewhere.add(file.id);
        this.#problems.set(file.id, `${file.descriptor.path}: to be freed, but it is linked from elsewhere`);
        kept.add(file.id);
      }
      return kept;
    });
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    this.#timer?.clear();
    this.#notifyTimer?.clear();
    await this.#checks?.close();
    await this.#reconciling;
    await this.#checking;
    await this.#work.drained();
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
      this.#reconciling = this.#reconciling.then(async () => {
        await this.#reconcile();
        const { lookMs } = this.#deps.limits;
        const followInMs = this.#followMs - clock.monotonicMs();
        this.#scheduleReconcile(followInMs > 0 ? Math.min(followInMs, lookMs) : lookMs);
      });
    });
  }

  /** Never rejects. */
  async #reconcile(): Promise<void> {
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
        await this.#catalogue?.reported();
        const isFew = this.#trees.size >= limits.manyTrees && completed.length <= completedMax && awaiting.length === 0;
        if (isFew) await this.#exportCompleted(completed);
        const dueMs = this.#followedMs + this.#trees.size;
        if (!isFew || clock.monotonicMs() >= dueMs) await this.#follow();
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
        this.#checkDueMs = clock.monotonicMs() + limits.lookMs / 2;
        cache.freeAgain();
      });
  }

  /** Hub refs and aliases follow with the next comparison of all models. */
  async #exportCompleted(repositories: readonly Path[]): Promise<void> {
    for (const repository of repositories) {
      for (const model of (await this.#catalogue?.of.ready(repository)) ?? []) await this.#exportReady(model);
    }
  }

  /** Also points a directory's name at it. Undefined if it has no name for Hub clients, or cannot be exported. */
  async #exportReady(model: ReadyModel) {
    const known = repositoryName(model.path, this.#deps.hubRoot);
    if (known === undefined || `/${known.name}`.includes("/.")) return undefined;
    const { name, commit = model.version } = known;
    const trees = await this.#exportAll({ name, commit }, model);
    const [tree] = trees;
    if (tree === undefined) return undefined;
    const isSnapshot = known.commit !== undefined;
    if (!isSnapshot && this.#names.get(name) !== tree) await this.#work.run(() => this.#point(tree));
    return { name, isSnapshot, tree, trees };
  }

  async #follow(): Promise<void> {
    if (this.#catalogue === undefined || this.#isClosed) return;
    const { of: catalogue } = this.#catalogue;
    const { clock } = this.#deps;
    const current = new Set<Tree>();
    const mounted = new Set<string>();
    const fromHub = new Map<string, { readonly path: Path; readonly trees: Tree[] }>();
    const byPath = new Map<Path, Tree>();
    for (const model of await catalogue.ready()) {
      const exported = await this.#exportReady(model);
      if (exported === undefined) continue;
      const { path } = model;
      const { name, isSnapshot, tree, trees } = exported;
      for (const each of trees) current.add(each);
      byPath.set(path, tree);
      if (!isSnapshot) mounted.add(name);
      else if (fromHub.has(name)) fromHub.get(name)?.trees.push(tree);
      else fromHub.set(name, { path, trees: [tree] });
    }
    const tagged = new Map<string, Tree>();
    for (const [name, { path, trees }] of fromHub) {
      // A namespace directory takes precedence over the Hub repository of the same name.
      if (mounted.has(name)) continue;
      for (const [ref, commit] of await this.#refsOf(catalogue, name, path, trees)) {
        const tree = trees.find(({ record }) => record.commit === commit);
        // A literal `%2F` or `@` would be read back as another ref.
        if (tree === undefined || /%2F|@/.test(ref)) continue;
        if (ref !== "main") tagged.set(linkOfRef(name, ref), tree);
        else if (this.#names.get(name) !== tree) await this.#work.run(() => this.#point(tree));
      }
    }
    for (const name of this.#refs.keys()) if (!fromHub.has(name)) this.#refs.delete(name);
    for (const tree of await this.#followAliases(catalogue, byPath, tagged)) current.add(tree);
    for (const tree of this.#trees.values()) {
      if (current.has(tree)) tree.replacedMs = undefined;
      else tree.replacedMs ??= clock.monotonicMs();
    }
    this.#followedMs = clock.monotonicMs();
  }

  /** Returns the trees of a READY model. Its names lead to the first: the whole model, if that is complete. */
  async #exportAll({ name, commit }: TreeName, model: ReadyModel): Promise<Tree[]> {
    const { path: root, version, isPartial = false, selections = [] } = model;
    const trees: Tree[] = [];
    for (const part of isPartial ? selections : [undefined, ...selections]) {
      const wanted = { name, commit, ...(part && { subset: part.subset }) };
      const tree = (await this.#known(wanted)) ?? (await this.#show({ ...wanted, root }, version, part?.selection));
      if (tree === undefined) continue;
      trees.push(tree);
      tree.replacedMs = undefined;
      if (tree.roots.has(root)) continue;
      tree.roots.add(root);
      this.#notifyShown();
    }
    const [first] = trees;
    // A whole tree that is still here, e.g. for a lease, keeps the link.
    if (first?.record.subset !== undefined && !this.#trees.has(keyOf({ name, commit }))) {
      await this.#work.run(async () => {
        if (!this.#trees.has(keyOf(first.record)) || first.state !== "offered") return;
        await first.trees.linkSnapshot(first.record).catch((error: unknown) => this.#fail(root, error));
      });
    }
    return trees;
  }

  async #refsOf(
    catalogue: ModelCatalogue,
    name: string,
    path: Path,
    trees: readonly Tree[],
  ): Promise<ReadonlyMap<string, string>> {
    const commits = trees.map(({ record }) => record.commit);
    const state = `${this.#aliasesTag} ${commits.sort().join()}`;
    const known = this.#refs.get(name);
    // With several commits here, `main` may move between them although no client asks the Hub.
    if (known?.state === state && commits.length === 1) return known.refs;
    const main = await catalogue.main(path);
    const refs = new Map(known?.state === state ? known.refs : await catalogue.refs?.(path));
    if (main !== undefined) refs.set("main", main);
    this.#refs.set(name, { state, refs });
    return refs;
  }

  /**
   * An alias or a Hub tag points to its current version or is absent, never to an outdated one. An alias hides a tag of
   * the same name. Returns their targets.
   */
  async #followAliases(
    catalogue: ModelCatalogue,
    byPath: ReadonlyMap<Path, Tree>,
    tagged: ReadonlyMap<string, Tree>,
  ): Promise<readonly Tree[]> {
    const { hubRoot } = this.#deps;
    const led = new Map(tagged);
    const kept: Tree[] = [];
    const subsets = Map.groupBy(
      [...this.#trees.values()].filter(({ record }) => record.subset !== undefined),
      ({ record: { name, commit } }) => keyOf({ name, commit }),
    );
    for (const { name: alias, path, commit } of await catalogue.aliases()) {
      const model = repositoryName(path, hubRoot);
      if (model === undefined) continue;
      const { series, name: ref } = splitAlias(alias);
      const isOfHub = model.commit !== undefined && isWithin(path, series);
      const name = isOfHub ? `${model.name}@${ref}` : isWithin(alias, hubRoot) ? relativePath(alias, hubRoot) : "";
      if (name === "" || name.split("/").length > 2) continue;
      let tree = byPath.get(path);
      if (commit !== undefined) {
        const wanted = { name: model.name, commit };
        // An overwritten commit cannot be loaded any more, so its selections are those that are already here.
        const selected = (subsets.get(keyOf(wanted)) ?? []).filter((each) => this.#isIntact(each));
        kept.push(...selected);
        tree = (await this.#known(wanted)) ?? (await this.#show({ ...wanted, root: path }, commit)) ?? selected[0];
      }
      if (tree === undefined) led.delete(name);
      else led.set(name, tree);
    }
    await this.#work.run(async () => {
      for (const name of [...this.#aliases]) if (!led.has(name)) await this.#unpoint(name);
      for (const [name, tree] of led) {
        this.#aliases.add(name);
        await this.#point(tree, name);
      }
    });
    return [...led.values(), ...kept];
  }

  async #unpoint(name: string): Promise<void> {
    const tree = this.#names.get(name);
    await tree?.trees.unpoint(name);
    tree?.names.delete(name);
    this.#names.delete(name);
    this.#aliases.delete(name);
  }

  /** Undefined if there is no such tree, or its files were dropped from the cache and fetched again. */
  async #known(name: TreeName): Promise<Tree | undefined> {
    const tree = this.#trees.get(keyOf(name));
    if (tree === undefined || this.#isIntact(tree)) return tree;
    return (await this.#work.run(() => this.#removeTree(tree))) ? undefined : tree;
  }

  /** Whether the cache still has the very files that the tree links to. */
  #isIntact({ held }: Tree): boolean {
    return [...held].every(([id, file]) => this.#deps.cache.get(id) === file);
  }

  #treeAt(directory: string): Tree | undefined {
    const name = versionOfPath(directory);
    const tree = name && this.#trees.get(keyOf(name));
    return tree?.trees.pathOf(tree.record) === directory ? tree : undefined;
  }

  /**
   * Relinks leased directories that a crash or a disk fault has damaged, once their files are cached again. Removes
   * those whose leases have ended before that. Never rejects.
   */
  async #repairLeased(): Promise<void> {
    if (this.#isClosed) return;
    if (this.leases.all.length === 0 && this.#damaged.size === 0) return;
    await this.#work.run(async () => {
      const leased = new Map([...this.#damaged, ...this.leases.all.map((lease) => [lease.directory, lease] as const)]);
      for (const [directory, lease] of leased) {
        const { cacheDirectory, tree: record, clusterId } = lease;
        const [tree, trees] = [this.#treeAt(directory), this.#roots.get(cacheDirectory)];
        if (!this.leases.hasDirectory(directory)) {
          if (tree === undefined)
            await trees?.remove(record, new Map()).catch((error) => this.#fail(record.root, error));
        } else if (tree === undefined || !this.#isIntact(tree)) {
          // After a restore of the masters, a file version id may name other content.
          if (clusterId !== this.#deps.cache.clusterId || (await this.#make(record, trees)) === undefined) {
            this.#damaged.set(directory, lease);
            continue;
          }
          this.#notifyShown();
        }
        this.#damaged.delete(directory);
      }
    });
  }

  /** Undefined if the model is incomplete or cannot be exported; the latter is reported as a problem. */
  async #show(
    model: Omit<TreeRecord, "format" | "files">,
    version: string,
    selection?: FileSelection,
  ): Promise<Tree | undefined> {
    const files = await this.#catalogue?.of.files(model.root, version, selection).catch((error: unknown) => {
      // It may just have changed. Do not delay the other models.
      this.#deps.logger.debug("the files of a model are not known", { path: model.root, error });
      return undefined;
    });
    if (files === undefined || files.length === 0) return undefined;
    return this.#work.run(() => this.#make({ format: 1, ...model, files }));
  }

  /** `at` defaults to the disk with the largest file. */
  async #make(record: TreeRecord, at?: ModelTrees): Promise<Tree | undefined> {
    const { cache, logger } = this.#deps;
    const { files, root, commit } = record;
    const held = new Map<FileVersionId, CachedFile>();
    for (const [, id] of files) {
      const file = cache.get(id);
      if (file === undefined) return undefined;
      held.set(id, file);
    }
    if (this.#checks?.admit(record, [...held.values()]) !== true) return undefined;
    const largest = [...held.values()].reduce((a, b) => (b.descriptor.sizeBytes > a.descriptor.sizeBytes ? b : a));
    const trees = at ?? this.#roots.get(largest.directory.path);
    if (trees === undefined) return undefined;
    const isInPlace = this.leases.hasDirectory(trees.pathOf(record)) || this.#trees.get(keyOf(record))?.trees === trees;
    for (const file of held.values()) file.acquire();
    try {
      await trees.make(record, held, isInPlace);
      this.#problems.delete(root);
      // A file dropped meanwhile could not release a tree that did not exist yet.
      if ([...held.values()].some((file) => cache.get(file.id) !== file)) {
        if (!isInPlace) await trees.remove(record, held);
        return undefined;
      }
      logger.info("a model is there as files", { path: root, commit, directory: trees.pathOf(record) });
      this.#notifyShown();
      const tree = this.#add(record, trees, held, "offered");
      // A file that became suspect while it was linked could not withdraw a tree that did not exist yet.
      if (!this.#checks.admit(record, [...held.values()])) this.#checks.checkSoon(tree);
      return tree;
    } catch (error) {
      this.#fail(root, error);
      return undefined;
    } finally {
      for (const file of held.values()) file.release();
    }
  }

  #add(record: TreeRecord, trees: ModelTrees, held: Tree["held"], state: Tree["state"]): Tree {
    const repaired = this.#trees.get(keyOf(record));
    if (repaired?.trees === trees) {
      repaired.held = held;
      return repaired;
    }
    const tree: Tree = {
      record,
      trees,
      clusterId: this.#deps.cache.clusterId,
      held,
      state,
      roots: new Set([record.root]),
      names: new Set(),
      use: undefined,
      replacedMs: undefined,
      isUnwanted: false,
    };
    this.#trees.set(keyOf(record), tree);
    for (const [, id] of record.files) {
      const others = this.#byFile.get(id);
      if (others === undefined) this.#byFile.set(id, new Set([tree]));
      else others.add(tree);
    }
    return tree;
  }

  async #point(tree: Tree, name = tree.record.name): Promise<void> {
    const before = this.#names.get(name);
    if (before === tree || !this.#trees.has(keyOf(tree.record))) return;
    try {
      if (tree.state === "offered") await tree.trees.point(name, tree.record);
      else await tree.trees.unpoint(name);
      this.#lead(name, tree);
      if (before !== undefined && before.trees !== tree.trees) await before.trees.unpoint(name);
    } catch (error) {
      this.#fail(tree.record.root, error);
    }
    this.#notifyShown();
  }

  #lead(name: string, tree: Tree): void {
    // A former model name may now be a directory of versions.
    const parent = name.slice(0, Math.max(0, name.lastIndexOf("/")));
    this.#names.get(parent)?.names.delete(parent);
    this.#names.delete(parent);
    this.#names.get(name)?.names.delete(name);
    this.#names.set(name, tree);
    tree.names.add(name);
  }

  /** False, with the tree unchanged, if it is leased, a program has just opened it, or the disk refuses. Never rejects. */
  async #removeTree(tree: Tree): Promise<boolean> {
    const { record, trees } = tree;
    if (this.leases.hasDirectory(trees.pathOf(record))) return false;
    const names = [...tree.names];
    try {
      for (const name of names) await trees.unpoint(name);
      await this.#checkUse(tree);
      if (tree.use !== undefined) {
        if (tree.state === "offered" || tree.use === "open") for (const name of names) await trees.point(name, record);
        return false;
      }
      await trees.remove(record, tree.held);
    } catch (error) {
      this.#fail(record.root, error);
      // The remaining links keep the space in use.
      tree.use = "linked";
      return false;
    }
    for (const name of names) this.#names.delete(name);
    this.#trees.delete(keyOf(record));
    for (const [, id] of record.files) {
      const others = this.#byFile.get(id);
      others?.delete(tree);
      if (others?.size === 0) this.#byFile.delete(id);
    }
    this.#deps.logger.info("a model is no longer there as files", { path: record.root, commit: record.commit });
    this.#notifyShown();
    return true;
  }

  /** Checks for open files, as far as the system reports them. */
  async #checkTrees(): Promise<void> {
    for (const tree of [...this.#trees.values()]) {
      if (this.#isClosed) return;
      await this.#work.run(async () => {
        if (this.#trees.get(keyOf(tree.record)) !== tree) return;
        await this.#checkUse(tree);
        // The last complete commit keeps the name until its successor is complete or its space is needed.
        const isNamed = tree.names.size > 0 && ![...tree.held.values()].some(({ isGone }) => isGone);
        if (tree.replacedMs !== undefined && !isNamed && !this.#isHeld(tree)) await this.#removeTree(tree);
      });
    }
    await this.#work.run(async () => {
      for (const id of [...this.#linkedElsewhere]) {
        const file = this.#deps.cache.get(id);
        if (file !== undefined && (await this.#isLinkedElsewhere(file))) continue;
        this.#linkedElsewhere.delete(id);
        this.#problems.delete(id);
      }
    });
  }

  #isHeld({ use, replacedMs }: Tree): boolean {
    if (use !== undefined) return true;
    const { clock, limits } = this.#deps;
    return replacedMs !== undefined && clock.monotonicMs() - replacedMs < limits.replacedKeptMs;
  }

  async #checkUse(tree: Tree): Promise<void> {
    const { cache, clock } = this.#deps;
    let use: ShownModel["inUse"];
    for (const [name, id] of tree.record.files) {
      const file = tree.held.get(id);
      if (file?.hasDataFile !== true) continue;
      // The link outlives a data file that has vanished.
      use = file.isGone
        ? await this.#useAt(`${tree.trees.pathOf(tree.record)}/${name}`)
        : await this.#useOf(file, tree);
      if (use !== undefined) break;
    }
    const before = tree.use;
    tree.use = use;
    if (use === undefined) tree.isUnwanted = false;
    if (tree.use === "open") {
      const nowMs = clock.monotonicMs();
      for (const [, id] of tree.record.files) {
        const file = cache.get(id);
        if (file !== undefined) file.lastAccessMs = nowMs;
      }
    }
    if (before !== tree.use) this.#notifyShown();
  }

  async #useOf(file: CachedFile, { state, use }: Tree): Promise<ShownModel["inUse"]> {
    if (await this.#isLinkedElsewhere(file)) return "linked";
    if (file.isOpen) return "open";
    await file.closeHandles().catch(() => {});
    // A verification pass has it open, which hides other programs but must not prevent its eviction.
    if (file.hasOpenHandles && state !== "offered") return use === "open" ? use : undefined;
    return this.#useAt(file.dataPath);
  }

  async #useAt(path: string): Promise<ShownModel["inUse"]> {
    const isOpen = await this.#deps.links.isOpen(path).catch(() => undefined);
    return isOpen === true ? "open" : undefined;
  }

  async #isLinkedElsewhere(file: CachedFile): Promise<boolean> {
    if (!file.hasDataFile) return false;
    const names = (await this.#deps.links.look(file.dataPath).catch(() => undefined))?.names ?? 1;
    const ours = [...(this.#byFile.get(file.id) ?? [])].reduce(
      (sum, { record }) => sum + record.files.filter(([, id]) => id === file.id).length,
      1,
    );
    return names > ours;
  }

  async #recover(directory: string): Promise<void> {
    const { cache, logger } = this.#deps;
    const trees = new ModelTrees(directory, this.#deps);
    try {
      const leased = this.leases.all.map((lease) => lease.directory);
      const recovered = (await trees.recover(cache, leased)).map((record) => {
        const held = record.files.flatMap(([, id]) => cache.get(id) ?? []);
        return this.#add(record, trees, new Map(held.map((file) => [file.id, file])), "recovered");
      });
      for (const { name, tree: target } of await trees.names()) {
        const tree = this.#trees.get(keyOf(target));
        if (tree !== undefined) this.#lead(name, tree);
        if (name !== target.name) this.#aliases.add(name);
      }
      this.#roots.set(directory, trees);
      for (const tree of recovered) await this.#holdBack(tree);
    } catch (error) {
      logger.warn("models cannot be shown as files from this cache directory", { directory, error });
      this.#problems.set(
        directory,
        `${directory}: models cannot be shown as files (${errnoOf(error) ?? String(error)})`,
      );
    }
  }

  /**
   * A tree of a previous run is not READY until it is verified, so a load of it verifies it first and shows why it waits.
   * Pinned files stay READY: they may be `workers://` replicas, which the masters would otherwise copy again.
   */
  async #holdBack(tree: Tree): Promise<void> {
    for (const file of tree.held.values()) if (!file.isPinned) file.distrust();
    await this.#checkUse(tree);
    await hideNames(tree);
  }

  #fail(root: Path, error: unknown): void {
    const reason = error instanceof Error ? error.message : String(error);
    if (!this.#problems.has(root)) this.#deps.logger.warn("a model cannot be shown as files", { path: root, error });
    this.#problems.set(root, `${root}: not shown as files: ${reason}`);
  }

  #notifyShown(): void {
    const { clock } = this.#deps;
    this.#shown = undefined;
    // Each notification lists all models, so the interval between two grows with their number.
    const delayMs = Math.max(0, this.#notifiedMs + this.#trees.size / treesNotifiedPerMs - clock.monotonicMs());
    this.#notifyTimer ??= clock.timer(delayMs, () => {
      this.#notifyTimer = undefined;
      this.#notifiedMs = clock.monotonicMs();
      this.#onShown();
    });
  }
}

function openLeases({
  cache,
  disk,
  clock,
  logger,
}: Pick<ModelFilesDependencies, "cache" | "disk" | "clock" | "logger">) {
  const directories = cache.directories.filter(({ state }) => state !== "failed").map(({ path }) => path);
  return LeaseStore.open(directories, { disk, clock, logger });
}
