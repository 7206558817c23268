/** At a site: finds home's order for a name and the site's own facts, and runs follow.ts on them. */

import { type ModelVersion, mainName } from "../../base/models/aliases.ts";
import type { HomeModel } from "../../base/models/home-state.ts";
import { homeOwner } from "../../base/models/policies.ts";
import { isSameVersion } from "../../base/models/version-identity.ts";
import { joinPath, type Path } from "../../base/path.ts";
import { retainedIn } from "./decide-model.ts";
import type { Decision } from "./decisions.ts";
import { follow } from "./follow.ts";
import { isNewer } from "./holds.ts";
import { loadWait } from "./load-waits.ts";
import type { NameLoads } from "./name-loads.ts";
import { mainTarget, orderOf } from "./orders.ts";
import { rejectionOfFiles } from "./rejected-files.ts";
import { isAmong, type NameState, type Next, pathOf, rejectedBy, withoutNext, withoutVersion } from "./state.ts";
import { modifiedMsOf } from "./version-order.ts";
import type { Rule } from "./versions.ts";
import type { LoadWait, Step } from "./waits.ts";

/** Whether a policy of home loads this version directory here. */
export function isDrivenByHome(path: Path, rules: readonly Rule[]): boolean {
  return rules.some(
    ({ policy, spread, patterns }) =>
      policy.owner === homeOwner && spread !== undefined && patterns.some((each) => each.matches(path)),
  );
}

/** `others`: the model's other names. */
export function stepAtSite(state: NameState, others: readonly NameState[], loads: NameLoads): Step {
  const { facts } = loads;
  const { home, restore } = facts;
  const { series, serving, name } = state;
  const model = home.model(series);
  const path = pathOf(state);
  const given = name === mainName ? model?.mainAlias : model?.aliases.find((each) => each.path === path);
  const isOwnMain = name === mainName && given === undefined && model !== undefined;
  const main = isOwnMain ? mainOf(state, model, others, loads) : undefined;
  // The attribute that the site has from home decides again.
  if (isOwnMain && main === undefined && model.held === undefined) return { state: withoutVersion(state) };
  const alias = given ?? (main && { path, target: main, history: [] });
  if (model === undefined || alias === undefined || !home.covers(alias.target.path))
    return { state: withoutNext(state) };
  const isListed = (version: ModelVersion): boolean => {
    const atHome = model.versions.find((each) => isSameVersion(each, version, series));
    return (
      atHome === undefined ||
      facts.publishedOf(series).some((each) => each.path === atHome.path && each.commit === atHome.commit)
    );
  };
  const placements = () => decisionsOfHome(series, loads).flatMap((decision) => loads.areasOf(decision)?.length ?? []);
  const isSince = (wallMs: number): boolean => wallMs > (restore?.sinceWallMs ?? 0);
  return follow(state, orderOf(alias, model), {
    nowMs: facts.nowMs,
    rejected: others.flatMap(({ rejected }) => rejected),
    hasRejectedWeights: (wanted) =>
      [state, ...others].some((each) => {
        const own = { ...each, rejected: each.rejected.filter(({ homeEpoch }) => homeEpoch === undefined) };
        return loads.views(wanted, series).some(({ version }) => rejectionOfFiles(own, version, retainedIn(facts)));
      }),
    isListed,
    isCached: (version) => loads.isCached(version, series, serving),
    epoch: restore?.epoch,
    isSinceRestore: ({ to, changedMs }) =>
      isSince(changedMs) || loads.views(to, series).some(({ version }) => isSince(modifiedMsOf(version))),
    isDriven: () =>
      serving?.path !== series &&
      isDrivenByHome(alias.target.path, facts.rulesAbove(alias.target.path)) &&
      placements().some((areas) => areas > 0),
    // If all workers run and none matches, the site reads the model on demand.
    lacksWorkers: () =>
      placements().length > 0 && placements().every((areas) => areas === 0) && !facts.areAllWorkersLive(),
    loadWait: (next) => loadWaitAtSite(state, next, loads),
  });
}

export function loadWaitAtSite(state: NameState, next: Next, loads: NameLoads): LoadWait {
  const { series } = state;
  const isKnown =
    loads.views(next.to, series).length > 0 || isAmong(loads.facts.home.model(series)?.versions ?? [], next.to, series);
  if (!isKnown) return { cause: "failed", reason: `home has no model at ${next.to.path}` };
  return loadWait(loads.of(state, next), loads.facts);
}

function mainOf(
  state: NameState,
  model: HomeModel,
  others: readonly NameState[],
  loads: NameLoads,
): ModelVersion | undefined {
  const { series, serving } = state;
  const directory = model.main === undefined ? undefined : joinPath(series, model.main);
  const atHome =
    model.versions.find(({ path, isOverwritten }) => path === directory && isOverwritten !== true) ?? serving;
  if (atHome === undefined || !isDrivenByHome(atHome.path, loads.facts.rulesAbove(atHome.path))) return undefined;
  const rejected = [...rejectedBy([state, ...others]), ...(model.rejected ?? [])];
  // `main` shares the loads of the policies. A policy may still be loading a version that home has skipped, so the orders
  // of the aliases count too. While a restore holds names, a version on the way may have been rolled back since the backup.
  const { held } = model;
  const isTrusted = (version: ModelVersion, isHeld: boolean): boolean => !isHeld || !isNewer(atHome, version, series);
  const loading = decisionsOfHome(series, loads).flatMap(({ newest }) => newest ?? []);
  const ordered = model.aliases.map(({ path, target }) => {
    const next = others.find((other) => pathOf(other) === path)?.next;
    return next?.epoch === (model.epoch ?? "") ? next.to : target;
  });
  const reached = [
    ...loading.filter((each) => isTrusted(each, held !== undefined)),
    ...ordered.filter((each) => isTrusted(each, held !== undefined && held.length > 0)),
  ];
  return mainTarget(state, atHome, reached, rejected);
}

function decisionsOfHome(series: Path, loads: NameLoads): Decision[] {
  return loads.ofModel(series).filter(({ governing }) => governing?.rule.policy.owner === homeOwner);
}
