/** Both ends of what home tells a site about a name. It travels as an alias whose target is the site's own. */

import { type Alias, type AliasSwitch, type ModelVersion, splitAlias } from "../../base/models/aliases.ts";
import { type HomeModel, homeStateLimits } from "../../base/models/home-state.ts";
import type { Rejection } from "../../base/models/rollouts.ts";
import { isRejectedIn, isSameVersion } from "../../base/models/version-identity.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { isManual, isNewer } from "./holds.ts";
import { type NameState, pathOf, targetAt } from "./state.ts";

/** Home's order for one name at one site. */
export type Order = {
  readonly to: ModelVersion;
  readonly by: string;
  /** Whether an operator chose `to`, and when one last chose any version. */
  readonly isManual: boolean;
  readonly chosenMs: number;
  /** When home last moved the name. */
  readonly changedMs: number;
  /** Of the whole model: what operators have chosen for its names, and what they have rejected. */
  readonly chosen: readonly ModelVersion[];
  readonly rejected: readonly Rejection[];
  /** Changes when home is restored. */
  readonly epoch: string;
  /** `to` comes from a backup, and no operator has confirmed it. */
  readonly isRestored: boolean;
  /** An operator has paused the name at home. */
  readonly isPaused: boolean;
};

const nameCharactersMax = 63;
const digestCharacters = 12;

/** Undefined while the name serves nothing. The names of home's users stay at home. */
export function aliasForSite(state: NameState & { readonly version?: number }, site: string): Alias | undefined {
  const { series, serving, next, history, rejected, version = 0 } = state;
  const target = targetAt(state, site);
  if (target === undefined || serving === undefined) return undefined;
  const at = history.findLastIndex(({ to }) => isSameVersion(to, target, series));
  const isNext = isSameVersion(next?.to, target, series);
  const timeMs = Math.max(history.at(-1)?.timeMs ?? 0, rejected.at(-1)?.timeMs ?? 0);
  const ahead: AliasSwitch = { timeMs, by: isNext && next ? next.by : "policy wave", from: serving, to: target };
  const steps = (at >= 0 && !isNext ? history.slice(0, at + 1) : [...history, ahead])
    .slice(-homeStateLimits.historyMax)
    .map((step) => ({ ...step, by: isManual(step) ? "home" : `${step.by} at home` }));
  return { path: pathOf(state), target, version, history: steps };
}

export function orderOf(
  { path, target, history }: Pick<Alias, "path" | "target" | "history">,
  {
    aliases,
    mainAlias,
    rejected = [],
    held = [],
    epoch = "",
    paused = [],
  }: Pick<HomeModel, "aliases" | "mainAlias" | "rejected" | "held" | "epoch" | "paused">,
): Order {
  const isHeld = (name: Alias["path"]): boolean => held.length > 0 && held.includes(splitAlias(name).name);
  const isChosen = (steps: Alias["history"]): boolean => steps.slice(-1).some(isManual);
  return {
    to: target,
    by: history.at(-1)?.by ?? "home",
    isManual: isChosen(history),
    chosenMs: history.findLast(isManual)?.timeMs ?? 0,
    changedMs: history.at(-1)?.timeMs ?? 0,
    chosen: [...aliases, mainAlias ?? []]
      .flat()
      .flatMap((each) => (isChosen(each.history) && !isHeld(each.path) ? each.target : [])),
    rejected,
    epoch,
    isRestored: isHeld(path),
    isPaused: paused.length > 0 && paused.includes(splitAlias(path).name),
  };
}

/** The target of a site's `main` that follows home's uploads. It goes no further than the versions that others have `reached`. */
export function mainTarget(
  { series, serving }: NameState,
  atHome: ModelVersion,
  reached: readonly ModelVersion[],
  rejected: readonly ModelVersion[],
): ModelVersion {
  let furthest: ModelVersion | undefined;
  for (const each of [...reached, serving ?? []].flat()) {
    if (!isRejectedIn(rejected, each, series) && (furthest === undefined || isNewer(each, furthest, series)))
      furthest = each;
  }
  const { path, commit } = furthest !== undefined && isNewer(atHome, furthest, series) ? furthest : atHome;
  return { path, ...(commit !== undefined && { commit }) };
}

/** The name at a site of a policy of home. */
export function mirroredName(name: string): string {
  const full = `home.${name}`;
  if (full.length <= nameCharactersMax) return full;
  const digest = digestHex("sha256", name).slice(0, digestCharacters);
  return `${full.slice(0, nameCharactersMax - digestCharacters - 1)}_${digest}`;
}
