/** Watches the engines of the version that a name serves, and records the versions on which they have stayed ready. */

import { type ModelVersion } from "../../base/models/aliases.ts";
import type { Judgement } from "../../base/models/engine-counts.ts";
import { abortWindowMsDefault } from "../../base/models/policies.ts";
import { isCounted, type RolloutWorkload, rolloutLimits } from "../../base/models/rollouts.ts";
import { isSameVersion } from "../../base/models/version-identity.ts";
import { continued, interrupted } from "./gates.ts";
import { type Evidence, peakOf } from "./judge.ts";
import type { Plan } from "./plan.ts";
import { hasTried, judgeClusters, type SiteProgress, witnesses } from "./site-progress.ts";
import { type Finishing, isAmong, type NameState, targetAt, type Watch } from "./state.ts";
import type { Cause } from "./waits.ts";
import { evidenceOf, workloadWait } from "./workloads.ts";

/** The served version in all clusters. */
export type Observation = {
  readonly to: ModelVersion;
  /** Those that are to serve it. The first wave may already have the next version. */
  readonly sites: readonly SiteProgress[];
  readonly evidence: Evidence;
  readonly judgement: Judgement;
  readonly wait: Cause | undefined;
  /** Some workload follows the name, on whatever version. */
  readonly isFollowed: boolean;
};

/** `here`: the workloads of this cluster. */
export function observe(
  state: NameState,
  to: ModelVersion,
  plan: Plan | undefined,
  here: readonly RolloutWorkload[],
  nowMs: number,
): Observation {
  const workloads = here.filter(isCounted);
  const all = plan?.atSites(to, state.finishing?.gates) ?? [];
  const sites = all.filter(({ site }) => isSameVersion(targetAt(state, site), to, state.series));
  const evidence = evidenceOf([{ workloads }, ...witnesses(all)]);
  const ageMs = nowMs - (state.history.at(-1)?.timeMs ?? 0);
  const judgement = judgeClusters({ workloads, sites, ageMs }, state.watch?.peak, all);
  const wait = workloadWait("the rollout", [{ workloads }, ...sites.filter(hasTried)], judgement);
  const isFollowed = [{ workloads }, ...all].some((each) => each.workloads.length > 0);
  return { to, sites, evidence, judgement, wait, isFollowed };
}

export function watchOf({ to, by, gates }: Finishing, peak?: number): Watch {
  return { to, by, windowMs: gates.abortWindowMs ?? abortWindowMsDefault, autoAbort: gates.autoAbort, peak };
}

/** Counts the time in which engines run the version, and ends the watch after its window. */
export function watched(state: NameState, seen: Observation, ending: Cause | undefined, nowMs: number): NameState {
  const { watch, good, series } = state;
  const { to, evidence, judgement } = seen;
  const { verdict, engines } = judgement;
  if (!seen.isFollowed && !evidence.isPartial && ending === undefined)
    return (watch ?? good) === undefined ? state : { ...state, watch: undefined, good: undefined };
  if (watch === undefined)
    return verdict === "good" && !isAmong(good ?? [], to, series) ? { ...state, good: [to] } : state;
  const trial = engines.ready > 0 ? continued(watch.trial, watch.windowMs, nowMs, nowMs) : interrupted(watch.trial);
  const hasWorked = verdict === "good" || (watch.hasWorked === true && engines.failed <= engines.ready) || undefined;
  // Engines that began to fail within the window still get their verdict.
  const isOpen =
    verdict === "bad" ||
    judgement.isDeferred === true ||
    ending?.cause === "workloads" ||
    engines.starting >= engines.ready;
  if (!isOpen && (trial?.countedMs ?? 0) >= watch.windowMs)
    return { ...state, watch: undefined, good: hasWorked ? [to] : good };
  const peak = peakOf(evidence, watch.peak);
  const isSame = trial === watch.trial && hasWorked === watch.hasWorked && peak === watch.peak;
  return isSame ? state : { ...state, watch: { ...watch, trial, hasWorked, peak } };
}

/** A running rollout keeps the terms of its start. After that, removing `--auto-abort` from the policy disarms it. */
export function isArmed({ watch, finishing }: NameState, plan: Plan | undefined): boolean {
  return watch?.autoAbort === true && (finishing !== undefined || plan?.gates.autoAbort === true);
}

/**
 * Whether the served version is in doubt, or engines are returning to it. A next version could not be blamed for
 * failing where this one does not work.
 */
export function isBaselineOpen(
  { rejected }: NameState,
  { sites, wait, judgement }: Observation,
  nowMs: number,
): boolean {
  if (wait?.cause === "workloads" && judgement.verdict !== "good") return true;
  const sinceMs = nowMs - (rejected.at(-1)?.timeMs ?? Number.NEGATIVE_INFINITY);
  if (sinceMs >= rolloutLimits.stalledMs) return false;
  const isReturning = ({ state, isServing, workloads }: SiteProgress): boolean =>
    workloads.length > 0 && !isServing && (state === "loading" || sinceMs < rolloutLimits.idleMs);
  return wait?.cause === "workloads" || sites.some(isReturning);
}
