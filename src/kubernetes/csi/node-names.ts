/** Resolves a volume's name while no master leads, from what this node's worker last wrote to its cache directories. */

import {
  isOnRejectedList,
  linkOfRef,
  rejectedListName,
  snapshotOf,
  snapshotPath,
  versionOfPath,
  versionPath,
} from "../../base/models/hub-layout.ts";
import { isWithin, type Path, parsePath } from "../../base/path.ts";
import { type Disk, readTextFile } from "../../io/disk/disk.ts";
import type { Links } from "../../io/disk/links.ts";
import type { KnownModel } from "./volume.ts";
import type { ExportedModel } from "./volume-store.ts";

export type NodeNamesParts = {
  readonly disk: Disk;
  readonly links: Pick<Links, "target">;
  readonly cacheDirectories: readonly string[];
  readonly hubRoot: Path;
};

/** An earlier volume lends its permission, but the node's link says what the name means. Undefined: the pod must wait. */
export async function followNodeName(earlier: KnownModel, parts: NodeNamesParts): Promise<KnownModel | undefined> {
  const { name, revision = "main" } = earlier.model;
  const before = versionOfPath(earlier.exported.directory);
  const isFixed = before?.commit === revision || before?.name === `${name}/${revision}`;
  if (before === undefined || isFixed) return earlier;
  const found = (await linked(earlier, parts)) ?? earlier;
  const snapshot = snapshotOf(earlier.exported.path);
  // The earlier permission says nothing about another model.
  if (
    found !== earlier &&
    !isWithin(found.exported.path, parsePath(snapshot?.repository ?? `${parts.hubRoot}/${name}`))
  )
    return undefined;
  return (await isRejectedOnNode(found.exported, parts)) ? undefined : found;
}

export async function isRejectedOnNode({ path, directory }: ExportedModel, parts: NodeNamesParts): Promise<boolean> {
  for (const cache of parts.cacheDirectories) {
    const list = await readTextFile(parts.disk, `${cache}/${rejectedListName}`).catch(() => "");
    if (isOnRejectedList(list, path, versionOfPath(directory)?.commit)) return true;
  }
  return false;
}

/** Undefined if the node has no link of that name, or it leads to the earlier version. */
async function linked(
  { model, exported }: KnownModel,
  { links, cacheDirectories, hubRoot }: NodeNamesParts,
): Promise<KnownModel | undefined> {
  const before = versionOfPath(exported.directory);
  for (const cache of cacheDirectories) {
    const target = await links.target(`${cache}/files/${linkOfRef(model.name, model.revision ?? "main")}`);
    const tree = versionOfPath(target ?? "");
    if (tree === undefined) continue;
    if (tree.name === before?.name && tree.commit === before.commit) return undefined;
    const repository = tree.name === before?.name ? snapshotOf(exported.path)?.repository : undefined;
    const path = parsePath(
      repository === undefined ? `${hubRoot}/${tree.name}` : snapshotPath(repository, tree.commit),
    );
    // The same selection of files has the same subset in each version.
    const directory = `${cache}/files/${versionPath({ ...before, name: tree.name, commit: tree.commit })}`;
    const hubUri = model.hubUri && `hf://${model.name}@${tree.commit}`;
    return {
      model: { ...model, ...(model.path === exported.path && { path }), ...(hubUri && { hubUri }) },
      exported: { ...exported, path, directory },
    };
  }
  return undefined;
}
