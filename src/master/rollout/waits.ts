/** The reasons why a name does not move, and the one table that says how each of them appears to users. */

import type { ModelVersion } from "../../base/models/aliases.ts";
import type { EngineCounts } from "../../base/models/engine-counts.ts";
import type { RolloutRow, RolloutStatus } from "../../base/models/rollouts.ts";
import { backticked } from "../../base/shell.ts";
import type { ProblemCode } from "../../base/status/problem-codes.ts";
import { labelOf, type NameState } from "./state.ts";

/** The values of `cause` in `models versions` and the metrics that need an operator, or at least a trainer. */
export const blockingCauses = [
  ...["incomplete", "unreadable", "name", "no-workers", "room", "load", "budget", "alias", "held", "site", "workload"],
] as const;
/** `progress`: the rollout is advancing by itself, or stands at a gate. */
export type VersionCause = (typeof blockingCauses)[number] | "progress";

type Meaning = {
  readonly row: RolloutRow["state"];
  readonly status: RolloutStatus["state"];
  readonly version: VersionCause;
  /** A newer version may replace a rollout that waits for this. */
  readonly isStuck?: true;
};

export const meanings = {
  checking: { row: "loading", status: "progressing", version: "progress" },
  loading: { row: "loading", status: "progressing", version: "progress" },
  failed: { row: "blocked", status: "failed", version: "load", isStuck: true },
  /** At a site. */
  "no-workers": { row: "skipped", status: "complete", version: "no-workers" },
  /** For the workloads of the previous rollout. */
  queued: { row: "waiting", status: "progressing", version: "progress" },
  sites: { row: "waiting", status: "progressing", version: "progress" },
  "site-failed": { row: "waiting", status: "failed", version: "site", isStuck: true },
  workloads: { row: "waiting", status: "progressing", version: "progress" },
  /** For a workload that was preempted, or was broken before. */
  "workload-pending": { row: "waiting", status: "progressing", version: "progress", isStuck: true },
  "workload-paused": { row: "waiting", status: "paused", version: "held", isStuck: true },
  "workload-failed": { row: "waiting", status: "failed", version: "workload", isStuck: true },
  promotion: { row: "waiting", status: "awaiting-promotion", version: "progress" },
  paused: { row: "held", status: "paused", version: "held" },
  /** At a site. Its row is not `held`, which home would take for a refusal until the next report. */
  "home-paused": { row: "waiting", status: "paused", version: "held" },
  "no-policy": { row: "held", status: "paused", version: "held" },
  restored: { row: "held", status: "restored", version: "held", isStuck: true },
  rejected: { row: "held", status: "paused", version: "held" },
} as const satisfies Record<string, Meaning>;

/** Why a name does not move to `to`, or why the rollout of `to` has not ended. */
export type Wait = {
  readonly to: ModelVersion;
  readonly cause: keyof typeof meanings;
  readonly reason: string;
  /** What is wrong with the version's check or load. It replaces the table's `version`. */
  readonly problem?: VersionCause;
  /** Narrows a lack of room. */
  readonly code?: ProblemCode;
  /** Names a workload and its pod, which not every reader of the model may see. */
  readonly detail?: string;
  /** The verdict on `to` is bad. */
  readonly isBad?: boolean;
  /** With `isBad`: the evidence. */
  readonly engines?: EngineCounts;
  /** Nothing shows that it advances, and no other finding would say so. */
  readonly isIdle?: boolean;
};
/** A wait before it is tied to a version. */
export type Cause = Omit<Wait, "to">;
export type LoadWait = Cause & { readonly cause: "loading" | "failed" };

/** `ending` is the wait of the `finishing` that the step began with, even if the step has aborted or replaced it. */
export type Step = { readonly state: NameState; readonly wait?: Wait | undefined; readonly ending?: Wait | undefined };

export function isStuck(wait: Cause | undefined): boolean {
  return wait !== undefined && "isStuck" in meanings[wait.cause];
}

export function restoreWait(state: NameState, to: ModelVersion): Wait {
  const remedy = `publish a version, or run ${backticked`headpond rollout resume ${labelOf(state)}`}`;
  return { to, cause: "restored", reason: `the name is held since this cluster was restored: ${remedy}` };
}

export function pauseWait(state: NameState, to: ModelVersion): Wait | undefined {
  if (state.pausedBy === undefined) return undefined;
  const reason = `${state.pausedBy} has paused it: run ${backticked`headpond rollout resume ${labelOf(state)}`}`;
  return { to, cause: "paused", reason };
}
