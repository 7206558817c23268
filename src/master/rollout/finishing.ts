/** The last part of a rollout: from home's own switch until the last site has switched, and all workloads are available. */

import { siteReportLimits } from "../../base/status/site-reports.ts";
import { hasSwitched, type SiteProgress, siteWait } from "./site-progress.ts";
import { type Finishing } from "./state.ts";
import type { Wait } from "./waits.ts";
import { type Observation } from "./watch.ts";

const subject = "the rollout";

/**
 * Undefined once the rollout has ended. The cause is `workloads` for as long as some have yet to try the version, also
 * while their site still loads it or is silent.
 */
export function finishingWait(
  { to, sites: joined }: Finishing,
  { sites, wait: atWorkloads }: Observation,
): Wait | undefined {
  if (atWorkloads?.isBad === true || atWorkloads?.cause === "workloads") return { to, ...atWorkloads };
  const open = sites.filter((each) => joined.includes(each.site) && each.isAwaited && !hasSwitched(each));
  const atSites = siteWait(subject, open, undefined);
  if (atSites?.cause === "sites" && open.some(mayHaveOpenWorkloads)) return { to, ...atSites, cause: "workloads" };
  const wait = atWorkloads?.cause === "workload-paused" ? (atSites ?? atWorkloads) : (atWorkloads ?? atSites);
  return wait && { to, ...wait };
}

function mayHaveOpenWorkloads({ state, ageMs, isServing, workloads }: SiteProgress): boolean {
  if (state !== "silent") return workloads.length > 0;
  const awaitsFirstReport = ageMs < siteReportLimits.silentMs;
  return awaitsFirstReport || workloads.some((each) => !isServing || each.state !== "available");
}
