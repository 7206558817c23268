/** Says when a worker last used its copy of a model, and what keeps that copy from eviction. */

import { defined } from "../../base/defined.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { WorkerId } from "../../base/ids.ts";
import { marksModel } from "../../base/models/model-roots.ts";
import type { ModelStatus, ModelUse, ProtectedBy } from "../../base/models/model-status.ts";
import { baseName, parentPath } from "../../base/path.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";

export type ModelUseDependencies = {
  readonly blockMap: Pick<BlockMap, "forEachHolder">;
  readonly registry: Pick<WorkerRegistry, "get">;
  /** `Protection.shownFor`. Undefined on a master that does not lead. */
  readonly protection: () => ((file: FileDescriptor) => (worker: WorkerId) => ProtectedBy | undefined) | undefined;
};

/** Adds `ModelUse` to the places that cache some of the files. Only weights count, as versions share the other files. */
export function withUse(model: ModelStatus, files: readonly FileDescriptor[], deps: ModelUseDependencies): ModelStatus {
  const weights = files.filter(({ path }) => marksModel(baseName(path)));
  // A worker that has only a part of a model may take a subdirectory for it.
  const roots = [...new Set([model.path, ...weights.flatMap(({ path }) => parentPath(path) ?? [])])];
  const cached = model.places.filter(({ bytes }) => bytes > 0);
  const reasons = new Map(cached.map(({ worker }) => [worker, new Set<ProtectedBy | undefined>()]));
  const protection = deps.protection();
  for (const file of cached.length === 0 ? [] : weights) {
    const reasonOn = protection?.(file);
    deps.blockMap.forEachHolder(file.inodeId, file.contentVersion, (id) => void reasons.get(id)?.add(reasonOn?.(id)));
  }
  const useOf = ({ worker: id, leases, inUse, selections = [] }: ModelStatus["places"][number]): ModelUse => {
    const [worker, own] = [deps.registry.get(id), reasons.get(id)];
    if (worker === undefined || own === undefined) return {};
    const isOpen = inUse !== undefined || selections.some((each) => each.inUse !== undefined);
    const users = [...(leases === undefined ? [] : (["lease"] as const)), ...(isOpen ? (["open"] as const) : [])];
    const times = users.length > 0 ? [worker.seenWallMs] : roots.flatMap((root) => worker.usedMs?.get(root) ?? []);
    const kept = [...own].filter((reason) => reason !== undefined);
    return {
      ...(times.length > 0 && { lastUsedMs: Math.max(0, Math.round(Math.max(...times))) }),
      ...defined({ protection: protection && [...kept, ...users] }),
      ...(users.length === 0 && kept.length > 0 && own.has(undefined) && { isPartlyProtected: true }),
    };
  };
  return { ...model, places: model.places.map((place) => (place.bytes > 0 ? { ...place, ...useOf(place) } : place)) };
}
