/** Sums what the workers and this master have recently seen of each mount's under store. */

import { defined } from "../../base/defined.ts";
import type { MountId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { type MountHealth, noRequests, sumRequests } from "../../base/status/store-requests.ts";
import type { OriginRateLimits } from "../origin/rate-limits.ts";
import type { UnderStores } from "../state/under-stores.ts";
import type { MetadataSync } from "../sync/sync.ts";
import { isServing, type WorkerRegistry } from "../workers/worker-registry.ts";

export type MountHealthSources = {
  readonly mounts: readonly { readonly id: MountId; readonly path: Path }[];
  readonly registry: Pick<WorkerRegistry, "all">;
  readonly sync: Pick<MetadataSync, "requests" | "silence" | "listedWallMs">;
  readonly stores: Pick<UnderStores, "missingFeatures">;
  readonly originLimits: Pick<OriginRateLimits, "states">;
};

export function mountHealth({ mounts, registry, sync, originLimits, stores }: MountHealthSources): MountHealth[] {
  const reported = [...registry.all()].flatMap(({ state, originRequests }) => (isServing(state) ? originRequests : []));
  const reads = Map.groupBy(reported, ({ mountId }) => mountId);
  const lookups = new Map(sync.requests.read().map(({ mountId, requests }) => [mountId, requests]));
  const limits = new Map(originLimits.states().map((state) => [state.mount, state]));
  return mounts.map(({ id, path }) => ({
    path,
    reads: sumRequests((reads.get(id) ?? []).map(({ requests }) => requests)),
    lookups: lookups.get(id) ?? noRequests,
    isThrottled: limits.get(path)?.isThrottled ?? false,
    ...defined({
      missingFeatures: stores.missingFeatures(id),
      stalledMs: sync.silence.stalledMs(id),
      listedMs: sync.listedWallMs.get(id),
      bytesPerSecond: reads.get(id)?.reduce((sum, { bytesPerSecond = 0 }) => sum + bytesPerSecond, 0),
      bytesPerSecondMax: limits.get(path)?.rates.bytesPerSecond,
    }),
  }));
}
