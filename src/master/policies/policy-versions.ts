/**
 * Finds the models that policies and aliases cover, with their versions: side-by-side ones, and overwritten ones whose
 * commits are still stored. Of a long series, only the versions of visited-versions.ts are read, or listed in the store.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { MountId } from "../../base/ids.ts";
import type { Alias, ModelVersion } from "../../base/models/aliases.ts";
import { refPath } from "../../base/models/hub-layout.ts";
import { isHubMount } from "../../base/models/hub-uri.ts";
import { isModelWeights } from "../../base/models/model-files.ts";
import {
  hubRootDefault,
  isNumberedDirectory,
  isVersionPath,
  repositoryOf,
  seriesOf,
} from "../../base/models/model-roots.ts";
import { homeOwner } from "../../base/models/policies.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import { isSameOrChanged, isSameVersion, versionBefore } from "../../base/models/version-identity.ts";
import { isStrayName, isTemporaryName, isVersionName } from "../../base/models/version-names.ts";
import {
  baseName,
  isWithin,
  joinPath,
  type Path,
  parentPath,
  pathNames,
  relativePath,
  rootPath,
} from "../../base/path.ts";
import { PathIndex } from "../../base/path-index.ts";
import { isTagsDirectory, showsTags } from "../../base/repository-mounts.ts";
import { type Clock } from "../../io/clock.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import { isUnusableVersion } from "../../under-store/under-store.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { CachedModels } from "../models/cached-models.ts";
import { isInWholeHub, keepsCommits } from "../models/commits.ts";
import { committedFiles } from "../models/committed-files.ts";
import type { DirectoryIndex, Listing } from "../models/directory-index.ts";
import { type EarlierCommits } from "../models/earlier-commits.ts";
import { type ModelFinder, shortSeriesMax } from "../models/model-finder.ts";
import { defaultSelection, subsetOf } from "../models/subsets.ts";
import type { TreeFiles } from "../models/tree-files.ts";
import type { Model } from "../models/unit-scan.ts";
import { neededByRollout, withoutNext } from "../rollout/state.ts";
import { arrangeVersions, compareVersions } from "../rollout/version-order.ts";
import { type Governing, isInStore, type ModelVersions, type Rule, type Version } from "../rollout/versions.ts";
import { refusesChanges } from "../state/mount-options.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { PollOptions } from "../sync/store-polling.ts";
import type { Unlisted } from "../sync/unlisted-directories.ts";
import { type KnownWorkers } from "../workers/known-workers.ts";
import { type WorkerRegistry } from "../workers/worker-registry.ts";
import type { AliasStore } from "./alias-store.ts";
import type { HomeMirror } from "./home-mirror.ts";
import type { RevisionTrees } from "./revision-trees.ts";
import type { Rules } from "./rule-index.ts";
import { type PublishedVersion, readyMsFor, type VersionStore } from "./version-store.ts";
import { neededByAlias, visitedVersions } from "./visited-versions.ts";

/** Returns the reason why an unpublished version is incomplete. */
type Waits = (model: Model, rule: Rule | undefined) => string | undefined;
/** A series of which only some versions were visited. */
export type LongSeries = { readonly series: Path; readonly listing: Listing; readonly visited: ReadonlySet<string> };
export type Scope = {
  readonly rules: Rules;
  readonly waits: Waits;
  /** Only the models at or below this path, or the one that contains it. */
  readonly within?: Path | undefined;
  readonly onLongSeries?: ((series: LongSeries) => void) | undefined;
  readonly signal: AbortSignal;
};
/** What the aliases say of one model: their targets (`leading`), rollback targets and past switches (`left`), by path. */
type Context = {
  readonly leading: ReadonlyMap<Path, readonly ModelVersion[]>;
  /** Also what sites serve, and what an abort returns to. */
  readonly served: ReadonlyMap<Path, readonly ModelVersion[]>;
  readonly rollbacks: ReadonlyMap<Path, readonly ModelVersion[]>;
  readonly left: ReadonlyMap<Path, readonly (ModelVersion & { readonly timeMs: number })[]>;
};
type Seen = {
  readonly series: Path;
  /** The versions as the governing policy sees them, and then as each policy with an owner does. */
  readonly views: readonly { readonly found: Governing | undefined; readonly versions: readonly Version[] }[];
};

/** The number of commits stored per directory, minus the current one. */
const overwrittenMax = 7;
/** How long an alias waits for absent workers that may have the only copy of its version. */
const awayMsMax = 300_000;
const lostMax = 10_000;

export type PolicyVersionsDependencies = {
  readonly files: Pick<TreeFiles, "follow" | "maxAgeMs" | "ensureListed" | "unlistedNear">;
  readonly finder: ModelFinder;
  readonly directories: DirectoryIndex;
  readonly cached: CachedModels;
  readonly leadership: Pick<Leadership, "mountById" | "mountOf" | "mounts" | "namespace">;
  readonly namespace: Pick<Namespace, "find" | "syncedMs">;
  readonly mirror: Pick<HomeMirror, "covers" | "model" | "modelsNear">;
  readonly trees: RevisionTrees;
  readonly versions: VersionStore;
  readonly aliases: Pick<AliasStore, "get" | "of" | "near" | "above" | "names">;
  readonly earlier: EarlierCommits;
  readonly known: Pick<KnownWorkers, "missing">;
  readonly registry: Pick<WorkerRegistry, "all">;
  readonly clock: Clock;
  readonly slices: Pick<TimeSlices, "forEach">;
  readonly hubRoot?: Path | undefined;
};

export class PolicyVersions {
  readonly #deps: PolicyVersionsDependencies;
  readonly #hubRoot: Path;
  /** Since when no worker has had an earlier commit. */
  readonly #lostMs = new BoundedMap<string, number>({ entriesMax: lostMax });

  constructor(dependencies: PolicyVersionsDependencies) {
    this.#deps = dependencies;
    this.#hubRoot = dependencies.hubRoot ?? hubRootDefault;
  }

  /** The outermost directories that can contain a match. In a multi-repository mount, only named repositories count. */
  #basesOf(rules: readonly Rule[], aliases: readonly Alias[] = []): Path[] {
    const named = [
      ...rules.flatMap(({ patterns }) => patterns.map(({ base }) => base)),
      ...aliases.flatMap(({ target, next }) => [target.path, ...(next === undefined ? [] : [next.path])]),
    ].map((path) => repositoryOf(path, this.#hubRoot) ?? path);
    const all = new Set(named.flatMap((path) => (path === "/" ? this.#mounted() : [path])));
    const isCovered = (path: Path | undefined): boolean =>
      path !== undefined && (all.has(path) || isCovered(parentPath(path)));
    return [...all].filter((path) => !isCovered(parentPath(path)));
  }

  /** The directories to poll. A Hub repository lists only `main`, so other commits that rules name are polled too. */
  rootsOf(rules: readonly Rule[]): Path[] {
    const commits = rules
      .flatMap(({ patterns }) => patterns.map(({ base }) => base))
      .filter((base) => baseName(parentPath(base) ?? base) === "snapshots");
    return [...new Set([...this.#basesOf(rules), ...commits])];
  }

  /**
   * The directory with all versions of the model at a path, or the path itself if it lies above all models. `alsoBelow`:
   * other directories than those of policies and aliases in which models count.
   */
  async directoryOf(path: Path, rules: Rules, alsoBelow: readonly Path[] = []): Promise<Path> {
    const { finder, directories, aliases } = this.#deps;
    const targets = aliases.above(path).flatMap(({ target, next }) => [target.path, next?.path ?? []].flat());
    const [base] = [rules.bases.outermost(path) ?? [], targets, alsoBelow]
      .flat()
      .filter((each) => isWithin(path, each))
      .sort((a, b) => a.length - b.length);
    const model = repositoryOf(path, this.#hubRoot) ?? (base && (await finder.unitBetween(base, path)));
    if (model === undefined) return path;
    const series = seriesOf(model, this.#hubRoot);
    const parent = parentPath(series) ?? rootPath;
    const mayBeStray = isStrayName(baseName(series)) && !this.#isAboveRepositories(parent);
    return mayBeStray && (await directories.of(parent)).versionCount > 0 ? parent : series;
  }

  /**
   * The subdirectories of one that lies above all models. Undefined if it may be a model itself. `isWide`: so many of them
   * have policies or names of their own that their names do not make it a series.
   */
  async partsOf(directory: Path, isWide: boolean): Promise<Path[] | undefined> {
    const { finder, directories, leadership } = this.#deps;
    const mount = leadership.mountOf(directory);
    if (mount?.path === directory && (isHubMount(mount) || showsTags(mount)) && (mount.repositoryDepth ?? 0) === 0)
      return undefined;
    const listing = await directories.of(directory);
    if (listing.versionCount > 0 && !isWide && !this.#isAboveRepositories(directory)) return undefined;
    if ((await finder.unitBetween(directory, directory)) !== undefined) return undefined;
    return [...[...listing.versions.values()].flat(), ...listing.others].map((name) => joinPath(directory, name));
  }

  /** No such directory is a series of versions. */
  #isAboveRepositories(directory: Path): boolean {
    return directory === rootPath || directory === this.#hubRoot || parentPath(directory) === this.#hubRoot;
  }

  /** See `IsSeries`. */
  isSeries(directory: Path): boolean | undefined {
    const { versions, aliases, leadership } = this.#deps;
    const isInside = ({ path }: ModelVersion): boolean =>
      parentPath(path) === directory && isVersionPath(path, this.#hubRoot);
    if (versions.of(directory).some(isInside)) return true;
    const targets = aliases.of(directory).map(({ target }) => target);
    if (targets.some(isInside)) return true;
    const hasSeveral = ({ path, commit = "" }: ModelVersion): boolean => {
      const files =
        path === directory && leadership.namespace.find(path) ? committedFiles(leadership.namespace, path, commit) : [];
      return new Set(files.flatMap((file) => (isModelWeights(file.path) ? [parentPath(file.path)] : []))).size > 1;
    };
    return targets.some(hasSeveral) ? false : undefined;
  }

  /** Refreshes a root from its stores, to at most `maxAgeMs`. */
  async poll(root: Path, { maxAgeMs, onPolled = () => {} }: PollOptions, scope: Scope): Promise<void> {
    const { files, directories } = this.#deps;
    const subdirectories = async (directory: Path): Promise<string[] | undefined> => {
      const listing = await directories.of(directory);
      if (listing.versionCount <= shortSeriesMax && !this.#hasTags(directory)) return undefined;
      const list = (path: Path) =>
        files.ensureListed(path, scope.signal).catch((error: unknown) => {
          if (!isUnusableVersion(error)) throw error;
        });
      return [...(await this.#visited(directory, listing, scope, list)), ...listing.others];
    };
    await files.follow(root, scope.signal, { maxAgeMs, onPolled, subdirectories });
  }

  /** The outermost directories near a path in which policies cannot find new versions. A site learns of those from home. */
  unpolled(path: Path, rules: Rules): Unlisted[] {
    const { files, mirror } = this.#deps;
    const mayHaveVersions = (directory: Path): boolean =>
      rules.above(directory).some(({ patterns }) => patterns.some((pattern) => pattern.mayMatchBelow(directory)));
    const found = new PathIndex<Unlisted>();
    for (const each of files.unlistedNear(path))
      if (mayHaveVersions(each.directory) && !mirror.covers(each.directory)) found.add(each.directory, each);
    return found.within(rootPath).filter(({ directory }) => found.outermost(directory) === directory);
  }

  /** The lines of one version that policies do not visit. Lists it in its store, if that was never done. */
  async unvisited(path: Path, { rules, waits, signal }: Scope): Promise<ModelVersions[]> {
    const { files, finder } = this.#deps;
    const series = parentPath(path) ?? rootPath;
    const name = baseName(path);
    if (!rules.above(path).some(({ patterns }) => patterns.some((pattern) => pattern.matches(path)))) return [];
    await files.ensureListed(path, signal);
    const model = await finder.version(series, name, signal);
    const views = model === undefined ? [] : this.#seenIn(this.#contextOf(series), model, { rules, waits }).views;
    return views.flatMap(({ found, versions }) => (found === undefined ? [] : { series, governing: found, versions }));
  }

  async lines(scope: Scope): Promise<ModelVersions[]> {
    const { rules, signal } = scope;
    const contexts = new Map<Path, Context>();
    const lines = new Map<string, { readonly line: ModelVersions; readonly versions: Version[] }>();
    const models = await this.#models(scope);
    const versioned = new Set(models.flatMap(({ path }) => (isVersionName(baseName(path)) ? [parentPath(path)] : [])));
    const visit = (model: Model): void => {
      const isStray = this.#isStray(model, versioned, rules);
      const own = seriesOf(model.path, this.#hubRoot);
      const context = contexts.getOrInsertComputed(own, () => this.#contextOf(own));
      const { series, views } = isStray ? this.#stray(context, model, rules) : this.#seenIn(context, model, scope);
      for (const { found, versions: all } of views) {
        if (found === undefined && !all.some((version) => version.isAliased)) continue;
        const key = `${found?.rule.policy.name ?? ""} ${series}`;
        const known = lines.get(key);
        if (known !== undefined) {
          known.versions.push(...all);
          continue;
        }
        const versions = [...all];
        lines.set(key, { line: { series, governing: found, versions }, versions });
      }
    };
    await this.#deps.slices.forEach(models, visit, signal);
    const arranged: ModelVersions[] = [];
    await this.#deps.slices.forEach(lines.values(), ({ line }) => void arranged.push(this.#arranged(line)), signal);
    return arranged;
  }

  #arranged(line: ModelVersions): ModelVersions {
    const { series, governing: found } = line;
    const versions = found === undefined ? line.versions : this.#followingMain(line, found);
    if (found === undefined) return { ...line, versions: versions.toSorted(compareVersions) };
    if (versions.length === 1 && versions[0]?.publishedMs !== undefined) return { ...line, versions };
    const { aliases } = this.#deps;
    const { alias, marker } = found.rule.policy;
    const leading = alias === undefined ? aliases.of(series)[0] : aliases.get(`${series}@${alias}` as Path);
    const required = this.#deps.versions.requiredOf(series);
    return { ...line, versions: arrangeVersions(versions, { aliased: leading?.target.path, marker, required }) };
  }

  /**
   * In a mount of the whole Hub, a policy follows `main`. Any client can make a tag or a pull request appear beside it,
   * and another owner can have it published. It must not be rolled out unless the policy names the commit.
   */
  #followingMain({ series, versions }: ModelVersions, { rule }: Governing): readonly Version[] {
    const { leadership, namespace } = this.#deps;
    const file = versions[0]?.files[0];
    const uri = file && leadership.mountById(file.mountId as MountId)?.uri;
    // Home has already chosen for its policies.
    if (rule.policy.owner === homeOwner || !isInWholeHub(uri ?? "", file)) return versions;
    const main = namespace.find(refPath(series, "main") as Path)?.etag;
    return versions.map((version): Version => {
      if (version.commit === main) return { ...version, isMain: true };
      if (version.readyMs !== undefined || rule.patterns.some(({ base }) => base === version.path)) return version;
      return { ...version, ignored: "off-main", waits: "the policy follows main, which is another commit" };
    });
  }

  /**
   * Whether weights lie among the versions of a model without being one. Outside the Hub root, a directory with any
   * other name may be a model of its own, and so is one that a policy names.
   */
  #isStray({ path, files }: Model, versioned: ReadonlySet<Path | undefined>, rules: Rules): boolean {
    if (files[0]?.path === path) return true;
    const name = baseName(path);
    const parent = parentPath(path);
    if (isNumberedDirectory(path, this.#hubRoot)) return versioned.has(parent);
    if (seriesOf(path, this.#hubRoot) !== path || parent === undefined) return false;
    if (repositoryOf(path, this.#hubRoot) === parent) return true;
    if (isWithin(path, this.#hubRoot) && relativePath(path, this.#hubRoot).split("/").length <= 2) return false;
    if (!isTemporaryName(name) && !(isStrayName(name) && versioned.has(parent))) return false;
    return !rules.above(path).some(({ patterns }) => patterns.some(({ base }) => base === path));
  }

  #stray({ leading }: Context, { path, commit, files }: Model, rules: Rules): Seen {
    const series = parentPath(path) ?? path;
    const waits =
      files[0]?.path === path
        ? "policies ignore weights that are not in a version directory: move the model into one, such as v2"
        : `policies ignore it, because ${baseName(path)} is not a version name such as v2, step-400 or 2026-12-22`;
    const shared = { series, path, commit, files, isCurrent: true, isAliased: leading.has(path) };
    const versions = [{ ...shared, ignored: "stray", waits } as const];
    const applying = [rules.governing(path), ...rules.owned(path).map((rule) => ({ rule, rivals: [] }))];
    return { series, views: applying.map((found) => ({ found, versions })) };
  }

  #contextOf(series: Path): Context {
    const aliases = this.#deps.aliases.near(series);
    const leading = aliases.flatMap(({ target, next }) => (next === undefined ? [target] : [target, next]));
    const left = aliases.flatMap(({ history }) =>
      history.flatMap(({ from, timeMs }) => (from === undefined ? [] : { ...from, timeMs })),
    );
    const byPath = ({ path }: ModelVersion): Path => path;
    const rollbacks = Map.groupBy(
      aliases.flatMap((alias) => versionBefore(alias) ?? []),
      byPath,
    );
    const states = aliases.flatMap(({ path }) => this.#deps.aliases.names.find(path) ?? []);
    const served = [...leading, ...states.flatMap((state) => neededByRollout(withoutNext(state)))];
    return {
      served: Map.groupBy(served, byPath),
      rollbacks,
      leading: Map.groupBy(leading, byPath),
      left: Map.groupBy(left, byPath),
    };
  }

  #seenIn(context: Context, model: Model, { rules, waits }: Pick<Scope, "rules" | "waits">): Seen {
    const series = seriesOf(model.path, this.#hubRoot);
    const entries = this.#deps.versions.of(series);
    const found = rules.governing(model.path);
    // A version is published once for all policies, so the governing policy's marker applies to the owners too.
    const versions = this.#versionsOf(model, series, entries, context, () => waits(model, found?.rule));
    const views = [
      { found, versions: versions.map((version) => withSelection(version, found?.rule.policy.selection)) },
      ...rules.owned(model.path).map((rule) => ({
        found: { rule, rivals: [] },
        versions: versions.map((version) => forOwner(version, rule, this.#entryOf(version))),
      })),
    ];
    return { series, views };
  }

  #versionsOf(
    { path, commit, files }: Model,
    series: Path,
    all: readonly PublishedVersion[],
    { leading, served, rollbacks, left }: Context,
    waits: () => string | undefined,
  ): Version[] {
    const { trees, earlier } = this.#deps;
    const isSame = (other: ModelVersion, version: ModelVersion): boolean => isSameVersion(other, version, series);
    const known = (version: ModelVersion): Pick<Version, "isAliased" | "isRollback" | "leftMs"> => {
      const times = (left.get(path) ?? []).filter((from) => isSame(from, version)).map(({ timeMs }) => timeMs);
      return {
        isAliased: leading.get(path)?.some((target) => isSame(target, version)) === true,
        isRollback: rollbacks.get(path)?.some((target) => isSameOrChanged(target, version, series)) === true,
        ...(times.length === 0 ? {} : { leftMs: Math.max(...times) }),
      };
    };
    const entries = all.filter((entry) => entry.path === path);
    const contents = earlier.contentsIn({ path, files });
    const entry = this.#entryOf({ series, path, commit, contents });
    const kept = [...(served.get(path) ?? []), ...(rollbacks.get(path) ?? [])];
    const changed = (path === series ? [] : this.#overwritten(series, { path, commit, contents }, kept))
      .map((old) => ({
        ...old,
        ...known(old),
        isAliased: served.get(path)?.some((each) => isSame(each, old)) === true,
      }))
      .filter((old) => old.isAliased || isInStore(old));
    const kind = path === series && keepsCommits(path, this.#deps.leadership) ? { isImmutable: true } : {};
    const now: Version = {
      series,
      path,
      commit,
      contents,
      files,
      isCurrent: true,
      publishedMs: entry?.publishedMs,
      readyMs: entry?.readyMs,
      waits: entry === undefined ? waits() : undefined,
      ...kind,
      ...known({ path, commit, contents }),
      ...(changed.length > 0 && { isRollback: false }),
    };
    // Contents that no worker has any more are as usable as those that have replaced them.
    if (path !== series) return [...changed.map((old) => (isInStore(old) ? old : { ...old, waits: now.waits })), now];
    const noted = new Map<string, { readonly publishedMs?: number; readonly readyMs?: number }>();
    // An alias may point to a commit that no policy has seen.
    const needed = [...(leading.get(path) ?? []), ...(rollbacks.get(path) ?? [])].flatMap(({ commit }) => commit ?? []);
    for (const old of needed) noted.set(old, {});
    for (const each of entries) noted.set(each.commit, each);
    noted.delete(commit);
    const before = Array.from(noted, ([old, times]) => ({ ...times, path, commit: old })).filter(
      (old, i) => i >= noted.size - overwrittenMax || needed.includes(old.commit),
    );
    const stored = before.flatMap((old): Version[] => {
      try {
        const { publishedMs, readyMs } = old;
        const shared = { series, path, commit: old.commit, isCurrent: false, publishedMs, readyMs, ...kind };
        const version = { ...shared, files: trees.filesOf(path, old.commit), ...known(old) };
        return [{ ...version, contents: earlier.contentsIn(version) }];
      } catch (error) {
        // The commit is no longer stored.
        if (!isHeadpondError(error, "not-found")) throw error;
        return [];
      }
    });
    return [...stored, now];
  }

  /** The earlier contents of a version directory that names stay on or may return to. */
  #overwritten(series: Path, present: ModelVersion, served: readonly ModelVersion[]): Version[] {
    const { earlier, leadership } = this.#deps;
    const { path } = present;
    const others = served.filter((each) => !isSameVersion(each, present, series));
    return [...new Set(others.flatMap((each) => earlier.overwritten(each) ?? []))].flatMap((commit) => {
      const all = committedFiles(leadership.namespace, path, commit);
      if (all.length === 0) return [];
      const { files, isLoadable } = earlier.remainsOf(path, all);
      const key = `${commit} ${path}`;
      if (isLoadable) this.#lostMs.delete(key);
      const version = { series, path, commit, contents: earlier.contentsIn({ path, files: all }) };
      const { publishedMs = 0, readyMs } = this.#entryOf(version) ?? {};
      return {
        ...version,
        files,
        publishedMs,
        readyMs,
        isCurrent: false,
        isImmutable: isLoadable || this.#mayReturn(key),
        isAliased: false,
      };
    });
  }

  /** A worker that restarts comes back with its cache, so its absence does not show that a commit is lost. */
  #mayReturn(key: string): boolean {
    const { known, registry, clock } = this.#deps;
    const sinceMs = this.#lostMs.get(key) ?? clock.monotonicMs();
    this.#lostMs.set(key, sinceMs);
    const isAway = known.missing().length > 0 || [...registry.all()].some(({ state }) => state !== "live");
    return isAway && clock.monotonicMs() - sinceMs < awayMsMax;
  }

  /** Under `changes=refuse`, housekeeping is checked like any change. */
  #entryOf(version: Pick<Version, "series" | "path" | "commit" | "contents">): PublishedVersion | undefined {
    const { versions, leadership } = this.#deps;
    const entry = versions.of(version.series).find((each) => versions.isEntryOf(each, version));
    if (entry === undefined || entry.commit === version.commit) return entry;
    return refusesChanges(leadership.mountOf(version.path)?.options ?? {}) ? undefined : entry;
  }

  /** `list` reads a version that was never listed from its store. Without it, the search ends at such a version. */
  #visited(
    series: Path,
    listing: Listing,
    scope: Scope,
    list?: (path: Path) => Promise<unknown>,
  ): Promise<Set<string>> {
    const { finder, namespace, versions, aliases, mirror } = this.#deps;
    const { rules, signal } = scope;
    const context = this.#contextOf(series);
    const isLast = async (name: string, rule: Rule): Promise<boolean> => {
      const path = joinPath(series, name);
      if (list !== undefined) await list(path);
      const status = namespace.find(path);
      if (status?.childCount === 0 && namespace.syncedMs(status.inodeId) === 0 && this.#isPolled(path))
        return list === undefined;
      const model = await finder.version(series, name, signal);
      if (model === undefined || seriesOf(path, this.#hubRoot) !== series) return false;
      const { views } = this.#seenIn(context, model, scope);
      const view = views.find(({ found }) => found?.rule === rule) ?? views[0];
      return view?.versions.at(-1)?.waits === undefined;
    };
    // Also those of running rollouts, here and at a site's home, and those that sites stay on.
    const rolledOut = [
      ...aliases.names.index.near(series).flatMap(neededByRollout),
      ...mirror.modelsNear(series).flatMap(({ policies, good = [] }) => [...policies, ...good]),
    ];
    const named = [
      aliases.near(series).flatMap(neededByAlias),
      rolledOut.map(({ path }) => path),
      scope.within ?? [],
    ].flat();
    return visitedVersions({
      series,
      listing,
      rules: rules.near(series),
      published: versions.of(series),
      named,
      isLast,
      hasSpares: list === undefined || !this.#hasTags(series),
    });
  }

  /** Listing a tag can cost a download of all its layers. */
  #hasTags(directory: Path): boolean {
    const mount = this.#deps.leadership.mountOf(directory);
    return isTagsDirectory(directory, mount) || this.#deps.mirror.model(directory)?.hasTags === true;
  }

  #isPolled(path: Path): boolean {
    return this.#deps.files.maxAgeMs(path) < Number.POSITIVE_INFINITY;
  }

  async #models(scope: Scope): Promise<Model[]> {
    const { finder, cached, aliases } = this.#deps;
    const { rules, within = rootPath, signal, onLongSeries } = scope;
    // The versions of a model are decided together.
    const asked = await this.directoryOf(within, rules);
    const bases = this.#basesOf(rules.near(asked), aliases.near(asked)).flatMap((base) => {
      if (isWithin(base, asked)) return base;
      return isWithin(asked, base) ? asked : [];
    });
    const choose = async (series: Path, listing: Listing): Promise<Set<string>> => {
      const names = await this.#visited(series, listing, scope);
      if (rules.near(series).some((rule) => mayFree(rule, series))) {
        const depth = pathNames(series).length;
        for (const directory of (await cached.within(series)).directories) {
          if (directory !== series) names.add(pathNames(directory)[depth] as string);
        }
      }
      onLongSeries?.({ series, listing, visited: names });
      return names;
    };
    const models: (readonly Model[])[] = [];
    for (const base of bases) models.push(await finder.select(base, choose, signal));
    return models.flat();
  }

  #mounted(): Path[] {
    return this.#deps.leadership
      .mounts()
      .filter(({ repositoryDepth = 0 }) => repositoryDepth === 0)
      .map(({ path }) => path);
  }
}

function forOwner(version: Version, { policy }: Rule, entry: PublishedVersion | undefined): Version {
  const readyMs = readyMsFor(entry, policy.name);
  return withSelection({ ...version, ownedPolicy: policy.name, readyMs }, policy.selection);
}

/** A version without the selected weights waits, like one whose upload is incomplete. */
function withSelection(version: Version, given: FileSelection | undefined): Version {
  const selection = given ?? defaultSelection(version);
  if (selection === undefined) return version;
  const subset = subsetOf(version, selection);
  if (!(subset instanceof HeadpondError)) return { ...version, selection, selected: subset.files };
  return { ...version, waits: version.waits ?? subset.message.slice(`${version.path}: `.length) };
}

/** Whether a policy may free old versions of the series from the caches. */
function mayFree({ policy: { freeAfterMs, ttlMs, makeRoom }, patterns }: Rule, series: Path): boolean {
  const frees = freeAfterMs !== undefined || ttlMs !== undefined || makeRoom === true;
  return frees && patterns.some((pattern) => pattern.mayMatchBelow(series));
}
