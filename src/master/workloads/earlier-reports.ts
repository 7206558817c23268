/**
 * Completes the reports of controllers and sites of 0.10.0, which count no engines. Such a workload counts as one engine
 * if it names a pod that has started. Nothing says whether it ran the previous version, so its failure holds its wave.
 */

import { asUnobserved, type EngineCounts, noEngines } from "../../base/models/engine-counts.ts";
import type { RolloutWorkload } from "../../base/models/rollouts.ts";
import type { WorkloadReportRow } from "../../base/models/workload-report.ts";

const startedPattern = /exited with code|has ended|runs, but is not ready/;

export function fromController(row: WorkloadReportRow): WorkloadReportRow {
  if (row.engines !== undefined) return row;
  const engines = estimate(row.readyPods, row.problem?.message, row.failure === "deadline");
  return { ...row, engines, ...(row.failure === "deadline" && { isAwaited: true }) };
}

export function fromSite(workload: RolloutWorkload): RolloutWorkload {
  if (workload.engines !== undefined) return workload;
  const { state, readyPods, reason, hasMissedDeadline } = workload;
  const counts = estimate(readyPods, reason, hasMissedDeadline === true);
  const engines = state === "unknown" ? asUnobserved(counts) : counts;
  return { ...workload, engines, ...(state === "failed" && { isAwaited: true }) };
}

function estimate(readyPods: number, problem: string | undefined, hasFailed: boolean): EngineCounts {
  const started = Number(startedPattern.test(problem ?? ""));
  return { ...noEngines, ready: readyPods, [hasFailed ? "failed" : "starting"]: started };
}
