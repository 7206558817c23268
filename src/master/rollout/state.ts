/** The journaled state of one name of a model, and what all of its transitions share. */

import { assert } from "../../base/assert.ts";
import { defined } from "../../base/defined.ts";
import { type AliasSwitch, type ModelVersion } from "../../base/models/aliases.ts";
import { modelLabel } from "../../base/models/model-label.ts";
import type { Rejection, Wave } from "../../base/models/rollouts.ts";
import { isRejectedIn, isSameVersion } from "../../base/models/version-identity.ts";
import type { Path } from "../../base/path.ts";

/** Switches remembered per name. */
const historyMax = 50;
/** Good versions remembered per name: the oldest, and the latest others. */
const goodMax = 4;
/** Retried versions remembered per name. */
const retriedMax = 8;

/** The terms of a rollout, copied from its policies at its start. Later edits apply to the next rollout. */
export type Gates = {
  readonly waves: readonly Wave[];
  readonly waitForSitesMs?: number;
  readonly autoAbort?: boolean;
  /** Absent only if a leader of 0.10.0 has started the rollout. */
  readonly abortWindowMs?: number;
};

export type Approval = { readonly site: string; readonly by: string; readonly timeMs: number };

/** How long a wave has served a version: `countedMs`, and the time since `sinceMs` while it still does. */
export type Trial = { readonly countedMs: number; readonly sinceMs?: number };

/** A rollout that has not yet moved this cluster's name. */
export type Next = PolicyNext | ManualNext | HomeNext;

type Move = {
  readonly to: ModelVersion;
  readonly by: string;
  /** See `NameState`. At a site, the order's. */
  readonly epoch?: string | undefined;
};

/** The workers that a rollout waits for, and the placements that chose them. */
export type Targets = { readonly workers: readonly string[]; readonly placement: string };

/** An operator's choice that waits for its load. */
export type ManualNext = Move & {
  readonly kind: "manual";
  readonly targets?: Targets;
  /** The hold that its switch sets. */
  readonly heldAt?: ModelVersion | undefined;
};

/** A site follows its home. `chosenMs` is the order's at its start. */
type HomeNext = Move & { readonly kind: "home"; readonly chosenMs?: number };

export type PolicyNext = Move & {
  readonly kind: "policy";
  readonly targets?: Targets;
  /** The sites that had joined at its start. */
  readonly sites?: readonly string[];
  /** Absent only if a leader of 0.9.0 has started it. */
  readonly gates?: Gates;
  readonly startedMs?: number;
  /** The number of waves that have been told to switch, and when each was. */
  readonly opened?: number;
  readonly openedMs?: readonly number[];
  /** The sites whose wave an operator has approved. */
  readonly approvals?: readonly Approval[];
  /** The number of approved waves, which is all that a leader of 0.9.0 knows. Above `wavesMax` after `promote --full`. */
  readonly promoted?: number;
  /** When the last opened wave began to serve it. */
  readonly servedMs?: number | undefined;
  readonly trial?: Trial | undefined;
  /** It has passed all gates, and only waits for this cluster's own load. */
  readonly isCleared?: boolean;
  /** See `peakOf`. */
  readonly peak?: number | undefined;
  /** The version was rejected before, and may have been freed since it was READY. */
  readonly isRetry?: boolean;
};

/** The served version, until engines have run it for `windowMs`. It outlasts the rollout. */
export type Watch = {
  readonly to: ModelVersion;
  readonly by: string;
  readonly windowMs: number;
  readonly autoAbort?: boolean | undefined;
  readonly trial?: Trial | undefined;
  /** See `peakOf`. */
  readonly peak?: number | undefined;
  /** Most of its engines were ready when any last ran. */
  readonly hasWorked?: boolean | undefined;
};

/** A rollout that has moved this cluster's name, until its last site has switched and its workloads are available. */
export type Finishing = {
  readonly to: ModelVersion;
  /** An operator's abort returns to this if no version is known to be good. */
  readonly from?: ModelVersion | undefined;
  readonly by: string;
  readonly gates: Gates;
  readonly sites: readonly string[];
  readonly startedMs?: number | undefined;
};

export type StoredRejection = Rejection & {
  /** Set at a site, on the rejections that it has from home. */
  readonly homeEpoch?: string;
  /** What the sites serve while home is still on this version, even if home never gets there itself. See also `chooseUpload`. */
  readonly returnTo?: ModelVersion;
};

/** A policy's last rejection, while the engines return from it. See retries.ts. */
type Doubt = {
  readonly rejection: Rejection;
  /** The engines that had failed. */
  readonly failed: number;
  /** They had replaced none, so the return starts none. */
  readonly isUncompared?: true;
  /** The version is no longer rejected, and waits for its retry. */
  readonly isLifted?: true;
};

export type NameState = {
  readonly series: Path;
  /** An alias, `main`, or `~POLICY` for the loads of a policy that moves no name. */
  readonly name: string;
  readonly serving?: ModelVersion | undefined;
  readonly next?: Next | undefined;
  /** If present, `finishing.to` is `serving`. The next rollout may already be in its waves. */
  readonly finishing?: Finishing | undefined;
  readonly watch?: Watch | undefined;
  /** Versions on which engines stayed ready. Those after the first were replaced before the end of their watch. */
  readonly good?: readonly (ModelVersion & Pick<Watch, "peak">)[] | undefined;
  /** Rolled back under this name. They count for every name of the model. */
  readonly rejected: readonly StoredRejection[];
  readonly doubt?: Doubt | undefined;
  /** Versions whose rejection was lifted for a retry. They get the whole deadline, and no automatic retry. */
  readonly retried?: readonly ModelVersion[] | undefined;
  /** At home: the sites that are to serve another version, because their wave is ahead or the policy leaves them out. */
  readonly sites: readonly { readonly site: string; readonly to: ModelVersion }[];
  readonly history: readonly AliasSwitch[];
  /** See holds.ts. */
  readonly heldAt?: ModelVersion | undefined;
  readonly pausedBy?: string | undefined;
  /** The id of the restored cluster in which the name last moved or was resumed. */
  readonly epoch?: string | undefined;
  /** Why a policy last moved the name, if the cause was in the store. It stays until the name moves or is set. */
  readonly notice?: { readonly isDefect: boolean; readonly text: string } | undefined;
  readonly isFromHome?: boolean | undefined;
};

export type Name = Pick<NameState, "series" | "name">;

/** The name under which a policy's rollouts are stored. */
export function nameOfPolicy({ name, alias }: { readonly name: string; readonly alias?: string }): string {
  return alias ?? `~${name}`;
}

export function isUnnamed({ name }: Name): boolean {
  return name.startsWith("~");
}

/** The rejections of a model, from its names. */
export function rejectedBy(names: readonly NameState[] = []): Rejection[] {
  const all = names
    .flatMap(({ rejected }) => rejected)
    .map(({ homeEpoch: _epoch, returnTo: _to, ...rejection }) => rejection);
  return [...new Map(all.map((each) => [`${each.commit} ${each.path}`, each])).values()].sort(
    (a, b) => a.timeMs - b.timeMs,
  );
}

/** The versions that a name is about to serve, has a site serve, or returns to in an abort. */
export function neededByRollout({ next, sites, finishing, good = [] }: NameState): ModelVersion[] {
  return [next?.to ?? [], sites.map(({ to }) => to), finishing?.from ?? [], good].flat();
}

/** The version to protect from eviction for an automatic abort. Once the served one works, its successor gets that space. */
export function retainedForAbort(state: NameState): ModelVersion | undefined {
  const { watch, next } = state;
  return watch?.autoAbort === true && (next === undefined || watch.hasWorked !== true)
    ? goodVersions(state).at(-1)
    : undefined;
}

export function goodVersions({ good = [] }: NameState): ModelVersion[] {
  return good.map(({ peak: _, ...version }) => version);
}

export function ofPolicy(next: Next | undefined): PolicyNext | undefined {
  return next?.kind === "policy" ? next : undefined;
}

/** What the types cannot say. Checked before a state is journaled. */
export function assertInvariants(state: NameState): void {
  const { next, good = [] } = state;
  const check = (holds: boolean, claim: string): void => assert(holds, `${pathOf(state)}: ${claim}`);
  check(good.length <= goodMax, "only a few good versions are remembered");
  if (next?.kind !== "policy" || next.gates === undefined) return;
  const { gates, opened = 0, openedMs = [], approvals = [], trial, servedMs } = next;
  check(openedMs.length <= opened, "only an opened wave has a time of opening");
  check(opened > 0 || (trial ?? servedMs) === undefined, "only an opened wave serves the version");
  check(
    approvals.every(({ site }) => gates.waves.some(({ sites }) => sites.includes(site))),
    "each approval is for a site of a wave",
  );
}

export function emptyName(series: Path, name: string): NameState {
  return { series, name, rejected: [], sites: [], history: [] };
}

export function pathOf({ series, name }: Name): Path {
  return `${series}@${name}` as Path;
}

/** The name as users write it. */
export function labelOf(state: NameState): string {
  return modelLabel(pathOf(state));
}

export function isAmong(versions: readonly ModelVersion[], version: ModelVersion | undefined, series: Path): boolean {
  return versions.some((each) => isSameVersion(each, version, series));
}

/** Makes the name serve `to`, and ends its rollout. */
export function switched(state: NameState, to: ModelVersion, by: string, timeMs: number): NameState {
  const { serving: from, history, series } = state;
  if (isSameVersion(from, to, series)) return withoutNext(state);
  const step = { timeMs, by, ...(from && { from }), to };
  return {
    ...withoutWatch(state),
    serving: to,
    next: undefined,
    finishing: undefined,
    notice: undefined,
    history: [...history, step].slice(-historyMax),
  };
}

export function withoutNext(state: NameState): NameState {
  return state.next === undefined ? state : { ...state, next: undefined };
}

export function withoutDoubt(state: NameState): NameState {
  return state.doubt === undefined ? state : { ...state, doubt: undefined };
}

export function withRetry(state: NameState, { path, commit, contents }: ModelVersion): NameState {
  const version = { path, ...defined({ commit, contents }) };
  const others = (state.retried ?? []).filter((each) => !isSameVersion(each, version, state.series));
  return { ...state, retried: [...others, version].slice(-retriedMax) };
}

export function withoutFinishing(state: NameState): NameState {
  return state.finishing === undefined ? state : { ...state, finishing: undefined };
}

/** Ends a watch early. Its version counts as good if it has worked so far. */
export function withoutWatch(state: NameState): NameState {
  const { watch, good = [], rejected, series } = state;
  if (watch === undefined) return state;
  const rest = good.filter((each) => !isRejectedIn(rejected, each, series) && !isSameVersion(each, watch.to, series));
  const isGood = watch.hasWorked === true && !isRejectedIn(rejected, watch.to, series);
  const known = isGood
    ? [...rest.slice(0, 1), ...rest.slice(1).slice(2 - goodMax), { ...watch.to, peak: watch.peak }]
    : rest;
  return { ...state, watch: undefined, good: known.length > 0 ? known : undefined };
}

export function keepingSites(state: NameState, keeps: (entry: NameState["sites"][number]) => boolean): NameState {
  return state.sites.every(keeps) ? state : { ...state, sites: state.sites.filter(keeps) };
}

/** The version that home wants a site to serve now. A rollback does not wait until home's own workers have loaded it. */
export function targetAt(state: NameState, site: string): ModelVersion | undefined {
  const { sites, serving, rejected, series } = state;
  const rollback = rejected.find((each) => isSameVersion(each, serving, series));
  return sites.find((each) => each.site === site)?.to ?? rollback?.returnTo ?? serving;
}

/** Whether what the name means, here or at a site, may come from a backup. `epoch` is set while a restore holds names. */
export function isRestored(state: NameState, epoch: string | undefined, site?: string): boolean {
  if (epoch === undefined || state.epoch === epoch) return false;
  const { next, series } = state;
  return site === undefined || next?.epoch !== epoch || !isSameVersion(targetAt(state, site), next.to, series);
}

/** Removes the name. Its rejections stay, so that a policy which creates it again avoids them. */
export function withoutVersion({ series, name, rejected }: NameState): NameState {
  return { ...emptyName(series, name), rejected: rejected.filter(({ homeEpoch }) => homeEpoch === undefined) };
}
