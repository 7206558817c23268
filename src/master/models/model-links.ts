/** Finds the symbolic links of a model whose files are in none of its commits. */

import { belongsToModel } from "../../base/models/model-files.ts";
import { isStrayName, isVersionName } from "../../base/models/version-names.ts";
import { type Path, relativePath } from "../../base/path.ts";
import { keyOf } from "../../namespace/registry.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { UnderStores } from "../state/under-stores.ts";
import type { TreeFiles } from "./tree-files.ts";

export type ModelLinksDependencies = {
  readonly leadership: Pick<Leadership, "namespace" | "mountOf">;
  readonly files: Pick<TreeFiles, "forEach">;
  readonly stores: Pick<UnderStores, "of">;
};

/** Those that were made through Headpond, and those that the store's listings omit. Throws if the store fails. */
export async function lackedLinks(
  model: Path,
  { leadership, files, stores }: ModelLinksDependencies,
  signal: AbortSignal,
): Promise<string[]> {
  const own: string[] = [];
  const folders = new Set([""]);
  const isAside = (folder: string): boolean => isStrayName(folder) || isVersionName(folder);
  await files.forEach(
    model,
    ({ path, kind, linkTarget }) => {
      const name = relativePath(path, model);
      if (linkTarget !== undefined) own.push(name);
      else if (kind === "directory" && name !== "" && belongsToModel(`${name}/`) && !name.split("/").some(isAside))
        folders.add(`${name}/`);
    },
    signal,
  );
  const mount = leadership.mountOf(model);
  const stored =
    mount && (await (await stores.of(mount)).linksOfModel?.(keyOf(mount, model), [...folders], { signal }));
  const omitted = stored?.filter((name) => leadership.namespace.find(`${model}/${name}` as Path) === undefined) ?? [];
  return [...own, ...omitted].filter(belongsToModel);
}
