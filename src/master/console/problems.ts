/** Finds the cluster's problems, worst first. Pure. The rules are those of `doctor` that a master can check itself. */

import type { ClusterStatus } from "../../base/cluster.ts";
import { type BudgetStatus, formatAmount } from "../../base/egress/budget.ts";
import { checkArchive } from "../../base/status/archives.ts";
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
  readonly budgets: readonly BudgetStatus[];
  readonly policies: readonly { readonly name: string; readonly problems: readonly string[] }[];
};

/** More lost workers are one problem. */
const lostNamedMax = 3;

export function problemsOf({ cluster, budgets, policies }: Findings): Problem[] {
  const warning = (message: string, view: string): Problem => ({ isSevere: false, message, address: address(view) });
  return [
    ...masterProblems(cluster),
    ...workerProblems(cluster),
    ...(cluster.archives ?? [])
      .map(checkArchive)
      .filter(({ state }) => state !== "ok")
      .map(({ check, state, message }) => ({
        ...warning(`${check}: ${message}`, "mounts"),
        isSevere: state === "problem",
      })),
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
  const lost = workers.filter(({ state }) => state === "lost");
  if (lost.length > lostNamedMax) {
    const sinceMs = lost.reduce((earliest, { lastSeenMs }) => Math.min(earliest, lastSeenMs), Number.POSITIVE_INFINITY);
    const others = workers.filter(({ state }) => state !== "lost");
    const problem = {
      isSevere: true,
      message: `${lost.length} workers are lost`,
      remedy: "Check their processes and their network.",
      sinceMs,
    };
    return [{ ...problem, address: address("workers", { q: "lost" }) }, ...problemsOfEach(others)];
  }
  return problemsOfEach(workers);
}

function problemsOfEach(workers: ClusterStatus["workers"]): Problem[] {
  return workers.flatMap(({ id, state, problems, lastSeenMs }): Problem[] => {
    const about = { isSevere: true, address: address("worker", { id }) };
    if (state !== "lost") return problems.map((text) => ({ ...about, message: `worker ${id}: ${text}` }));
    return [
      { ...about, message: `worker ${id} is lost`, remedy: "Check its process and its network.", sinceMs: lastSeenMs },
    ];
  });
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
