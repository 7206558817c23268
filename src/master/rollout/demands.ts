/** The copies that a model's policies and names require. The replication manager loads them. */

import { teamOfPolicy } from "../../base/models/policies.ts";
import { isRejectedIn } from "../../base/models/version-identity.ts";
import { priorityDefault } from "../jobs/job-work.ts";
import { type PolicyDemand, rollbackPriority } from "../replication/demand.ts";
import { baseOf, type Decision } from "./decisions.ts";
import { nameOf } from "./demand-names.ts";
import type { NameLoads } from "./name-loads.ts";
import type { NameState } from "./state.ts";
import { isInStore, type Version, wantedFiles } from "./versions.ts";

export function demandsOfPolicy(decision: Decision, loads: NameLoads): PolicyDemand[] {
  const { governing, wanted, newest, awaited = [], served = [] } = decision;
  if (governing?.rule.spread === undefined || wanted.length === 0) return [];
  const { spread, policy } = governing.rule;
  const areas = loads.areasOf(decision) ?? [];
  return wanted.flatMap((version) => {
    const shared = {
      name: nameOf(version),
      path: version.path,
      version: commitToLoad(version),
      files: wantedFiles(version),
      selection: policy.selection ?? version.selection,
      priority: policy.priority ?? priorityDefault,
      team: teamOfPolicy(policy),
      base: baseOf(decision, version),
      isNew: awaited.includes(version) || (version === newest && version.readyMs === undefined),
      isServed: served.includes(version),
      isEverywhere: spread.count === undefined,
    };
    return areas.map(({ workers: within, copies }) => ({ ...shared, within, copies }));
  });
}

/** The loads of a rollout that no policy's decision covers. */
export function demandsOfName(state: NameState, loads: NameLoads): PolicyDemand[] {
  if (state.next === undefined || state.next.kind === "policy") return [];
  const isRollback = isRejectedIn(state.rejected, state.serving, state.series);
  return loads.of(state, state.next).flatMap(({ decision, version, files, selection, areas }) => {
    if (!isInStore(version) || decision.overQuota?.has(version) === true) return [];
    const shared = {
      name: nameOf(version),
      path: version.path,
      version: commitToLoad(version),
      files,
      selection,
      priority: isRollback ? rollbackPriority : priorityDefault,
      isNew: true,
      isRollback,
    };
    return areas.map(({ workers: within, copies }) => ({ ...shared, within, copies }));
  });
}

function commitToLoad({ path, commit, isImmutable }: Version): PolicyDemand["version"] {
  return isImmutable === true ? { path, commit } : undefined;
}

/**
 * The demands of policies, those of rollbacks and new versions first. A version that is only preloaded comes after the
 * served one, and the first version of a model after the next one of another.
 */
export function newFirst(demands: readonly PolicyDemand[]): PolicyDemand[] {
  const rank = ({ isRollback, isServed, isNew, base }: PolicyDemand): number =>
    [isRollback, isServed, isNew && base !== undefined, isNew, true].indexOf(true);
  return demands.toSorted((a, b) => rank(a) - rank(b));
}
