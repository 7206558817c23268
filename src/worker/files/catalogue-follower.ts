/** Follows the masters' catalogue: exports the READY models, and points names, Hub refs and aliases at their trees. */

import { BoundedMap } from "../../base/bounded-map.ts";
import { ignoring } from "../../base/errors.ts";
import { commitPath, type ModelVersion, splitAlias } from "../../base/models/aliases.ts";
import type { ModelCatalogue, ReadyModel } from "../../base/models/catalogue.ts";
import { linkOfRef } from "../../base/models/hub-layout.ts";
import { localName, repositoryName } from "../../base/models/model-roots.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import { isWithin, type Path, relativePath } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { Logger } from "../../io/logger.ts";
import { makeDurable, type Tree } from "./export-checks.ts";
import type { ExportedTrees } from "./exported-trees.ts";
import { keyOf, type TreeName, type TreeRecord } from "./model-tree.ts";

export type CatalogueFollowerDependencies = {
  readonly catalogue: ModelCatalogue;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly hubRoot: Path;
  /** The masters' tag for the current state of all aliases. */
  readonly aliasesTag: () => string | undefined;
  /** A tree has become the export of a further path. */
  readonly onChange: () => void;
};

/** `isLocal`: the model has no name of its own, and so gets no link. */
type ExportName = { readonly name: string; readonly commit?: string; readonly isLocal?: boolean };

const requestedMax = 10_000;
/** An earlier commit stays exported this long after a request for it. Its lease then takes over. */
const commitRequestMs = 60_000;

export class CatalogueFollower {
  /** Per Hub repository: its last known refs, and the commits here and the masters' tag at that time. */
  readonly #refs = new Map<string, { readonly state: string; readonly refs: ReadonlyMap<string, string> }>();
  /** Models without a name are exported only on request: most are checkpoints that no engine here will read. */
  readonly #requested = new BoundedMap<Path, ExportName>({ entriesMax: requestedMax });
  /** The times of the requests for single commits, by `commitPath`. */
  readonly #commits = new BoundedMap<Path, number>({ entriesMax: requestedMax });
  /** When all models were last compared with the masters'. */
  followedMs = Number.NEGATIVE_INFINITY;
  readonly #deps: CatalogueFollowerDependencies;
  readonly #exports: ExportedTrees;

  constructor(dependencies: CatalogueFollowerDependencies, exports: ExportedTrees) {
    this.#deps = dependencies;
    this.#exports = exports;
    for (const { record } of exports.all.values()) this.request(record.root);
  }

  /** Exports this model from now on, even if it has no name, and `commit` for a while. Returns whether that may be a change. */
  request(path: Path, commit?: string): boolean {
    if (commit !== undefined) this.#commits.set(commitPath(path, commit), this.#deps.clock.monotonicMs());
    if (this.#nameOf(path) !== undefined) return commit !== undefined;
    // The digest is shorter than a commit, so that recovery does not take its directory for a tree.
    const name = `${localName(path, this.#deps.hubRoot)}/${digestHex("sha256", path).slice(0, 32)}`;
    this.#requested.set(path, { name, isLocal: true });
    return true;
  }

  #nameOf(path: Path): ExportName | undefined {
    const known = repositoryName(path, this.#deps.hubRoot);
    return known === undefined || `/${known.name}`.includes("/.") ? this.#requested.touch(path) : known;
  }

  /** Hub refs and aliases follow with the next comparison of all models. */
  async exportRepositories(repositories: readonly Path[]): Promise<void> {
    for (const repository of repositories) {
      for (const model of await this.#deps.catalogue.ready(repository)) await this.#exportReady(model);
    }
    await this.#exportRequestedCommits();
  }

  async #exportRequestedCommits(): Promise<Tree[]> {
    const trees: Tree[] = [];
    for (const [path, sinceMs] of [...this.#commits]) {
      if (this.#deps.clock.monotonicMs() - sinceMs > commitRequestMs) this.#commits.delete(path);
      else trees.push(...(await this.#exportCommit(path)));
    }
    return trees;
  }

  /** The trees of an alias or a `commitPath`, if it is READY here. The model's own name is left alone. */
  async #exportCommit(path: Path): Promise<Tree[]> {
    const [model] = (await this.#deps.catalogue.ready(path).catch(ignoring("not-found"))) ?? [];
    const known = model && this.#nameOf(model.path);
    return model && known ? this.#exportAll({ name: known.name, commit: model.version }, model) : [];
  }

  /** Compares all READY models, refs and aliases with the trees and names, and marks the trees that were replaced. */
  async follow(): Promise<void> {
    const { clock, catalogue } = this.#deps;
    const current = new Set(await this.#exportRequestedCommits());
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
        else await this.#point(tree, name);
      }
    }
    for (const name of this.#refs.keys()) if (!fromHub.has(name)) this.#refs.delete(name);
    for (const tree of await this.#followAliases(catalogue, byPath, tagged)) current.add(tree);
    for (const tree of this.#exports.all.values()) {
      if (current.has(tree)) tree.replacedMs = undefined;
      else tree.replacedMs ??= clock.monotonicMs();
    }
    this.followedMs = clock.monotonicMs();
  }

  /** Also points a directory's name at it. Undefined if it is not to be exported, or cannot be. */
  async #exportReady(model: ReadyModel) {
    const known = this.#nameOf(model.path);
    if (known === undefined) return undefined;
    const { name, commit = model.version } = known;
    const trees = await this.#exportAll({ name, commit }, model);
    const [tree] = trees;
    if (tree === undefined) return undefined;
    const isSnapshot = known.commit !== undefined;
    const hasLink = !isSnapshot && known.isLocal !== true;
    if (hasLink) await this.#point(tree, name);
    return { name, isSnapshot, tree, trees };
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
      this.#deps.onChange();
    }
    const [first] = trees;
    // A whole tree that is still here, e.g. for a lease, keeps the link.
    if (first?.record.subset !== undefined && !this.#exports.all.has(keyOf({ name, commit }))) {
      const { drive, record } = first;
      await drive.queue.runBriefly(async () => {
        if (!this.#exports.all.has(keyOf(record)) || first.state !== "offered") return;
        try {
          if (await makeDurable(first)) await drive.trees.linkSnapshot(record);
        } catch (error) {
          this.#exports.fail(drive, root, error);
        }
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
    const state = `${this.#deps.aliasesTag()} ${commits.sort().join()}`;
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
      [...this.#exports.all.values()].filter(({ record }) => record.subset !== undefined),
      ({ record: { name, commit } }) => keyOf({ name, commit }),
    );
    for (const { name: alias, path, commit } of await catalogue.aliases((rejected) => this.#noteRejected(rejected))) {
      const model = this.#nameOf(path);
      if (model === undefined) continue;
      const { series, name: ref } = splitAlias(alias);
      const isOfHub = model.commit !== undefined && isWithin(path, series);
      const name = isOfHub ? `${model.name}@${ref}` : isWithin(alias, hubRoot) ? relativePath(alias, hubRoot) : "";
      const hasLink = name !== "" && name.split("/").length <= 2;
      if (!hasLink && model.isLocal !== true) continue;
      let tree = byPath.get(path);
      if (commit !== undefined) {
        const wanted = { name: model.name, commit };
        const selected = (subsets.get(keyOf(wanted)) ?? []).filter((each) => this.#exports.isIntact(each));
        kept.push(...selected);
        tree = (await this.#known(wanted)) ?? (await this.#show({ ...wanted, root: path }, commit)) ?? selected[0];
        if (tree === undefined) [tree] = await this.#exportCommit(alias);
      }
      if (tree === undefined) led.delete(name);
      else if (hasLink) led.set(name, tree);
      else kept.push(tree);
    }
    for (const name of [...this.#exports.aliases]) {
      if (led.has(name)) continue;
      const queue = this.#exports.names.get(name)?.drive.queue;
      if (queue === undefined) this.#exports.aliases.delete(name);
      else await queue.runBriefly(() => this.#exports.removeLink(name));
    }
    for (const [name, tree] of led) {
      this.#exports.aliases.add(name);
      await this.#point(tree, name);
    }
    return [...led.values(), ...kept];
  }

  async #point(tree: Tree, name: string): Promise<void> {
    if (this.#exports.names.get(name) !== tree)
      await tree.drive.queue.runBriefly(() => this.#exports.point(tree, name));
  }

  /** For the CSI driver and the mirrors of engines, which resolve names by themselves while no master leads. */
  async #noteRejected(versions: readonly ModelVersion[]): Promise<void> {
    const text = versions
      .map(({ path, commit }) => (commit === undefined ? `${path}\n` : `${path} ${commit}\n`))
      .join("");
    for (const { trees, queue } of [...this.#exports.drives.values()]) {
      if (trees.listsRejected(text)) continue;
      await queue
        .runBriefly(() => trees.listRejected(text))
        .catch((error: unknown) => this.#deps.logger.warn("could not list the rejected versions", { error }));
    }
  }

  /** Undefined if there is no such tree, or its files were dropped from the cache and fetched again. */
  async #known(name: TreeName): Promise<Tree | undefined> {
    const tree = this.#exports.all.get(keyOf(name));
    if (tree === undefined || this.#exports.isIntact(tree)) return tree;
    return (await tree.drive.queue.runBriefly(() => this.#exports.remove(tree))) === true ? undefined : tree;
  }

  /** Undefined if the model is incomplete or cannot be exported; the latter is reported as a problem. */
  async #show(
    model: Omit<TreeRecord, "format" | "files">,
    version: string,
    selection?: FileSelection,
  ): Promise<Tree | undefined> {
    const files = await this.#deps.catalogue.files(model.root, version, selection).catch((error: unknown) => {
      // It may just have changed. Do not delay the other models.
      this.#deps.logger.debug("the files of a model are not known", { path: model.root, error });
      return undefined;
    });
    if (files === undefined || files.length === 0) return undefined;
    const record = { format: 1, ...model, files } as const;
    const drive = this.#exports.driveFor(record);
    return drive?.queue.runBriefly(
      async () => this.#exports.all.get(keyOf(record)) ?? this.#exports.make(record, drive),
    );
  }
}
