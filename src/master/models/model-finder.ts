/**
 * Finds the models (base/models/model-roots.ts) at a path, and reads no others. It divides the namespace into *units*,
 * directories that no model extends beyond, and scans a unit again only after a change in it. In a *long series*, a
 * directory with many versions, each version is a unit, and the caller chooses which of them to visit.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { compareCodePoints } from "../../base/compare.ts";
import { isHeadpondError } from "../../base/errors.ts";
import { belongsToModel, isModelWeights } from "../../base/models/model-files.ts";
import { type IsSeries, marksModel, modelRoots, repositoryOf } from "../../base/models/model-roots.ts";
import { isVersionName } from "../../base/models/version-names.ts";
import { baseName, isWithin, joinPath, type Path, parentPath, pathNames, rootPath } from "../../base/path.ts";
import type { ChangedPaths } from "../state/changed-paths.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import { type DirectoryIndex, type Listing, markerFiles, newestVersions } from "./directory-index.ts";
import { looseWeights, type Model, type ScanDependencies, scanUnit } from "./unit-scan.ts";

/** A series with more versions than this is long. */
export const shortSeriesMax = 16;

const scansMax = 200_000;
const scannedFilesMax = 1_000_000;
const pageRows = 200;

/** Returns the names of the versions to visit. */
export type ChooseVersions = (series: Path, listing: Listing) => Promise<Iterable<string>> | Iterable<string>;

/**
 * How a directory is visited. `unit`: scanned whole. `split`: it would be a unit, but is a long series. `part`: a
 * subdirectory of such a series, which is one model. `plain`: no model spans its subdirectories.
 */
type Shape = "unit" | "split" | "part" | "plain";
/** `isWhole`: no long series lies below, so the result is the same for every caller. */
type Found = { readonly models: readonly Model[]; readonly isWhole: boolean };
type Scan = Found & { readonly index: number; readonly key: string; readonly weight: number };
type Visit = { readonly choose: ChooseVersions; readonly signal: AbortSignal | undefined };

export type ModelFinderDependencies = ScanDependencies & {
  readonly directories: DirectoryIndex;
  readonly changes: Pick<ChangedPaths, "index" | "isUnchanged">;
  readonly slices: Pick<TimeSlices, "pauseIfDue">;
  readonly isSeries: IsSeries;
};

export class ModelFinder {
  readonly #deps: ModelFinderDependencies;
  readonly #scans = new BoundedMap<Path, Scan>({
    entriesMax: scansMax,
    isObsolete: (path) => this.#deps.leadership.namespace.find(path) === undefined,
    weight: { max: scannedFilesMax, of: ({ weight }) => weight },
  });
  /** Files read by scans since this master started. */
  scannedCount = 0;

  constructor(dependencies: ModelFinderDependencies) {
    this.#deps = dependencies;
  }

  /** The model that contains `path`. */
  async holding(path: Path): Promise<Model | undefined> {
    return (await this.holdingEach([path]))[0];
  }

  /** The distinct models that contain these paths. */
  async holdingEach(paths: Iterable<Path>): Promise<Model[]> {
    const shapes = new Map<Path, Shape>();
    const found = new Map<Path, Model>();
    for (const path of paths) {
      await this.#deps.slices.pauseIfDue();
      const models = await this.#ofUnitAbove(path, shapes);
      const model = models?.find((each) => each.isFragment !== true && isWithin(path, each.path));
      if (model !== undefined) found.set(model.path, model);
    }
    return [...found.values()];
  }

  /** The models at or below `path` if it lies in one unit, and otherwise undefined. */
  async inUnit(path: Path): Promise<Model[] | undefined> {
    const models = await this.#ofUnitAbove(path, new Map());
    return models?.filter((model) => model.isFragment !== true && isWithin(model.path, path));
  }

  /** The models and fragments at or below `base`, whatever lies above it. Of a long series, only the chosen versions. */
  async select(base: Path, choose: ChooseVersions, signal?: AbortSignal): Promise<readonly Model[]> {
    return (await this.#select(base, "plain", { choose, signal })).models;
  }

  /** The outermost unit or long series from `base` down to `path`, whatever lies above `base`. */
  async unitBetween(base: Path, path: Path): Promise<Path | undefined> {
    let directory = base;
    for (const name of [...pathNames(path).slice(pathNames(base).length), undefined]) {
      if ((await this.#shapeOf(directory, "plain")) !== "plain") return directory;
      if (name !== undefined) directory = joinPath(directory, name);
    }
    return undefined;
  }

  async isLongSeries(directory: Path): Promise<boolean> {
    const { versionCount } = await this.#deps.directories.of(directory);
    return versionCount > shortSeriesMax && (await this.#shapeOf(directory, "plain")) !== "unit";
  }

  /** The model or fragment that is this version of a series, if it is one. */
  async version(series: Path, name: string, signal?: AbortSignal): Promise<Model | undefined> {
    const path = joinPath(series, name);
    const above = await this.#shapeOf(series, "plain");
    const shape = above === "unit" ? above : await this.#shapeOf(path, above);
    if (shape === "plain" || shape === "split") return undefined;
    return (await this.#scan(above === "unit" ? series : path, shape, signal)).find((model) => model.path === path);
  }

  /** Every model at or below `path` that follows `after`, in the order of `comparePaths`. */
  async *within(path: Path, after: Path | undefined): AsyncGenerator<Model> {
    const follows = (model: Model): boolean => after === undefined || comparePaths(model.path, after) > 0;
    const inUnit = await this.inUnit(path);
    const models = inUnit?.sort((a, b) => comparePaths(a.path, b.path)) ?? this.#walk(path, "plain", after);
    for await (const model of models) if (model.isFragment !== true && follows(model)) yield model;
  }

  async *#walk(directory: Path, above: Shape, after: Path | undefined): AsyncGenerator<Model> {
    const shape = await this.#shapeOf(directory, above);
    if (shape === "unit" || shape === "part") {
      yield* (await this.#scan(directory, shape, undefined)).toSorted((a, b) => comparePaths(a.path, b.path));
      return;
    }
    const first = after && isWithin(after, directory) ? pathNames(after)[pathNames(directory).length] : undefined;
    if (first !== undefined) yield* this.#walk(joinPath(directory, first), shape, after);
    for (const name of this.#subdirectories(directory, await this.#deps.directories.of(directory), first)) {
      yield* this.#walk(joinPath(directory, name), shape, undefined);
    }
  }

  /** In the order of their bytes, as the namespace lists them. */
  *#subdirectories(directory: Path, listing: Listing, afterName: string | undefined): Generator<string> {
    if (listing.versionCount + listing.others.size <= pageRows) {
      const names = [...newestVersions(listing, pageRows), ...listing.others].sort(compareCodePoints);
      yield* names.filter((name) => afterName === undefined || compareCodePoints(name, afterName) > 0);
      return;
    }
    try {
      for (const page of this.#deps.leadership.namespace.children(directory, { afterName, limit: pageRows })) {
        for (const { kind, path } of page) if (kind === "directory") yield baseName(path);
      }
    } catch (error) {
      if (!isHeadpondError(error, "not-found", "not-a-directory")) throw error;
    }
  }

  async #select(directory: Path, above: Shape, visit: Visit): Promise<Found> {
    const { directories, changes } = this.#deps;
    const { index } = changes;
    const key = this.#keyOf(directory, above === "split");
    const known = this.#known(directory, key);
    if (known !== undefined) return known;
    visit.signal?.throwIfAborted();
    const shape = await this.#shapeOf(directory, above);
    if (shape === "unit" || shape === "part") {
      return { models: await this.#scan(directory, shape, visit.signal), isWhole: true };
    }
    const listing = await directories.of(directory);
    const isLong = listing.versionCount > shortSeriesMax;
    const versions = isLong ? await visit.choose(directory, listing) : newestVersions(listing, shortSeriesMax);
    const parts: Found[] = [];
    for (const name of [...new Set([...versions, ...listing.others])].sort()) {
      parts.push(await this.#select(joinPath(directory, name), shape, visit));
    }
    const loose = shape === "split" ? markerFiles(listing).find(isModelWeights) : undefined;
    const beside = loose === undefined ? [] : looseWeights(joinPath(directory, loose), this.#deps);
    const models = [...parts.flatMap((part) => part.models), ...beside];
    const isWhole = !isLong && parts.every((part) => part.isWhole);
    if (isWhole) this.#scans.set(directory, { models, isWhole, index, key, weight: 1 });
    return { models, isWhole };
  }

  /** Undefined if `path` is above the units. `shapes` holds those of the directories that were passed before. */
  async #ofUnitAbove(path: Path, shapes: Map<Path, Shape>): Promise<readonly Model[] | undefined> {
    let directory: Path = rootPath;
    let above: Shape = "plain";
    for (const name of pathNames(path)) {
      directory = joinPath(directory, name);
      const shape: Shape = shapes.get(directory) ?? (await this.#shapeOf(directory, above));
      shapes.set(directory, shape);
      if (shape === "unit" || shape === "part") return this.#scan(directory, shape, undefined);
      above = shape;
    }
    return undefined;
  }

  async #shapeOf(directory: Path, above: Shape): Promise<Shape> {
    const { directories, hubRoot, slices } = this.#deps;
    await slices.pauseIfDue();
    if (above === "split") return "part";
    if (directory === rootPath) return "plain";
    if (this.#isVersion(directory)) return "unit";
    const listing = await directories.of(directory);
    const isRepository = repositoryOf(joinPath(directory, "file"), hubRoot) === directory;
    if (!isRepository && !markerFiles(listing).some(marksModel)) return "plain";
    return listing.versionCount > shortSeriesMax && (await this.#isSplit(directory, listing)) ? "split" : "unit";
  }

  /**
   * Asks `modelRoots` with a sample: the newest versions, and weights in every other subdirectory. If the sample does
   * not split, the whole directory is scanned, which decides exactly.
   */
  async #isSplit(directory: Path, listing: Listing): Promise<boolean> {
    const { directories, hubRoot, isSeries } = this.#deps;
    const newest = newestVersions(listing, shortSeriesMax);
    const withWeights = [...newest.slice(-1), ...listing.others].map((name) => `${name}/model.safetensors`);
    const sample = [...markerFiles(listing), ...withWeights];
    const splits = (): boolean => {
      const paths = sample.map((name) => joinPath(directory, name)).filter(belongsToModel);
      return !modelRoots(paths, hubRoot, isSeries).has(directory);
    };
    if (splits()) return true;
    for (const version of newest) {
      const names = markerFiles(await directories.of(joinPath(directory, version)));
      sample.push(...names.map((name) => `${version}/${name}`));
    }
    return splits();
  }

  #isVersion(directory: Path): boolean {
    return isVersionName(baseName(directory)) && this.#deps.isSeries(parentPath(directory) ?? rootPath) === true;
  }

  /** The facts outside a directory on which its models depend. */
  #keyOf(directory: Path, isPart: boolean): string {
    return `${isPart} ${this.#isVersion(directory)}`;
  }

  #known(directory: Path, key: string): Scan | undefined {
    const known = this.#scans.get(directory);
    return known?.key === key && this.#deps.changes.isUnchanged(directory, known.index) ? known : undefined;
  }

  async #scan(unit: Path, shape: "unit" | "part", signal: AbortSignal | undefined): Promise<readonly Model[]> {
    const { index } = this.#deps.changes;
    const key = this.#keyOf(unit, shape === "part");
    const known = this.#known(unit, key);
    if (known !== undefined) return known.models;
    const models = await scanUnit(unit, { isOneModel: shape === "part", signal }, this.#deps);
    const weight = models.reduce((sum, { files }) => sum + files.length, 1);
    this.scannedCount += weight - 1;
    this.#scans.set(unit, { models, isWhole: true, index, key, weight });
    return models;
  }
}

/** Name by name, so that a directory's contents are adjacent. */
export function comparePaths(a: Path, b: Path): number {
  let at = 0;
  while (at < a.length && a[at] === b[at]) at++;
  if (at === a.length || at === b.length) return a.length - b.length;
  return a[at] === "/" ? -1 : b[at] === "/" ? 1 : compareCodePoints(a, b);
}
