/** Explains who holds the leases on a full worker, for the refusal of a load. */

import { compareText } from "../../base/compare.ts";
import type { LeaseStatus } from "../../base/models/leases.ts";
import { formatBytes } from "../../base/units.ts";

const ownersNamedMax = 3;

export type LeasedModel = Pick<LeaseStatus, "holder" | "directory" | "bytes">;

/**
 * Lists the owners with the most bytes first; undefined without leases. A model counts once for each owner. Any caller
 * that may load can read the result, so it names Kubernetes namespaces, but no pods, models or tokens.
 */
export function describeLeasedSpace(leases: readonly LeasedModel[]): string | undefined {
  if (leases.length === 0) return undefined;
  const owners = Array.from(Map.groupBy(leases, ownerOf), ([owner, own]) => {
    const models = new Map(own.map(({ directory, bytes }) => [directory, bytes]));
    return { owner, bytes: [...models.values()].reduce((sum, bytes) => sum + bytes, 0) };
  }).sort((a, b) => b.bytes - a.bytes || compareText(a.owner, b.owner));
  const named = owners.slice(0, ownersNamedMax).map(({ owner, bytes }) => `${formatBytes(bytes)} for ${owner}`);
  const rest = owners.length > ownersNamedMax ? [`more for ${owners.length - ownersNamedMax} more`] : [];
  return `leases protect ${[...named, ...rest].join(", ")}: see \`headpond leases ls\``;
}

/** The CSI driver names a holder `pod NAMESPACE/NAME`. */
function ownerOf({ holder }: LeasedModel): string {
  const [, namespace] = /^pod ([a-z0-9-]{1,63})\//.exec(holder) ?? [];
  return namespace === undefined ? "other programs" : `pods in namespace ${namespace}`;
}
