/** Charges the replicas of `workers://` files to the teams that may write them, because a file does not name its writer. */

import { teamOfGrantee } from "../../base/auth/quotas.ts";
import { ignoring } from "../../base/errors.ts";
import { isWithin } from "../../base/path.ts";
import { isWorkerStorage } from "../../base/worker-storage.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { TreeFiles } from "../models/tree-files.ts";
import type { Claim } from "../state/team-space.ts";
import type { BlockMap } from "../workers/block-map.ts";

export type TeamStorageDependencies = {
  readonly leadership: Pick<Leadership, "namespace" | "mounts">;
  readonly files: Pick<TreeFiles, "known" | "isInWorkerStorage">;
  readonly blockMap: Pick<BlockMap, "isPinned">;
};

/** Only of the teams that `isLimited` selects, since it lists their files. */
export async function storageClaims(
  { leadership, files, blockMap }: TeamStorageDependencies,
  isLimited: (team: string) => boolean,
): Promise<Claim[]> {
  const { isOn, grants } = leadership.namespace.policy;
  const claims: Claim[] = [];
  for (const mount of isOn ? leadership.mounts().filter(isWorkerStorage) : []) {
    for (const grant of grants) {
      const team = grant.right === "write" || grant.right === "admin" ? teamOfGrantee(grant.to, grants) : undefined;
      const path = isWithin(grant.path, mount.path) ? grant.path : mount.path;
      if (team === undefined || !isLimited(team) || !isWithin(path, grant.path)) continue;
      const known = await files.known(path, Number.POSITIVE_INFINITY, undefined).catch(ignoring("not-found"));
      const stored = (known ?? []).filter((file) => files.isInWorkerStorage(file));
      const filesOn: Claim["filesOn"] = (worker) =>
        stored.filter(({ inodeId, contentVersion }) => blockMap.isPinned(worker, inodeId, contentVersion));
      claims.push({ team, kind: "replica", path, filesOn });
    }
  }
  return claims;
}
