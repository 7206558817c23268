/**
 * Ranks the workers for a read: the worker on the same host (which fetches and caches what it lacks), then holders by
 * proximity, then the others by proximity. A hash of file and worker breaks ties, so that load is spread and the same
 * file goes to the same worker.
 */

import type { WorkerAddress } from "../base/cluster.ts";
import { compareRanks } from "../base/compare.ts";
import type { BlockIndex, FileVersionId, WorkerId } from "../base/ids.ts";
import { nearness, type Place } from "../base/place.ts";
import { ownerOrder } from "../base/rendezvous.ts";

/** Maximum number of workers tried for one read. */
export const candidatesMax = 8;

export type WorkerChoiceRequest = {
  readonly file: FileVersionId;
  readonly holders: readonly WorkerId[];
  readonly workers: readonly WorkerAddress[];
  readonly place: Place | undefined;
  /** The worker to try first. A gateway passes its own worker. */
  readonly preferred?: WorkerId | undefined;
  /** Workers that failed recently are tried last. */
  readonly isAvoided?: (worker: WorkerId) => boolean;
};

/** Returns the candidates, best first; empty if there is no live worker. */
export function chooseWorkers(request: WorkerChoiceRequest): readonly WorkerAddress[] {
  const holders = new Set(request.holders);
  const spread = ownerOrder(
    request.file,
    0 as BlockIndex,
    request.workers.map((worker) => worker.id),
  );
  const spreadRank = new Map(spread.map((id, rank) => [id, rank]));
  const rank = (worker: WorkerAddress): readonly number[] => {
    const near = request.place === undefined ? 0 : nearness(request.place, worker.place);
    return [
      request.isAvoided?.(worker.id) === true ? 1 : 0,
      worker.id === request.preferred ? 0 : 1,
      near === 4 ? 0 : 1,
      holders.has(worker.id) ? 0 : 1,
      -near,
      spreadRank.get(worker.id) ?? 0,
    ];
  };
  return request.workers
    .map((worker) => ({ worker, rank: rank(worker) }))
    .sort((a, b) => compareRanks(a.rank, b.rank))
    .slice(0, candidatesMax)
    .map(({ worker }) => worker);
}
