/** Builds the replication manager and the components that choose target workers for writes. */

import { Jobs } from "../jobs/jobs.ts";
import { type LeaderParts } from "../leader/make-leadership.ts";
import { WorkerOrders } from "../leader/worker-orders.ts";
import { type ModelParts } from "../models/make-models.ts";
import { type MasterContext } from "../options.ts";
import { storedJobs } from "../state/job-document.ts";
import { type StateParts } from "../state/make-state.ts";
import { type WorkerParts } from "../workers/make-workers.ts";
import { Drains } from "./drain.ts";
import { ReplicationManager } from "./replication-manager.ts";
import { WorkerStorageReplicas } from "./worker-storage-replicas.ts";
import { WriteTargets } from "./write-targets.ts";

export type ReplicationParts = ReturnType<typeof makeReplication>;

export function makeReplication(
  { namespace, hubRoot, clock, logger, limits }: MasterContext,
  { proposer, slices }: StateParts,
  { leadership }: LeaderParts,
  { blockMap, registry, lastHolders }: WorkerParts,
  { files, held, models }: ModelParts,
  {
    orders,
    jobs,
    demand,
    spreadOf,
  }: {
    readonly orders: WorkerOrders;
    readonly jobs: Jobs;
    readonly demand: NonNullable<ConstructorParameters<typeof ReplicationManager>[0]["demands"]>;
    readonly spreadOf: ConstructorParameters<typeof WriteTargets>[0]["spreadOf"];
  },
) {
  const writeTargets = new WriteTargets({ namespace, registry, blockMap, jobs, clock, spreadOf });
  const kept = new WorkerStorageReplicas({ leadership, files, blockMap, registry, orders, lastHolders, clock });
  const replication = new ReplicationManager({
    copiers: writeTargets,
    kept,
    demands: demand,
    held,
    drains: new Drains({ stored: () => storedJobs(namespace), proposer }),
    jobs,
    registry,
    blockMap,
    files,
    models,
    slices,
    orders,
    namespace,
    clock,
    logger,
    hubRoot,
    limits: limits.replication,
  });
  return { writeTargets, kept, manager: replication };
}
