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
  /** Engines of one workload whose crashes are timed separately. */
  crashesMax: 32,
  /** Engines of one workload whose back-off is remembered. */
  backOffsMax: 256,
} as const;

/** The recent crashes of one engine. */
const EngineCrashes = Type.Object({
  engine: Type.String(),
  count: Count,
  /** When the first and the last were observed. */
  firstMs: TimeMs,
  lastMs: TimeMs,
  /** The time of the last by its node's clock, which identifies it. */
  endedMs: TimeMs,
  /** It has stayed ready since the last. */
  hasRecovered: Type.Optional(Type.Boolean()),
});
export type EngineCrashes = Static<typeof EngineCrashes>;

/** A container could not start, or gave up waiting for another rank. No crash counts until the kubelet has restarted it. */
const BackOff = Type.Object({ engine: Type.String(), untilMs: TimeMs });
export type BackOff = Static<typeof BackOff>;

/** How a workload fared before its present commit. */
const Baseline = Type.Object({
  /** A digest of its specification without the commit. */
  setup: Type.String(),
  /** The last commits on which most of its engines were ready. */
  workedOn: Type.Array(Type.String()),
  /** When `setup` changed, until its engines have shown that they run with it. */
  editedMs: Type.Optional(TimeMs),
  /** Whether most of its engines run, and how many fail all the same. */
  works: Type.Optional(Type.Boolean()),
  failing: Type.Optional(Count),
  /** The same for the previous commit. */
  workedBefore: Type.Optional(Type.Boolean()),
  failingBefore: Type.Optional(Count),
  /** When most of its engines were first ready on the present commit. */
  readyMs: Type.Optional(TimeMs),
  /** The last commit that it has run for long. */
  stableOn: Type.Optional(Type.String()),
  /** The previous commit, unless it had failed on that. It may have had no pod there. */
  cameFrom: Type.Optional(Type.String()),
  /** The creation time of the first pod that has tried the edit. */
  editPodMs: Type.Optional(TimeMs),
  /** How long its first engine took to become ready on each of the last commits. */
  startsMs: Type.Optional(Type.Array(Count)),
  /** Its engines kept crashing on the present commit before any edit. */
  hasCrashedUnedited: Type.Optional(Type.Boolean()),
  /** When it first ran each of `workedOn`, which orders the moves of its aliases. */
  firstRuns: Type.Optional(Type.Array(Type.Object({ commit: Type.String(), atMs: TimeMs }))),
});
export type Baseline = Static<typeof Baseline>;

/** The progress deadline on one alias. */
const WorkloadProgress = Type.Object({
  alias: PathSchema,
  /** The first digits. */
  commit: Type.String(),
  /** The last progress. Absent while no deadline runs. */
  sinceMs: Type.Optional(TimeMs),
  /** The most pods that have been ready since the deadline began to run. */
  readyPods: Type.Optional(Count),
  /** Once it has been available on the commit, later versions wait only for engines that fail. */
  wasAvailable: Type.Optional(Type.Boolean()),
  /** Lasts until it makes progress, so that the moments between two crashes do not end it. */
  hasFailed: Type.Optional(Type.Boolean()),
  /** A recent crash. Some operators replace a pod that crashes, with its restart count. */
  crash: Type.Optional(WorkloadProblem),
  /** Since when all pods have been ready, in a workload that does not say how many it wants. */
  wholeSinceMs: Type.Optional(TimeMs),
  /** Since when its operator has left old pods, although all new ones are ready. */
  heldSinceMs: Type.Optional(TimeMs),
  /** The most engines that have run since the deadline began to run. */
  startedEngines: Type.Optional(Count),
  crashes: Type.Optional(Type.Array(EngineCrashes)),
  baseline: Type.Optional(Baseline),
  /** It has lost its nodes, or has waited a whole deadline for them, perhaps on an earlier commit. */
  isStarved: Type.Optional(Type.Boolean()),
  /** Since when its pods cannot be observed. */
  outdatedSinceMs: Type.Optional(TimeMs),
  backOffs: Type.Optional(Type.Array(BackOff)),
});
export type WorkloadProgress = Static<typeof WorkloadProgress>;

export const WorkloadRecord = Type.Object({
  workload: WorkloadName,
  /** A later object of the same name starts afresh. */
  uid: Type.String(),
  /** For each name, the commit of the pods whose template has none. */
  bases: Type.Array(
    Type.Object({
      name: Type.String(),
      commit: Type.String(),
      /** Its templates have the name's present commit. */
      isWritten: Type.Optional(Type.Boolean()),
    }),
  ),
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
  /** Its new ranks wait for the controller. */
  needsController: Type.Optional(Type.Boolean()),
});
export type WorkloadRecord = Static<typeof WorkloadRecord>;

export const WorkloadRecordChanges = Type.Object({
  set: Type.Array(WorkloadRecord, { maxItems: recordLimits.changesMax }),
  remove: Type.Array(WorkloadName, { maxItems: recordLimits.recordsMax }),
});
export type WorkloadRecordChanges = Static<typeof WorkloadRecordChanges>;
