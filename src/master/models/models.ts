/**
 * Lists models (base/models/model-roots.ts) and their state on each worker. READY means that the block map currently
 * shows every file of the model, or of a selection that it was loaded with, as complete on that worker.
 * model-finder.ts finds the models, at a cost that depends only on those that a request is about.
 */

import { compareText } from "../../base/compare.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { MountId, WorkerId } from "../../base/ids.ts";
import { verificationOf } from "../../base/models/export-problems.ts";
import { protectsFiles } from "../../base/models/leases.ts";
import { type IsSeries, marksModel, modelRoots } from "../../base/models/model-roots.ts";
import { isExportOf, type ModelStatus, type SelectionStatus } from "../../base/models/model-status.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import { baseName, isWithin, type Path, rootPath } from "../../base/path.ts";
import { isWorkerNamed } from "../../base/status/node-names.ts";
import { idsDigest } from "../../io/hash/ids-digest.ts";
import type { SeparatedCopies } from "../sharing/separated-copies.ts";
import type { SharingRule } from "../state/sharing-rule.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import { type BlockMap, coverageBytes } from "../workers/block-map.ts";
import type { RegisteredWorker, WorkerRegistry } from "../workers/worker-registry.ts";
import type { CachedModels } from "./cached-models.ts";
import { newestVersions } from "./directory-index.ts";
import { comparePaths, type ModelFinder, shortSeriesMax } from "./model-finder.ts";
import { type ModelUseDependencies, withUse } from "./model-use.ts";
import { defaultSelection, type Subset, sizeOf, subsetOf } from "./subsets.ts";
import type { Model as ScannedModel } from "./unit-scan.ts";

export const modelLimits = {
  /** Models in one response, unless the request has a limit, and at most. */
  pageDefault: 1000,
  pageMax: 10_000,
  /** A response ends after about this many pairs of a model and a worker. */
  placesMax: 100_000,
} as const;

type Model = {
  readonly path: Path;
  readonly commit: string;
  readonly files: readonly FileDescriptor[];
  /** The distinct proper subsets that loads and policies have selected. */
  readonly subsets: readonly (Subset & { readonly id: string })[];
  /** Set if `files` is itself such a subset, because a request asked for a selection. */
  readonly subset?: string | undefined;
};

export type StatusQuery = {
  /** Normalized. The status then refers to the selected files. */
  readonly selection?: FileSelection | undefined;
  /** Only the entries of the workers with this id, host or address. */
  readonly worker?: string | undefined;
  readonly withUse?: boolean | undefined;
};

type Query = StatusQuery & {
  readonly limit?: number | undefined;
  /** The `next` of the previous page. */
  readonly after?: Path | undefined;
  /** Hides the models that the caller may not read. */
  readonly mayRead?: (path: Path) => boolean;
  /** Leaves out the old versions of a long series, unless they are cached. */
  readonly isRecent?: boolean | undefined;
  /** Only models that are READY on this worker, and only its entry. */
  readonly readyOn?: WorkerId | undefined;
};

type Place = ModelStatus["places"][number];

export type ModelsDependencies = Pick<ModelUseDependencies, "protection"> & {
  readonly sharing: Pick<SharingRule, "namingOf">;
  readonly separated: Pick<SeparatedCopies, "isIdle" | "isCaching">;
  readonly finder: ModelFinder;
  readonly cached: CachedModels;
  readonly blockMap: BlockMap;
  readonly registry: WorkerRegistry;
  readonly slices: Pick<TimeSlices, "forEach" | "pauseIfDue">;
  /** Namespace path of the Hub's repositories. Default: `hubRootDefault`. */
  readonly hubRoot?: Path | undefined;
  readonly isSeries: IsSeries;
  /** The selections that apply to each model. `isForMany` reads all of them at once. */
  readonly selections: (isForMany: boolean) => (model: Path) => readonly FileSelection[];
  /** The paths of recent loads and the targets of aliases. */
  readonly wanted: () => Iterable<Path>;
};

export class Models {
  readonly #deps: ModelsDependencies;
  readonly #idsDigests = new WeakMap<Model["files"], string>();
  readonly #selected = new WeakMap<ScannedModel, { readonly key: string; readonly model: Model }>();

  constructor(dependencies: ModelsDependencies) {
    this.#deps = dependencies;
  }

  /**
   * A page of the models at or below `path`, sorted by path. `next` is set if more follow. Throws `not-found` if a
   * selection picks no weights of any of them, or if `worker` names none. With it, they are those that it caches.
   */
  async list(path: Path, query: Query = {}): Promise<{ models: ModelStatus[]; next?: Path }> {
    const { readyOn, selection, after, mayRead = () => true } = query;
    const serving = this.#serving(query.worker);
    const worker = serving.find(({ id }) => id === readyOn);
    if (readyOn !== undefined && worker === undefined) return { models: [] };
    const fitting = Math.ceil(modelLimits.placesMax / (worker === undefined ? serving.length : 1));
    const limit = Math.min(query.limit ?? modelLimits.pageDefault, modelLimits.pageMax, fitting);
    const selectionsOf = this.#deps.selections(path === rootPath);
    const page: Model[] = [];
    let hasMore = false;
    let hasWeights = after !== undefined;
    let problem: HeadpondError | undefined;
    for await (const found of await this.#candidates(path, query, serving)) {
      await this.#deps.slices.pauseIfDue();
      if (!mayRead(found.path)) continue;
      const model = narrowed(this.#withSubsets(found, selectionsOf(found.path)), selection);
      if (model instanceof HeadpondError) {
        problem ??= model;
        continue;
      }
      hasWeights = true;
      if (worker && ![model, ...model.subsets].some(({ files }) => this.#hasAll(worker.id, files))) continue;
      hasMore = page.length >= limit;
      if (hasMore) break;
      page.push(model);
    }
    if (!hasWeights && problem !== undefined) throw problem;
    const next = hasMore ? page.at(-1)?.path : undefined;
    const models: ModelStatus[] = [];
    await this.#deps.slices.forEach(
      page.sort((a, b) => compareText(a.path, b.path)),
      (model) =>
        void models.push(worker === undefined ? this.#statusOf(model, query, serving) : this.#statusOn(model, worker)),
    );
    return { models, ...defined({ next }) };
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

  /** The models of which any worker caches weights at or below a path. */
  async cached(path = rootPath): Promise<Model[]> {
    const selectionsOf = this.#deps.selections(path === rootPath);
    return (await this.#cachedWithin(path)).map((model) => this.#withSubsets(model, selectionsOf(model.path)));
  }

  /** All models within `path`, except the old and uncached versions of each long series. */
  async recent(path = rootPath): Promise<ScannedModel[]> {
    const newest = await this.#deps.finder.select(path, (_series, listing) => newestVersions(listing, shortSeriesMax));
    const models = new Map([...newest, ...(await this.#cachedWithin(path))].map((model) => [model.path, model]));
    return [...models.values()].filter(({ isFragment }) => isFragment !== true);
  }

  /** The models of which the workers with this id, host or address cache weights. Throws `not-found` without any. */
  async cachedOn(worker: string): Promise<ScannedModel[]> {
    return Array.fromAsync(await this.#candidates(rootPath, { worker }, this.#serving(worker)));
  }

  /** The known model that contains a path, if any. */
  holding(path: Path): Promise<ScannedModel | undefined> {
    return this.#deps.finder.holding(path);
  }

  /** Status of a given commit, which may have been overwritten since. */
  statusOf(version: ScannedModel, { selection, ...query }: StatusQuery = {}): ModelStatus {
    const model = narrowed(this.#withSubsets(version, this.#deps.selections(false)(version.path)), selection);
    if (model instanceof HeadpondError) throw model;
    return this.#statusOf(model, query, this.#serving(query.worker));
  }

  /** Like `list` with `readyOn`, for a given commit. */
  readyOn(version: ScannedModel, id: WorkerId): ModelStatus[] {
    const worker = this.#deps.registry.get(id);
    const status =
      worker && this.#statusOn(this.#withSubsets(version, this.#deps.selections(false)(version.path)), worker);
    return status?.places[0]?.state === "READY" ? [status] : [];
  }

  #serving(name: string | undefined): RegisteredWorker[] {
    const serving = this.#deps.registry.serving();
    if (name === undefined) return serving;
    const named = serving.filter(({ address }) => isWorkerNamed(name, address));
    if (named.length > 0) return named;
    throw new HeadpondError("not-found", `no live worker is named ${name}: see \`headpond status\``);
  }

  /** In the order of `comparePaths`. `serving` are the workers of `query.worker`. */
  async #candidates(
    path: Path,
    { readyOn, worker, after, isRecent = false }: Query,
    serving: readonly RegisteredWorker[],
  ): Promise<Iterable<ScannedModel> | AsyncIterable<ScannedModel>> {
    const { finder } = this.#deps;
    const on = readyOn !== undefined ? [{ id: readyOn }] : worker === undefined ? undefined : serving;
    if (on === undefined && !isRecent) return finder.within(path, after);
    const inUnit = await finder.inUnit(path);
    const found = inUnit ?? (on === undefined ? await this.recent(path) : await this.#cachedWithin(path, on));
    return (worker === undefined ? found : found.filter((model) => this.#isCachedOn(model, serving)))
      .filter((model) => after === undefined || comparePaths(model.path, after) > 0)
      .sort((a, b) => comparePaths(a.path, b.path));
  }

  async #cachedWithin(path: Path, workers?: readonly { readonly id: WorkerId }[]): Promise<ScannedModel[]> {
    const { finder, cached, wanted } = this.#deps;
    const found = await Promise.all(workers?.map(({ id }) => cached.on(id)) ?? [cached.within(path)]);
    const all = found.flatMap(({ directories, isComplete }) => [...directories, ...(isComplete ? [] : wanted())]);
    return finder.holdingEach(all.filter((directory) => isWithin(directory, path)));
  }

  #isCachedOn({ files }: ScannedModel, workers: readonly RegisteredWorker[]): boolean {
    return files.some(({ path, inodeId, contentVersion }) => {
      const holders = marksModel(baseName(path)) ? this.#deps.blockMap.holders(inodeId, contentVersion) : [];
      return workers.some(({ id }) => holders.includes(id));
    });
  }

  #withSubsets(found: ScannedModel, selections: readonly FileSelection[]): Model {
    const key = JSON.stringify(selections);
    const known = this.#selected.get(found);
    if (known?.key === key) return known.model;
    const model = withSubsets(found, selections);
    this.#selected.set(found, { key, model });
    return model;
  }

  #hasAll(worker: WorkerId, files: readonly FileDescriptor[]): boolean {
    return files.every((file) => this.#isComplete(worker, file));
  }

  #isComplete(worker: WorkerId, { inodeId, contentVersion }: FileDescriptor): boolean {
    return this.#deps.blockMap.isComplete(worker, inodeId, contentVersion);
  }

  #statusOn(model: Model, worker: RegisteredWorker): ModelStatus {
    const complete = model.files.filter((file) => this.#isComplete(worker.id, file));
    const place = this.#placeOf(model, worker, { bytes: sizeOf(complete), complete: complete.length });
    const naming = this.#deps.sharing.namingOf({
      path: model.path,
      mountId: model.files[0]?.mountId ?? (0 as MountId),
    });
    const digest = this.#idsDigests.getOrInsertComputed(model.files, () => idsDigest(model.files.map(({ id }) => id)));
    return { idsDigest: digest, ...statusAt(model, [place]), ...defined({ naming }) };
  }

  #statusOf(model: Model, query: StatusQuery, workers: readonly RegisteredWorker[]): ModelStatus {
    const held = new Map<WorkerId, { bytes: number; complete: number }>();
    for (const { inodeId, contentVersion, sizeBytes, blockSizeBytes } of model.files) {
      this.#deps.blockMap.forEachHolder(inodeId, contentVersion, (id, coverage) => {
        const part = held.get(id) ?? { bytes: 0, complete: 0 };
        part.bytes += coverageBytes(coverage, sizeBytes, blockSizeBytes);
        if (coverage.complete) part.complete++;
        held.set(id, part);
      });
    }
    const places = workers.map((worker) =>
      this.#placeOf(model, worker, held.get(worker.id) ?? { bytes: 0, complete: 0 }),
    );
    places.sort((a, b) => (a.worker < b.worker ? -1 : 1));
    const { separated } = this.#deps;
    for (const place of separated.isIdle ? [] : places) {
      const lacking = model.files.filter((file) => !this.#isComplete(place.worker, file));
      if (lacking.length > 0 && lacking.every(({ id }) => separated.isCaching(place.worker, id)))
        place.isSeparating = true;
    }
    const status = statusAt(model, places);
    return query.withUse === true ? withUse(status, model.files, this.#deps) : status;
  }

  #placeOf(
    { path, commit, files, subsets, subset }: Model,
    { id, address, shown, leases: all = [], exportProblems }: RegisteredWorker,
    { bytes, complete }: { readonly bytes: number; readonly complete: number },
  ): Place {
    const state = complete === files.length ? "READY" : bytes > 0 || complete > 0 ? "FILLING" : "ABSENT";
    const verifying = verificationOf(exportProblems, path);
    // This runs for every pair of model and worker, and most have nothing else to report.
    if (subsets.length === 0 && all.length === 0 && shownAt(shown, path).length === 0 && verifying === undefined) {
      return { worker: id, place: address.place, state, bytes };
    }
    const exportOf = (wanted: string | undefined): Pick<Place, "directory" | "inUse"> => {
      const there = shownAt(shown, path).find((model) => isExportOf(model, commit, wanted));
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
    const leases = all.filter((lease) => lease.path === path && protectsFiles(lease));
    return {
      worker: id,
      place: address.place,
      state: selections.length > 0 ? "READY" : state,
      bytes,
      ...exportOf(subset),
      ...(leases.length === 0 ? {} : { leases }),
      ...(selections.length === 0 ? {} : { selections }),
      ...defined({ verifying }),
    };
  }
}

function statusAt({ path, commit, files, subset }: Model, places: Place[]): ModelStatus {
  return { path, version: commit, bytes: sizeOf(files), files: files.length, places, ...defined({ subset }) };
}

function withSubsets(model: Omit<Model, "subsets">, selections: readonly FileSelection[]): Model {
  const subsets = new Map<string, Model["subsets"][number]>();
  for (const selection of selections.concat(defaultSelection(model) ?? [])) {
    const subset = subsetOf(model, selection);
    if (subset instanceof HeadpondError || subset.id === undefined || subsets.has(subset.id)) continue;
    subsets.set(subset.id, { ...subset, id: subset.id });
  }
  return { ...model, subsets: [...subsets.values()] };
}

/** Reduces a model to its selected files. Returns an error if they include no weights. */
function narrowed(model: Model, selection: FileSelection | undefined): Model | HeadpondError {
  if (selection === undefined) return model;
  const subset = subsetOf(model, selection);
  return subset instanceof HeadpondError ? subset : { ...model, files: subset.files, subset: subset.id, subsets: [] };
}

type Shown = NonNullable<RegisteredWorker["shown"]>;

/** Index of each worker's exported models, because thousands of models are looked up in each list. */
const shownByPath = new WeakMap<Shown, ReadonlyMap<Path, Shown>>();

function shownAt(shown: Shown | undefined, path: Path): Shown {
  if (shown === undefined) return [];
  const byPath = shownByPath.getOrInsertComputed(shown, () => Map.groupBy(shown, (model) => model.path as Path));
  return byPath.get(path) ?? [];
}
