/** Kubernetes workloads that follow an alias, as the controller reports them to the leader. */

import { Count, oneOf, PathSchema, type Static, Type } from "../schema.ts";

export const workloadLimits = {
  /** Rows in one report, and in the leader's table. */
  rowsMax: 2000,
  /** A row that has not been confirmed for this long no longer says what the pods do. */
  staleMs: 30_000,
  /** Characters of a problem's message. */
  messageCharactersMax: 500,
} as const;

/** `Deployment/namespace/name` */
const WorkloadName = Type.String({ minLength: 1, maxLength: 400 });

/** One workload, and one alias that it follows. */
export const WorkloadReportRow = Type.Object({
  workload: WorkloadName,
  /** The directory with all versions: `/models/acme/chat`. */
  model: PathSchema,
  /** `prod`, or `main` for a name without `@`. */
  alias: Type.String({ minLength: 1, maxLength: 64 }),
  /** In the pod template. The other fields are about this commit, which may be one that the alias has left. */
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
   * Present if `failed`. `deadline`: it has missed its progress deadline on `commit`. `cannot-follow`: the controller
   * cannot update its template, which says nothing about the version.
   */
  failure: Type.Optional(oneOf("deadline", "cannot-follow")),
  /** What keeps it from being available, if known. `pod` is `namespace/name`. */
  problem: Type.Optional(
    Type.Object({
      pod: Type.Optional(Type.String({ maxLength: 400 })),
      message: Type.String({ maxLength: workloadLimits.messageCharactersMax }),
    }),
  ),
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
   * Since the controller last confirmed the row, which it does every five seconds. Absent if this leader knows the
   * workload only from the journal. The row is then `progressing`, without a commit or pods.
   */
  readonly ageMs?: number;
};
