/** Turns the reports of workloads into evidence for the judge, and finds the workload that holds up a rollout. */

import { defined } from "../../base/defined.ts";
import {
  asUnobserved,
  describeEngines,
  type EngineCounts,
  type Judgement,
  noEngines,
  sumEngines,
} from "../../base/models/engine-counts.ts";
import {
  describeWorkload,
  isCounted,
  type RolloutWorkload,
  type TeamEngines,
  teamOfWorkload,
} from "../../base/models/rollouts.ts";
import { isCommitOf } from "../../base/models/version-identity.ts";
import { type WorkloadRow, workloadLimits } from "../../base/models/workload-report.ts";
import { reportedText } from "../../base/status/site-reports.ts";
import { formatDuration } from "../../base/units.ts";
import { type Evidence, judge } from "./judge.ts";
import { marked, type VerdictTeams } from "./verdict-teams.ts";
import type { Cause } from "./waits.ts";

/** The workloads of one cluster that count. `site` is absent for this one. */
export type ClusterWorkloads = {
  readonly site?: string | undefined;
  readonly workloads: readonly RolloutWorkload[];
  /** Also those of the workloads that a site's report had no room for. */
  readonly engines?: EngineCounts | undefined;
  readonly teams?: readonly TeamEngines[] | undefined;
  /** `silent`: the report is old or missing. */
  readonly state?: string;
};

type Row = WorkloadRow & { readonly ageMs: number };

/** The most relevant first. */
const standings = ["crashing", "awaited", "unknown", "failed", "pending", "broken", "paused", "available"] as const;

/** Counts the engines that have failed before their deadline as still starting. */
export function withWholeDeadline(row: Row): Row {
  const { engines, earlyFailures = 0 } = row;
  if (engines === undefined || earlyFailures === 0 || row.failure === "cannot-follow") return row;
  const { uncompared: _, ...counts } = engines;
  const [starting, failed] = [counts.starting + earlyFailures, counts.failed - earlyFailures];
  const state = row.state === "failed" && failed <= counts.ready + starting ? "progressing" : row.state;
  return { ...row, state, engines: { ...counts, starting, failed } };
}

/** `commit` is the served one, if that is known. The most relevant come first. */
export function workloadsFrom(
  rows: readonly Row[],
  commit: string | undefined,
  equivalents: readonly string[] = [],
  teams?: VerdictTeams,
): RolloutWorkload[] {
  const workloads = rows.map((row) =>
    marked(workloadFrom(row, isCommitOf({ equivalents }, row.commit) ? row.commit : commit), teams),
  );
  const isBad = judge(evidenceOf([{ workloads: workloads.filter(isCounted) }])).verdict === "bad";
  return workloads
    .map((each) =>
      isBad && isCounted(each) && enginesOf(each).failed > 0 ? { ...each, hasMissedDeadline: true } : each,
    )
    .sort((a, b) => rankOf(a, isBad) - rankOf(b, isBad) || b.wantedPods - a.wantedPods);
}

export function evidenceOf(clusters: readonly ClusterWorkloads[]): Evidence {
  const counts = clusters.map(({ state, workloads, engines = sumEngines(workloads.map(enginesOf)) }) =>
    state === "silent" ? asUnobserved(engines) : engines,
  );
  const isUnreported = ({ state, commit }: RolloutWorkload): boolean =>
    state === "unknown" || (state === "progressing" && commit === undefined);
  return {
    engines: sumEngines(counts),
    isPartial: clusters.some(({ state, workloads }) => state === "silent" || workloads.some(isUnreported)),
  };
}

/** The awaited teams come first. */
export function teamsOf(workloads: readonly RolloutWorkload[]): TeamEngines[] {
  return Array.from(
    Map.groupBy(workloads, (each) => teamOfWorkload(each) ?? ""),
    ([team, own]) => ({ team, engines: sumEngines(own.map(enginesOf)), isAwaited: own.some(isTakingItsTurn) }),
  ).sort((a, b) => Number(b.isAwaited) - Number(a.isAwaited));
}

/** Paused, preempted, broken and unobserved workloads are not, nor are those that have passed their deadline. */
function isTakingItsTurn(workload: RolloutWorkload): boolean {
  const standing = standingOf(workload);
  return standing === "awaited" || standing === "crashing";
}

/** Undefined if all are available, apart from broken ones beside a good version. `subject` is e.g. `wave 1`. */
export function workloadWait(
  subject: string,
  clusters: readonly ClusterWorkloads[],
  { verdict, engines, isDeferred }: Judgement,
): Cause | undefined {
  const isBad = verdict === "bad";
  const [worst] = clusters
    .flatMap(({ site, state, workloads }) =>
      workloads.map((each) => ({ site, workload: state === "silent" ? { ...each, isAwaited: false } : each })),
    )
    .filter(({ workload }) => verdict !== "good" || standingOf(workload) !== "broken")
    .sort((a, b) => rankOf(a.workload, isBad) - rankOf(b.workload, isBad));
  if (isDeferred === true) {
    const reason = `${subject} waits for another team to try the version, which fails so far (${describeEngines(engines)})`;
    return { cause: "workloads", reason, ...defined({ detail: worst && describeWorkload(worst.workload) }) };
  }
  if (worst === undefined) return undefined;
  const { site, workload } = worst;
  const which = site === undefined ? "a workload" : `a workload at site ${site}`;
  const detail = describeWorkload(workload);
  const stopped = (why: string): Cause => ({
    cause: "workload-failed",
    reason: `${subject} has stopped, because ${why} (${describeEngines(engines)})`,
    detail,
  });
  if (isBad) return { ...stopped(`the version fails in ${which}`), isBad, engines };
  switch (workload.state) {
    case "available":
      return undefined;
    case "progressing": {
      const cause = isUndecided(workload) ? "workloads" : "workload-pending";
      const crashes = workload.hasCrashed === true ? " whose engines have crashed" : "";
      return { cause, reason: `${subject} waits for ${which}${crashes}`, detail };
    }
    case "paused":
      return { cause: "workload-paused", reason: `${subject} waits for ${which} that is paused`, detail };
    case "unknown":
      return stopped(`${which} is not being observed`);
    case "failed":
      return stopped(`${which} is not available, which does not show that the version is bad`);
    default:
      return workload.state satisfies never;
  }
}

/** Whether a workload holds later waves even if most engines run the version, because its own result is open. */
export function isUndecided(workload: RolloutWorkload): boolean {
  const standing = standingOf(workload);
  return standing === "failed" ? workload.isAwaited === true : ["crashing", "awaited", "unknown"].includes(standing);
}

function enginesOf({ engines = noEngines }: RolloutWorkload): EngineCounts {
  return engines;
}

function workloadFrom(row: Row, commit = row.commit): RolloutWorkload {
  const { workload, wantedPods, problem, failure, ageMs, isAwaited, isBroken } = row;
  const isOnIt = row.commit === commit;
  const engines = isOnIt ? row.engines : noEngines;
  const base = {
    workload,
    wantedPods,
    readyPods: isOnIt ? row.readyPods : 0,
    ...defined({ commit: row.commit, engines, activity: row.activity, team: row.team }),
  };
  const reason =
    problem && reportedText(problem.pod === undefined ? problem.message : `pod ${problem.pod}: ${problem.message}`);
  if (ageMs >= workloadLimits.staleMs) {
    const remedy = "start the controller, or run `headpond kubernetes forget-workloads` if it is gone";
    const silence = `no report for ${formatDuration(workloadLimits.staleMs)}: ${remedy}`;
    return { ...base, ...(engines && { engines: asUnobserved(engines) }), state: "unknown", reason: silence };
  }
  if (row.isOutdated === true) return { ...base, state: "unknown", ...defined({ reason }) };
  // The report is from before the name moved, so its state is that of another version.
  if (!isOnIt && failure !== "cannot-follow") return { ...base, state: "progressing" };
  return {
    ...base,
    state: row.state,
    ...defined({ reason, isAwaited, isBroken }),
    ...(row.state === "progressing" && row.hasCrashed === true && { hasCrashed: true }),
  };
}

function standingOf({ state, isAwaited = true, isBroken, hasCrashed }: RolloutWorkload): (typeof standings)[number] {
  if (state !== "progressing" && state !== "failed") return state;
  if (isBroken === true) return "broken";
  if (state === "failed") return state;
  return isAwaited ? (hasCrashed === true ? "crashing" : "awaited") : "pending";
}

function rankOf(workload: RolloutWorkload, isBad: boolean): number {
  if (!isCounted(workload)) return standings.length;
  return isBad && enginesOf(workload).failed > 0 ? -1 : standings.indexOf(standingOf(workload));
}
