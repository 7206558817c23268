/** Finds the transition that is due for one name: at a site by home's order, and otherwise by its policies. */

import { type ModelVersion, mainName } from "../../base/models/aliases.ts";
import { homeOwner } from "../../base/models/policies.ts";
import type { RolloutWorkload } from "../../base/models/rollouts.ts";
import { isRejectedIn, isSameOrChanged, isSameVersion, withoutContents } from "../../base/models/version-identity.ts";
import { advance, type Facts } from "./advance.ts";
import type { Decision } from "./decisions.ts";
import { wavesOf } from "./gates.ts";
import { loadWait } from "./load-waits.ts";
import type { NameLoad, NameLoads } from "./name-loads.ts";
import { latestOf, type Plan, planOf } from "./plan.ts";
import { getsWholeDeadline } from "./retries.ts";
import { locate } from "./returns.ts";
import { loadWaitAtSite, stepAtSite } from "./site-names.ts";
import { emptyName, isUnnamed, type NameState, type Next, rejectedBy, withoutVersion } from "./state.ts";
import { withContents, withLatestCommit, withNotice } from "./store-changes.ts";
import type { Placement } from "./targets.ts";
import { verdictTeamsOf } from "./verdict-teams.ts";
import { modifiedMsOf } from "./version-order.ts";
import { isInStore, published, stageOf, type Version } from "./versions.ts";
import type { LoadWait, Step } from "./waits.ts";
import { withWholeDeadline, workloadsFrom } from "./workloads.ts";

/** `names`: all of the model. */
export function stepOf(state: NameState, names: readonly NameState[], loads: NameLoads): Step {
  const { facts } = loads;
  const { series, name, serving } = state;
  const others = names.filter((each) => each.name !== name);
  if (state.isFromHome === true && facts.home.covers(series)) return stepAtSite(state, others, loads);
  if (isUnnamed(state)) return stepOfUnnamed(state, others, loads);
  const plan = planOf(state, loads);
  // Without a policy, `main` is the latest upload again. That must not be a version which waits at a gate.
  const isReleasedMain = plan === undefined && name === mainName && wavesOf(state.next).length === 0;
  if (isReleasedMain && serving !== undefined && state.isFromHome !== true) return { state: withoutVersion(state) };
  // Rejections outlast their alias and an unmount, but not their model.
  const last = serving === undefined ? state.rejected.at(-1) : undefined;
  if (last && facts.entriesIn(series) === undefined && facts.mayReappear?.(series, last.timeMs) !== true)
    return { state: emptyName(series, name) };
  const present = withLatestCommit(withContents(state, plan), latestOf(loads.driving(state)));
  const step = advance(present, factsOf(state, others, plan, loads));
  return { ...step, state: withNotice(state, step.state, loads) };
}

/** Whether a name could serve an earlier version again. `names`: all of the model. */
export function isUsable(
  version: ModelVersion,
  state: NameState,
  names: readonly NameState[],
  loads: NameLoads,
): boolean {
  return factsOf(state, names, undefined, loads).isUsable(version);
}

/** The workloads of this cluster that follow a name, judged against the present files of a version. */
export function workloadsOn(state: NameState, version: ModelVersion, loads: NameLoads): RolloutWorkload[] {
  const { series, name } = state;
  const rows = loads.facts.workloadsOf(series).filter(({ alias }) => alias === name);
  if (rows.length === 0) return [];
  const present = loads.views(version, series)[0]?.version;
  const commit = present?.commit ?? version.commit;
  const equivalents = rows.some((row) => row.commit !== commit) ? loads.facts.equivalentsOf?.(present ?? version) : [];
  const retried = state.isFromHome === true ? loads.facts.home.model(series)?.retried : state.retried;
  const counted = getsWholeDeadline(state, version, retried) ? rows.map(withWholeDeadline) : rows;
  return workloadsFrom(counted, commit, equivalents, verdictTeamsOf(state, loads));
}

export function placementOf(load: NameLoad, { facts }: NameLoads): Placement {
  return { areas: load.areas, ready: new Set(facts.readyOn(load)) };
}

/** A policy without an alias only has to finish what it has begun, so nothing but its running rollout is stored. */
function stepOfUnnamed(state: NameState, others: readonly NameState[], loads: NameLoads): Step {
  const [decision] = loads.driving(state);
  const isOpen = (version: Version | undefined): boolean => version !== undefined && stageOf(version) === "published";
  const isOfHome = decision?.governing?.rule.policy.owner === homeOwner;
  // A site loads what home has told it to serve before what home is still rolling out.
  const ordered = (isOfHome ? others : []).flatMap((other) => {
    const { next, name, series } = other;
    if (next?.kind !== "home" || name === mainName || loadWaitAtSite(other, next, loads).cause === "failed") return [];
    return decision?.versions.find((each) => isSameVersion(each, next.to, series)) ?? [];
  });
  const wanted = ordered.find(isOpen) ?? decision?.latest;
  if (state.next === undefined && !isOpen(wanted)) return { state };
  const plan = planOf(state, loads);
  const newest = published(wanted);
  const facts = factsOf(state, others, plan && { ...plan, newest, fallback: undefined }, loads);
  // A site makes room only for what it is told to serve, so it must not wait for that with a version that home has left.
  const orFailed = (wait: LoadWait): LoadWait =>
    isOfHome && wait.problem === "room" ? { ...wait, cause: "failed" } : wait;
  const step = advance(state, { ...facts, loadWait: (next) => orFailed(facts.loadWait(next)) });
  if (step.state.serving === undefined) return step;
  return { state: state.next === undefined ? state : emptyName(state.series, state.name) };
}

function factsOf(state: NameState, others: readonly NameState[], plan: Plan | undefined, loads: NameLoads): Facts {
  const { facts } = loads;
  const { restore } = facts;
  const { series } = state;
  const versionsOf = (version: ModelVersion): Version[] => loads.views(version, series).map((view) => view.version);
  const rejected = rejectedBy([state, ...others]);
  const isNewPolicy = ({ governing }: Decision): boolean =>
    (governing?.rule.policy.changedMs ?? 0) > (restore?.sinceMs ?? 0);
  const isRejected = (version: ModelVersion): boolean =>
    rejected.length > 0 &&
    (isRejectedIn(rejected, version, series) || versionsOf(version).some(({ rejection }) => rejection !== undefined));
  const exists = (version: ModelVersion): boolean => {
    const own = versionsOf(version);
    const known = own.length > 0 ? own : versionsOf(withoutContents(version));
    if (known.length > 0) return known.some(({ waits, ignored }) => waits === undefined || ignored !== undefined);
    return version.path !== series && (facts.entriesIn(version.path) ?? 0) > 0;
  };
  const placements = (next: Next): Placement[] | undefined => {
    const known = versionsOf(next.to);
    if (known.length === 0) return undefined;
    if (next.kind === "manual" || (next.kind === "policy" && next.isRetry === true))
      return loads.of(state, next).map((load) => placementOf(load, loads));
    // A return to a version that was served before, because its successor is gone, does not wait.
    const wasServed = state.history.some(({ to }) => isSameOrChanged(to, next.to, series));
    if (wasServed && state.serving !== undefined && !exists(state.serving)) return [];
    if (known.some(({ publishedMs }) => publishedMs === undefined)) return undefined;
    // A version is journaled as READY first, so that the notice precedes the switch.
    const open = loads.of(state, next).filter(({ version }) => version.readyMs === undefined);
    return open.map(({ areas }) => ({ areas, ready: new Set<string>() }));
  };
  return {
    nowMs: facts.nowMs,
    plan,
    epoch: isUnnamed(state) ? undefined : restore?.epoch,
    isPublishedSinceRestore: (version) =>
      versionsOf(version).some((each) => modifiedMsOf(each) > (restore?.sinceWallMs ?? 0)) ||
      (state.serving === undefined && loads.driving(state).every(isNewPolicy)),
    isRejected,
    exists,
    isUsable: (version) =>
      exists(version) &&
      !isRejected(version) &&
      (versionsOf(version).every(isInStore) || loads.isCached(version, series)),
    locate: (version) => locate(version, state, loads),
    placements,
    loadWait: (next) =>
      exists(next.to)
        ? loadWait(loads.of(state, next), facts)
        : { cause: "failed", problem: "alias", reason: `${next.to.path} is incomplete, or no longer in the store` },
    workloadsOn: (version) => workloadsOn(state, version, loads),
  };
}
