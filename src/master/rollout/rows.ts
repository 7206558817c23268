/** The rows of `rollout status`: this cluster's own, and one for each site from its last report. */

import { defined } from "../../base/defined.ts";
import { type ModelVersion } from "../../base/models/aliases.ts";
import type { SiteRollout } from "../../base/models/policies.ts";
import { isCounted, type OutdatedUse, type RolloutRow, rolloutLimits } from "../../base/models/rollouts.ts";
import { isRejectedIn, isSameVersion } from "../../base/models/version-identity.ts";
import type { Path } from "../../base/path.ts";
import { reportedText } from "../../base/status/site-reports.ts";
import { exitingEngines } from "./exits.ts";
import type { SiteReport } from "./facts.ts";
import { isNewer } from "./holds.ts";
import type { NameLoads } from "./name-loads.ts";
import { workloadsOn } from "./names.ts";
import { makingRoom } from "./site-progress.ts";
import { isAmong, type NameState, rejectedBy, targetAt } from "./state.ts";
import { meanings, restoreWait, type Step } from "./waits.ts";
import { evidenceOf } from "./workloads.ts";

const idle = { bytesDone: 0, bytesTotal: 0, outdated: [] };

type IsRejected = (version: ModelVersion) => boolean;

/** `names`: all of the model. */
export function ownRow({ state, wait }: Step, names: readonly NameState[], loads: NameLoads): RolloutRow {
  const { serving, next, series } = state;
  const rejected = rejectedBy(names);
  const isRejected = (version: ModelVersion): boolean => isRejectedIn(rejected, version, series);
  const { bytesDone, bytesTotal } = next === undefined ? idle : loads.facts.progressOf(loads.of(state, next));
  const workloads = serving === undefined ? [] : workloadsOn(state, serving, loads);
  return {
    state: wait === undefined ? (next === undefined ? "current" : "loading") : meanings[wait.cause].row,
    bytesDone,
    bytesTotal,
    isRejected: serving !== undefined && isRejected(serving),
    outdated: outdatedUses(state, names, isRejected, loads),
    ...defined({ serving, next: next?.to ?? wait?.to, reason: wait && reportedText(wait.reason) }),
    ...defined({ exiting: exitingEngines(state, loads) }),
    ...(workloads.length > 0 && {
      workloads,
      engines: evidenceOf([{ workloads: workloads.filter(isCounted) }]).engines,
    }),
  };
}

/**
 * A report may predate home's last change, so home compares the versions itself. `progressOf` is undefined unless a
 * policy of the name drives the site. `isHeld`: a restore holds the name, and the site is driven.
 */
export function siteRow(
  state: NameState,
  { site, silence, serving, row }: SiteReport,
  progressOf: (version: ModelVersion) => SiteRollout | undefined,
  isRejected: IsRejected,
  isHeld: boolean,
): RolloutRow {
  const wanted = targetAt(state, site);
  const isSame = (version: ModelVersion | undefined): boolean => isSameVersion(serving, version, state.series);
  const coming = [wanted, state.next?.to].find((version) => version !== undefined && !isSame(version));
  const progress = coming && progressOf(coming);
  const isBehind = coming !== undefined && coming === wanted && (serving ?? progress) !== undefined;
  const isStill = silence === undefined && (row?.state === "held" || row?.state === "waiting");
  const base = {
    ...idle,
    site,
    outdated: row?.outdated ?? [],
    isRejected: serving !== undefined && isRejected(serving),
    ...defined({ serving, workloads: row?.workloads, engines: row?.engines }),
    ...(silence === undefined && defined({ exiting: row?.exiting })),
    ...(isBehind && !isStill && { maySwitch: true }),
  };
  if (silence !== undefined)
    return { ...base, state: "silent", reason: `it ${silence}`, ...defined({ next: row?.next }) };
  if (progress?.state === "blocked" && progress.wantedWorkers === 0)
    return { ...base, state: "skipped", reason: "it has no workers" };
  if (row !== undefined && row.state !== "current")
    return { ...base, ...row, site, isRejected: base.isRejected || row.isRejected };
  if (coming === undefined || (!isBehind && progress === undefined)) {
    const isLeftOut = ![state.serving, state.next?.to].some((each) => isSameVersion(each, wanted, state.series));
    if (!isLeftOut) return { ...base, state: "current" };
    // The backup has it in the wave of a rollout that has ended since.
    if (isHeld && wanted !== undefined) return { ...base, state: "held", reason: restoreWait(state, wanted).reason };
    return { ...base, state: "skipped", reason: "the rollout leaves it out" };
  }
  const { state: at, bytesDone = 0, bytesTotal = 0, reason } = progress ?? {};
  const loading = { ...base, next: coming, bytesDone, bytesTotal };
  if (progress?.cause === makingRoom)
    return { ...loading, state: "waiting", reason: "it makes room for it in its turn" };
  if (at === "blocked") return { ...loading, state: "blocked", ...defined({ reason }) };
  if (at === "ready" && !isBehind) return { ...loading, state: "waiting", reason: "it switches in its turn" };
  return { ...loading, state: "loading", reason: at === "loading" ? "it is being loaded" : "it has not switched yet" };
}

/** A lease does not say by which name it was taken, so a version that another name serves does not count as older. */
function outdatedUses(
  { series, serving, history }: NameState,
  names: readonly NameState[],
  isRejected: IsRejected,
  { facts }: NameLoads,
): OutdatedUse[] {
  const leases = facts.leasesOf(series);
  if (leases.length === 0 || serving === undefined) return [];
  const served = [serving, ...names.flatMap((each) => each.serving ?? [])];
  const isOlder = (version: ModelVersion): boolean =>
    !isAmong(served, version, series) &&
    (isNewer(serving, version, series) || history.some(({ from }) => isSameVersion(from, version, series)));
  const uses = [...Map.groupBy(leases, ({ path, commit }) => `${commit} ${path}`).values()].flatMap(
    (same): OutdatedUse[] => {
      const version = { path: same[0]?.path as Path, commit: same[0]?.commit ?? "" };
      if (!isRejected(version) && !isOlder(version)) return [];
      const holders = same.slice(0, rolloutLimits.holdersMax).map(({ holder }) => holder);
      return [{ version, isRejected: isRejected(version), leases: same.length, holders }];
    },
  );
  return uses.sort((a, b) => Number(b.isRejected) - Number(a.isRejected)).slice(0, rolloutLimits.holdersMax);
}
