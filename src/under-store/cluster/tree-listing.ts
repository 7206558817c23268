/** Converts another cluster's recursive listing into the entries of whole directories. */

import type { FileStatus } from "../../base/file.ts";
import { type Path, parentPath } from "../../base/path.ts";
import { compareEntries, type ListEntry, type ListedDirectory, type NextTreePage } from "../under-store.ts";

const pageRows = 1000;

export type TreeRows = {
  readonly root: Path;
  /** Depth first. `onStale` gets, before their rows, the directories that the cluster would have to list again. */
  readonly list: (onStale: (directories: readonly Path[]) => void) => AsyncIterator<FileStatus>;
  readonly keyOf: (path: Path) => string;
  readonly entryOf: (status: FileStatus, key: string) => ListEntry | undefined;
};

/** Leaves out the stale directories. */
export function treePages({ root, list, keyOf, entryOf }: TreeRows): NextTreePage {
  const stale = new Set<Path>();
  const rows = list((directories) => {
    for (const directory of directories) stale.add(directory);
  });
  const open = [{ path: root, entries: [] as ListEntry[] }];
  return async () => {
    const directories: ListedDirectory[] = [];
    for (let left = pageRows; left > 0 && open.length > 0; left--) {
      const row = (await rows.next()).value as FileStatus | undefined;
      const parent = row && parentPath(row.path);
      for (let last = open.at(-1); last !== undefined && last.path !== parent; last = open.at(-1)) {
        open.pop();
        if (!stale.delete(last.path))
          directories.push({ key: keyOf(last.path), entries: last.entries.sort(compareEntries) });
      }
      if (row === undefined) break;
      // The root is a file, or an alias.
      if (open.length === 0) return undefined;
      const entry = entryOf(row, keyOf(row.path));
      if (entry !== undefined) open.at(-1)?.entries.push(entry);
      if (row.kind === "directory") open.push({ path: row.path, entries: [] });
    }
    return { directories, isLast: open.length === 0 };
  };
}
