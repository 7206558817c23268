/** The copy planner: chooses workers for missing copies, and the surplus copies to free. Pure. */

import type { FileDescriptor } from "../../base/file.ts";
import type { WorkerId } from "../../base/ids.ts";
import { modelOf, modelRoots } from "../../base/models/model-roots.ts";
import type { Path } from "../../base/path.ts";
import { nearness, type Place } from "../../base/place.ts";
import type { Subset } from "../models/subsets.ts";
import { type CopyTask, type Demand, fileDemand } from "./demand.ts";

export type CopyCluster = {
  /** The candidates, with the cache space available for new data. Copies on other workers do not count. */
  readonly workers: readonly { readonly id: WorkerId; readonly place: Place; readonly availableBytes: number }[];
  readonly isWhole: (worker: WorkerId, file: FileDescriptor) => boolean;
  /** Whether a running job or write is sending the file to the worker. */
  readonly isBeingSent: (worker: WorkerId, file: FileDescriptor) => boolean;
};

/** One task per unmet demand. Earlier demands get the available space first. */
export function planCopies(demands: readonly Demand[], cluster: CopyCluster): CopyTask[] {
  const { workers: all, isWhole } = cluster;
  /** Per file: the workers that get it for an earlier demand, so that overlapping demands share one load. */
  const planned = new Map<FileDescriptor["id"], Set<WorkerId>>();
  const isPlanned = (id: WorkerId, file: FileDescriptor): boolean => planned.get(file.id)?.has(id) === true;
  const isBeingSent = (id: WorkerId, file: FileDescriptor): boolean =>
    isPlanned(id, file) || cluster.isBeingSent(id, file);
  const tasks: CopyTask[] = [];
  const availableBytes = new Map(all.map((worker) => [worker.id, worker.availableBytes]));
  for (const demand of demands) {
    const { files, copies, near, within } = demand;
    const workers = within === undefined ? all : all.filter(({ id }) => within.has(id));
    const heldBytes = new Map(
      workers.map(({ id }) => [
        id,
        files.reduce((sum, file) => sum + (isWhole(id, file) || isPlanned(id, file) ? file.sizeBytes : 0), 0),
      ]),
    );
    const bytes = files.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0);
    const held = (id: WorkerId): number => heldBytes.get(id) ?? 0;
    const counts = ({ id }: { readonly id: WorkerId }): boolean =>
      files.every((file) => isWhole(id, file) || isBeingSent(id, file));
    const missing = copies - workers.filter(counts).length;
    if (missing <= 0) continue;
    const nearTo = (place: Place): number => (near === undefined ? 0 : Math.min(2, nearness(place, near)));
    const fit = workers
      .filter((worker) => !counts(worker) && bytes - held(worker.id) <= (availableBytes.get(worker.id) ?? 0))
      .sort(
        (a, b) =>
          nearTo(b.place) - nearTo(a.place) ||
          held(b.id) - held(a.id) ||
          (availableBytes.get(b.id) ?? 0) - (availableBytes.get(a.id) ?? 0) ||
          (a.id < b.id ? -1 : 1),
      )
      .slice(0, missing);
    for (const { id } of fit) availableBytes.set(id, (availableBytes.get(id) ?? 0) - (bytes - held(id)));
    const absent = files.filter((file) => fit.some(({ id }) => !isWhole(id, file) && !isBeingSent(id, file)));
    const [first] = absent.length > 0 ? absent : files;
    // Load a single missing file by its own path: the whole directory might not fit.
    const isSingle =
      demand.selection === undefined && demand.isWholeVersion !== true && (absent.length === 1 || files.length === 1);
    const path = isSingle && first !== undefined ? first.path : demand.path;
    const key = `${path} ${absent.length} ${first?.id}`;
    tasks.push({ demand, path, key, bytes, workers: fit.map(({ id }) => id), lacking: missing - fit.length });
    for (const file of absent) {
      const receivers = planned.getOrInsertComputed(file.id, () => new Set<WorkerId>());
      for (const { id } of fit) receivers.add(id);
    }
  }
  return tasks;
}

/** Merges single-file demands of equal priority into one per model, because a model is useful only as a whole. */
export function mergeByModel(demands: readonly Demand[], hubRoot?: Path): Demand[] {
  const paths = demands.map(({ path }) => path);
  const roots = modelRoots(paths, hubRoot);
  const groups = Map.groupBy(demands, ({ path }) => modelOf(path, roots) ?? path);
  return Array.from(groups, ([path, group]) => ({
    ...(group[0] as Demand),
    path,
    files: group.flatMap(({ files }) => files),
    copies: group.reduce((most, { copies }) => Math.max(most, copies), 0),
    near: group.find(({ near }) => near !== undefined)?.near,
  }));
}

/**
 * Splits the demand for a model that is cached only as these subsets, because loading its path would fetch all other
 * files too. Files outside the subsets are loaded one by one.
 */
export function splitBySubsets(demand: Demand, subsets: readonly Subset[]): Demand[] {
  const demanded = new Set(demand.files.map(({ id }) => id));
  const needed = subsets.filter(({ files }) => files.some(({ id }) => demanded.has(id)));
  const covered = new Set(needed.flatMap(({ files }) => files.map(({ id }) => id)));
  const { copies, priority, near } = demand;
  return [
    ...needed.map(({ files, selection }) => ({ ...demand, files, selection })),
    ...demand.files.filter(({ id }) => !covered.has(id)).map((file) => fileDemand(file, copies, priority, near)),
  ];
}

/**
 * The unpinned copies beyond `max`, by worker. Workers with only part of a model lose their copies first, so that
 * complete models survive; then the fullest workers.
 */
export function surplusCopies(
  files: readonly { readonly file: FileDescriptor; readonly max: number; readonly holders: readonly WorkerId[] }[],
  availableBytes: (worker: WorkerId) => number,
  hubRoot?: Path,
): Map<WorkerId, FileDescriptor["id"][]> {
  const roots = modelRoots(
    files.map(({ file }) => file.path),
    hubRoot,
  );
  const groupOf = ({ path }: FileDescriptor): Path => modelOf(path, roots) ?? path;
  /** Per model: the workers with a complete copy. */
  const whole = new Map<Path, ReadonlySet<WorkerId>>();
  for (const { file, holders } of files) {
    const before = whole.get(groupOf(file));
    whole.set(groupOf(file), new Set(holders.filter((id) => before?.has(id) !== false)));
  }
  const surplus = new Map<WorkerId, FileDescriptor["id"][]>();
  for (const { file, max, holders } of files) {
    if (file.pinned || max <= 0 || holders.length <= max) continue;
    const isWhole = (id: WorkerId): number => Number(whole.get(groupOf(file))?.has(id));
    const going = holders
      .toSorted((a, b) => isWhole(a) - isWhole(b) || availableBytes(a) - availableBytes(b) || (a < b ? -1 : 1))
      .slice(0, -max);
    for (const worker of going) surplus.set(worker, [...(surplus.get(worker) ?? []), file.id]);
  }
  return surplus;
}
