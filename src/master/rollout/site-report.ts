/** At a site: formats the verdicts as the parts of its report that home's rollouts depend on. */

import { defined } from "../../base/defined.ts";
import { homeOwner } from "../../base/models/policies.ts";
import { isCounted, type RolloutRow, rolloutLimits } from "../../base/models/rollouts.ts";
import { isSameVersion } from "../../base/models/version-identity.ts";
import {
  type ReportedVersion,
  reportedText,
  type SiteHealth,
  siteReportLimits,
} from "../../base/status/site-reports.ts";
import type { PolicyVerdict, Verdict } from "./evaluate.ts";
import { copiesOf, isMakingRoom } from "./load-waits.ts";
import type { NameLoads } from "./name-loads.ts";
import { mirroredName } from "./orders.ts";
import { ownRow } from "./rows.ts";
import { makingRoom } from "./site-progress.ts";
import { pathOf } from "./state.ts";
import { teamsOf } from "./workloads.ts";

const { reportedMax, siteWorkloadsMax, siteTeamsMax } = rolloutLimits;

/** The versions that a policy of home loads or retains here. */
export function reportedVersions(
  { decision, obstacles }: PolicyVerdict,
  names: Verdict["names"],
  loads: NameLoads,
): ReportedVersion[] {
  const { series, governing, latest, newest = latest, held } = decision;
  if (governing?.rule.policy.owner !== homeOwner || newest === undefined) return [];
  const { spread, policy: own } = governing.rule;
  const policy = loads.facts.home.model(series)?.policies.find(({ name }) => mirroredName(name) === own.name)?.name;
  if (policy === undefined) return [];
  return [...new Set([newest, ...held, ...(latest?.rejection === undefined ? [] : [latest])])].map((version) => {
    const { path, commit, contents } = version;
    const { ready, wanted } = copiesOf(loads.ofPolicy({ decision, version }), loads.facts);
    const aliases = names.flatMap(({ state }) => (isSameVersion(state.serving, version, series) ? state.name : []));
    const row = {
      path,
      commit,
      ...defined({ contents }),
      policy,
      readyWorkers: ready,
      wantedWorkers: wanted,
      aliases: aliases.slice(0, siteReportLimits.listedMax),
    };
    const blocked = (cause: string, reason: string): ReportedVersion => ({
      ...row,
      state: "blocked",
      cause,
      reason: reportedText(reason),
    });
    if (version === latest && version.rejection !== undefined)
      return blocked("held", "it was rolled back at this site");
    const obstacle = obstacles.find((each) => each.version === version && each.cause !== "progress");
    // Workers that joined after the rollout began do not hold it up.
    const hasFinished = version.readyMs !== undefined && ready > 0 && obstacle === undefined;
    if (spread === undefined || hasFinished || (wanted > 0 && ready === wanted)) return { ...row, state: "ready" };
    if (wanted === 0) return blocked("no-workers", `no running worker matches ${own.to}`);
    if (obstacle !== undefined && isMakingRoom({ decision, version }, loads.facts))
      return blocked(makingRoom, obstacle.reason);
    // A version that is already served has no rollout here, and so no obstacle, but its load can fail too.
    const problem = obstacle ?? (aliases.length > 0 ? loads.facts.loadProblemOf(version) : undefined);
    return problem === undefined ? { ...row, state: "loading" } : blocked(problem.cause, problem.reason);
  });
}

export type OpenRollouts = Required<Pick<SiteHealth, "names" | "loading">>;

/** The details of what is not settled, and of names with workloads. The other names are among the versions. */
export function openRollouts(verdicts: readonly Verdict[], loads: NameLoads): OpenRollouts {
  const names = verdicts
    .flatMap((verdict) => {
      const states = verdict.names.map(({ state }) => state);
      return verdict.names
        .filter(({ state }) => state.isFromHome === true)
        .map((name) => ({ path: pathOf(name.state), row: ownRow(name, states, loads) }));
    })
    .filter(
      ({ row }) => row.state !== "current" || row.outdated.length > 0 || (row.workloads ?? row.exiting) !== undefined,
    );
  const loading = verdicts
    .flatMap(({ policies }) => policies)
    .flatMap(({ decision }) => {
      const { governing, newest: version } = decision;
      const isOpen =
        governing?.rule.policy.owner === homeOwner && version !== undefined && version.readyMs === undefined;
      return isOpen ? { decision, version } : [];
    })
    .map((view) => {
      const { bytesDone, bytesTotal } = loads.facts.progressOf(loads.ofPolicy(view));
      return { path: view.version.path, commit: view.version.commit, bytesDone, bytesTotal };
    });
  return { names, loading };
}

/** As many of the open rollouts as a report takes, the most important first. */
export function reportedRollouts(
  open: readonly OpenRollouts[],
): Pick<SiteHealth, "names" | "loading" | "hasMoreWorkloads"> {
  const names = open.flatMap((each) => each.names).sort((a, b) => rankOf(a.row) - rankOf(b.row));
  return {
    names: names.slice(0, reportedMax).map(({ path, row }) => ({ path, row: shortened(row) })),
    loading: open.flatMap((each) => each.loading).slice(0, reportedMax),
    ...(names.slice(reportedMax).some(({ row }) => hasOpenWorkloads(row)) && { hasMoreWorkloads: true }),
  };
}

function shortened(row: RolloutRow): RolloutRow {
  const { workloads = [] } = row;
  if (workloads.length <= siteWorkloadsMax) return row;
  const teams = teamsOf(workloads.filter(isCounted)).slice(0, siteTeamsMax);
  return { ...row, workloads: workloads.slice(0, siteWorkloadsMax), teams };
}

function hasOpenWorkloads({ workloads = [] }: RolloutRow): boolean {
  return workloads.some((each) => isCounted(each) && each.state !== "available");
}

function rankOf(row: RolloutRow): number {
  return [
    hasOpenWorkloads(row),
    row.state !== "current" || row.exiting !== undefined,
    row.outdated.length > 0,
    true,
  ].indexOf(true);
}
