/**
 * The Kubernetes controller's record of a workload that follows a name. The masters journal it without acting
 * on it, because operators copy and erase annotations (docs/formats/namespace.md).
 */

import { Count, PathSchema, type Static, TimeMs, Type } from "../schema.ts";
import { WorkloadName, WorkloadProblem } from "./workload-report.ts";

export const recordLimits = {
  recordsMax: 4000,
  /** Records that one request changes. */
  changesMax: 100,
  /** Models that one workload follows. */
  namesMax: 64,
} as const;

/** The progress deadline on one alias. */
const WorkloadProgress = Type.Object({
  alias: PathSchema,
  /** The first digits. */
  commit: Type.String(),
  /** The last progress. Absent while no deadline runs. */
  sinceMs: Type.Optional(TimeMs),
  /** The most pods that have been ready since the deadline began to run. */
  readyPods: Type.Optional(Count),
  /** Once it has been available on the commit, only pods that start and fail count against it. */
  wasAvailable: Type.Optional(Type.Boolean()),
  /** Lasts until it is available, so that the moments between two crashes do not end it. */
  hasFailed: Type.Optional(Type.Boolean()),
  /** The first crash since the last progress. Some operators replace a pod that crashes, with its restart count. */
  crash: Type.Optional(WorkloadProblem),
  /** Since when all pods have been ready, in a workload that does not say how many it wants. */
  wholeSinceMs: Type.Optional(TimeMs),
  /** Since when its operator has left old pods, although all new ones are ready. */
  heldSinceMs: Type.Optional(TimeMs),
});
export type WorkloadProgress = Static<typeof WorkloadProgress>;

export const WorkloadRecord = Type.Object({
  workload: WorkloadName,
  /** A later object of the same name starts afresh. */
  uid: Type.String(),
  /** For each name, the commit of the pods whose template has none. */
  bases: Type.Array(Type.Object({ name: Type.String(), commit: Type.String() })),
  progress: Type.Array(WorkloadProgress),
  /** The last patch of its templates. */
  patched: Type.Optional(
    Type.Object({
      /** The first digits of each. */
      commits: Type.String(),
      /** How often the controller has written them. */
      count: Count,
      atMs: TimeMs,
      isStopped: Type.Boolean(),
      /** The workload's annotation `headpond.dev/retry` at that time. */
      retry: Type.Optional(Type.String()),
    }),
  ),
});
export type WorkloadRecord = Static<typeof WorkloadRecord>;

export const WorkloadRecordChanges = Type.Object({
  set: Type.Array(WorkloadRecord, { maxItems: recordLimits.changesMax }),
  remove: Type.Array(WorkloadName, { maxItems: recordLimits.recordsMax }),
});
export type WorkloadRecordChanges = Static<typeof WorkloadRecordChanges>;
