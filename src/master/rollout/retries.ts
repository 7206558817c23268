/**
 * Decides whether a policy's rejection stands. A new engine that fails beside an old one that is already running proves
 * little, so the return makes the comparison. Unless the previous version starts where the rejected one did not, that one
 * is tried once more. An operator's rejection is never in doubt. Pure.
 */

import type { ModelVersion } from "../../base/models/aliases.ts";
import type { EngineCounts } from "../../base/models/engine-counts.ts";
import { rolloutLimits } from "../../base/models/rollouts.ts";
import { hasSameContents, isSameVersion } from "../../base/models/version-identity.ts";
import { formatDuration } from "../../base/units.ts";
import { isAmong, type NameState, withoutDoubt, withRetry } from "./state.ts";
import type { Observation } from "./watch.ts";

/** A return that replaces fewer pods than the rollout had started must count, but not one accident in a large fleet. */
const crashedShareMin = 1 / 4;

/** Call when a policy has just rejected `version` because of `engines`. */
export function doubting(state: NameState, version: ModelVersion, engines: EngineCounts): NameState {
  const { rejected, retried = [], series } = state;
  const last = rejected.at(-1);
  if (last === undefined || !isSameVersion(last, version, series) || isAmong(retried, version, series))
    return withoutDoubt(state);
  const { failed, uncompared = 0 } = engines;
  if (uncompared < failed) return { ...state, doubt: { rejection: last, failed } };
  const pause = formatDuration(rolloutLimits.retryPauseMs);
  const reason = `${last.reason}; no old engine was replaced, so it gets one more try in ${pause}`;
  const rejection = { ...last, reason };
  return { ...state, rejected: rejected.with(-1, rejection), doubt: { rejection, failed, isUncompared: true } };
}

/** Lifts the rejection in doubt, or ends the doubt. `seen` is the version that the name has returned to. */
export function reviewed(state: NameState, seen: Observation, nowMs: number): NameState {
  const { doubt, history, rejected, series } = state;
  if (doubt === undefined) return state;
  const { rejection, failed, isUncompared, isLifted } = doubt;
  if ((history.at(-1)?.timeMs ?? 0) > rejection.timeMs) return withoutDoubt(state);
  const sinceMs = nowMs - rejection.timeMs;
  const { verdict, engines } = seen.judgement;
  const isCrashing = (engines.crashed ?? 0) >= crashedShareMin * failed;
  if (isLifted === true) {
    const isReady = verdict === "good" || engines.starting + engines.failed + engines.excused === 0;
    return isReady && !isCrashing && !isReturning(seen, sinceMs) ? withoutDoubt(state) : state;
  }
  const isDue = isUncompared === true && sinceMs >= rolloutLimits.retryPauseMs;
  if (isDue || isCrashing) {
    const rest = rejected.filter((each) => each.timeMs !== rejection.timeMs || !isSameVersion(each, rejection, series));
    return { ...withRetry(state, rejection), rejected: rest, doubt: { ...doubt, isLifted: true } };
  }
  return isUncompared === true || isReturning(seen, sinceMs) ? state : withoutDoubt(state);
}

/** Whether the version waits for the engines of the served one to become ready. */
export function awaitsReturn({ doubt, retried = [], series }: NameState, version: ModelVersion): boolean {
  return doubt?.isLifted === true && isAmong(retried, version, series);
}

/** Whether crashes count against the version only at the deadline: the name has returned to it, or it is `retried`. */
export function getsWholeDeadline(
  { history, series }: NameState,
  version: ModelVersion,
  retried: readonly ModelVersion[] = [],
): boolean {
  return (
    isAmong(retried, version, series) ||
    history.some(({ from, to }) => from !== undefined && hasSameContents(from, version) && !hasSameContents(from, to))
  );
}

/** Some engines have yet to start on the served version. Those that nobody observes are awaited only for a while. */
function isReturning({ wait, evidence, sites }: Observation, sinceMs: number): boolean {
  // A bad verdict from one cluster hides the wait for the others.
  if (wait?.cause === "workloads" || wait?.isBad === true) return true;
  const isUnknown = evidence.isPartial || sites.some(({ workloads, isServing }) => workloads.length > 0 && !isServing);
  return isUnknown && sinceMs < rolloutLimits.stalledMs;
}
