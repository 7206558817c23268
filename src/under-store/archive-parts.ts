/** Selects the entries of an archive that decide what some of its directories contain. */

import type { ArchiveEntry, IndexOrder } from "../base/blobs.ts";

/** In an image's layer, these names delete a sibling, or all siblings, of the layers below. */
export const whiteoutPrefix = ".wh.";
export const opaqueWhiteout = ".wh..wh..opq";

export function isOrdered(path: string, { directory = "", linked = [] }: IndexOrder): boolean {
  return concerns(path, directory) || linked.some((each) => concerns(path, each));
}

export function orderedEntries(entries: readonly ArchiveEntry[], order: IndexOrder): ArchiveEntry[] {
  return entries.filter(({ path }) => isOrdered(path, order));
}

/** Whether the entry is in the directory, or replaces or deletes it or one of its parents. */
function concerns(path: string, directory: string): boolean {
  const parent = path.slice(0, path.lastIndexOf("/") + 1);
  const name = path.slice(parent.length);
  const affected =
    name === opaqueWhiteout
      ? parent
      : `${parent}${name.startsWith(whiteoutPrefix) ? name.slice(whiteoutPrefix.length) : name}/`;
  return directory === "" || path.startsWith(`${directory}/`) || `${directory}/`.startsWith(affected);
}
