/**
 * The feature level that a leader needs before it serves. A new cluster starts at the newest. One that an old release
 * or its backup has left below `oldestFeatureLevel` is raised to that, so no code outside the namespace knows a lower
 * one. Any further step needs a request (services/upgrade.ts), because it closes the way back to the previous release.
 */

import { newestFeatureLevel, oldestFeatureLevel, tooOldError } from "../../base/releases.ts";
import type { Journal } from "../../journal/journal.ts";
import type { SetFeatureLevel, SetSetting } from "../../namespace/command.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import { changeTimesStart } from "./change-times.ts";

/** The commands to propose, in order. `nowMs` is cluster time. */
export function initialLevelCommands(
  namespace: Pick<Namespace, "version" | "featureLevel" | "mounts">,
  { nowMs, wallMs }: { readonly nowMs: number; readonly wallMs: number },
): (SetFeatureLevel | SetSetting)[] {
  if (namespace.version === 0) return [{ kind: "set-feature-level", level: newestFeatureLevel, timeMs: nowMs }];
  if (namespace.featureLevel >= oldestFeatureLevel) return [];
  // The time 0 leaves cluster time alone, so nothing expires because of the outage.
  const raise = { kind: "set-feature-level", level: oldestFeatureLevel, timeMs: 0 } as const;
  const start = changeTimesStart(namespace, wallMs);
  return start === undefined ? [raise] : [{ ...start, timeMs: 0 }, raise];
}

/**
 * Names a running master that the raise would stop. Until that is upgraded or stopped, this one neither serves nor keeps
 * the leadership, so the cluster goes on with its old release.
 */
export function olderMasterProblem(
  namespace: Pick<Namespace, "featureLevel">,
  journal: Pick<Journal<unknown>, "cluster">,
): string | undefined {
  if (namespace.featureLevel >= oldestFeatureLevel) return undefined;
  const older = journal.cluster
    ?.members()
    .find(({ reachable, featureLevel = oldestFeatureLevel }) => reachable && featureLevel < oldestFeatureLevel);
  return older && tooOldError(`master ${older.id}`).message;
}
