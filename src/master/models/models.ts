/**
 * Lists models (base/models/model-roots.ts) and their state on each worker. READY means that the block map currently
 * shows every file of the model as complete on that worker. The set of models is cached until the namespace changes,
 * and briefly beyond that.
 */

import type { ModelStatus } from "../../base/cluster.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { WorkerId } from "../../base/ids.ts";
import { appendTo, getOrCreate } from "../../base/maps.ts";
import { type IsSeries, modelOf, modelRoots } from "../../base/models/model-roots.ts";
import { isWithin, type Path, relativePath } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { Leadership } from "../leader/leadership.ts";
import { type BlockMap, coverageBytes } from "../workers/block-map.ts";
import type { RegisteredWorker, WorkerRegistry } from "../workers/worker-registry.ts";
import { commitOf } from "./revisions.ts";
import type { TreeFiles } from "./tree-files.ts";

export type ModelLimits = {
  /** Maximum inodes per scan. Models beyond it are not listed. */
  readonly visitedMax: number;
  readonly modelsMax: number;
  readonly rememberedMs: number;
};

/** A scan is cached for this many times its duration, so small trees are always current. */
const cacheTimeFactor = 10;

export const modelLimits: ModelLimits = { visitedMax: 500_000, modelsMax: 10_000, rememberedMs: 1000 };

type Model = {
  readonly path: Path;
  readonly commit: string;
  readonly bytes: number;
  readonly files: readonly FileDescriptor[];
};

type Found = {
  readonly path: Path;
  readonly version: number;
  readonly atMs: number;
  /** Duration of the scan. */
  readonly costMs: number;
  readonly models: readonly Model[];
  readonly byPath: ReadonlyMap<Path, Model>;
};

type Place = ModelStatus["places"][number];

class TooMany extends Error {}

type ModelsDependencies = {
  readonly leadership: Leadership;
  readonly files: TreeFiles;
  readonly blockMap: BlockMap;
  readonly registry: WorkerRegistry;
  readonly clock: Clock;
  /** Namespace path of the Hub's repositories. Default: `hubRootDefault`. */
  readonly hubRoot?: Path | undefined;
  readonly isSeries?: IsSeries;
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

  /** Models at or below `path`, sorted by path. With `readyOn`, only those READY on that worker, and only its entry. */
  async list(path: Path, limit: number, readyOn?: WorkerId): Promise<ModelStatus[]> {
    const { models } = await this.#all();
    const within = models.filter((model) => isWithin(model.path, path));
    if (readyOn === undefined) return within.slice(0, limit).map((model) => this.#statusOf(model));
    const worker = this.#deps.registry.serving().find(({ id }) => id === readyOn);
    if (worker === undefined) return [];
    return within
      .filter(({ files }) => files.every((file) => this.#isComplete(readyOn, file)))
      .slice(0, limit)
      .map((model) => statusAt(model, [placeOf(model, worker, { bytes: model.bytes, complete: model.files.length })]));
  }

  /** All known models, with their files. */
  async all(): Promise<readonly Model[]> {
    return (await this.#all()).models;
  }

  /** The known model that contains a directory, if any. */
  async holding(directory: Path): Promise<{ readonly path: Path; readonly commit: string } | undefined> {
    const { byPath } = await this.#all();
    for (let path = directory; path.length > 1; path = path.slice(0, Math.max(1, path.lastIndexOf("/"))) as Path) {
      const model = byPath.get(path);
      if (model !== undefined) return model;
    }
    return undefined;
  }

  /** Status of a given commit, which may have been overwritten since. */
  statusOf({ path, commit, files }: Pick<Model, "path" | "commit" | "files">): ModelStatus {
    return this.#statusOf({ path, commit, files, bytes: files.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0) });
  }

  #isComplete(worker: WorkerId, { inodeId, contentVersion }: FileDescriptor): boolean {
    return this.#deps.blockMap.isComplete(worker, inodeId, contentVersion);
  }

  async #all(): Promise<Found> {
    const found = this.#found;
    if (found !== undefined) {
      if (found.version === this.#deps.leadership.namespace.version) return found;
      const rememberedMs = Math.min(this.#limits.rememberedMs, found.costMs * cacheTimeFactor);
      if (this.#deps.clock.monotonicMs() - found.atMs < rememberedMs) return found;
    }
    this.#finding ??= this.#find().finally(() => {
      this.#finding = undefined;
    });
    return this.#finding;
  }

  async #find(): Promise<Found> {
    const { clock, leadership, hubRoot, isSeries } = this.#deps;
    const atMs = clock.monotonicMs();
    const { version } = leadership.namespace;
    const files: FileDescriptor[] = [];
    let visited = 0;
    try {
      await this.#deps.files.forEach(
        "/" as Path,
        (status) => {
          if (++visited > this.#limits.visitedMax) throw new TooMany();
          const file = this.#deps.files.describe(status);
          if (file === undefined) return;
          files.push(file);
        },
        undefined,
      );
    } catch (error) {
      if (!(error instanceof TooMany)) throw error;
    }
    const models = groupByModel(files, {
      max: this.#limits.modelsMax,
      hubRoot,
      isSeries,
      mountOf: (id) => leadership.mountById(id),
    });
    const found = {
      path: "/" as Path,
      version,
      atMs,
      costMs: clock.monotonicMs() - atMs,
      models,
      byPath: new Map(models.map((model) => [model.path, model])),
    };
    this.#found = found;
    return found;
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
      .map((worker) => placeOf(model, worker, held.get(worker.id) ?? { bytes: 0, complete: 0 }));
    places.sort((a, b) => (a.worker < b.worker ? -1 : 1));
    return statusAt(model, places);
  }
}

function statusAt({ path, commit, bytes, files }: Model, places: Place[]): ModelStatus {
  return { path, version: commit, bytes, files: files.length, places };
}

function placeOf(
  { path, commit, files }: Model,
  { id, address, shown, leases: all = [] }: Pick<RegisteredWorker, "id" | "address" | "shown" | "leases">,
  { bytes, complete }: { readonly bytes: number; readonly complete: number },
): Place {
  const state = complete === files.length ? "READY" : bytes > 0 || complete > 0 ? "FILLING" : "ABSENT";
  // For a Hub repository the worker reports the Hub's own commit, which is part of the path.
  const there = shownAt(shown, path).find((model) => model.commit === commit || path.endsWith(model.commit));
  const leases = all.filter((lease) => lease.path === path);
  return {
    worker: id,
    place: address.place,
    state,
    bytes,
    ...(there === undefined ? {} : { directory: there.directory }),
    ...(there?.inUse === undefined ? {} : { inUse: there.inUse }),
    ...(leases.length === 0 ? {} : { leases }),
  };
}

type Shown = NonNullable<RegisteredWorker["shown"]>;

/** Index of each worker's exported models, because thousands of models are looked up in each list. */
const shownByPath = new WeakMap<Shown, ReadonlyMap<Path, Shown>>();

function shownAt(shown: Shown = [], path: Path): Shown {
  const byPath = getOrCreate(shownByPath, shown, () => Map.groupBy(shown, (model) => model.path as Path));
  return byPath.get(path) ?? [];
}

type Grouping = {
  readonly max: number;
  readonly hubRoot: Path | undefined;
  readonly isSeries: IsSeries | undefined;
  readonly mountOf: Parameters<typeof commitOf>[1];
};

function groupByModel(files: readonly FileDescriptor[], { max, hubRoot, isSeries, mountOf }: Grouping): Model[] {
  const roots = modelRoots(
    files.map(({ path }) => path),
    hubRoot,
    isSeries,
  );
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
        group.map((file) => ({ path: relativePath(file.path, path), file })),
        mountOf,
      ),
      bytes: group.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0),
      files: group,
    }));
}
