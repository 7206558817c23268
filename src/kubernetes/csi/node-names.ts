/** Resolves a volume's name while no master leads, from what this node's worker last wrote to its cache directories. */

import { rejectedListName, versionOfPath, versionPath } from "../../base/models/hub-layout.ts";
import { followNodeName, type NodeNames } from "../../base/models/node-names.ts";
import type { Path } from "../../base/path.ts";
import { type Disk, readTextFile } from "../../io/disk/disk.ts";
import type { Links } from "../../io/disk/links.ts";
import type { KnownModel } from "./volume.ts";

type Parts = {
  readonly disk: Disk;
  readonly links: Pick<Links, "target">;
  readonly cacheDirectories: readonly string[];
  readonly hubRoot: Path;
};

export function namesOnDisk({ disk, links, cacheDirectories, hubRoot }: Parts): NodeNames {
  const target = async (link: string): Promise<string | undefined> => {
    for (const cache of cacheDirectories) {
      const tree = versionOfPath((await links.target(`${cache}/files/${link}`)) ?? "");
      if (tree !== undefined) return `${cache}/files/${versionPath(tree)}`;
    }
    return undefined;
  };
  const listIn = (cache: string) => readTextFile(disk, `${cache}/${rejectedListName}`).catch(() => "");
  return { hubRoot, target, rejected: async () => (await Promise.all(cacheDirectories.map(listIn))).join("\n") };
}

/** The model of an earlier volume at the version that its name means now. Undefined: the pod must wait. */
export async function followVolumeName(
  { model, exported }: KnownModel,
  node: NodeNames,
): Promise<KnownModel | undefined> {
  const found = await followNodeName(model, exported, node);
  if (found === undefined || found === exported) return found && { model, exported };
  const hubUri = model.hubUri && `hf://${model.name}@${versionOfPath(found.directory)?.commit}`;
  return {
    model: { ...model, ...(model.path === exported.path && { path: found.path }), ...(hubUri && { hubUri }) },
    exported: { ...exported, ...found },
  };
}
