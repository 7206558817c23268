/**
 * Compares a whole tree with one recursive listing of its store, and records the directories that have not changed as just
 * listed. It changes no name: a directory that differs stays as old as it was, for directory-sync.ts.
 */

import { HeadpondError, ignoring } from "../../base/errors.ts";
import { type Path, parsePath } from "../../base/path.ts";
import { keyOf } from "../../namespace/registry.ts";
import { isValidName, type ListedDirectory } from "../../under-store/under-store.ts";
import { restAfter } from "../state/loop.ts";
import type { DirectorySyncDependencies } from "./directory-sync.ts";
import { ListingMerge } from "./listing-merge.ts";
import type { SyncedMount } from "./view.ts";

/** Limits the time between a listing and its record, and the memory for a directory's entries. */
const pagesMax = 500;
const directoriesAtOnce = 50;

export type BulkOptions = {
  readonly pagesMax: number;
  /** Gets each directory that differs from its last listing. */
  readonly onChanged: (directory: Path) => void;
  readonly signal: AbortSignal;
};

type Dependencies = Pick<DirectorySyncDependencies, "view" | "proposer" | "storeOf" | "clock" | "ask">;

export class BulkListing {
  readonly #deps: Dependencies;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** Returns false if the store has no recursive listing, or the tree has too many pages. */
  async confirm(path: Path, mount: SyncedMount, options: BulkOptions): Promise<boolean> {
    const { onChanged, signal } = options;
    const { view, storeOf, ask, proposer, clock } = this.#deps;
    const done = new AbortController();
    using _ = { [Symbol.dispose]: () => done.abort(new HeadpondError("cancelled", "the listing was closed")) };
    const nextPage = (await storeOf(mount)).listTree?.(keyOf(mount, path), done.signal);
    const listingBeganVersion = view.version;
    for (let left = Math.min(options.pagesMax, pagesMax); nextPage !== undefined && left > 0; left--) {
      const page = await ask(mount, nextPage, signal);
      if (page === undefined) return false;
      for (let at = 0; at < page.directories.length; at += directoriesAtOnce) {
        const beganMs = clock.monotonicMs();
        const ids = page.directories
          .slice(at, at + directoriesAtOnce)
          .flatMap((each) => this.#ifSame(mount, each, onChanged));
        const end = { kind: "sync-end", listingBeganVersion, goneNames: [], finished: true } as const;
        const recording = ids.map((directoryInodeId) =>
          proposer
            .propose({ ...end, directoryInodeId, timeMs: proposer.nowMs() })
            .catch(ignoring("not-found", "no-mount")),
        );
        await Promise.all([...recording, clock.sleep(restAfter(clock.monotonicMs() - beganMs, "mostly-io"), signal)]);
      }
      if (page.isLast) return true;
    }
    return false;
  }

  /** The directory's inode, if it was listed before and has exactly these entries. */
  #ifSame(mount: SyncedMount, { key, entries }: ListedDirectory, onChanged: BulkOptions["onChanged"]) {
    const { view } = this.#deps;
    if (key !== "" && !key.split("/").every(isValidName)) return [];
    const directory = parsePath(`${mount.path}/${key}`);
    const inode = view.inode(directory);
    if (inode?.kind !== "directory" || inode.syncedMs === 0 || inode.mountPath !== mount.path) return [];
    const merge = new ListingMerge((afterName, limit) => view.children(directory, afterName, limit));
    const { rows, goneNames } = merge.page(entries);
    if (rows.length + goneNames.length + merge.rest(1).length === 0) return [inode.inodeId];
    onChanged(directory);
    return [];
  }
}
