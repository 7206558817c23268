/** Assembles both sides of following: home's service and tracker, and a site's follower. A cluster may be both. */

import type { Metrics } from "../../io/metrics.ts";
import { DesiredState, type DesiredStateDependencies } from "./desired-state.ts";
import { FollowService, type FollowServiceDependencies } from "./follow-service.ts";
import { type FollowLimits, followLimits, HomeFollower, type HomeFollowerDependencies } from "./home-follower.ts";
import { MirrorApplier, type MirrorApplierDependencies } from "./mirror-applier.ts";
import { SiteReporter, type SiteReporterDependencies } from "./site-reporter.ts";
import { SiteTracker, type SiteTrackerDependencies } from "./site-tracker.ts";
import { SiteVersions, type SiteVersionsDependencies } from "./site-versions.ts";

/** The cluster's sites and its home. */
export type SiteLinks = Pick<SiteTrackerDependencies, "sites"> &
  Pick<FollowServiceDependencies, "siteOf"> &
  Pick<HomeFollowerDependencies, "home">;

type FollowParts = SiteLinks &
  DesiredStateDependencies &
  MirrorApplierDependencies &
  Omit<SiteReporterDependencies, "versions"> &
  SiteVersionsDependencies &
  Pick<FollowServiceDependencies, "leadership"> &
  Pick<HomeFollowerDependencies, "settled" | "logger" | "onModelChanged"> & {
    readonly leads: () => boolean;
    readonly metrics: Metrics;
    readonly limits: Partial<FollowLimits>;
  };

export type Follow = ReturnType<typeof makeFollow>;

export function makeFollow(parts: FollowParts) {
  const limits = { ...followLimits, ...parts.limits };
  const desired = new DesiredState(parts);
  const tracker = new SiteTracker(parts);
  const applier = new MirrorApplier(parts);
  const versions = new SiteVersions(parts);
  const reporter = new SiteReporter({ ...parts, versions });
  const follower = new HomeFollower({ ...parts, applier, reporter, versions, limits });
  const service = new FollowService({ ...parts, desired, tracker, follower, limits });
  addFollowMetrics(parts.metrics, (path) => (parts.leads() ? service.reports(path) : { sites: [] }));
  return { service, tracker, follower, desired };
}

export function addFollowMetrics(metrics: Metrics, reports: FollowService["reports"]): void {
  const perSite = (
    request: Parameters<typeof reports>[0],
    value: (site: ReturnType<typeof reports>["sites"][number]) => number | undefined,
  ) =>
    reports(request).sites.flatMap((site) => {
      const found = value(site);
      return found === undefined ? [] : { labels: { site: site.name }, value: found };
    });
  metrics.gaugeVector(
    "headpond_master_site_report_age_seconds",
    "Time since each site last reported to this leader (leader only)",
    ["site"],
    () => perSite({}, ({ ageMs }) => ageMs / 1000),
  );
  metrics.gaugeVector(
    "headpond_master_site_workers",
    "Live workers of each site, in its last report (leader only)",
    ["site"],
    () => perSite({}, ({ health }) => health?.workers),
  );
  metrics.gaugeVector(
    "headpond_master_site_versions_not_ready",
    "Model versions that policies want at each site and that are not READY there, in its last report (leader only)",
    ["site"],
    () =>
      perSite(
        { path: "/" },
        ({ health, versions }) => health && versions.filter(({ state }) => state !== "ready").length,
      ),
  );
  metrics.gaugeVector(
    "headpond_master_site_egress_bytes",
    "Bytes that each site has transferred this month from home, other stores and other regions (leader only)",
    ["site"],
    () => perSite({}, ({ health }) => health?.egress?.bytes),
  );
  metrics.gaugeVector(
    "headpond_master_site_changes_pending",
    "Changes of models and policies that each site has received but not applied, in its last report (leader only)",
    ["site"],
    () => perSite({}, ({ health }) => health?.pendingModels),
  );
  metrics.gauge(
    "headpond_master_home_changes_failing",
    "At a site: changes from home that it failed to apply and retries, at most 10 (leader only)",
    () => reports({}).home?.problems.length ?? 0,
  );
  metrics.gauge(
    "headpond_master_home_silence_seconds",
    "At a site: time since home last replied (leader only)",
    () => (reports({}).home?.silentMs ?? 0) / 1000,
  );
}
