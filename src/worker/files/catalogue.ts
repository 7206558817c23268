/** Asks the masters which versions are READY here and what names, Hub refs and aliases mean, and turns that into events. */

import { ignoring } from "../../base/errors.ts";
import { commitPath, type ModelVersion, splitAlias } from "../../base/models/aliases.ts";
import type { AliasNews, ModelCatalogue, NamedVersion, ReadyModel } from "../../base/models/catalogue.ts";
import { linkOfRef, snapshotOf } from "../../base/models/hub-layout.ts";
import { repositoryOf } from "../../base/models/model-roots.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import { Mutex } from "../../base/mutex.ts";
import { isWithin, joinPath, type Path, relativePath, rootPath } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { Tree } from "./core/state.ts";
import type { Asked, FileLists } from "./file-lists.ts";
import { isIntact, namedFiles } from "./findings.ts";
import { keyOf, type TreeName } from "./model-tree.ts";
import type { Reconciler } from "./reconciler.ts";
import { TreeNames } from "./tree-names.ts";

export type CatalogueLimits = {
  /** Debounce time for cache changes, capped by `settleMsMax`. */
  readonly settleMs: number;
  readonly settleMsMax: number;
  /** Interval between checks for open files. */
  readonly checkMs: number;
  /** Interval at which the masters are polled when nothing has changed here. */
  readonly followMs: number;
  /** With more trees, a change of one model does not make the worker ask for all. */
  readonly fewTrees: number;
};

type Dependencies = {
  readonly cache: BlockCache;
  readonly reconciler: Reconciler;
  readonly lists: FileLists;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly hubRoot: Path;
  readonly limits: CatalogueLimits;
  readonly masters: ModelCatalogue;
  /** Resolves when the masters know the cache's contents, from which they decide what is READY. */
  readonly reported: () => Promise<void>;
  /** Called after each pass, and so at least every `checkMs`. */
  readonly onPass: () => void;
};

type Listed = ReadyModel & Asked;

/** `byPath`: the first tree of each model. */
type Exported = { readonly ready: Set<Tree>; readonly byPath: Map<Path, Tree> };
type Change = { readonly atMs: number; readonly repositories: Set<Path> };

/** Repositories that are asked for one by one. For more, one comparison of all is cheaper. */
const changedMax = 32;
const treesPerChanged = 20;
/**
 * A comparison of all models waits 1 ms per tree. Unless a change is wide, it is only a safety net, and waits longer for
 * each tree beyond `limits.fewTrees`.
 */
const restPerTreeMs = 60;
const confirmWaitMs = 2000;

export class Catalogue {
  readonly #deps: Dependencies;
  /** Per Hub repository: its last known refs, and the commits here and the masters' tag at that time. */
  readonly #refs = new Map<string, { readonly state: string; readonly refs: ReadonlyMap<string, string> }>();
  readonly #names: TreeNames;
  readonly #passes = new Mutex();
  /** Set while the masters have not been asked about a change. */
  #change: Change | undefined;
  /** Set until the comparison of all models that a wide change needs. */
  #isWide = false;
  #hasNewRejections = false;
  /** The repositories into which an alias of another model led at the last comparison of all. */
  #sharedTargets: ReadonlySet<Path | undefined> = new Set();
  #aliasesTag: string | undefined;
  #passedMs = -Infinity;
  #followedMs = -Infinity;
  #followDueMs = 0;
  #next: { readonly atMs: number; readonly timer: Timer } | undefined;
  #isClosed = false;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    this.#names = new TreeNames(dependencies.hubRoot);
    this.noteChange();
    this.#schedule(0);
  }

  /** `file`: the path of one that has become complete, or has left the cache. */
  noteChange(file?: Path): void {
    const { clock, hubRoot, limits } = this.#deps;
    const repositories = this.#change?.repositories ?? new Set();
    const repository = file && repositoryOf(file, hubRoot);
    if (repository === undefined || repositories.size > this.#changedMax) this.#isWide = true;
    else repositories.add(repository);
    this.#change = { atMs: clock.monotonicMs(), repositories };
    this.#schedule(limits.settleMs);
  }

  noteAliases({ tag, since, models }: AliasNews): void {
    if (tag === this.#aliasesTag) return;
    if (models === undefined || since !== this.#aliasesTag) this.noteChange();
    else for (const model of models.filter((each) => each !== rootPath)) this.noteChange(joinPath(model, "file"));
    this.#hasNewRejections ||= models?.includes(rootPath) === true;
    this.#aliasesTag = tag;
  }

  /** The tree of a version, if the masters have ever said that this path has it. */
  known(path: Path, version: string, subset: string | undefined): Tree | undefined {
    const { commit = version } = this.#names.of(path);
    const { current } = this.#deps.reconciler.state;
    return this.#names
      .allowed(path)
      .map((each) => current.get(keyOf({ name: each, commit, ...(subset && { subset }) })))
      .find((tree) => tree?.roots.includes(path) === true && this.#names.mayUse(tree, path));
  }

  /** Compares a tree with the masters' list of its files, if that may have changed and they answer soon. */
  async confirm(tree: Tree, path: Path, version = tree.record.commit): Promise<void> {
    const { clock, lists } = this.#deps;
    if (lists.isConfirmed(tree)) return;
    const [{ generation }, { record }] = [lists, tree];
    using timeout = timeoutSignal(clock, confirmWaitMs);
    const comparing = this.#filesOf(path, version, undefined, true).then((files) =>
      lists.compare(record, files, { generation }),
    );
    await untilAborted(comparing, timeout.signal).catch(() => {});
  }

  readonly reported = (): Promise<void> => this.#deps.reported();

  /** Exports a model at once if it is READY here: its present version, or else the given one. */
  async exportForStart(path: Path, version?: string): Promise<void> {
    await this.#deps.reported();
    const present = (await this.#ready(path)).find((model) => model.path === path);
    if (present !== undefined && present.version === (version ?? present.version))
      await this.#exportPresent(present, true);
    else if (version !== undefined) await this.#exportCommit(commitPath(path, version), true);
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    this.#next?.timer.clear();
    await this.#passes.drained();
  }

  #schedule(delayMs: number): void {
    const { clock, limits, logger, onPass } = this.#deps;
    const atMs = clock.monotonicMs() + delayMs;
    if (this.#isClosed || atMs >= (this.#next?.atMs ?? Infinity)) return;
    this.#next?.timer.clear();
    const timer = clock.timer(delayMs, () => {
      this.#next = undefined;
      const nowMs = clock.monotonicMs();
      // A load completes file after file.
      if (nowMs - (this.#change?.atMs ?? -Infinity) < limits.settleMs && nowMs - this.#passedMs < limits.settleMsMax)
        return this.#schedule(limits.settleMs);
      this.#passedMs = nowMs;
      void this.#passes.run(async () => {
        await this.#pass().catch((error: unknown) => {
          // Existing exports are complete and stay, even without a master.
          logger.debug("could not get the READY models from the masters", { error });
          this.#followDueMs = clock.monotonicMs();
        });
        onPass();
        const dueInMs = this.#followDueMs - clock.monotonicMs();
        this.#schedule(dueInMs > 0 ? Math.min(dueInMs, limits.checkMs) : limits.checkMs);
      });
    });
    this.#next = { atMs, timer };
  }

  async #pass(): Promise<void> {
    const { clock, limits, reconciler, reported } = this.#deps;
    const changed = this.#change?.repositories;
    if (changed === undefined && clock.monotonicMs() < this.#followDueMs) return;
    this.#change = undefined;
    // The masters' view of models may lag, so poll twice after a change.
    this.#followDueMs = clock.monotonicMs() + Math.min(limits.followMs, changed ? 2 * limits.settleMsMax : Infinity);
    await reported();
    if (this.#isClosed) return;
    const isFew = (changed?.size ?? 0) <= this.#changedMax;
    try {
      if (this.#hasNewRejections) {
        this.#hasNewRejections = false;
        const rejected = await this.#deps.masters.rejected?.();
        if (rejected === undefined) this.#isWide = true;
        else await this.#listRejected(rejected);
      }
      for (const repository of (isFew && changed) || []) await this.#followOne(repository);
    } catch (error) {
      this.#isWide = true;
      throw error;
    }
    const { size } = reconciler.state.trees;
    const dueMs = this.#followedMs + size + (this.#isWide ? 0 : restPerTreeMs * Math.max(0, size - limits.fewTrees));
    if (isFew && clock.monotonicMs() < dueMs) {
      this.#followDueMs = dueMs;
      return this.#schedule(dueMs - clock.monotonicMs());
    }
    this.#isWide = false;
    await this.#follow().catch((error: unknown) => {
      this.#isWide = true;
      throw error;
    });
    this.#followedMs = clock.monotonicMs();
  }

  get #changedMax(): number {
    return Math.max(changedMax, this.#deps.reconciler.state.trees.size / treesPerChanged);
  }

  /** Leaves the refs of the Hub, and an alias that leads to another model, to a comparison of all. */
  async #followOne(repository: Path): Promise<void> {
    const { masters, reconciler, hubRoot } = this.#deps;
    const { ready, byPath } = await this.#exportListed(await this.#ready(repository));
    if (reconciler.state.trees.size <= this.#deps.limits.fewTrees) return;
    const named = snapshotOf(repository) === undefined ? await masters.aliasesOf?.(repository) : undefined;
    const isOwn = ({ name, path }: NamedVersion): boolean =>
      isWithin(splitAlias(name).series, repository) && isWithin(path, repository) && snapshotOf(path) === undefined;
    if (named?.every(isOwn) !== true || this.#sharedTargets.has(repository)) {
      this.#isWide = true;
      return;
    }
    const aliases = new Map<string, Tree>();
    await this.#followAliases(named, { ready, byPath, aliases });
    reconciler.note({ kind: "aliased", prefix: `${relativePath(repository, hubRoot)}@`, aliases });
  }

  async #follow(): Promise<void> {
    const { masters, reconciler, hubRoot } = this.#deps;
    const { ready, byPath } = await this.#exportListed(await this.#list());
    const aliases = await this.#followRefs(byPath);
    const named = await masters.aliases((rejected) => this.#listRejected(rejected));
    const repositoryAt = (path: Path) => repositoryOf(joinPath(path, "file"), hubRoot);
    const foreign = named.filter(({ name, path }) => repositoryAt(path) !== repositoryAt(splitAlias(name).series));
    this.#sharedTargets = new Set(foreign.map(({ path }) => repositoryAt(path)));
    await this.#followAliases(named, { ready, byPath, aliases });
    reconciler.note({ kind: "followed", ready, aliases });
  }

  #listRejected(versions: readonly ModelVersion[]): Promise<void> {
    const lines = versions.map(({ path, commit }) => (commit === undefined ? `${path}\n` : `${path} ${commit}\n`));
    return this.#deps.reconciler.listRejected(lines.join(""));
  }

  async #exportListed(models: readonly Listed[]): Promise<Exported> {
    const [ready, byPath] = [new Set<Tree>(), new Map<Path, Tree>()];
    for (const model of models) {
      const trees = await this.#exportPresent(model);
      for (const tree of trees) ready.add(tree);
      if (trees[0] !== undefined) byPath.set(model.path, trees[0]);
    }
    return { ready, byPath };
  }

  /** Adds the targets of these aliases to `ready`, and their links to `aliases`. */
  async #followAliases(
    named: readonly NamedVersion[],
    { ready, byPath, aliases }: Exported & { readonly aliases: Map<string, Tree> },
  ): Promise<void> {
    const { hubRoot } = this.#deps;
    for (const { name: alias, path, commit } of named.filter((each) => this.#isExported(each.path))) {
      const model = this.#names.of(path);
      const { series, name: ref } = splitAlias(alias);
      const isOfHub = model.commit !== undefined && model.isLocal !== true && isWithin(path, series);
      const name = isOfHub ? `${model.name}@${ref}` : isWithin(alias, hubRoot) ? relativePath(alias, hubRoot) : "";
      const hasLink = name !== "" && name.split("/").length <= 2;
      if (!hasLink && model.isLocal !== true) continue;
      const trees = commit === undefined ? [byPath.get(path)] : await this.#exportAliased(alias, path, commit);
      for (const tree of trees) if (tree !== undefined) ready.add(tree);
      // An alias hides a tag of the same name.
      if (trees[0] === undefined) aliases.delete(name);
      else if (hasLink) aliases.set(name, trees[0]);
    }
  }

  /** Points the name of each Hub repository at its `main`, and returns the targets of the other refs. */
  async #followRefs(byPath: ReadonlyMap<Path, Tree>): Promise<Map<string, Tree>> {
    const { masters, reconciler } = this.#deps;
    const tagged = new Map<string, Tree>();
    const named = [...byPath].filter(([path]) => this.#names.of(path).isLocal !== true);
    const byName = Map.groupBy(named, ([path]) => this.#names.of(path).name);
    for (const name of this.#refs.keys()) if (!byName.has(name)) this.#refs.delete(name);
    for (const [name, models] of byName) {
      const path = models[0]?.[0];
      // A namespace directory takes precedence over the Hub repository of the same name.
      if (path === undefined || models.some(([each]) => this.#names.of(each).commit === undefined)) continue;
      const own = models.filter(([, { record }]) => record.name === name);
      const trees = new Map(own.map(([, tree]) => [tree.record.commit, tree]));
      const state = `${this.#aliasesTag} ${[...trees.keys()].sort().join()}`;
      const known = this.#refs.get(name);
      // With several commits here, `main` may move between them although no client asks the Hub.
      const main = known?.state === state && trees.size === 1 ? undefined : await masters.main(path);
      const refs = new Map(known?.state === state ? known.refs : await masters.refs?.(path));
      if (main !== undefined) refs.set("main", main);
      this.#refs.set(name, { state, refs });
      for (const [ref, commit] of refs) {
        const tree = trees.get(commit);
        // A literal `%2F` or `@` would be read back as another ref.
        if (tree === undefined || /%2F|@/.test(ref)) continue;
        if (ref === "main") reconciler.note({ kind: "named", tree, name });
        else tagged.set(linkOfRef(name, ref), tree);
      }
    }
    return tagged;
  }

  /** The trees of a commit that its directory may no longer have: the whole one first, then its selections. */
  async #exportAliased(alias: Path, root: Path, commit: string): Promise<Tree[]> {
    const { cache, lists, reconciler } = this.#deps;
    const whole = await this.#export(
      { name: this.#names.of(root).name, commit },
      { path: root, version: commit, generation: lists.generation },
      false,
    );
    const isSelection = (tree: Tree): boolean =>
      tree !== whole && tree.record.commit === commit && isIntact(cache, tree);
    const selected = [...(reconciler.state.byRoot.get(root) ?? [])].filter(isSelection);
    if (whole !== undefined) return [whole, ...selected];
    return selected.length > 0 ? selected : this.#exportCommit(alias, false);
  }

  /** For an alias or a `commitPath`. The model's own name is left alone. */
  async #exportCommit(path: Path, isForStart: boolean): Promise<Tree[]> {
    const [model] = await this.#ready(path);
    return model === undefined ? [] : this.#exportAll(model, isForStart);
  }

  async #exportPresent(model: Listed, isForStart = false): Promise<Tree[]> {
    if (!isForStart && !this.#isExported(model.path)) return [];
    const { name, commit, isLocal } = this.#names.of(model.path);
    const trees = await this.#exportAll(model, isForStart);
    // Only passes set names. They run one at a time, so an old answer never overrides a newer one.
    if (isForStart) this.noteChange(`${model.path}/file` as Path);
    else if (trees[0] && commit === undefined && !isLocal)
      this.#deps.reconciler.note({ kind: "named", tree: trees[0], name });
    return trees;
  }

  /** Names lead to the first tree: the whole model, if that is complete. */
  async #exportAll(model: Listed, isForStart: boolean): Promise<Tree[]> {
    const { cache, reconciler } = this.#deps;
    const { path: root, isPartial = false, selections = [] } = model;
    const { name, commit = model.version } = this.#names.of(root);
    const trees: Tree[] = [];
    for (const part of isPartial ? selections : [undefined, ...selections]) {
      const wanted = { name, commit, ...(part && { subset: part.subset }) };
      const tree = await this.#export(wanted, model, isForStart, part?.selection);
      if (tree === undefined) continue;
      // A version can become READY without asking for its shared files, as when it is published through this worker.
      cache.holds.complete(namedFiles(cache, root, tree.record));
      reconciler.note({ kind: "ready", tree, root, isFirst: trees.length === 0 });
      trees.push(tree);
    }
    return trees;
  }

  /** Under a local name if another team has the directory. A trusted model takes that over, unless it is in use. */
  async #export(name: TreeName, model: Listed, isForStart: boolean, selection?: FileSelection) {
    const { reconciler } = this.#deps;
    const { path } = model;
    const isTaken = (tree: Tree): boolean => !this.#names.mayUse(tree, path);
    const wrong = [...(reconciler.state.byRoot.get(path) ?? [])].filter((tree) => this.#names.isWrong(tree, path));
    const rivals = this.#names.isTrusted(path) ? reconciler.treesOf(name).filter(isTaken) : [];
    for (const tree of new Set([...wrong, ...rivals])) await reconciler.remove(tree, "evict");
    const isFree = (): boolean => !reconciler.treesOf(name).some(isTaken);
    const tree = isFree() ? await this.#exportAs(name, model, isForStart, selection) : undefined;
    if (isFree() && (tree === undefined || !isTaken(tree))) return tree;
    return this.#exportAs({ ...name, name: this.#names.localOf(path) }, model, isForStart, selection);
  }

  async #exportAs(name: TreeName, model: Listed, isForStart: boolean, selection?: FileSelection) {
    const { path, version } = model;
    const { cache, lists, reconciler } = this.#deps;
    const current = reconciler.state.current.get(keyOf(name));
    const known = current !== undefined && isIntact(cache, current) ? current : undefined;
    // Two mounts may have one commit under different ids, which would replace each other in every pass.
    const isOfOtherPath = !isForStart && known?.record.root !== path;
    if (known !== undefined && (isOfOtherPath || lists.isConfirmed(known, model))) return known;
    const files = await this.#filesOf(path, version, selection, isForStart);
    const record = { format: 1, ...name, root: path, files, ...(name.subset && selection && { selection }) } as const;
    lists.compare(record, files, model);
    const plan = () => reconciler.plan(record, isForStart, (tree) => this.#names.mayUse(tree, path));
    if (known === undefined) return plan();
    lists.compare(known.record, files, model);
    // Its names stay until the new files can take them over.
    const isReplaceable = files.every(([, id]) => cache.get(id)?.isComplete === true);
    return lists.isOutdated(known) && isReplaceable ? plan() : known;
  }

  #filesOf(path: Path, version: string, selection: FileSelection | undefined, isForStart: boolean) {
    return this.#deps.masters.files(path, version, selection, isForStart).catch((error: unknown) => {
      // It may just have changed. Do not delay the other models.
      this.#deps.logger.debug("the files of a model are not known", { path, error });
      return [];
    });
  }

  async #ready(path: Path): Promise<readonly Listed[]> {
    return (await this.#list(path).catch(ignoring("not-found"))) ?? [];
  }

  async #list(path?: Path): Promise<readonly Listed[]> {
    const { generation } = this.#deps.lists;
    return this.#names.note(await this.#deps.masters.ready(path)).map((model) => ({ generation, ...model }));
  }

  /** A model without a name is exported only once a start has asked for it: most are checkpoints that no engine reads. */
  #isExported(path: Path): boolean {
    return this.#deps.reconciler.state.byRoot.has(path) || this.#names.of(path).isLocal !== true;
  }
}
