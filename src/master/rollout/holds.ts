/**
 * A manual switch holds an alias: policies move it only to versions newer than `heldAt`. The hold outlasts those moves,
 * so that losing a later version does not bring back one that an operator has rolled back. Pure.
 */

import { type AliasSwitch, type ModelVersion } from "../../base/models/aliases.ts";
import { isSameOrChanged } from "../../base/models/version-identity.ts";
import { isOrderedName, versionOrder } from "../../base/models/version-names.ts";
import { baseName, type Path } from "../../base/path.ts";

export function isManual({ by }: AliasSwitch): boolean {
  return !by.startsWith("policy ");
}

/** Whether both are version directories, and the first is certainly the newer one. */
export function isNewer(a: ModelVersion, b: ModelVersion, series: Path): boolean {
  const [first = "", second = ""] = [a, b].map(({ path }) => (path === series ? "" : baseName(path)));
  return isOrderedName(first) && isOrderedName(second) && (versionOrder(first, second) ?? 0) > 0;
}

/** The operator's choice, if it takes precedence over the policy's newest version. */
export function heldTarget(
  { heldAt, history }: { readonly heldAt?: ModelVersion | undefined; readonly history: readonly AliasSwitch[] },
  newest: ModelVersion,
  series: Path,
  exists: (version: ModelVersion) => boolean,
): ModelVersion | undefined {
  if (heldAt === undefined) return undefined;
  const chosen = history.findLast((step) => isManual(step) || !isNewer(step.to, heldAt, series))?.to;
  if (chosen === undefined || isSameOrChanged(heldAt, newest, series)) return chosen;
  if (!isNewer(heldAt, newest, series)) return undefined;
  // An older version may replace a deleted choice, because no rollback has rejected it.
  return exists(chosen) || isNewer(newest, chosen, series) ? chosen : undefined;
}
