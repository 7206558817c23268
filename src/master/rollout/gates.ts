/** The gates of a running rollout: its fixed waves, their approvals, and the time that a wave has served its version. */

import { defined } from "../../base/defined.ts";
import { abortWindowMsDefault, type Policy } from "../../base/models/policies.ts";
import { rolloutLimits, type Wave } from "../../base/models/rollouts.ts";
import { siteReportLimits } from "../../base/status/site-reports.ts";
import { type Gates, type NameState, type Next, ofPolicy, type PolicyNext, type Trial } from "./state.ts";

/** A wave's time is journaled in this many parts, so an interruption loses at most one of them. */
const trialParts = 20;
const trialPartMsMin = 1000;

export function wavesOf(next: Next | undefined): readonly Wave[] {
  return ofPolicy(next)?.gates?.waves ?? [];
}

/** For a rollout that starts now. Of several policies, the first that has waves sets them. */
export function gatesOf(policies: readonly Policy[]): Gates {
  return {
    waves: policies.find(({ waves }) => waves !== undefined)?.waves ?? [],
    abortWindowMs: policies.find(({ autoAbort }) => autoAbort === true)?.abortWindowMs ?? abortWindowMsDefault,
    ...defined({
      waitForSitesMs: policies.find(({ waitForSitesMs }) => waitForSitesMs !== undefined)?.waitForSitesMs,
      autoAbort: policies.find(({ autoAbort }) => autoAbort === true)?.autoAbort,
    }),
  };
}

/** A first version has no predecessor to protect. */
export function gatesFor({ serving }: NameState, gates: Gates): Gates {
  return serving === undefined ? { ...gates, waves: [] } : gates;
}

/** Completes a rollout that a leader of 0.9.0 has journaled. It read the gates from the policy, and only counted approvals. */
export function withGates(state: NameState, gates: Gates | undefined, nowMs: number): NameState {
  const { next: stored } = state;
  if (stored?.kind !== "policy") return state;
  const fixed =
    stored.gates === undefined && gates !== undefined ? { ...stored, gates: gatesFor(state, gates) } : stored;
  const next = approveWaves(fixed, fixed.promoted ?? 0, "an operator", nowMs);
  return next === stored ? state : { ...state, next };
}

/** Approves the sites of the first `count` waves. */
export function approveWaves(next: PolicyNext, count: number, by: string, timeMs: number): PolicyNext {
  const { approvals = [], promoted = 0 } = next;
  const added = wavesOf(next)
    .slice(0, count)
    .flatMap(({ sites }) => sites)
    .filter((site) => !approvals.some((each) => each.site === site))
    .map((site) => ({ site, by, timeMs }));
  if (added.length === 0 && count <= promoted) return next;
  return { ...next, approvals: [...approvals, ...added], promoted: Math.max(promoted, count) };
}

export function isApproved({ approvals = [] }: PolicyNext, { sites }: Wave): boolean {
  return sites.every((site) => approvals.some((each) => each.site === site));
}

export function isFullyPromoted({ promoted = 0 }: PolicyNext): boolean {
  return promoted > rolloutLimits.wavesMax;
}

/** Whether no gate stands between a rollout and this cluster's name. */
export function isCleared(next: Next): boolean {
  return next.kind !== "policy" || next.isCleared === true || wavesOf(next).length === 0 || isFullyPromoted(next);
}

/** Advances a wave's time to `confirmedMs`, when it last reported that it serves the version. */
export function continued(trial: Trial | undefined, pauseMs: number, confirmedMs: number, nowMs: number): Trial {
  const { countedMs = 0, sinceMs } = trial ?? {};
  const partMs = Math.max(trialPartMsMin, pauseMs / trialParts);
  // A part that is overdue had no leader watching it.
  if (trial === undefined || sinceMs === undefined || confirmedMs - sinceMs > partMs + siteReportLimits.silentMs)
    return { countedMs, sinceMs: nowMs };
  const totalMs = countedMs + confirmedMs - sinceMs;
  const isDue = confirmedMs - sinceMs >= partMs || (totalMs >= pauseMs && countedMs < pauseMs);
  return isDue ? { countedMs: totalMs, sinceMs: confirmedMs } : trial;
}

export function interrupted(trial: Trial | undefined): Trial | undefined {
  return trial?.sinceMs === undefined ? trial : { countedMs: trial.countedMs };
}

/** The rest of the running wave's time; undefined unless that is being counted. */
export function timeLeftMs(next: PolicyNext | undefined, nowMs: number): number | undefined {
  const pauseMs = wavesOf(next)[(next?.opened ?? 0) - 1]?.pauseMs;
  if (pauseMs === undefined || next?.trial === undefined) return undefined;
  const { countedMs, sinceMs = nowMs } = next.trial;
  return Math.max(0, Math.round(pauseMs - countedMs - (nowMs - sinceMs)));
}
