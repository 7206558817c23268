/**
 * Finds the models that policies and aliases cover, with all their versions: side-by-side ones, and overwritten ones
 * whose commits are still stored. A tree is rescanned only after a change in it.
 */

import { isWeightsName } from "../../base/cluster.ts";
import { isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { type Alias, isSameVersion, type ModelVersion } from "../../base/models/aliases.ts";
import { belongsToModel } from "../../base/models/model-files.ts";
import { hubRootDefault, modelOf, modelRoots, repositoryOf, seriesOf } from "../../base/models/model-roots.ts";
import { compareVersionNames, isVersionName } from "../../base/models/version-names.ts";
import { baseName, isWithin, type Path, relativePath } from "../../base/path.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Leadership } from "../leader/leadership.ts";
import { commitOf } from "../models/revisions.ts";
import type { TreeFiles } from "../models/tree-files.ts";
import type { EventLog } from "../state/events.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { Line, Version } from "./decisions.ts";
import { type Governing, governing, type Rule } from "./policy-store.ts";
import type { RevisionTrees } from "./revision-trees.ts";
import type { PublishedVersion, VersionStore } from "./version-store.ts";

/** The current contents of one path. */
export type Model = { readonly path: Path; readonly commit: string; readonly files: readonly FileDescriptor[] };

/** `index` is the last command applied before the scan. */
type Scan = { readonly index: number; readonly models: readonly Model[] };
/** Parts are scanned separately, so a change in one model does not rescan the others. */
type Base = Scan & { readonly parts: ReadonlyMap<Path, Scan> };

/** Returns the reason why an unpublished version is incomplete. */
type Waits = (model: Model, series: Path, rule: Rule | undefined) => string | undefined;
/** The rules, with alias targets (`leading`) and past switches (`left`) indexed by path. */
type Context = {
  readonly rules: readonly Rule[];
  readonly aliases: readonly Alias[];
  readonly leading: ReadonlyMap<Path, readonly ModelVersion[]>;
  readonly left: ReadonlyMap<Path, readonly (ModelVersion & { readonly timeMs: number })[]>;
};
type Seen = {
  readonly context: Context;
  readonly entries: readonly PublishedVersion[];
  readonly series: Path;
  readonly found: Governing | undefined;
  readonly versions: readonly Version[];
};

/** The number of commits stored per directory, minus the current one. */
const overwrittenMax = 7;
const filesMax = 1_000_000;
const pageRows = 1000;

export type ModelLinesDependencies = {
  readonly files: Pick<TreeFiles, "forEach" | "describe">;
  readonly leadership: Pick<Leadership, "mountById" | "mounts">;
  readonly namespace: Pick<Namespace, "applied" | "find" | "children">;
  readonly events: Pick<EventLog, "isUnchanged">;
  readonly trees: RevisionTrees;
  readonly versions: VersionStore;
  readonly slices: Pick<TimeSlices, "forEach">;
  readonly hubRoot?: Path | undefined;
};

export class ModelLines {
  readonly #deps: ModelLinesDependencies;
  readonly #hubRoot: Path;
  #bases = new Map<Path, Base>();
  #context: Context | undefined;
  readonly #seen = new WeakMap<Model, Seen>();

  constructor(dependencies: ModelLinesDependencies) {
    this.#deps = dependencies;
    this.#hubRoot = dependencies.hubRoot ?? hubRootDefault;
  }

  /** The outermost directories that can contain a match. In a multi-repository mount, only named repositories count. */
  basesOf(rules: readonly Rule[], aliases: readonly Alias[] = []): Path[] {
    const named = [
      ...rules.flatMap(({ patterns }) => patterns.map(({ base }) => base)),
      ...aliases.flatMap(({ target, next }) => [target.path, ...(next === undefined ? [] : [next.path])]),
    ].map((path) => repositoryOf(path, this.#hubRoot) ?? path);
    const all = new Set(named.flatMap((path) => (path === "/" ? this.#mounted() : [path])));
    return [...all].filter((path) => ![...all].some((other) => other !== path && isWithin(path, other)));
  }

  async lines(rules: readonly Rule[], aliases: readonly Alias[], waits: Waits, signal: AbortSignal): Promise<Line[]> {
    const context = this.#contextOf(rules, aliases);
    const lines = new Map<string, { readonly line: Line; readonly versions: Version[] }>();
    const models = await this.#models(this.basesOf(rules, aliases), signal);
    const visit = (model: Model): void => {
      const { series, found, versions: all } = this.#seenIn(context, model, waits);
      if (found === undefined && !all.some((version) => version.isAliased)) return;
      const key = `${found?.rule.policy.name ?? ""} ${series}`;
      const known = lines.get(key);
      if (known !== undefined) {
        known.versions.push(...all);
        return;
      }
      const versions = [...all];
      lines.set(key, { line: { series, governing: found, versions }, versions });
    };
    await this.#deps.slices.forEach(models, visit, signal);
    for (const { versions } of lines.values()) if (versions.length > 1) versions.sort(compareVersions);
    return Array.from(lines.values(), ({ line }) => line);
  }

  /** Returns the same object while policies and aliases are unchanged. */
  #contextOf(rules: readonly Rule[], aliases: readonly Alias[]): Context {
    const last = this.#context;
    if (last !== undefined && isSameList(last.rules, rules) && isSameList(last.aliases, aliases)) return last;
    const leading = aliases.flatMap(({ target, next }) => (next === undefined ? [target] : [target, next]));
    const left = aliases.flatMap(({ history }) =>
      history.flatMap(({ from, timeMs }) => (from === undefined ? [] : { ...from, timeMs })),
    );
    const byPath = ({ path }: ModelVersion): Path => path;
    this.#context = { rules, aliases, leading: Map.groupBy(leading, byPath), left: Map.groupBy(left, byPath) };
    return this.#context;
  }

  /** Caches the result for published models without overwritten versions, because it does not depend on time. */
  #seenIn(context: Context, model: Model, waits: Waits): Seen {
    const last = this.#seen.get(model);
    const series = last?.series ?? seriesOf(model.path, this.#hubRoot);
    const entries = this.#deps.versions.of(series);
    if (last?.context === context && last.entries === entries) return last;
    const found = governing(model.path, context.rules);
    const versions = this.#versionsOf(model, series, entries, context, () => waits(model, series, found?.rule));
    const seen = { context, entries, series, found, versions };
    const [only, ...others] = versions;
    if (others.length === 0 && only?.publishedMs !== undefined) this.#seen.set(model, seen);
    return seen;
  }

  #versionsOf(
    { path, commit, files }: Model,
    series: Path,
    all: readonly PublishedVersion[],
    { leading, left }: Context,
    waits: () => string | undefined,
  ): Version[] {
    const { trees } = this.#deps;
    const isSame = (other: ModelVersion, version: ModelVersion): boolean => isSameVersion(other, version, series);
    const known = (version: ModelVersion): Pick<Version, "isAliased" | "leftMs"> => {
      const times = (left.get(path) ?? []).filter((from) => isSame(from, version)).map(({ timeMs }) => timeMs);
      return {
        isAliased: leading.get(path)?.some((target) => isSame(target, version)) === true,
        ...(times.length === 0 ? {} : { leftMs: Math.max(...times) }),
      };
    };
    const entries = all.filter((entry) => entry.path === path);
    const entry = entries.find((candidate) => candidate.commit === commit);
    const now: Version = {
      series,
      path,
      commit,
      files,
      isCurrent: true,
      publishedMs: entry?.publishedMs,
      readyMs: entry?.readyMs,
      waits: entry === undefined ? waits() : undefined,
      ...known({ path, commit }),
    };
    if (path !== series) return [now];
    const noted = new Map<string, { readonly publishedMs?: number; readonly readyMs?: number }>();
    // An alias may point to a commit that no policy has seen.
    for (const target of leading.get(path) ?? []) if (target.commit !== undefined) noted.set(target.commit, {});
    for (const each of entries) noted.set(each.commit, each);
    noted.delete(commit);
    const before = Array.from(noted, ([old, times]) => ({ ...times, path, commit: old })).slice(-overwrittenMax);
    const stored = before.flatMap((old): Version[] => {
      try {
        const { publishedMs, readyMs } = old;
        const shared = { series, path, commit: old.commit, isCurrent: false, publishedMs, readyMs };
        return [{ ...shared, files: trees.filesOf(path, old.commit), ...known(old) }];
      } catch (error) {
        // The commit is no longer stored.
        if (!isHeadpondError(error, "not-found")) throw error;
        return [];
      }
    });
    return [...stored, now];
  }

  async #models(bases: readonly Path[], signal: AbortSignal): Promise<Model[]> {
    const { events, namespace } = this.#deps;
    const scans = new Map<Path, Base>();
    for (const base of bases) {
      const known = this.#bases.get(base);
      const { index } = namespace.applied;
      if (known !== undefined && events.isUnchanged(base, known.index)) {
        scans.set(base, { ...known, index });
        continue;
      }
      const parts = new Map<Path, Scan>();
      for (const part of this.#partsOf(base)) {
        const last = known?.parts.get(part);
        const isSame = last !== undefined && events.isUnchanged(part, last.index);
        const now = namespace.applied.index;
        parts.set(part, { index: now, models: isSame ? last.models : await this.#scan(part, signal) });
      }
      scans.set(base, { index, parts, models: [...parts.values()].flatMap(({ models }) => models) });
    }
    this.#bases = scans;
    return [...scans.values()].flatMap(({ models }) => models);
  }

  /**
   * Splits a tree into directories that no model spans: repositories, or elsewhere the first level without weights
   * above it.
   */
  #partsOf(path: Path): Path[] {
    const { namespace } = this.#deps;
    const isAboveModels = isWithin(this.#hubRoot, path);
    const isOrganisation =
      !isAboveModels && isWithin(path, this.#hubRoot) && !relativePath(path, this.#hubRoot).includes("/");
    const isElsewhere = !isAboveModels && !isWithin(path, this.#hubRoot);
    if (!isAboveModels && !isOrganisation && !isElsewhere) return [path];
    if (namespace.find(path)?.kind !== "directory") return [];
    const directories: Path[] = [];
    for (const page of namespace.children(path, { limit: pageRows })) {
      for (const { kind, path: child } of page) {
        if (kind === "directory") directories.push(child);
        else if (isWeightsName(child)) return [path];
      }
    }
    return isAboveModels ? directories.flatMap((child) => this.#partsOf(child)) : directories;
  }

  async #scan(base: Path, signal: AbortSignal): Promise<Model[]> {
    const { files, leadership } = this.#deps;
    const found: FileDescriptor[] = [];
    try {
      await files.forEach(
        base,
        (status) => {
          const file = status.kind === "file" && found.length < filesMax ? files.describe(status) : undefined;
          if (file !== undefined && belongsToModel(file.path)) found.push(file);
        },
        signal,
      );
    } catch (error) {
      // Nothing has been published there yet.
      if (!isHeadpondError(error, "not-found", "not-a-directory")) throw error;
    }
    const roots = modelRoots(
      found.map(({ path }) => path),
      this.#hubRoot,
    );
    const groups = Map.groupBy(found, ({ path }) => modelOf(path, roots));
    return [...groups].flatMap(([path, group]) => {
      if (path === undefined) return [];
      const named = group.map((file) => ({ path: relativePath(file.path, path), file }));
      return [{ path, commit: commitOf(named, (id) => leadership.mountById(id)), files: group }];
    });
  }

  #mounted(): Path[] {
    return this.#deps.leadership
      .mounts()
      .filter(({ repositoryDepth = 0 }) => repositoryDepth === 0)
      .map(({ path }) => path);
  }
}

/** Newest last: by name for version names, otherwise by publication time. */
export function compareVersions(a: Version, b: Version): number {
  if (a.path === b.path)
    return Number(a.isCurrent) - Number(b.isCurrent) || (a.publishedMs ?? 0) - (b.publishedMs ?? 0);
  const [left, right] = [baseName(a.path), baseName(b.path)];
  if (isVersionName(left) && isVersionName(right)) return compareVersionNames(left, right);
  return timeOf(a) - timeOf(b);
}

function isSameList<T>(one: readonly T[], other: readonly T[]): boolean {
  return one.length === other.length && one.every((item, i) => item === other[i]);
}

function timeOf({ publishedMs, files }: Version): number {
  return publishedMs ?? files.reduce((latest, { modifiedMs }) => Math.max(latest, modifiedMs), 0);
}
