/** Builds the replication manager and the components that choose target workers for writes. */

import { Jobs } from "../jobs/jobs.ts";
import { type LeaderParts } from "../leader/make-leadership.ts";
import { WorkerOrders } from "../leader/worker-orders.ts";
import { type ModelParts } from "../models/make-models.ts";
import type { PinParts } from "../pins/make-pins.ts";
import { type BaseParts } from "../state/make-state.ts";
import { type WorkerParts } from "../workers/make-workers.ts";
import type { PolicyDemands } from "./demand.ts";
import { Drains } from "./drain.ts";
import { DrainRequests } from "./drain-requests.ts";
import { ReplicationManager } from "./replication-manager.ts";
import { WorkerStorageReplicas } from "./worker-storage-replicas.ts";
import { WriteTargets } from "./write-targets.ts";

export type ReplicationParts = ReturnType<typeof makeReplication>;

type Parts = BaseParts &
  LeaderParts &
  WorkerParts &
  ModelParts &
  PinParts & {
    readonly indexedCount: () => number;
    readonly orders: WorkerOrders;
    readonly jobs: Jobs;
    readonly demands: PolicyDemands;
    readonly spreadOf: ConstructorParameters<typeof WriteTargets>[0]["spreadOf"];
  };

export function makeReplication(parts: Parts) {
  const { proposer, limits } = parts;
  const writeTargets = new WriteTargets(parts);
  const kept = new WorkerStorageReplicas(parts);
  const requests = new DrainRequests({ stored: () => parts.storedJobs.others(), proposer });
  const drains = new Drains({ ...parts, requests });
  const manager = new ReplicationManager({ ...parts, copiers: writeTargets, kept, drains, limits: limits.replication });
  return { writeTargets, kept, manager };
}
