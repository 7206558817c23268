/** Finds the trees that a previous run has left on a drive, or that it had when it failed. */

import type { Links } from "../../io/disk/links.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CacheDirectory } from "../cache/cache-directory.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Event } from "./core/step.ts";
import type { Lease } from "./lease-store.ts";
import type { ModelTrees, TreeRecord } from "./model-tree.ts";

type Parts = {
  readonly cache: BlockCache;
  readonly links: Links;
  readonly trees: ModelTrees;
  readonly limits: { readonly settledFirst: number };
};

/** `leases`: those of the drive. Their directories stay, but without any file that may have holes. Throws disk errors. */
export async function recoverTrees(directory: CacheDirectory, leases: readonly Lease[], parts: Parts) {
  const { cache, links, trees, limits } = parts;
  const filesOf = ({ files }: TreeRecord): CachedFile[] => files.flatMap(([, id]) => cache.get(id) ?? []);
  const leased = new Map(leases.toSorted((a, b) => a.createdMs - b.createdMs).map((each) => [each.directory, each]));
  const { right, outdated, names, repositories } = await trees.recover(cache, [...leased.keys()], limits.settledFirst);
  const found = (record: TreeRecord, files: readonly CachedFile[], lease?: Lease): Event => {
    for (const file of files) file.wasExported = file.hasDataFile;
    // A drive that has failed may have lost the pages of its copies, so they are made again.
    const trusted = files.filter((file) => file.hasDataFile || directory.failureCount === 0);
    const { clusterId } = lease ?? cache;
    const identity = { directory: trees.pathOf(record), drive: directory.path, record, clusterId };
    return { kind: "recovered", identity, held: new Map(trusted.map((file) => [file.id, file])), isRight: !lease };
  };
  const events = right.map((record) => found(record, filesOf(record)));
  for (const record of right) {
    leased.delete(trees.pathOf(record));
    distrust(filesOf(record));
  }
  for (const lease of leased.values()) {
    const held: CachedFile[] = [];
    await trees.removeFiles(lease.tree, async (entry, link) => {
      const file = cache.get(entry[1]);
      if (file !== undefined && (await trees.matches({ ...lease.tree, files: [entry] }, cache))) {
        // The record in a former cluster's lease may lack files.
        if (lease.clusterId === cache.clusterId) held.push(file);
        return false;
      }
      // A link to any other file than the cached one has holes only after a reboot. Otherwise it is the last good copy.
      if (lease.createdMs < (directory.boot?.atMs ?? 0)) return true;
      return file?.isComplete === false && (await trees.isLinkOf(link, file).catch(() => false));
    });
    outdated.push(lease.tree);
    events.push(found(lease.tree, held, lease));
  }
  // The checksums of missing blocks are unknown, so they cannot be repaired while a program reads them.
  for (const file of outdated.flatMap(filesOf).filter(({ hasDataFile }) => hasDataFile)) {
    if (file.isComplete) file.wasExported = true;
    else if (file.isOpen || file.isProtected || file.hasOpenHandles) continue;
    else if ((await links.isOpen(file.dataPath).catch(() => undefined)) !== false)
      file.discard(new Error("it has lost blocks, and a program may have it open"));
  }
  return { events, names, repositories };
}

/**
 * A tree of a previous run is not READY until it is verified, so a load of it verifies it first and shows why it waits.
 * Pinned files stay READY: they may be `workers://` replicas, which the masters would otherwise copy again.
 */
function distrust(files: readonly CachedFile[]): void {
  const unverified = files.filter((file) => !file.isFullyVerified());
  // After a clean stop only packed files are left, whose check takes no time.
  if (unverified.length < files.length && unverified.every((file) => !file.hasDataFile)) return;
  for (const file of unverified) if (!file.isPinned) file.distrust();
}
