/** Merges what the policies that drive a name want of it. */

import { type ModelVersion } from "../../base/models/aliases.ts";
import { drivesSite, type StoredPolicy, waitForSitesMsDefault } from "../../base/models/policies.ts";
import { isCounted, type RolloutRow, type RolloutWorkload } from "../../base/models/rollouts.ts";
import { isSameVersion } from "../../base/models/version-identity.ts";
import { isSameContent } from "./decide-model.ts";
import type { Decision } from "./decisions.ts";
import { gatesOf } from "./gates.ts";
import type { NameLoads, View } from "./name-loads.ts";
import type { SiteProgress } from "./site-progress.ts";
import { type Gates, isUnnamed, type NameState } from "./state.ts";
import { markedRow, type VerdictTeams, verdictTeamsOf } from "./verdict-teams.ts";
import { compareVersions } from "./version-order.ts";
import { isInStore, isSound, published, type Version } from "./versions.ts";

export type Plan = {
  readonly by: string;
  /** The newest published version, even if it is rejected. Undefined while that is being checked. */
  readonly newest: ModelVersion | undefined;
  /** The newest that is not rejected. */
  readonly fallback: ModelVersion | undefined;
  /** What a version's directory has now, if that is published. */
  readonly presentOf: (version: ModelVersion) => ModelVersion | undefined;
  readonly isLoadable: (version: ModelVersion) => boolean;
  /** Changes when the policies choose other workers. */
  readonly placement: string;
  /** For a rollout that starts now. */
  readonly gates: Gates;
  readonly verdictTeams?: VerdictTeams;
  /** Whether the version fits here only once the served one is freed. */
  readonly needsRoom: (version: ModelVersion) => boolean;
  /** The joined sites that the policies drive, and those that they leave out. */
  readonly sites: readonly string[];
  readonly leftOut: readonly string[];
  /** `gates` say for how long a silent site is awaited. */
  readonly atSites: (version: ModelVersion, gates?: Gates) => readonly SiteProgress[];
};

/** Stands for the workloads that a site's report had no room for. */
const unreported: RolloutWorkload = {
  workload: "",
  state: "progressing",
  wantedPods: 0,
  readyPods: 0,
  reason: "the site has too many unfinished workloads to report them all",
};

/** The progress of a site that reads on demand, by the state of its row. Otherwise it only has to switch. */
const stateOnDemand: Partial<Record<RolloutRow["state"], SiteProgress["state"]>> = {
  loading: "loading",
  blocked: "blocked",
  held: "blocked",
};

/** Undefined if no policy drives the name. */
export function planOf(state: NameState, loads: NameLoads): Plan | undefined {
  const { facts } = loads;
  const { series, heldAt, serving } = state;
  const driving = loads.driving(state);
  if (driving.length === 0) return undefined;
  const policies = policiesOf(driving);
  const verdictTeams = verdictTeamsOf(state, loads);
  const latest = latestOf(driving);
  const isHeld =
    heldAt !== undefined &&
    latest !== undefined &&
    !isSameVersion(serving, heldAt, series) &&
    isSameContent(heldAt, latest, facts);
  const sound = driving.flatMap(({ versions }) => versions.findLast(isSound) ?? []);
  const joined = isUnnamed(state) ? [] : facts.sites.sharing(series);
  const isDriven = (site: string): boolean => policies.some((policy) => drivesSite(policy, site));
  const viewsOf = (version: ModelVersion): View[] =>
    loads.views(version, series).filter(({ decision }) => driving.includes(decision));
  return {
    by: `policy ${policiesOf(driving.filter((each) => each.latest === latest))[0]?.name}`,
    newest: isHeld ? heldAt : published(latest),
    fallback: published(sound.sort(compareVersions).at(-1)),
    presentOf: (version) => published(loads.presentOf(version, series)),
    isLoadable: (version) => loads.views(version, series).some((view) => isInStore(view.version)),
    placement: policies.map(({ to }) => to).join(" "),
    gates: gatesOf(policies),
    verdictTeams,
    needsRoom: (wanted) =>
      viewsOf(wanted).some(
        ({ decision, version }) => decision.governing?.rule.policy.makeRoom === true && facts.lacksSpace(version),
      ),
    sites: joined.filter(isDriven),
    leftOut: joined.filter((site) => !isDriven(site)),
    atSites: (wanted, gates) =>
      joined.length === 0
        ? []
        : viewsOf(wanted).flatMap((view) => progressAtSites(state, view, gates, verdictTeams, loads)),
  };
}

/** The newest complete version among those of several policies. */
export function latestOf(decisions: readonly Decision[]): Version | undefined {
  return decisions
    .flatMap(({ latest }) => latest ?? [])
    .sort(compareVersions)
    .at(-1);
}

function progressAtSites(
  state: NameState,
  { decision, version }: View,
  gates: Gates | undefined,
  verdictTeams: VerdictTeams,
  { facts }: NameLoads,
): SiteProgress[] {
  return policiesOf([decision]).flatMap((policy) => {
    const waitForSitesMs = gates?.waitForSitesMs ?? waitForSitesMsDefault;
    return facts.sites.rolloutsOf(version, { ...policy, waitForSitesMs }).map((progress) => {
      const { workers, row: reported, isIncomplete } = facts.sites.reportOf(progress.site, state);
      const row = markedRow(reported, verdictTeams);
      const workloads = row?.workloads?.filter(isCounted);
      // The site's row is newer than its list of versions.
      const isOnIt = row === undefined || isSameVersion(row.serving, version, state.series);
      const isServing = workers > 0 && isOnIt && progress.aliases.includes(state.name);
      const isOnDemand = progress.state === "blocked" && progress.wantedWorkers === 0 && workers > 0;
      // Such a site has no load to wait for, but its pods can try the version only once it has switched.
      const mustSwitch =
        isOnDemand && !isServing && row !== undefined && workloads?.[0] !== undefined && row.state !== "skipped";
      return {
        ...progress,
        ...(mustSwitch && { isAwaited: true, state: stateOnDemand[row.state] ?? "ready" }),
        isServing,
        engines: row?.engines,
        teams: row?.teams,
        workloads: workloads ?? (isIncomplete ? [unreported] : []),
      };
    });
  });
}

function policiesOf(decisions: readonly Decision[]): StoredPolicy[] {
  return decisions.flatMap(({ governing }) => governing?.rule.policy ?? []);
}
