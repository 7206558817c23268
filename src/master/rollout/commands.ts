/** An operator's commands for the rollout of a name. */

import { HeadpondError } from "../../base/errors.ts";
import { type ModelVersion } from "../../base/models/aliases.ts";
import { type Rejection, rolloutLimits, versionText } from "../../base/models/rollouts.ts";
import {
  hasSameContents,
  isRejectedIn,
  isSameOrChanged,
  isSameVersion,
  versionsServed,
} from "../../base/models/version-identity.ts";
import { approveWaves, gatesFor, isFullyPromoted, wavesOf } from "./gates.ts";
import { isNewer } from "./holds.ts";
import type { Plan } from "./plan.ts";
import {
  type Finishing,
  goodVersions,
  isAmong,
  keepingSites,
  labelOf,
  type NameState,
  type PolicyNext,
  pathOf,
  switched,
  type Watch,
  withoutDoubt,
  withoutFinishing,
  withoutNext,
  withoutVersion,
  withoutWatch,
  withRetry,
} from "./state.ts";

/** `epoch` is set while a restore holds names. A command that decides what a name means ends that hold. */
export type Operator = { readonly by: string; readonly nowMs: number; readonly epoch: string | undefined };

export type Choice = {
  readonly to: ModelVersion;
  /** Rejects what the name has served since `to`, also in a wave. */
  readonly isRollback: boolean;
  readonly whenReady: boolean;
  /** The newest version. Policies move the name again only for a newer one. */
  readonly heldAt: ModelVersion | undefined;
};

/** `alias set` and `rollback`. Idempotent. */
export function choose(
  before: NameState,
  { to, isRollback, whenReady, heldAt }: Choice,
  operator: Operator,
): NameState {
  const { series, serving, next } = before;
  const { by, nowMs, epoch } = operator;
  const isThere = isSameVersion(serving, to, series);
  const served = versionsServed(before.history, series);
  const at = served.findIndex((each) => isSameOrChanged(each, to, series));
  const inWaves = before.sites.map((each) => each.to).filter((each) => isAhead(before, each));
  const undone = [...(at < 0 ? (serving ? [serving] : []) : served.slice(at + 1)), ...inWaves];
  const decided = withRejectionUpheld(before);
  const rejecting = isRollback ? reject(decided, undone, to, operator) : keepingSites(decided, () => false);
  // Choosing the served version again vouches for its present files.
  const confirmed = isThere && to.commit !== undefined && { serving: to };
  const state = { ...withoutWatch(withoutFinishing(accept(rejecting, to))), ...confirmed, notice: undefined, epoch };
  if (isThere && next === undefined && before.epoch === epoch) return state;
  if (whenReady && serving !== undefined && !isThere) {
    const isRunning = next?.kind === "manual" && isSameVersion(next.to, to, series);
    const rejected = state.rejected.map((each) =>
      isSameVersion(each, serving, series) ? { ...each, returnTo: to } : each,
    );
    return isRunning
      ? { ...state, rejected }
      : {
          ...state,
          rejected,
          next: { to, kind: "manual", by, heldAt, epoch },
          epoch: isRollback ? epoch : before.epoch,
        };
  }
  return { ...switched(state, to, by, nowMs), heldAt };
}

/** An operator who chooses a version during a return does not want the automatic retry. */
function withRejectionUpheld(state: NameState): NameState {
  const { doubt, rejected, series } = state;
  if (doubt?.isLifted !== true || isAmong(rejected, doubt.rejection, series)) return withoutDoubt(state);
  return { ...withoutDoubt(state), rejected: [...rejected, doubt.rejection].slice(-rolloutLimits.rejectedMax) };
}

/** `alias rm`. Throws `invalid` if a policy would then give every site a version that it must hold back. */
export function remove(state: NameState, plan: Plan | undefined): NameState {
  const gate = plan && gateOf(state, plan);
  if (plan === undefined || gate === undefined) return withoutVersion(state);
  throw new HeadpondError(
    "invalid",
    `${plan.by} would recreate ${labelOf(state)} at its newest version everywhere, ignoring ${gate}: remove the policy or its alias first, or use \`headpond alias set\``,
  );
}

function gateOf({ pausedBy, sites, next }: NameState, { gates }: Plan): string | undefined {
  if (gates.waves.length + wavesOf(next).length > 0) return "its waves";
  if (sites.length > 0) return "its list of sites";
  return pausedBy === undefined ? undefined : "the pause";
}

/** Whether moving to a version undoes a rollout. */
export function goesBack({ serving, history, series }: NameState, to: ModelVersion): boolean {
  if (serving === undefined || isSameOrChanged(serving, to, series) || isNewer(to, serving, series)) return false;
  return isNewer(serving, to, series) || isAmong(versionsServed(history, series), to, series);
}

/** The version that a rollback returns to. While a wave is ahead, that is the one that the others still serve. */
export function previousOf(state: NameState, isRejected: (version: ModelVersion) => boolean): ModelVersion | undefined {
  const { serving, sites } = state;
  if (serving !== undefined && !isRejected(serving) && sites.some(({ to }) => isAhead(state, to))) return serving;
  return versionsServed(state.history, state.series)
    .slice(0, -1)
    .findLast((each) => !isRejected(each));
}

function isAhead({ next, serving, series }: NameState, version: ModelVersion): boolean {
  return isSameVersion(next?.to, version, series) || (serving !== undefined && isNewer(version, serving, series));
}

/** `staying`: the version that the name serves afterwards. */
function reject(
  state: NameState,
  versions: readonly ModelVersion[],
  staying: ModelVersion | undefined,
  { by, nowMs }: Operator,
  why: Pick<Rejection, "isAbort" | "reason"> = {},
): NameState {
  const { series } = state;
  const rejected = [...state.rejected];
  for (const version of versions) {
    const own = rejected.filter(({ homeEpoch }) => homeEpoch === undefined);
    // The history may not have the contents.
    const known = isSameVersion(version, state.serving, series) ? { ...state.serving, ...version } : version;
    const isChange = version.path !== series && version.path === staying?.path;
    // The contents of a further name for what stays are not at fault.
    const what =
      staying && !isChange && hasSameContents(known, staying) && version.path !== series
        ? { path: version.path }
        : known;
    if (!isAmong(own, version, series))
      rejected.push({ ...what, by, timeMs: nowMs, ...why, ...(isChange && { isChange }) });
  }
  const rest = keepingSites(state, ({ to }) => !isAmong(versions, to, series));
  return { ...rest, rejected: rejected.slice(-rolloutLimits.rejectedMax) };
}

/**
 * Leads a `main` that no policy drives to `to`, past the `later` uploads. It remembers the newest rejections, and their
 * `returnTo` stands for those in between.
 */
export function chooseUpload(
  state: NameState,
  to: ModelVersion,
  later: readonly ModelVersion[],
  operator: Operator,
): NameState {
  const { series } = state;
  const { by, nowMs: timeMs, epoch } = operator;
  const added = later
    .filter((each) => !isRejectedIn(state.rejected, each, series))
    .map((each) => ({ ...each, by, timeMs }));
  const rejected = [...state.rejected, ...added]
    .map((each) => (isNewer(each, to, series) ? { ...each, returnTo: { path: to.path } } : each))
    .sort((a, b) => Number(isNewer(a, b, series)) - Number(isNewer(b, a, series)));
  return { ...state, rejected: rejected.slice(-rolloutLimits.rejectedMax), epoch };
}

/** Whether a name has passed over a version, and has rejected so many since that it may have forgotten this one. */
export function mayHaveRejected({ rejected, serving, series }: NameState, version: ModelVersion): boolean {
  const chosen = serving ?? rejected[0]?.returnTo;
  if (rejected.length < rolloutLimits.rejectedMax || chosen === undefined) return false;
  return isNewer(version, chosen, series) && rejected.every((each) => isNewer(each, version, series));
}

/** Lifts a rejection. */
export function accept(state: NameState, version: ModelVersion): NameState {
  const { rejected, series } = state;
  if (!isRejectedIn(rejected, version, series)) return state;
  return { ...state, rejected: rejected.filter((each) => !isRejectedIn([each], version, series)) };
}

/** Approves the running wave, or with `isFull` skips all waves. Throws `not-found` or `invalid`. */
export function promote(state: NameState, isFull: boolean, { by, nowMs }: Operator): NameState {
  const next = requireRollout(state);
  if (!isFull && next.opened === undefined) {
    throw new HeadpondError(
      "invalid",
      `no wave of ${labelOf(state)} has begun: wait for it, or skip all waves with --full`,
    );
  }
  if (isFullyPromoted(next)) return state;
  return { ...state, next: approveWaves(next, isFull ? rolloutLimits.wavesMax + 1 : (next.opened ?? 0), by, nowMs) };
}

export type Abort = {
  /** The version of the running or finishing rollout, or one whose rollout may not start. */
  readonly version: ModelVersion;
  readonly reason?: string;
  /** Whether the name could serve an earlier version again. */
  readonly isUsable: (version: ModelVersion) => boolean;
  /** See returns.ts. Default: no directory has changed. */
  readonly locate?: ((version: ModelVersion) => ModelVersion | undefined) | undefined;
};

/** Rejects a version. The clusters that already serve it go back. Throws `not-found` if they have nowhere to go. */
export function abort(state: NameState, { version, reason, ...returns }: Abort, operator: Operator): NameState {
  const { finishing, series, history, next } = state;
  const why = { isAbort: true, ...(reason !== undefined && { reason }) };
  if (finishing === undefined || !isSameVersion(finishing.to, version, series))
    return isSameVersion(next?.to, version, series)
      ? withoutNext(reject(state, [version], state.serving, operator, why))
      : reject(state, [version], state.serving, operator, why);
  const to = lastGoodOf(state, returns) ?? returnOf(state, finishing, returns);
  if (to === undefined) {
    const remedy = "publish a version, or choose one with `headpond rollback --to`";
    throw new HeadpondError("not-found", `${labelOf(state)} has no earlier version to return to: ${remedy}`);
  }
  const served = versionsServed(history, series);
  const at = served.findIndex((each) => isSameVersion(each, to, series));
  const undone = at < 0 ? [finishing.to] : served.slice(at + 1);
  return { ...switched(reject(state, undone, to, operator, why), to, operator.by, operator.nowMs), next };
}

/** A policy rejects the served version, and no other. `to` is watched in turn, unless nothing is left to return to. */
export function revert(
  state: NameState,
  watch: Watch,
  to: ModelVersion,
  reason: string,
  operator: Operator,
): NameState {
  const rejecting = reject(state, [watch.to], to, operator, { isAbort: true, reason });
  const back = { ...switched(rejecting, to, operator.by, operator.nowMs), next: state.next };
  const { good = [] } = back;
  const at = good.findIndex((each) => isSameVersion(each, to, state.series));
  if (at < 1) return back;
  const { by, windowMs, autoAbort } = watch;
  return {
    ...back,
    good: good.slice(0, at),
    watch: { to, by, windowMs, autoAbort, peak: good[at]?.peak, hasWorked: true },
  };
}

/** The last version before the served one on which engines stayed ready, and which can still be served. */
export function lastGoodOf(
  state: NameState,
  { isUsable, locate = (version) => version }: Pick<Abort, "isUsable" | "locate">,
): ModelVersion | undefined {
  const { serving, series } = state;
  if (serving === undefined) return undefined;
  return goodVersions(state)
    .filter((each) => !hasSameContents(each, serving) && !isNewer(each, serving, series))
    .flatMap((each) => locate(each) ?? [])
    .findLast((each) => !isSameVersion(each, serving, series) && isUsable(each));
}

/** Lifts a rejection, and starts the version's rollout at the first wave, in place of a waiting choice. Throws `invalid`. */
export function retry(
  state: NameState,
  to: ModelVersion,
  plan: Plan | undefined,
  { nowMs, epoch }: Operator,
): NameState {
  const { serving, next, series } = state;
  const text = (version: ModelVersion): string => versionText(pathOf(state), version);
  const refusal = (why: string) => new HeadpondError("invalid", `${labelOf(state)} cannot retry ${text(to)}: ${why}`);
  if (plan === undefined) throw refusal("no policy drives it, so use `headpond alias set`");
  if (serving !== undefined && isNewer(serving, to, series))
    throw refusal(`it serves the newer ${text(serving)}, so use \`headpond rollback --to\``);
  if (next !== undefined && next.kind !== "manual")
    throw refusal(`it is moving to ${text(next.to)}, so wait for that or abort it`);
  if (isSameVersion(serving, to, series)) return withoutNext(accept(state, to));
  const lifted = withRetry(withoutDoubt(accept(state, to)), to);
  return { ...lifted, heldAt: undefined, next: startOf(lifted, to, plan, nowMs, epoch) };
}

export function startOf(
  state: NameState,
  to: ModelVersion,
  { by, sites, gates }: Plan,
  startedMs: number,
  epoch: string | undefined,
): PolicyNext {
  const next = { to, kind: "policy", by, sites, gates: gatesFor(state, gates), startedMs, epoch } as const;
  return isAmong(state.retried ?? [], to, state.series) ? { ...next, isRetry: true } : next;
}

/** Without a good version, an operator's abort returns to the last one that was not bad, or else one before that. */
function returnOf(
  { history, series }: NameState,
  { from, to }: Finishing,
  { isUsable, locate = (version) => version }: Pick<Abort, "isUsable" | "locate">,
): ModelVersion | undefined {
  const served = versionsServed(history, series);
  // A change to a directory, or a further name for the same contents, has taken the place of `from` in the history.
  const earlier =
    from !== undefined && (isSameOrChanged(from, to, series) || hasSameContents(from, to))
      ? [...served.slice(0, -1), ...(hasSameContents(from, to) ? [] : [from])]
      : served.slice(0, served.findIndex((each) => isSameOrChanged(each, from, series)) + 1);
  return earlier.flatMap((each) => locate(each) ?? []).findLast(isUsable);
}

export function pause(state: NameState, { by }: Operator): NameState {
  return { ...state, pausedBy: state.pausedBy ?? by };
}

/** Ends a pause, and the hold after a restore. */
export function resume(state: NameState, { epoch }: Operator): NameState {
  return { ...state, pausedBy: undefined, epoch };
}

function requireRollout(state: NameState): PolicyNext {
  if (state.next?.kind === "policy") return state.next;
  throw noRollout(state);
}

export function noRollout(state: NameState, remedy = "see `headpond rollout status`"): HeadpondError {
  const found = state.finishing === undefined ? "no policy is rolling out a version" : "no wave is left in the rollout";
  return new HeadpondError("not-found", `${found} of ${labelOf(state)}: ${remedy}`);
}
