/**
 * Lists models (base/models/model-roots.ts) and their state on each worker. READY means that the block map currently
 * shows every file of the model, or of a selection that it was loaded with, as complete on that worker. The set of
 * models is cached until the namespace changes, and briefly beyond that. A request for one repository scans only that.
 */

import { defined } from "../../base/defined.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { WorkerId } from "../../base/ids.ts";
import { appendTo, getOrCreate } from "../../base/maps.ts";
import { type IsSeries, modelOf, modelRoots, repositoryOf } from "../../base/models/model-roots.ts";
import type { ModelStatus, SelectionStatus } from "../../base/models/model-status.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import { isWithin, joinPath, type Path, relativePath, rootPath } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { Leadership } from "../leader/leadership.ts";
import { type BlockMap, coverageBytes } from "../workers/block-map.ts";
import type { RegisteredWorker, WorkerRegistry } from "../workers/worker-registry.ts";
import { commitOf } from "./commits.ts";
import { type Subset, sizeOf, subsetOf } from "./subsets.ts";
import type { TreeFiles } from "./tree-files.ts";

export type ModelLimits = {
  /** Maximum inodes per scan. Models beyond it are not listed. */
  readonly visitedMax: number;
  readonly modelsMax: number;
  readonly rememberedMs: number;
};

/** A scan is cached for this many times its duration, so small trees are always current. */
const cacheTimeFactor = 10;

/** From this many models on, views get a scan of up to `staleMs` ago while the next one runs. */
const manyModels = 1000;
const staleMs = 60_000;

export const modelLimits: ModelLimits = { visitedMax: 500_000, modelsMax: 10_000, rememberedMs: 1000 };

type Model = {
  readonly path: Path;
  readonly commit: string;
  readonly files: readonly FileDescriptor[];
  /** The distinct proper subsets that loads and policies have selected. */
  readonly subsets: readonly (Subset & { readonly id: string })[];
  /** Set if `files` is itself such a subset, because a request asked for a selection. */
  readonly subset?: string | undefined;
};

type Filter = {
  /** Only models that are READY on this worker, and only its entry. */
  readonly readyOn?: WorkerId | undefined;
  /** Normalized. The status then refers to the selected files. */
  readonly selection?: FileSelection | undefined;
};

type Found = {
  readonly version: number;
  readonly selectionsTag: string;
  readonly atMs: number;
  /** Duration of the scan. */
  readonly costMs: number;
  readonly models: readonly Model[];
  readonly byPath: ReadonlyMap<Path, Model>;
};

type Place = ModelStatus["places"][number];

class TooMany extends Error {}

export type ModelsDependencies = {
  readonly leadership: Leadership;
  readonly files: TreeFiles;
  readonly blockMap: BlockMap;
  readonly registry: WorkerRegistry;
  readonly clock: Clock;
  /** Namespace path of the Hub's repositories. Default: `hubRootDefault`. */
  readonly hubRoot?: Path | undefined;
  readonly isSeries: IsSeries;
  /** The selections that apply to each model. `isForMany` reads all of them at once. */
  readonly selections: (isForMany: boolean) => (model: Path) => readonly FileSelection[];
  /** Changes when a load adds a selection. */
  readonly selectionsTag: () => string;
  readonly limits?: Partial<ModelLimits>;
};

export class Models {
  readonly #deps: ModelsDependencies;
  readonly #limits: ModelLimits;
  #found: Found | undefined;
  #finding: Promise<Found> | undefined;

  constructor(dependencies: ModelsDependencies) {
    this.#deps = dependencies;
    this.#limits = { ...modelLimits, ...dependencies.limits };
  }

  /** Models at or below `path`, sorted by path. Throws `not-found` if a selection picks no weights of any of them. */
  async list(path: Path, limit: number, { readyOn, selection }: Filter = {}): Promise<ModelStatus[]> {
    const { models } = await this.#around(path);
    const within = narrowed(
      models.filter((model) => isWithin(model.path, path)),
      selection,
    );
    if (readyOn === undefined) return within.slice(0, limit).map((model) => this.#statusOf(model));
    const worker = this.#deps.registry.serving().find(({ id }) => id === readyOn);
    if (worker === undefined) return [];
    return within
      .filter((model) => [model, ...model.subsets].some(({ files }) => this.#hasAll(readyOn, files)))
      .slice(0, limit)
      .map((model) => {
        const complete = model.files.filter((file) => this.#isComplete(readyOn, file));
        return statusAt(model, [this.#placeOf(model, worker, { bytes: sizeOf(complete), complete: complete.length })]);
      });
  }

  /** The model directories among these files. */
  rootsOf(files: readonly FileDescriptor[]): ReadonlySet<Path> {
    const { hubRoot, isSeries } = this.#deps;
    return modelRoots(
      files.map(({ path }) => path),
      hubRoot,
      isSeries,
    );
  }

  /** All known models, with their files. */
  async all(): Promise<readonly Model[]> {
    return (await this.#all()).models;
  }

  /** The known model that contains a directory, if any. */
  async holding(directory: Path): Promise<{ readonly path: Path; readonly commit: string } | undefined> {
    return modelAbove((await this.#all()).byPath, directory);
  }

  /** For views that refresh themselves: they neither wait for every scan of a large namespace, nor keep one running. */
  async recent(): Promise<{ readonly models: readonly Model[]; holding(directory: Path): Model | undefined }> {
    let found = this.#found;
    const ageMs = this.#deps.clock.monotonicMs() - (found?.atMs ?? 0);
    if (found === undefined || found.models.length < manyModels || ageMs > staleMs) found = await this.#all();
    else if (ageMs > found.costMs * cacheTimeFactor) this.#all().catch(() => {});
    const { models, byPath } = found;
    return { models, holding: (directory) => modelAbove(byPath, directory) };
  }

  /** Status of a given commit, which may have been overwritten since. */
  statusOf(version: Pick<Model, "path" | "commit" | "files">, selection?: FileSelection): ModelStatus {
    const model = withSubsets(version, this.#deps.selections(false)(version.path));
    return this.#statusOf(narrowed([model], selection)[0] ?? model);
  }

  #hasAll(worker: WorkerId, files: readonly FileDescriptor[]): boolean {
    return files.every((file) => this.#isComplete(worker, file));
  }

  #isComplete(worker: WorkerId, { inodeId, contentVersion }: FileDescriptor): boolean {
    return this.#deps.blockMap.isComplete(worker, inodeId, contentVersion);
  }

  /** At least the models within `path`. Those of a repository are current, however many other models there are. */
  async #around(path: Path): Promise<Found> {
    const repository = repositoryOf(joinPath(path, "file"), this.#deps.hubRoot);
    return repository === undefined || this.#isPartOfModel(repository) ? this.#all() : this.#find(repository);
  }

  /** Weights in a directory above a repository make it a part of that model. The last scan of all knows them. */
  #isPartOfModel(repository: Path): boolean {
    const above = this.#found && modelAbove(this.#found.byPath, repository);
    return above !== undefined && above.path !== repository;
  }

  async #all(): Promise<Found> {
    const found = this.#found;
    if (found?.selectionsTag === this.#deps.selectionsTag()) {
      if (found.version === this.#deps.leadership.namespace.version) return found;
      const rememberedMs = Math.min(this.#limits.rememberedMs, found.costMs * cacheTimeFactor);
      if (this.#deps.clock.monotonicMs() - found.atMs < rememberedMs) return found;
    }
    this.#finding ??= this.#find(rootPath)
      .then((all) => (this.#found = all))
      .finally(() => {
        this.#finding = undefined;
      });
    return this.#finding;
  }

  async #find(path: Path): Promise<Found> {
    const { clock, leadership } = this.#deps;
    const atMs = clock.monotonicMs();
    const { version } = leadership.namespace;
    const files: FileDescriptor[] = [];
    let visited = 0;
    try {
      await this.#deps.files.forEach(
        path,
        (status) => {
          if (++visited > this.#limits.visitedMax) throw new TooMany();
          const file = this.#deps.files.describe(status);
          if (file === undefined) return;
          files.push(file);
        },
        undefined,
      );
    } catch (error) {
      if (!(error instanceof TooMany) && !isHeadpondError(error, "not-found", "not-a-directory")) throw error;
    }
    const selectionsTag = this.#deps.selectionsTag();
    const selectionsOf = this.#deps.selections(path === rootPath);
    const models = groupByModel(files, {
      max: this.#limits.modelsMax,
      roots: this.rootsOf(files),
      leadership,
    }).map((model) => withSubsets(model, selectionsOf(model.path)));
    return {
      version,
      selectionsTag,
      atMs,
      costMs: clock.monotonicMs() - atMs,
      models,
      byPath: new Map(models.map((model) => [model.path, model])),
    };
  }

  #statusOf(model: Model): ModelStatus {
    const held = new Map<WorkerId, { bytes: number; complete: number }>();
    for (const { inodeId, contentVersion, sizeBytes, blockSizeBytes } of model.files) {
      this.#deps.blockMap.forEachHolder(inodeId, contentVersion, (id, coverage) => {
        const part = held.get(id) ?? { bytes: 0, complete: 0 };
        part.bytes += coverageBytes(coverage, sizeBytes, blockSizeBytes);
        if (coverage.complete) part.complete++;
        held.set(id, part);
      });
    }
    const places = this.#deps.registry
      .serving()
      .map((worker) => this.#placeOf(model, worker, held.get(worker.id) ?? { bytes: 0, complete: 0 }));
    places.sort((a, b) => (a.worker < b.worker ? -1 : 1));
    return statusAt(model, places);
  }

  #placeOf(
    { path, commit, files, subsets, subset }: Model,
    { id, address, shown, leases: all = [] }: Pick<RegisteredWorker, "id" | "address" | "shown" | "leases">,
    { bytes, complete }: { readonly bytes: number; readonly complete: number },
  ): Place {
    const state = complete === files.length ? "READY" : bytes > 0 || complete > 0 ? "FILLING" : "ABSENT";
    // This runs for every pair of model and worker, and most have nothing else to report.
    if (subsets.length === 0 && all.length === 0 && shownAt(shown, path).length === 0) {
      return { worker: id, place: address.place, state, bytes };
    }
    const exportOf = (wanted: string | undefined): Pick<Place, "directory" | "inUse"> => {
      // For a Hub repository the worker reports the Hub's own commit, which is part of the path.
      const there = shownAt(shown, path).find(
        (model) => model.subset === wanted && (model.commit === commit || path.endsWith(model.commit)),
      );
      if (there === undefined) return {};
      return { directory: there.directory, ...defined({ inUse: there.inUse }) };
    };
    const selections = subsets
      .filter((each) => complete >= each.files.length && this.#hasAll(id, each.files))
      .map(
        (each): SelectionStatus => ({
          selection: each.selection,
          subset: each.id,
          files: each.files.length,
          bytes: sizeOf(each.files),
          ...exportOf(each.id),
        }),
      );
    const leases = all.filter((lease) => lease.path === path);
    return {
      worker: id,
      place: address.place,
      state: selections.length > 0 ? "READY" : state,
      bytes,
      ...exportOf(subset),
      ...(leases.length === 0 ? {} : { leases }),
      ...(selections.length === 0 ? {} : { selections }),
    };
  }
}

function modelAbove(byPath: ReadonlyMap<Path, Model>, directory: Path): Model | undefined {
  for (let path = directory; path.length > 1; path = path.slice(0, Math.max(1, path.lastIndexOf("/"))) as Path) {
    const model = byPath.get(path);
    if (model !== undefined) return model;
  }
  return undefined;
}

function statusAt({ path, commit, files }: Model, places: Place[]): ModelStatus {
  return { path, version: commit, bytes: sizeOf(files), files: files.length, places };
}

function withSubsets(model: Omit<Model, "subsets">, selections: readonly FileSelection[]): Model {
  const subsets = new Map<string, Model["subsets"][number]>();
  for (const selection of selections) {
    const subset = subsetOf(model, selection);
    if (subset instanceof HeadpondError || subset.id === undefined || subsets.has(subset.id)) continue;
    subsets.set(subset.id, { ...subset, id: subset.id });
  }
  return { ...model, subsets: [...subsets.values()] };
}

/** Reduces each model to its selected files, and omits those without selected weights. Throws if none remains. */
function narrowed(models: readonly Model[], selection: FileSelection | undefined): readonly Model[] {
  if (selection === undefined) return models;
  let problem: HeadpondError | undefined;
  const found = models.flatMap((model) => {
    const subset = subsetOf(model, selection);
    if (!(subset instanceof HeadpondError)) return { ...model, files: subset.files, subset: subset.id, subsets: [] };
    problem ??= subset;
    return [];
  });
  if (found.length === 0 && problem !== undefined) throw problem;
  return found;
}

type Shown = NonNullable<RegisteredWorker["shown"]>;

/** Index of each worker's exported models, because thousands of models are looked up in each list. */
const shownByPath = new WeakMap<Shown, ReadonlyMap<Path, Shown>>();

function shownAt(shown: Shown | undefined, path: Path): Shown {
  if (shown === undefined) return [];
  const byPath = getOrCreate(shownByPath, shown, () => Map.groupBy(shown, (model) => model.path as Path));
  return byPath.get(path) ?? [];
}

type Grouping = {
  readonly max: number;
  readonly roots: ReadonlySet<Path>;
  readonly leadership: Leadership;
};

function groupByModel(
  files: readonly FileDescriptor[],
  { max, roots, leadership }: Grouping,
): Omit<Model, "subsets">[] {
  const groups = new Map<Path, FileDescriptor[]>();
  for (const file of files) {
    const root = modelOf(file.path, roots);
    if (root === undefined) continue;
    appendTo(groups, root, file);
  }
  return [...groups]
    .sort(([a], [b]) => (a < b ? -1 : 1))
    .slice(0, max)
    .map(([path, group]) => ({
      path,
      commit: commitOf(
        path,
        group.map((file) => ({ path: relativePath(file.path, path), file })),
        leadership,
      ).commit,
      files: group,
    }));
}
