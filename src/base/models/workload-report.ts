/** Kubernetes workloads that follow an alias, as the controller reports them to the leader. */

import { Count, oneOf, PathSchema, type Static, Type } from "../schema.ts";
import { EngineCounts } from "./engine-counts.ts";

export const workloadLimits = {
  /** Rows in one report, and in the leader's table. */
  rowsMax: 2000,
  /** A row that has not been confirmed for this long no longer says what the pods do. */
  staleMs: 30_000,
  /** Characters of a problem's message. */
  messageCharactersMax: 500,
  /** Commits in one row. Beyond that, it has those with the most pods. */
  commitsMax: 16,
} as const;

/** `Deployment/namespace/name` */
export const WorkloadName = Type.String({ minLength: 1, maxLength: 400 });

/** `pod` is `namespace/name`. */
export const WorkloadProblem = Type.Object({
  pod: Type.Optional(Type.String({ maxLength: 400 })),
  message: Type.String({ maxLength: workloadLimits.messageCharactersMax }),
});
export type WorkloadProblem = Static<typeof WorkloadProblem>;

/** The pods of a workload on one commit, without those that are terminating. Each is in one count. */
const CommitPods = Type.Object({
  commit: Type.String({ maxLength: 64 }),
  /** No container runs: they wait for a node, a volume or an image. */
  pending: Count,
  /** They run, and are not ready or have only just become so. */
  started: Count,
  /** They have stayed ready. */
  ready: Count,
  /** A container has ended, and has not run for long enough since. */
  failing: Count,
});
export type CommitPods = Static<typeof CommitPods>;

/** One workload, and one alias that it follows. */
export const WorkloadReportRow = Type.Object({
  workload: WorkloadName,
  /** The directory with all versions: `/models/acme/chat`. */
  model: PathSchema,
  /** `prod`, or `main` for a name without `@`. */
  alias: Type.String({ minLength: 1, maxLength: 64 }),
  /** Of its new pods. The other fields are about this commit, which may be one that the alias has left. */
  commit: Type.Optional(Type.String({ maxLength: 64 })),
  /** A workload that is scaled to 0 is `available`, but has not tried the commit. */
  wantedPods: Count,
  /** Pods that are ready on `commit`, and have stayed so. One that crashes again and again never counts. */
  readyPods: Count,
  /** Pods on another commit, without those that are terminating. */
  otherPods: Count,
  /**
   * `available`: all wanted pods are ready, and there are no others. `paused`: the workload's own settings keep its
   * remaining pods from being replaced. `failed`: see `failure`. A workload can leave each state again.
   */
  state: oneOf("available", "progressing", "paused", "failed"),
  /**
   * Only if `failed`. `deadline`: most of its engines have failed on `commit`.
   * `cannot-follow`: the controller cannot update its template. Absent: it has made no progress for another reason.
   */
  failure: Type.Optional(oneOf("deadline", "cannot-follow")),
  /** What keeps it from being available, if known. */
  problem: Type.Optional(WorkloadProblem),
  /** Its pods by the commit that they have mounted or will mount, `commit` first. */
  commits: Type.Optional(Type.Array(CommitPods, { maxItems: workloadLimits.commitsMax })),
  /** A pod has crashed on `commit` since the last progress, even if its operator has replaced it by now. */
  hasCrashed: Type.Optional(Type.Boolean()),
  /** On `commit`. */
  engines: Type.Optional(EngineCounts),
  /** False if a later version need not wait for it, e.g. because it was preempted. */
  isAwaited: Type.Optional(Type.Boolean()),
  /** It failed before it got this version, and has never run it. */
  isBroken: Type.Optional(Type.Boolean()),
  /** Its pods have not been observable for `staleMs`. */
  isOutdated: Type.Optional(Type.Boolean()),
  /** Those of `engines.failed` whose deadline has not passed. */
  earlyFailures: Type.Optional(Count),
});
export type WorkloadReportRow = Static<typeof WorkloadReportRow>;

/** Replaces the previous report. */
export const WorkloadReport = Type.Object({
  rows: Type.Array(WorkloadReportRow, { maxItems: workloadLimits.rowsMax }),
  /** Workloads that the controller could not examine completely. Their earlier rows stay, unless `rows` replaces them. */
  incomplete: Type.Optional(Type.Array(WorkloadName, { maxItems: workloadLimits.rowsMax })),
  /** Rows of workloads that may not read their model. They only replace rows that the leader has. */
  updates: Type.Optional(Type.Array(WorkloadReportRow, { maxItems: workloadLimits.rowsMax })),
});
export type WorkloadReport = Static<typeof WorkloadReport>;

/** A row of the leader's table. */
export type WorkloadRow = WorkloadReportRow & {
  /**
   * Since the controller last confirmed the row, which it does at least every five seconds. Absent if this leader knows the
   * workload only from the journal. The row is then `progressing`, without a commit or pods.
   */
  readonly ageMs?: number;
  /** See `RolloutWorkload`, also for the following. */
  readonly activity?: string;
  readonly team?: string;
};
