/**
 * Tells whether a cached file version can still be read. Dead are replaced contents that no retained revision names, and
 * removed files, unless another file shares the bytes. Contents that are still being written are newer than the namespace,
 * and stay until their writers abandon them.
 */

import type { Namespace } from "../../namespace/namespace.ts";
import type { MappedVersion } from "../workers/block-map.ts";

export type VersionKey = Pick<MappedVersion, "id" | "inodeId" | "contentVersion">;

export function lifeOf(version: VersionKey, namespace: Namespace): "uncommitted" | "readable" | "dead" {
  const { id, inodeId, contentVersion } = version;
  if (inodeId >= namespace.nextInodeId || namespace.mayComplete(inodeId, contentVersion)) return "uncommitted";
  const status = namespace.get(inodeId);
  if (status?.contentVersion === contentVersion && status.cachedAs === undefined) return "readable";
  return namespace.isUsed(id) ? "readable" : "dead";
}
