/** Judges the workloads that follow a name, and finds the one that holds up its rollout. */

import { defined } from "../../base/defined.ts";
import { describeWorkload, type RolloutWorkload } from "../../base/models/rollouts.ts";
import { type WorkloadReportRow, workloadLimits } from "../../base/models/workload-report.ts";
import { reportedText } from "../../base/status/site-reports.ts";
import { formatDuration } from "../../base/units.ts";
import type { Cause } from "./waits.ts";

/** The workloads of one cluster. `site` is absent for this one. */
export type ClusterWorkloads = { readonly site?: string | undefined; readonly workloads: readonly RolloutWorkload[] };

const worstFirst: readonly RolloutWorkload["state"][] = ["failed", "unknown", "paused", "progressing", "available"];

/** `commit` is the served one, if that is known. The worst come first. */
export function judgeWorkloads(
  rows: readonly (WorkloadReportRow & { readonly ageMs: number })[],
  commit: string | undefined,
  equivalents: readonly (string | undefined)[] = [],
): RolloutWorkload[] {
  return rows
    .map((row) => judged(row, equivalents.includes(row.commit) ? row.commit : commit))
    .sort((a, b) => rankOf(a) - rankOf(b) || b.wantedPods - a.wantedPods);
}

/** Undefined if all are available. `subject` is what waits, e.g. `wave 1`. */
export function workloadWait(subject: string, clusters: readonly ClusterWorkloads[]): Cause | undefined {
  const [worst] = clusters
    .flatMap(({ site, workloads }) => workloads.map((workload) => ({ site, workload })))
    .sort((a, b) => rankOf(a.workload) - rankOf(b.workload));
  if (worst === undefined) return undefined;
  const { site, workload } = worst;
  const which = site === undefined ? "a workload" : `a workload at site ${site}`;
  const detail = describeWorkload(workload);
  const stopped = (why: string): Cause => ({
    cause: "workload-failed",
    reason: `${subject} has stopped, because ${why}`,
    detail,
  });
  switch (workload.state) {
    case "available":
      return undefined;
    case "progressing":
      return { cause: "workloads", reason: `${subject} waits for ${which}`, detail };
    case "paused":
      return { cause: "workload-paused", reason: `${subject} waits for ${which} that is paused`, detail };
    case "unknown":
      return stopped(`the controller of ${which} does not report`);
    case "failed":
      return workload.hasMissedDeadline === true
        ? { ...stopped(`${which} has missed its progress deadline`), hasMissedDeadline: true }
        : stopped(`${which} cannot follow the name`);
    default:
      return workload.state satisfies never;
  }
}

function judged(row: WorkloadReportRow & { readonly ageMs: number }, commit = row.commit): RolloutWorkload {
  const { workload, wantedPods, problem, failure, ageMs } = row;
  const isOnIt = row.commit === commit;
  const base = { workload, wantedPods, readyPods: isOnIt ? row.readyPods : 0, ...defined({ commit: row.commit }) };
  if (ageMs >= workloadLimits.staleMs) {
    const remedy = "start the controller, or run `headpond kubernetes forget-workloads` if it is gone";
    return { ...base, state: "unknown", reason: `no report for ${formatDuration(workloadLimits.staleMs)}: ${remedy}` };
  }
  // The report is from before the name moved, so its state is that of another version.
  if (!isOnIt && failure !== "cannot-follow") return { ...base, state: "progressing" };
  const reason =
    problem && reportedText(problem.pod === undefined ? problem.message : `pod ${problem.pod}: ${problem.message}`);
  return {
    ...base,
    state: row.state,
    ...(failure === "deadline" && { hasMissedDeadline: true }),
    ...defined({ reason }),
  };
}

function rankOf({ state, hasMissedDeadline }: RolloutWorkload): number {
  return hasMissedDeadline === true ? -1 : worstFirst.indexOf(state);
}
