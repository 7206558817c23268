/** The last part of a rollout: from home's own switch until the last site has switched, and all workloads are available. */

import { isSameVersion } from "../../base/models/aliases.ts";
import type { RolloutWorkload } from "../../base/models/rollouts.ts";
import { siteReportLimits } from "../../base/status/site-reports.ts";
import { hasSwitched, hasTried, type SiteProgress, siteWait } from "./site-progress.ts";
import { type Finishing, type NameState, targetAt } from "./state.ts";
import type { Wait } from "./waits.ts";
import { workloadWait } from "./workloads.ts";

const subject = "the rollout";

/**
 * Undefined once the rollout has ended. The cause is `workloads` for as long as some have yet to try the version, also
 * while their site still loads it or is silent. `workloads`: those of this cluster.
 */
export function finishingWait(
  state: NameState,
  { to, sites: joined }: Finishing,
  atSites: readonly SiteProgress[],
  workloads: readonly RolloutWorkload[],
): Wait | undefined {
  // The first wave may already have the next version.
  const sites = atSites.filter(
    ({ site }) => joined.includes(site) && isSameVersion(targetAt(state, site), to, state.series),
  );
  const atWorkloads = workloadWait(subject, [{ workloads }, ...sites.filter(hasTried)]);
  if (atWorkloads !== undefined) return { to, ...atWorkloads };
  const open = sites.filter((each) => each.isAwaited && !hasSwitched(each));
  const wait = siteWait(subject, open, undefined);
  if (wait === undefined) return undefined;
  return { to, ...wait, ...(wait.cause === "sites" && open.some(mayHaveOpenWorkloads) && { cause: "workloads" }) };
}

function mayHaveOpenWorkloads({ state, ageMs, isServing, workloads }: SiteProgress): boolean {
  if (state !== "silent") return workloads.length > 0;
  const awaitsFirstReport = ageMs < siteReportLimits.silentMs;
  return awaitsFirstReport || workloads.some((each) => !isServing || each.state !== "available");
}
