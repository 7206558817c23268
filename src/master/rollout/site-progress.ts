/** A version's progress at the sites, as a rollout sees it, and the site that it waits for. */

import { type EngineCounts, type Judgement, noEngines } from "../../base/models/engine-counts.ts";
import type { SiteRollout } from "../../base/models/policies.ts";
import { type RolloutWorkload, rolloutLimits, type TeamEngines } from "../../base/models/rollouts.ts";
import { formatDuration } from "../../base/units.ts";
import { deferred, judge } from "./judge.ts";
import type { Cause } from "./waits.ts";
import { type ClusterWorkloads, evidenceOf, teamsOf } from "./workloads.ts";

/** The cause with which a site reports a version that fits once the served one is freed. */
export const makingRoom = "making-room";

export type SiteProgress = SiteRollout & {
  /** The name leads to the version there, and the site has a running worker. */
  readonly isServing: boolean;
  /** Those that follow the name and count. They are judged against the version only if `isServing`. */
  readonly workloads: readonly RolloutWorkload[];
  readonly engines?: EngineCounts | undefined;
  readonly teams?: readonly TeamEngines[] | undefined;
};

/** A site whose workers do not match the policy reads the version on demand, and is never READY. */
export function hasSwitched({ state, isServing, wantedWorkers }: SiteProgress): boolean {
  return isServing && (state === "ready" || (state === "blocked" && wantedWorkers === 0));
}

/** Whether the site's workloads can hold up the version. Those of a silent site do only if they were failing on it. */
export function hasTried({ isServing, state, workloads }: SiteProgress): boolean {
  return isServing && (state !== "silent" || workloads.some(({ hasMissedDeadline }) => hasMissedDeadline));
}

/** The sites whose engines run the version, or may do so. */
export function witnesses(sites: readonly SiteProgress[]): ClusterWorkloads[] {
  return sites.flatMap((site): ClusterWorkloads[] => {
    if (site.isServing) return [site];
    return site.state === "silent" ? [{ state: site.state, workloads: [] }] : [];
  });
}

/** Where a version is being tried: the workloads here, and the sites that were told to serve it `ageMs` ago. */
export type Trying = {
  readonly workloads: readonly RolloutWorkload[];
  readonly sites: readonly SiteProgress[];
  readonly ageMs: number;
};

/** `peak`: see `peakOf`. `all`: every site that may serve the version. */
export function judgeClusters({ workloads, sites, ageMs }: Trying, peak: number | undefined, all = sites): Judgement {
  const judgement = judge(evidenceOf([{ workloads }, ...witnesses(all)]), peak);
  if (judgement.verdict !== "bad" || ageMs >= rolloutLimits.otherTeamsMs) return judgement;
  const atSites = all.flatMap((site) => {
    const { state, isServing, teams = teamsOf(site.workloads) } = site;
    if (state === "silent") return [];
    if (isServing) return teams;
    // Its engines are on another version, and get their turn when it switches.
    const isComing = sites.includes(site) && (state === "loading" || state === "ready");
    return isComing ? teams.map(({ team }) => ({ team, engines: noEngines, isAwaited: true })) : [];
  });
  return deferred(judgement, [...teamsOf(workloads), ...atSites]);
}

/** `open`: the sites that `subject` waits for. Undefined if there is none. */
export function siteWait(
  subject: string,
  open: readonly SiteProgress[],
  silenceMs: number | undefined,
): Cause | undefined {
  const failed = open.find(({ state, cause }) => state === "blocked" && cause !== makingRoom);
  const first = failed ?? open[0];
  if (first === undefined) return undefined;
  const { site, state, readyWorkers, wantedWorkers, reason } = first;
  const others = open.length > 1 ? ` and ${open.length - 1} more` : "";
  const skipped = silenceMs === undefined ? "" : `, and is skipped after ${formatDuration(silenceMs)} of silence`;
  const why = {
    silent: `it ${reason}${skipped}`,
    absent: `it ${reason}`,
    blocked: failed === undefined ? "it is freeing the previous version" : (reason ?? "it is blocked"),
    loading: `READY on ${readyWorkers} of ${wantedWorkers} target workers`,
    ready: "it has the version, and has not switched yet",
  }[state];
  return {
    cause: failed === undefined ? "sites" : "site-failed",
    reason: `${subject} waits for site ${site}${others}: ${why}`,
    // The site's own findings cover its loads, and home's cover its silence.
    isIdle: failed === undefined && state !== "loading" && state !== "silent",
  };
}
