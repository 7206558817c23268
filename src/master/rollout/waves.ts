/** Takes a version through the waves of sites, up to the point where home and the remaining sites may switch. */

import { type Judgement } from "../../base/models/engine-counts.ts";
import type { Wave } from "../../base/models/rollouts.ts";
import { backticked } from "../../base/shell.ts";
import { formatDuration } from "../../base/units.ts";
import { continued, interrupted, isApproved, isFullyPromoted, wavesOf } from "./gates.ts";
import { judge, peakOf } from "./judge.ts";
import {
  hasSwitched,
  hasTried,
  judgeClusters,
  makingRoom,
  type SiteProgress,
  siteWait,
  witnesses,
} from "./site-progress.ts";
import { labelOf, type NameState, type PolicyNext } from "./state.ts";
import { type Cause, isStuck, type Step } from "./waits.ts";
import { evidenceOf, isUndecided, workloadWait } from "./workloads.ts";

export type WaveFacts = {
  readonly nowMs: number;
  /** The version at each site that the policies drive. */
  readonly sites: readonly SiteProgress[];
  /** Only the teams that the policies name count, so a wave without their engines proves nothing. */
  readonly namesTeams?: boolean;
};

/** Without a wait in the result, the name may switch. */
export function passWaves(before: NameState, started: PolicyNext, facts: WaveFacts): Step {
  const waves = wavesOf(started);
  if (isFullyPromoted(started) && waves.length > 0) return { state: before };
  const sites = facts.sites.filter(({ site }) => started.sites?.includes(site) === true);
  let state = before;
  let next = started;
  const update = (changes: Partial<PolicyNext>): void => {
    if (Object.entries(changes).every(([key, value]) => next[key as keyof PolicyNext] === value)) return;
    next = { ...next, ...changes };
    state = { ...state, next };
  };
  const waiting = (wait: Cause): Step => ({ state, wait: { to: next.to, ...wait } });
  for (;;) {
    const { opened = 0, openedMs = [] } = next;
    const wave = waves[opened - 1];
    if (wave !== undefined) {
      const names = new Set(waves.slice(0, opened).flatMap((each) => each.sites));
      const released = sites.filter(({ site }) => names.has(site));
      state = withSites(state, next, released);
      const { changes, wait } = judgeWave(state, next, wave, released, facts);
      update({ ...changes, peak: peakOf(evidenceOf(witnesses(released)), next.peak) });
      if (wait !== undefined) return waiting(wait);
    }
    if (opened >= waves.length) break;
    const times = Array.from({ length: opened + 1 }, (_, i) => openedMs[i] ?? facts.nowMs);
    update({ opened: opened + 1, openedMs: times, servedMs: undefined, trial: undefined });
  }
  const { waitForSitesMs } = next.gates ?? {};
  if (waitForSitesMs === undefined) return { state };
  // A name that home does not have yet cannot tell a site to switch.
  const canMakeRoom = ({ cause }: SiteProgress): boolean => cause !== makingRoom || state.serving !== undefined;
  const loading = sites.filter((each) => each.isAwaited && each.state !== "ready" && canMakeRoom(each));
  // No gate is left, and such a site could never be READY beside the version that it serves.
  state = withSites(
    state,
    next,
    loading.filter(({ cause }) => cause === makingRoom),
  );
  const wait = siteWait("the alias", loading, waitForSitesMs);
  return wait === undefined ? { state } : waiting(wait);
}

/** `released`: the sites of the opened waves. */
export function judgeReleased(next: PolicyNext, released: readonly SiteProgress[], nowMs: number): Judgement {
  const ageMs = nowMs - (next.openedMs?.at(-1) ?? 0);
  return judgeClusters({ workloads: [], sites: released, ageMs }, next.peak);
}

/** `released`: the sites of this wave and of those before. Without a wait, the wave has succeeded. */
function judgeWave(
  state: NameState,
  next: PolicyNext,
  wave: Wave,
  released: readonly SiteProgress[],
  { nowMs, namesTeams = false }: WaveFacts,
): { readonly changes: Partial<PolicyNext>; readonly wait?: Cause } {
  const subject = `wave ${next.opened}`;
  const awaited = released.filter(({ isAwaited }) => isAwaited);
  const open = awaited.filter((each) => !hasSwitched(each));
  // A site that reads on demand is no longer awaited once it has switched, but its pods are.
  const own = released.filter(({ site }) => wave.sites.includes(site));
  const judgement = judgeReleased(next, released, nowMs);
  const found = workloadWait(subject, holding(released, own, judgement), judgement);
  // Like one without replicas, a paused workload will not try the version, so an operator may vouch for it.
  const isOnlyPaused =
    found?.cause === "workload-paused" && judgement.engines.failed + judgement.engines.starting === 0;
  const atWorkloads = isOnlyPaused && isApproved(next, wave) ? undefined : found;
  const atSites = siteWait(subject, open, next.gates?.waitForSitesMs);
  const wait = atWorkloads?.isBad === true ? atWorkloads : (atSites ?? atWorkloads);
  if (wait !== undefined) {
    // A site may have got its first worker during the wave, and then has yet to try the version.
    const startsAgain =
      wait.isBad === true || isStuck(atSites) || open.some((each) => each.state !== "silent" && !each.isServing);
    return {
      wait,
      changes: startsAgain ? { servedMs: undefined, trial: undefined } : { trial: interrupted(next.trial) },
    };
  }
  const about = `${subject} (${wave.sites.join(", ")})`;
  const remedy = `continue with ${backticked`headpond rollout promote ${labelOf(state)}`}`;
  const untried = whyUntried(about, own, namesTeams);
  if (untried !== undefined) {
    const changes = { trial: interrupted(next.trial) };
    return isApproved(next, wave)
      ? { changes }
      : { changes, wait: { cause: "promotion", reason: `${untried}: ${remedy}` } };
  }
  const servedMs = next.servedMs ?? nowMs;
  if (isApproved(next, wave)) return { changes: { servedMs } };
  if (wave.pauseMs === undefined)
    return { changes: { servedMs }, wait: { cause: "promotion", reason: `${about} serves it: ${remedy}` } };
  const confirmedMs = nowMs - Math.max(...own.filter(hasSwitched).map(({ ageMs }) => ageMs));
  const trial = continued(next.trial, wave.pauseMs, confirmedMs, nowMs);
  const changes = { servedMs, trial };
  if (trial.countedMs >= wave.pauseMs) return { changes };
  return { changes, wait: { cause: "sites", reason: `${about} serves it for ${formatDuration(wave.pauseMs)} first` } };
}

/** The workloads that a wave waits for. Where the version is good, those that are at fault themselves are only reported. */
function holding(
  released: readonly SiteProgress[],
  own: readonly SiteProgress[],
  { verdict, engines }: Judgement,
): SiteProgress[] {
  const isInDoubt = verdict !== "good" && engines.failed > 0;
  const isGoodHere = judge(evidenceOf(witnesses(own))).verdict === "good";
  return released.filter(hasTried).map((site) => {
    const needsAll = isInDoubt || site.state === "silent" || (!isGoodHere && own.includes(site));
    return needsAll ? site : { ...site, workloads: site.workloads.filter(isUndecided) };
  });
}

/** Time proves nothing about a wave in which nothing runs the version. */
function whyUntried(about: string, own: readonly SiteProgress[], namesTeams: boolean): string | undefined {
  if (own.length === 0) return `no site of ${about} has joined and is driven by the policy`;
  const serving = own.filter(hasSwitched);
  if (serving.length === 0) return `no site of ${about} serves it`;
  const workloads = serving.flatMap((each) => each.workloads);
  if (namesTeams && workloads.length === 0) return `no team in --verdict-teams has a workload in ${about}`;
  const isScaledToZero = workloads.length > 0 && workloads.every(({ wantedPods }) => wantedPods === 0);
  if (isScaledToZero) return `the workloads of ${about} have no pods`;
  const isUnproven = workloads.length > 0 && evidenceOf(serving).engines.ready === 0;
  return isUnproven ? `no engine of ${about} is ready on it` : undefined;
}

/** Tells these sites to serve the next version. */
function withSites(state: NameState, { to }: PolicyNext, released: readonly SiteProgress[]): NameState {
  const sites = new Set(released.map(({ site }) => site));
  const isTold = (site: string): boolean =>
    state.sites.some((each) => each.site === site && each.to.path === to.path && each.to.commit === to.commit);
  if ([...sites].every(isTold)) return state;
  const others = state.sites.filter(({ site }) => !sites.has(site));
  return { ...state, sites: [...others, ...Array.from(sites, (site) => ({ site, to }))] };
}
