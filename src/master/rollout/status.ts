/** Formats the verdict on one name as the status that users see, with a row for each cluster. */

import { defined } from "../../base/defined.ts";
import { type ModelVersion, mainName } from "../../base/models/aliases.ts";
import { type Judgement } from "../../base/models/engine-counts.ts";
import { homeOwner } from "../../base/models/policies.ts";
import {
  isCounted,
  type Rejection,
  type RolloutRow,
  type RolloutStatus,
  versionText,
} from "../../base/models/rollouts.ts";
import { isRejectedIn } from "../../base/models/version-identity.ts";
import { baseName, type Path } from "../../base/path.ts";
import { backticked } from "../../base/shell.ts";
import { lastGoodOf } from "./commands.ts";
import { describeExiting } from "./exits.ts";
import { timeLeftMs, wavesOf } from "./gates.ts";
import type { NameLoads } from "./name-loads.ts";
import { isUsable } from "./names.ts";
import { type Plan, planOf } from "./plan.ts";
import { locate, rollbackTarget } from "./returns.ts";
import { ownRow, siteRow } from "./rows.ts";
import { isRestored, isUnnamed, labelOf, type NameState, ofPolicy, pathOf, rejectedBy } from "./state.ts";
import { storeFindings } from "./store-changes.ts";
import { markedRow } from "./verdict-teams.ts";
import { overtakenVersion } from "./version-order.ts";
import { type Cause, meanings, type Step } from "./waits.ts";
import { isArmed, observe } from "./watch.ts";
import { judgeReleased } from "./waves.ts";
import { workloadWait } from "./workloads.ts";

type Summary = Pick<RolloutStatus, "state" | "reason" | "cause" | "detail">;

/** These keep a rollout from starting. */
const holdingCauses: ReadonlySet<Cause["cause"]> = new Set(["paused", "restored", "rejected"]);

/** `names`: all of the model. `isUpload`: the name is a `main` that no policy drives. */
export function statusOf(step: Step, names: readonly NameState[], loads: NameLoads, isUpload = false): RolloutStatus {
  const { facts } = loads;
  const { state, wait, ending } = step;
  const { series, next, finishing, pausedBy } = state;
  const rejected = rejectedBy(names);
  const isRejected = (version: ModelVersion): boolean => isRejectedIn(rejected, version, series);
  const plan = planOf(state, loads);
  const progress = new Map<ModelVersion, ReturnType<Plan["atSites"]>>();
  const atSites = facts.sites.sharing(series).map((site) => {
    const reported = facts.sites.reportOf(site, state);
    const report = { ...reported, row: markedRow(reported.row, plan?.verdictTeams) };
    const progressOf = (version: ModelVersion) =>
      progress.getOrInsertComputed(version, () => plan?.atSites(version) ?? []).find((each) => each.site === site);
    // A site's `main` keeps pace with its policy, and need not be home's.
    const isOwnPace = isUpload && report.serving !== undefined && !isRejected(report.serving);
    const told = isOwnPace ? { ...state, serving: report.serving } : state;
    const isHeld = isRestored(state, facts.restore?.epoch) && plan?.sites.includes(site) === true;
    return siteRow(told, report, progressOf, isRejected, isHeld);
  });
  const present = state.serving && loads.views(state.serving, series)[0]?.version;
  const serving = state.serving && { ...state.serving, ...defined({ commit: present?.commit }) };
  const own = { ...ownRow(step, names, loads), ...defined({ serving }) };
  const rows = [own, ...atSites].map((row) => ({ ...row, ...scheduleOf(state, plan, row.site) }));
  const path = pathOf(state);
  const idle = [wait, ending].find((each) => each?.isIdle === true);
  const hasWaves = (plan?.gates.waves.length ?? 0) > 0;
  const store = storeFindings(step, loads);
  const isFollowed = rows.some(({ workloads }) => workloads !== undefined);
  const served =
    isFollowed && serving
      ? { version: serving, ...observe(state, serving, plan, own.workloads ?? [], facts.nowMs).judgement }
      : undefined;
  const inWaves = isFollowed ? judgementInWaves(state, plan, facts.nowMs) : undefined;
  const exiting = plan?.gates.autoAbort === true ? describeExiting(state, rows) : undefined;
  const fault =
    exiting === undefined
      ? plan && own.isRejected && leftOnRejected(state)
      : { cause: "engines-exit", reason: exiting };
  return {
    path,
    // A rollout that advances may be the remedy, and its callers wait for it.
    ...(store.defect !== undefined && wait === undefined
      ? { state: "failed", cause: "damaged", reason: store.defect }
      : unlessFaulty(summaryOf(step, rows, served), fault || undefined, plan && facts.unpolledOf?.(series))),
    ...store,
    ...defined({ serving, next: next?.to ?? wait?.to, previous: rollbackTarget(state, isRejected, loads), pausedBy }),
    ...positionOf(state),
    ...defined({
      pauseLeftMs: timeLeftMs(ofPolicy(next), facts.nowMs),
      rollingOut: abortable(step)[0],
      startedMs: (ofPolicy(next) ?? finishing)?.startedMs,
      aborted: lastAbortOf(step),
      exiting,
      ignoredRun: (isUpload ? names.filter(isUnnamed) : [state]).flatMap((each) => ignoredRuns(each, loads))[0],
      judgement: inWaves ?? served,
      lastGood: lastGoodOf(state, {
        isUsable: (each) => isUsable(each, state, names, loads),
        locate: (each) => locate(each, state, loads),
      }),
      armedMs: isFollowed && inWaves === undefined ? armedMsOf(state, plan, facts.nowMs) : undefined,
      idleMs: idle && pausedBy === undefined ? facts.waitedMs(path, idle.reason) : undefined,
    }),
    ...(hasWaves && present?.isCurrent === false && present.path !== series && { isOverwritten: true }),
    rejected,
    rows,
  };
}

/** A rollback of another name has rejected the served version. `main` leaves it by itself, and a site follows home. */
function leftOnRejected(state: NameState): Omit<Summary, "state"> | undefined {
  if (state.serving === undefined || state.name === mainName || state.isFromHome === true) return undefined;
  const [name, version] = [labelOf(state), versionText(pathOf(state), state.serving)];
  const remedy = `run ${backticked`headpond rollback ${name}`}, or keep it with ${backticked`headpond alias set ${name} ${version}`}`;
  return { cause: "serves-rejected", reason: `it still serves the rejected ${version}: ${remedy}` };
}

/** Home chooses the versions of a site. */
function ignoredRuns(state: NameState, loads: NameLoads): string[] {
  return loads.driving(state).flatMap(({ versions, latest, governing }) => {
    const later = latest && governing?.rule.policy.owner !== homeOwner && overtakenVersion(versions, latest);
    if (!later) return [];
    const [newer, older] = [baseName(later.path), baseName(latest.path)];
    return `${newer} was written after ${older}, but is not rolled out, because its name comes first`;
  });
}

function judgementInWaves({ next }: NameState, plan: Plan | undefined, nowMs: number): RolloutStatus["judgement"] {
  if (next?.kind !== "policy" || next.opened === undefined || plan === undefined) return undefined;
  const released = wavesOf(next)
    .slice(0, next.opened)
    .flatMap(({ sites }) => sites);
  const sites = plan.atSites(next.to, next.gates).filter(({ site }) => released.includes(site));
  return { version: next.to, ...judgeReleased(next, sites, nowMs) };
}

function armedMsOf(state: NameState, plan: Plan | undefined, nowMs: number): number | undefined {
  if (state.watch === undefined || !isArmed(state, plan)) return undefined;
  const { countedMs = 0, sinceMs = nowMs } = state.watch.trial ?? {};
  return Math.max(0, Math.round(state.watch.windowMs - countedMs - (nowMs - sinceMs)));
}

/** The versions that an abort can reject, beginning with the one that it means by default. */
export function abortable({ state: { next, finishing }, wait }: Step): ModelVersion[] {
  const held = next === undefined && wait !== undefined && holdingCauses.has(wait.cause) ? wait.to : undefined;
  const queued = wait?.cause === "queued" ? wait.to : undefined;
  return [next?.kind === "manual" ? undefined : next?.to, held, finishing?.to, queued].flatMap((each) => each ?? []);
}

/** The running wave. The last one has this cluster and all remaining sites. */
export function positionOf({ next, finishing }: NameState): Pick<RolloutStatus, "wave" | "waves"> {
  const waves = (next === undefined ? (finishing?.gates.waves ?? []) : wavesOf(next)).length + 1;
  const wave = next === undefined || ofPolicy(next)?.isCleared === true ? waves : (ofPolicy(next)?.opened ?? 0);
  return wave > 0 && waves > 1 ? { wave, waves } : {};
}

/** A silent site keeps a rollout from completing only while it may serve a rejected version, or `ending` awaits its workloads. */
function summaryOf({ state, wait, ending }: Step, rows: readonly RolloutRow[], served: Judgement | undefined): Summary {
  if (wait !== undefined && wait.cause !== "queued") return summaryOfWait(wait);
  if (state.pausedBy !== undefined)
    return { state: "paused", cause: "paused", reason: `${state.pausedBy} has paused it` };
  // Only a cluster that serves what it should can vouch for its pods.
  const settled = rows.filter((row) => row.state !== "silent" && row.maySwitch !== true && row.state !== "skipped");
  const atWorkloads =
    served &&
    workloadWait(
      "the rollout",
      settled.map(({ site, workloads = [] }) => ({ site, workloads: workloads.filter(isCounted) })),
      served,
    );
  if (atWorkloads?.cause === "workload-failed") return summaryOfWait(atWorkloads);
  if (ending?.cause === "workload-failed") return summaryOfWait(ending);
  if (wait !== undefined && ending === undefined) return summaryOfWait(wait);
  const open = rows.filter((row) =>
    row.state === "silent" ? mayServeRejected(state, row) : row.state !== "current" && row.state !== "skipped",
  );
  const first = open.find((row) => row.state === "blocked") ?? open.find((row) => row.state !== "held") ?? open[0];
  const pending = [atWorkloads, ending].find((each) => each?.cause === "workloads") ?? wait ?? atWorkloads;
  if (pending !== undefined && first?.site === undefined) return summaryOfWait(pending);
  if (first === undefined) return { state: "complete" };
  const reason = `${first.site === undefined ? "" : `site ${first.site}: `}${first.reason ?? "it is being loaded"}`;
  if (first.state === "blocked") return { state: "failed", cause: "site-failed", reason };
  return first.state === "held"
    ? { state: "paused", cause: "paused", reason }
    : { state: "progressing", cause: "sites", reason };
}

/** `unpolled`: a newer version may be waiting in the store. */
function unlessFaulty(
  summary: Summary,
  fault: Omit<Summary, "state"> | undefined,
  unpolled: { readonly directory: Path } | undefined,
): Summary {
  if (summary.state !== "complete") return summary;
  if (fault !== undefined) return { state: "failed", ...fault };
  if (unpolled === undefined) return summary;
  const reason = `new versions cannot be found, because ${unpolled.directory} cannot be listed: see \`headpond why\``;
  return { state: "failed", cause: "unlisted", reason };
}

function summaryOfWait({ cause, problem, reason, detail }: Cause): Summary {
  return { state: meanings[cause].status, cause: problem ?? cause, reason, ...defined({ detail }) };
}

/** A silent site may have finished its load. A new leader has no report of it at all, which counts until the name moves on. */
function mayServeRejected(
  { rejected, history, series }: NameState,
  { isRejected, serving, next }: RolloutRow,
): boolean {
  if (serving !== undefined) return isRejected || isRejectedIn(rejected, next, series);
  const { from, timeMs = 0 } = history.at(-1) ?? {};
  return isRejectedIn(rejected, from, series) || rejected.some((each) => each.timeMs >= timeMs);
}

/** A cluster's wave, and when it was released and approved. */
function scheduleOf(
  { next: running, finishing, history, sites }: NameState,
  plan: Plan | undefined,
  site: string | undefined,
): Pick<RolloutRow, "wave" | "releasedMs" | "approvedBy" | "approvedMs"> {
  const next = ofPolicy(running);
  const waves = (next?.gates ?? finishing?.gates ?? plan?.gates)?.waves ?? [];
  const index = waves.findIndex((wave) => site !== undefined && wave.sites.includes(site));
  const isLeftOut = site !== undefined && plan?.leftOut.includes(site) === true;
  const approval = next?.approvals?.find((each) => each.site === site);
  const isAhead = sites.some((each) => each.site === site);
  return defined({
    wave: waves.length === 0 || isLeftOut ? undefined : index < 0 ? waves.length + 1 : index + 1,
    releasedMs: isAhead ? next?.openedMs?.[index] : history.at(-1)?.timeMs,
    approvedBy: approval?.by,
    approvedMs: approval?.timeMs,
  });
}

function lastAbortOf({ state: { rejected, history, next }, wait }: Step): Rejection | undefined {
  const last = rejected.at(-1);
  if (last?.isAbort !== true || (next ?? wait) !== undefined || last.timeMs < (history.at(-1)?.timeMs ?? 0))
    return undefined;
  const { homeEpoch: _epoch, returnTo: _to, ...rejection } = last;
  return rejection;
}
