/** Finds out whether programs have the files of an exported tree open, or have linked them elsewhere. */

import type { Links } from "../../io/disk/links.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { State, Tree } from "./core/state.ts";
import { keyOf } from "./model-tree.ts";

export async function findUse(state: State, links: Links, tree: Tree): Promise<Tree["use"]> {
  for (const [name, id] of tree.record.files) {
    const file = tree.held.get(id);
    if (file?.hasDataFile !== true) continue;
    // The link outlives a data file that has vanished.
    const use = file.isGone
      ? await useAt(links, `${tree.directory}/${name}`)
      : await file.directory.whileUsable(file.background.paused(() => useOf(state, links, file, tree)));
    if (use !== undefined) return use;
  }
  return undefined;
}

export async function isLinkedElsewhere(state: State, links: Links, file: CachedFile): Promise<boolean> {
  const { id, dataPath, directory } = file;
  if (!file.hasDataFile || !directory.isUsable) return false;
  const found = directory.watchdog.watch("other", () => links.lstat(dataPath)).catch(() => undefined);
  const names = (await directory.whileUsable(found))?.names ?? 1;
  const ours = treesLinking(state, file).flatMap(({ record }) => record.files.filter((each) => each[1] === id));
  return names > 1 + ours.length;
}

/** The trees that have this very copy of a version. */
export function treesLinking(state: State, file: CachedFile): Tree[] {
  return [...(state.byFile.get(file.id) ?? [])].filter(({ held }) => held.get(file.id) === file);
}

/** Whether another directory of the tree's version uses the same link on a third drive. */
export function sharesPart(state: State, tree: Tree, file: CachedFile): boolean {
  const users = treesLinking(state, file).filter(({ drive }) => drive !== file.directory.path);
  return users.includes(tree) && users.some((other) => other !== tree && keyOf(other.record) === keyOf(tree.record));
}

async function useOf(state: State, links: Links, file: CachedFile, tree: Tree): Promise<Tree["use"]> {
  if (await isLinkedElsewhere(state, links, file)) return "linked";
  if (file.isOpen) return "open";
  await file.closeHandles().catch(() => {});
  // A verification pass has it open, which hides other programs but must not prevent its eviction.
  const isHidden = (): boolean => file.hasOpenHandles && !tree.isListed;
  if (!isHidden()) {
    const found = await file.directory.watchdog.watch("other", () => useAt(links, file.dataPath));
    // The pass runs beside this check, and may have opened the file meanwhile.
    if (found === undefined || !isHidden()) return found;
  }
  return tree.use === "open" ? tree.use : undefined;
}

async function useAt(links: Links, path: string): Promise<Tree["use"]> {
  return (await links.isOpen(path).catch(() => undefined)) === true ? "open" : undefined;
}
