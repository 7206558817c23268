/** Projects home's state of one model onto one site: each name has the version of that site's wave. Pure. */

import { defined } from "../../base/defined.ts";
import { type Alias, type ModelVersion, mainName } from "../../base/models/aliases.ts";
import type { HomeModel, HomeVersion } from "../../base/models/home-state.ts";
import { drivesSite, type StoredPolicy } from "../../base/models/policies.ts";
import { isRejectedIn } from "../../base/models/version-identity.ts";
import { baseName, type Path, parentPath } from "../../base/path.ts";
import type { StoredName } from "../policies/name-store.ts";
import type { Decision } from "../rollout/decisions.ts";
import { wavesOf } from "../rollout/gates.ts";
import { isNewer } from "../rollout/holds.ts";
import { aliasForSite } from "../rollout/orders.ts";
import {
  isAmong,
  isRestored,
  isUnnamed,
  type NameState,
  neededByRollout,
  rejectedBy,
  retainedForAbort,
  targetAt,
} from "../rollout/state.ts";
import { isInStore, type Version } from "../rollout/versions.ts";

export type ModelAtHome = {
  readonly path: Path;
  readonly versions: Map<string, HomeVersion>;
  readonly rollouts: { readonly policy: StoredPolicy; readonly path: Path; readonly commit: string }[];
  readonly names: StoredName[];
  /** The latest upload that is not rejected. */
  main?: { readonly path: Path; readonly isSinceRestore: boolean };
  isFromHub?: true;
  keepsCommits?: true;
  hasTags?: true;
};

export type Audience = {
  readonly site: string;
  readonly isShared: (version: ModelVersion) => boolean;
  /** The policies that the site gets. */
  readonly policies: ReadonlySet<string>;
  /** See `RestoreHold`. */
  readonly epoch: string | undefined;
};

/** The versions of a decision that sites must know, and the one that its policy has them load. */
export function offerOf(
  { series, governing, versions, newest, held }: Decision,
  names: readonly NameState[],
): { readonly versions: Version[]; readonly rollout: ModelAtHome["rollouts"][number] | undefined } {
  const rolledOut = versions
    .slice(0, newest === undefined ? 0 : versions.indexOf(newest) + 1)
    .findLast(
      ({ publishedMs, ignored, rejection }) => publishedMs !== undefined && !ignored && rejection === undefined,
    );
  const ordered = names.flatMap((state) => [state.serving ?? [], neededByRollout(state)].flat());
  // A site that lacks a version that its store has lost could never get it.
  const isRetained = (version: Version): boolean =>
    isInStore(version) && version.publishedMs !== undefined && held.includes(version);
  return {
    versions: versions.filter(
      (each) => each === rolledOut || each.isAliased || isRetained(each) || isAmong(ordered, each, series),
    ),
    rollout: governing &&
      rolledOut && { policy: governing.rule.policy, path: rolledOut.path, commit: rolledOut.commit },
  };
}

/** Undefined if there is nothing to tell the site. */
export function modelForSite(model: ModelAtHome, audience: Audience): HomeModel | undefined {
  const { path, rollouts, isFromHub, keepsCommits, hasTags } = model;
  const { site, isShared, epoch } = audience;
  const names = model.names.filter((state) => !isUnnamed(state));
  const shown = (state: StoredName): Alias[] => {
    const alias = aliasForSite(state, site);
    if (alias === undefined || !isShared(alias.target)) return [];
    return [
      {
        ...alias,
        history: alias.history.filter(({ from, to }) => isShared(to) && (from === undefined || isShared(from))),
      },
    ];
  };
  const policies = rollouts.flatMap(({ policy: { name }, ...version }) =>
    audience.policies.has(name) ? { name, ...version } : [],
  );
  const aliases = names.filter(({ name }) => name !== mainName).flatMap(shown);
  const [mainAlias] = names.filter(({ name }) => name === mainName).flatMap(shown);
  const main = mainAlias?.target.path ?? mainAt(model, site);
  if (policies.length + aliases.length === 0 && main === undefined && isFromHub !== true && hasTags !== true)
    return undefined;
  // The reason may name the pods of another site.
  const rejected = rejectedBy(names).flatMap(({ reason: _reason, ...each }) =>
    isShared(each) ? { ...each, by: "home" } : [],
  );
  const paused = [
    ...names.flatMap(({ name, pausedBy }) => (pausedBy === undefined ? [] : name)),
    ...(mainAlias === undefined && limitsOfMain(model, site).some(({ pausedBy }) => pausedBy !== undefined)
      ? [mainName]
      : []),
  ];
  const good = names.flatMap((state) => retainedForAbort(state) ?? []).filter(isShared);
  const retried = names.flatMap((state) => state.retried ?? []).filter(isShared);
  const verdictTeams = rollouts.flatMap(({ policy: { alias, verdictTeams: teams } }) =>
    alias === undefined || teams === undefined ? [] : { alias, teams },
  );
  return {
    path,
    versions: [...model.versions.values()].filter(isShared),
    policies,
    aliases,
    ...(main !== undefined && parentPath(main) === path && { main: baseName(main) }),
    ...defined({ isFromHub, mainAlias, keepsCommits, hasTags }),
    ...(rejected.length > 0 && { rejected }),
    ...(paused.length > 0 && { paused }),
    ...(good.length > 0 && { good }),
    ...(verdictTeams.length > 0 && { verdictTeams }),
    ...(retried.length > 0 && { retried }),
    ...(epoch !== undefined && { held: heldNames(model, audience) }),
  };
}

/** `main` does not overtake an alias that has waves, or whose policies leave the site out. */
function limitsOfMain({ names, rollouts }: ModelAtHome, site: string): StoredName[] {
  const driving = rollouts.filter(({ policy }) => drivesSite(policy, site));
  const limiting = driving.length === 0 ? rollouts : driving.filter(({ policy }) => policy.waves !== undefined);
  return names.filter(
    ({ name, next }) => wavesOf(next).length > 0 || limiting.some(({ policy }) => policy.alias === name),
  );
}

function mainAt(model: ModelAtHome, site: string): Path | undefined {
  const { path: series, main, names } = model;
  let reached: ModelVersion | undefined = main;
  for (const state of limitsOfMain(model, site)) {
    const limit = targetAt(state, site);
    if (limit === undefined || reached === undefined || isRejectedIn(rejectedBy(names), limit, series)) continue;
    if (parentPath(limit.path) === series && isNewer(reached, limit, series)) reached = limit;
  }
  return reached?.path;
}

/** An upload since the restore confirms `main`, and so does an operator who has confirmed all of the model's aliases. */
function heldNames(model: ModelAtHome, { site, epoch }: Audience): string[] {
  const { names, main } = model;
  const stored = names.filter((state) => state.serving !== undefined || state.epoch === epoch);
  const held = stored.filter((state) => isRestored(state, epoch, site)).map(({ name }) => name);
  const isUploaded = main?.isSinceRestore === true && mainAt(model, site) === main.path;
  const isDecided =
    stored.some(({ name }) => name === mainName) || isUploaded || (stored.length > 0 && held.length === 0);
  return isDecided ? held : [...held, mainName];
}
