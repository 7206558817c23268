/** Describes a cluster's feature level for `status`, `doctor` and the status page. */

import type { ClusterStatus } from "./cluster.ts";

export function describeFeatureLevel(status: ClusterStatus): string {
  const { featureLevel, featureLevelAvailable, featureLevelBlockers: blockers = [] } = status;
  if (featureLevelAvailable === undefined) return `${featureLevel} (the newest)`;
  return blockers.length === 0
    ? `${featureLevel}; ${featureLevelAvailable} is available: run \`headpond cluster confirm-upgrade\``
    : `${featureLevel}; ${featureLevelAvailable} is not available yet: ${blockers.join("; ")}`;
}
