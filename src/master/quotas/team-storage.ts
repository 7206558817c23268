/** Charges the replicas of `workers://` files to their writers. A file that names none counts for the teams that may write it. */

import { contains } from "../../base/auth/access.ts";
import { teamOfGrantee } from "../../base/auth/quotas.ts";
import { ignoring } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { appendTo } from "../../base/maps.ts";
import { isWithin, type Path, parentPath } from "../../base/path.ts";
import { isWorkerStorage } from "../../base/worker-storage.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { TreeFiles } from "../models/tree-files.ts";
import type { Claim } from "../state/team-space.ts";
import type { BlockMap } from "../workers/block-map.ts";

export type TeamStorageDependencies = {
  readonly leadership: Pick<Leadership, "namespace" | "mounts">;
  readonly files: Pick<TreeFiles, "known">;
  readonly blockMap: Pick<BlockMap, "isPinned">;
};

type Charge = Pick<Claim, "team" | "path">;

/** Only of the teams that `isLimited` selects. */
export async function storageClaims(
  { leadership, files, blockMap }: TeamStorageDependencies,
  isLimited: (team: string) => boolean,
): Promise<Claim[]> {
  const { namespace } = leadership;
  const { isOn, index } = namespace.policy;
  const claims: Claim[] = [];
  for (const mount of isOn ? leadership.mounts().filter(isWorkerStorage) : []) {
    const chargedIn = new Map<Path, readonly Charge[]>();
    const granted = (at: Path): readonly Charge[] =>
      index.grantsByPath.above(at).flatMap(({ to, right, path }) => {
        const team = contains(right, "write") ? teamOfGrantee(to, index.grantsTo([to, "everyone"])) : undefined;
        return team === undefined ? [] : { team, path: isWithin(path, mount.path) ? path : mount.path };
      });
    const chargesOf = ({ path }: FileDescriptor): readonly Charge[] => {
      const status = namespace.find(path);
      const writer = status && namespace.writerOf(status.inodeId);
      const directory = index.grantsByPath.at(path).length > 0 ? path : (parentPath(path) ?? path);
      const charges = chargedIn.getOrInsertComputed(directory, () => granted(directory));
      if (writer === undefined) return charges;
      return [charges.find(({ team }) => team === writer) ?? { team: writer, path: mount.path }];
    };
    const known = await files.known(mount.path, Number.POSITIVE_INFINITY, undefined).catch(ignoring("not-found"));
    const byTeam = new Map<string, Map<Path, FileDescriptor[]>>();
    for (const file of (known ?? []).filter(({ mountId }) => mountId === mount.id))
      for (const { team, path } of chargesOf(file).filter((charge) => isLimited(charge.team)))
        appendTo(
          byTeam.getOrInsertComputed(team, () => new Map()),
          path,
          file,
        );
    for (const [team, byPath] of byTeam) {
      for (const [path, stored] of byPath) {
        const filesOn: Claim["filesOn"] = (worker) =>
          stored.filter(({ inodeId, contentVersion }) => blockMap.isPinned(worker, inodeId, contentVersion));
        claims.push({ team, kind: "replica", path, filesOn });
      }
    }
  }
  return claims;
}
