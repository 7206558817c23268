/**
 * Decides what a change to a version directory means for its names. A name that a policy drives records the contents that it
 * serves, and stays on them until new ones have been rolled out. Any other name follows its directory.
 */

import { defined } from "../../base/defined.ts";
import { type ModelVersion } from "../../base/models/aliases.ts";
import { describeChanged } from "../../base/models/published-files.ts";
import { type RolloutStatus, versionText } from "../../base/models/rollouts.ts";
import { hasSameContents, isRejectedIn, isSameVersion, withoutContents } from "../../base/models/version-identity.ts";
import { backticked } from "../../base/shell.ts";
import { changedNames } from "../models/needed-files.ts";
import { wavesOf } from "./gates.ts";
import { isManual, isNewer } from "./holds.ts";
import type { NameLoads } from "./name-loads.ts";
import type { Plan } from "./plan.ts";
import { isAmong, labelOf, type NameState, pathOf } from "./state.ts";
import { isInStore, isSound, type Version } from "./versions.ts";
import type { Step } from "./waits.ts";

/** Records the served contents, or forgets them once no policy would move the name on. */
export function withContents(state: NameState, plan: Plan | undefined): NameState {
  const { serving, next, rejected } = state;
  if (serving === undefined) return state;
  if (plan === undefined) {
    const isGuarded = wavesOf(next).length > 0 || rejected.some(({ path }) => path === serving.path);
    return serving.contents === undefined || isGuarded ? state : { ...state, serving: withoutContents(serving) };
  }
  const contents = serving.contents === undefined ? plan.presentOf(serving)?.contents : undefined;
  return contents === undefined ? state : { ...state, serving: { ...serving, contents } };
}

/**
 * A model that is overwritten in place is known by its commit. After housekeeping, the name takes the `latest` one without
 * a switch, so its history, gates and watch go on. A push to a registry or the Hub is no housekeeping.
 */
export function withLatestCommit(state: NameState, latest: Version | undefined): NameState {
  const { series, serving, next, finishing, watch, good, retried, sites, history } = state;
  if (latest?.path !== series || !latest.isCurrent || latest.isImmutable === true || !isSound(latest)) return state;
  const { commit } = latest;
  const isOutdated = (version: ModelVersion | undefined): boolean =>
    version?.path === series && version.commit !== commit && hasSameContents(version, latest);
  const outdated = [serving, next?.to].flatMap((version) => (version && isOutdated(version) ? version : []));
  if (outdated.length === 0) return state;
  const renamed = <V extends ModelVersion>(version: V): V =>
    isOutdated(version) || isAmong(outdated, version, series) ? { ...version, commit } : version;
  const moved = <M extends { readonly to: ModelVersion; readonly from?: ModelVersion | undefined }>(move: M): M => ({
    ...move,
    to: renamed(move.to),
    ...(move.from && { from: renamed(move.from) }),
  });
  return {
    ...state,
    serving: serving && renamed(serving),
    next: next && moved(next),
    finishing: finishing && moved(finishing),
    watch: watch && moved(watch),
    good: good?.map(renamed),
    retried: retried?.map(renamed),
    sites: sites.map(moved),
    history: history.map(moved),
  };
}

/** Journals why a policy has moved a name, if the cause was in the store. */
export function withNotice(before: NameState, after: NameState, loads: NameLoads): NameState {
  const { serving: from, series } = before;
  const { serving: to, history } = after;
  if (from === undefined || to === undefined || from.path === series || isSameVersion(from, to, series)) return after;
  const isRejected =
    isRejectedIn(after.rejected, from, series) ||
    loads.views(from, series).some(({ version }) => version.rejection !== undefined);
  if (isRejected || history.slice(-1).some(isManual)) return after;
  const present = loads.presentOf(from, series);
  const change =
    present === undefined ? `${textOf(after, from)} is no longer in the store` : changeOf(before, present, loads);
  if (from.path === to.path) return { ...after, notice: { isDefect: false, text: change } };
  const arrived = loads.presentOf(to, series);
  const names = (arrived && isNewer(to, from, series) && loads.facts.changesOf?.(arrived)) || [];
  if (names.length > 0) {
    const text = `in ${textOf(after, to)}, ${describeChanged(names)} after its manifest was written`;
    return { ...after, notice: { isDefect: false, text } };
  }
  // The same image may still have another tag.
  if (!isNewer(from, to, series) || hasSameContents(from, to)) return after;
  const remedy = `to stay there, run ${backticked`headpond alias set ${labelOf(after)} ${textOf(after, to)}`}`;
  return {
    ...after,
    notice: { isDefect: true, text: `${change}. It has gone back to ${textOf(after, to)}: ${remedy}` },
  };
}

/** The present versions of the directories that a name serves or rolls out, if their contents have changed. */
export function changedVersions(state: NameState, loads: NameLoads): Version[] {
  return [state.serving ?? [], state.next?.to ?? []].flat().flatMap((each) => changedSince(each, state, loads) ?? []);
}

export function storeFindings({ state, wait }: Step, loads: NameLoads): Pick<RolloutStatus, "defect" | "warning"> {
  const { serving, series, notice } = state;
  const present = serving && changedSince(serving, state, loads);
  if (serving === undefined || present === undefined || notice?.isDefect === true)
    return defined({ [notice?.isDefect === true ? "defect" : "warning"]: notice?.text });
  const change = changeOf(state, present, loads);
  const earlier = loads.views(serving, series).find(({ version }) => !version.isCurrent)?.version;
  const isLost = earlier !== undefined && !isInStore(earlier);
  const served = isLost ? "No worker has the earlier files" : "The earlier files are served from the caches";
  const text = earlier === undefined ? change : `${change}. ${served}`;
  const isDamaged = present.waits !== undefined && present.ignored === undefined;
  const isAboutToMove = wait?.cause === "checking" || wait?.cause === "loading";
  return isDamaged || (isLost && !isAboutToMove) ? { defect: text } : { warning: text };
}

function changedSince(version: ModelVersion, { series }: NameState, loads: NameLoads): Version | undefined {
  const { path, commit } = version;
  const present = path === series ? undefined : loads.presentOf(version, series);
  if (present?.contents === undefined || commit === undefined || commit === present.commit) return undefined;
  const contents = version.contents ?? loads.facts.contentsOf?.(version) ?? present.contents;
  return contents === present.contents ? undefined : present;
}

function changeOf(state: NameState, present: Version, loads: NameLoads): string {
  const { serving = present, series } = state;
  const { path, waits } = present;
  const earlier = loads.views(serving, series).find(({ version }) => !version.isCurrent)?.version;
  const files = loads.facts.filesOf(path, earlier?.commit ?? serving.commit ?? "");
  const names = files === undefined ? [] : changedNames({ path, files }, present);
  const change = `in ${textOf(state, present)}, ${describeChanged(names.length === 0 ? ["files"] : names)}`;
  return waits === undefined ? change : `${change}, and ${waits}`;
}

function textOf(state: NameState, version: ModelVersion): string {
  return versionText(pathOf(state), version);
}
