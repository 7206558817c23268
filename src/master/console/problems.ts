/** Finds the cluster's problems, worst first. Pure. The rules are those of `doctor` that a master can check itself. */

import type { ClusterStatus, JobStatus } from "../../base/cluster.ts";
import { type BudgetStatus, formatAmount } from "../../base/egress/budget.ts";
import { checkStates, checkVoters } from "../../base/status/master-checks.ts";
import { address } from "./html.ts";

export type Problem = {
  readonly isSevere: boolean;
  readonly message: string;
  readonly remedy?: string;
  readonly sinceMs?: number;
  /** The view with the details. */
  readonly address: string;
};

export type Findings = {
  readonly cluster: ClusterStatus;
  readonly jobs: readonly JobStatus[];
  readonly budgets: readonly BudgetStatus[];
  readonly policies: readonly { readonly name: string; readonly problems: readonly string[] }[];
  readonly nowMs: number;
};

/** A failed load stays a problem for this long, unless the model is loaded again. */
const failedLoadMs = 3600_000;

export function problemsOf(findings: Findings): Problem[] {
  const { cluster, budgets, policies } = findings;
  const warning = (message: string, view: string): Problem => ({ isSevere: false, message, address: address(view) });
  return [
    ...masterProblems(cluster),
    ...workerProblems(cluster),
    ...loadProblems(findings),
    ...budgets.flatMap(budgetProblem),
    ...policies.flatMap(({ name, problems }) => problems.map((text) => warning(`policy ${name}: ${text}`, "models"))),
    ...(cluster.hubWarnings ?? []).map((text) => warning(text, "mounts")),
    ...(cluster.warnings ?? []).map((text) => warning(text, "masters")),
  ].sort((a, b) => Number(b.isSevere) - Number(a.isSevere));
}

function masterProblems(cluster: ClusterStatus): Problem[] {
  const { masters, leader, journal } = cluster;
  const at = { address: address("masters") };
  const checks =
    masters.length > 1 ? [...(journal === "zookeeper" ? [] : [checkVoters(cluster)]), checkStates(cluster)] : [];
  const noLeader = {
    message: "there is no leader, so nothing can be changed or loaded",
    remedy: "Start a majority of the masters. Cached models are still served.",
  };
  return [
    ...(leader === undefined ? [{ ...at, isSevere: true, ...noLeader }] : []),
    ...checks
      .filter(({ state }) => state !== "ok")
      .map(({ check, state, message }) => ({ ...at, isSevere: state === "problem", message: `${check}: ${message}` })),
    ...masters
      .filter(({ reachable }) => reachable === false)
      .map(({ id }) => ({
        ...at,
        isSevere: true,
        message: `master ${id} does not answer`,
        remedy: "Start it, or replace it.",
      })),
    ...masters.flatMap(({ id, notReady = [], problems = [] }) =>
      [notReady, problems].flat().map((text) => ({ ...at, isSevere: true, message: `master ${id}: ${text}` })),
    ),
  ];
}

function workerProblems({ workers }: ClusterStatus): Problem[] {
  if (workers.length === 0) {
    return [
      {
        isSevere: false,
        message: "no worker is connected",
        remedy: "Start one with `headpond worker`.",
        address: address("workers"),
      },
    ];
  }
  return workers.flatMap(({ id, state, problems, lastSeenMs }): Problem[] => {
    const about = { isSevere: true, address: address("worker", { id }) };
    if (state !== "lost") return problems.map((text) => ({ ...about, message: `worker ${id}: ${text}` }));
    return [
      { ...about, message: `worker ${id} is lost`, remedy: "Check its process and its network.", sinceMs: lastSeenMs },
    ];
  });
}

/** `jobs` are sorted newest first. */
function loadProblems({ jobs, nowMs }: Findings): Problem[] {
  const latest = [...Map.groupBy(jobs, ({ path }) => path).values()].flatMap(([job]) => job ?? []);
  return latest
    .filter(
      ({ state, finishedMs = 0 }) => (state === "failed" || state === "partial") && nowMs - finishedMs < failedLoadMs,
    )
    .map(({ id, path, reason, failed, finishedMs = nowMs }) => ({
      isSevere: false,
      message: `load ${id} of ${path} failed: ${failed[0]?.message ?? reason ?? "see its details"}`,
      sinceMs: finishedMs,
      address: address("load", { id }),
    }));
}

function budgetProblem(budget: BudgetStatus): Problem[] {
  if (budget.state === "ok") return [];
  const isStopping = budget.state === "over" && budget.hard;
  return [
    {
      isSevere: isStopping,
      message: `budget ${budget.name} has spent ${formatAmount(budget, budget.spent)} of ${formatAmount(budget, budget.limit)} this ${budget.per}`,
      ...(isStopping ? { remedy: "Loads wait until it resets, or until you raise its limit." } : {}),
      address: address("costs"),
    },
  ];
}
