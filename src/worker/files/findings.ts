/** Compares a tree with the cache and with its directory. Changes no tree. */

import type { FileVersionId } from "../../base/ids.ts";
import { joinPath, type Path } from "../../base/path.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Named } from "../cache/holds.ts";
import type { Tree } from "./core/state.ts";
import type { Findings } from "./core/step.ts";
import type { Files, ModelTrees, TreeRecord } from "./model-tree.ts";
import type { ExportGuard } from "./verification-passes.ts";

type Parts = {
  readonly cache: BlockCache;
  readonly guard: ExportGuard;
  readonly trees: ModelTrees;
  readonly homeOf: () => string | undefined;
};

/** Throws disk errors. */
export async function inspect(
  tree: Tree,
  isLeased: boolean,
  { cache, guard, trees, homeOf }: Parts,
): Promise<Findings> {
  const { record, held } = tree;
  const linked = [...held.values()].filter(({ directory, hasDataFile }) => hasDataFile && directory.isUsable);
  await Promise.all(linked.map((file) => file.directory.whileUsable(file.inspect().catch(() => {}))));
  const { clusterId, isChangingCluster } = cache;
  // After a restore of the masters, an id may name other content.
  if (tree.clusterId !== clusterId && !isIntact(cache, tree))
    return { kind: isChangingCluster ? "missing" : "foreign" };
  const files = cachedFiles(cache, record);
  if (files === undefined) return { kind: "missing" };
  const all = [...files.values()];
  // A request to another drive that hangs would block the queue of this one, so the last comparison stands.
  const hangs = ({ directory, hasDataFile }: CachedFile): boolean =>
    hasDataFile && directory.path !== tree.drive && !directory.isUsable && directory.state !== "failed";
  const hasHungPart = [...held.values()].some(hangs);
  const wasLinked = tree.stage === "unsynced" || tree.stage === "durable";
  const isLinked = isIntact(cache, tree) && (hasHungPart ? wasLinked : await trees.isIntact(record, held));
  if (!isLinked && all.some(hangs)) return { kind: "missing" };
  // A container that has mounted the directory cannot follow a symbolic link to another drive.
  const isElsewhere = !isIntact(cache, tree) && (homeOf() !== tree.drive || hasDisplacedFiles(cache, tree));
  const isMoved = isElsewhere && (!isLeased || hasHungPart || (await trees.isWhole(record, files)));
  if (all.some((file) => !file.isComplete || cache.get(file.id) !== file)) return { kind: "incomplete" };
  const isVerified = all.every((file) => guard.mayExpose(file));
  const kind = isMoved ? "moved" : !isVerified ? "unverified" : isLinked ? "linked" : "unlinked";
  return { kind, files, clusterId, isSynced: !all.some((file) => file.hasUnsyncedBlocks) };
}

/** Whether the cache has the very files that the tree links to. */
export function isIntact(cache: BlockCache, { record, held }: Tree): boolean {
  return held.size > 0 && record.files.every(([, id]) => held.has(id) && cache.get(id) === held.get(id));
}

/** Whether it links to files that may return to the cache when their drive answers (cache/hung-drives.ts). */
export function hasDisplacedFiles(cache: BlockCache, { held }: Tree): boolean {
  return cache.hungDrives.displaced.some((file) => file.hasDataFile && held.get(file.id) === file);
}

/** Undefined unless the cache has all of them. */
export function cachedFiles(cache: BlockCache, { files }: TreeRecord): Files | undefined {
  const found = new Map<FileVersionId, CachedFile>();
  for (const [, id] of files) {
    const file = cache.get(id);
    if (file === undefined) return undefined;
    found.set(id, file);
  }
  return found;
}

/** Those that the cache has, each with its path below `root`. */
export function namedFiles(cache: BlockCache, root: Path, { files }: TreeRecord): Named<CachedFile>[] {
  return files.flatMap(([name, id]) => {
    const file = cache.get(id);
    return file === undefined ? [] : [[file, joinPath(root, name)] as const];
  });
}

/** Whether linking these files would give the tree a symbolic link that a container with its directory cannot follow. */
export function needsOtherDrive({ drive, held }: Tree, files: Files): boolean {
  return [...files.values()].some(
    ({ id, directory, hasDataFile }) =>
      hasDataFile && directory.path !== drive && directory !== held.get(id)?.directory,
  );
}

/**
 * Whether the tree may link to a copy of a file on a drive other than its own. A recovered tree does not hold its outdated
 * copies, so they may be on any drive.
 */
export function mayHavePart({ stage, drive, held }: Tree, id: FileVersionId, onDrive: string): boolean {
  return stage !== "planned" && onDrive !== drive && (held.get(id)?.directory.path ?? onDrive) === onDrive;
}

export function driveOfLargest(files: Files): string | undefined {
  return [...files.values()].sort((a, b) => b.descriptor.sizeBytes - a.descriptor.sizeBytes)[0]?.directory.path;
}
