/**
 * Finds out whether programs have the files of an exported tree open, or have linked them elsewhere.
 *
 * The kernel does not say through which tree a shared file was opened. Such files do not count for a tree with unused
 * weights, if another tree has all of them and explains them better: it is leased, or a further file of it is in use.
 */

import { isModelWeights } from "../../base/models/model-files.ts";
import type { Links } from "../../io/disk/links.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { State, Tree } from "./core/state.ts";

/** Other trees that are examined for one tree. If none of them explains its use, it stays. */
const rivalsMax = 8;

export async function findUse(
  state: State,
  links: Links,
  tree: Tree,
  isLeased: (tree: Tree) => boolean,
): Promise<Tree["use"]> {
  const used: CachedFile[] = [];
  let found: Tree["use"];
  let hasUnusedWeights = false;
  for await (const { name, file, use } of usesOf(state, links, tree)) {
    hasUnusedWeights ||= use === undefined && isWeights(name);
    if (use === undefined) continue;
    if (treesLinking(state, file).every((other) => other === tree)) return use;
    found ??= use;
    used.push(file);
  }
  if (used[0] === undefined || !hasUnusedWeights || isLeased(tree)) return found;
  const rivals = treesLinking(state, used[0]).filter(
    (other) => other !== tree && other.stage !== "removing" && used.every((file) => other.held.get(file.id) === file),
  );
  // A leased tree that has the unused weights too explains nothing better.
  if (rivals.some((other) => isLeased(other) && lacksWeightsOf(tree, other))) return undefined;
  const likeliest = rivals.reverse().sort((a, b) => Number(b.use !== undefined) - Number(a.use !== undefined));
  for (const other of likeliest.slice(0, rivalsMax)) {
    for await (const { use } of usesOf(state, links, other, tree)) if (use !== undefined) return undefined;
  }
  return found;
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

function lacksWeightsOf({ record }: Tree, other: Tree): boolean {
  return record.files.some(([name, id]) => isWeights(name) && !other.held.has(id));
}

function isWeights(name: string): boolean {
  return isModelWeights(name.slice(name.lastIndexOf("/") + 1));
}

/** Examines the tree's data files, without those that `except` has too. */
async function* usesOf(state: State, links: Links, tree: Tree, except?: Tree) {
  for (const [name, id] of tree.record.files) {
    const file = tree.held.get(id);
    if (file?.hasDataFile !== true || except?.held.get(id) === file) continue;
    // The link outlives a data file that has vanished.
    const use = file.isGone
      ? await useAt(links, `${tree.directory}/${name}`)
      : await file.directory.whileUsable(file.background.paused(() => useOf(state, links, file, tree)));
    yield { name, file, use };
  }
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
