/**
 * Binds the cache to a cluster, and reconciles it after the cluster was restored from a backup or a surviving master.
 * Restored masters continue from the version ids that they remember, so a newer id may be reused for other content.
 * Each cached file is checked against the masters. Unknown files are dropped, except that possible last copies are set
 * aside for an operator.
 */

import { shareLineage } from "../../base/cluster-lineage.ts";
import { errnoOf } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, FileVersionId } from "../../base/ids.ts";
import { formatBytes } from "../../base/units.ts";
import { replaceFile, unlinkIfThere } from "../../io/disk/disk.ts";
import type { Logger } from "../../io/logger.ts";
import type { CacheDirectory } from "./cache-directory.ts";
import type { CachedFile } from "./cached-file.ts";
import type { RecoveredFile } from "./recovery.ts";

/** Whether the restored masters map the id to this content. Throws if they are unreachable. */
export type KnowsContent = (held: FileDescriptor) => Promise<boolean>;

const requestsAtOnce = 32;
/** The name is taken or too long, a component is not a directory, or the file system has no hard links. */
const cannotBeNamed = new Set(["EEXIST", "ENOTDIR", "EISDIR", "ENAMETOOLONG", "EPERM", "ENOTSUP", "EOPNOTSUPP"]);

type Binding = {
  readonly clusterId: string;
  /** The cache belonged to this cluster before a restore. */
  readonly hasLeft: boolean;
  /** Directories with recovered files that no master has confirmed yet. */
  readonly unclaimed: readonly CacheDirectory[];
  readonly files: ReadonlyMap<FileVersionId, CachedFile>;
};

/** The reason why the cache must not serve the cluster, if there is one. */
export function refusalOf({ clusterId, hasLeft, unclaimed, files: cached }: Binding): string | undefined {
  const foreign = unclaimed.flatMap((directory) => {
    const { clusterId: former } = directory.identity;
    const mayFollow = former !== undefined && shareLineage(former, clusterId) && !hasLeft;
    if (directory.state === "failed" || mayFollow) return [];
    const files = [...cached.values()].filter((file) => file.directory === directory);
    if (files.length === 0) return [];
    const bytes = formatBytes(files.reduce((sum, file) => sum + file.heldBytes, 0));
    const owner = former ?? "that its headpond-cache.json does not name";
    return [`${directory.path} holds ${files.length} files (${bytes}) of cluster ${owner}`];
  });
  if (foreign.length === 0) return undefined;
  return (
    `${foreign.join(", ")}, and the master belongs to ${clusterId}. Nothing was erased. If the address is wrong, correct worker.masters; ` +
    "to discard the files, stop the worker and empty the directory"
  );
}

/** Durably records the cluster in each directory's identity. */
export async function bindDirectories(directories: readonly CacheDirectory[], clusterId: string): Promise<void> {
  for (const directory of directories) {
    const { identity, state } = directory;
    if (state === "failed" || identity.clusterId === clusterId) continue;
    const { clusterId: former, formerClusterIds = [] } = identity;
    const formers = former === undefined ? {} : { formerClusterIds: [...new Set([...formerClusterIds, former])] };
    try {
      // Removed files might otherwise reappear after a crash.
      if (former !== undefined) await directory.syncNames();
      await directory.setIdentity({ ...identity, clusterId, ...formers });
    } catch (error) {
      // The next attempt continues without a disk that has failed.
      throw directory.writeFailed(error);
    }
  }
}

type Dependencies = {
  readonly logger: Logger;
  /** Removes the links that other programs could open. */
  readonly withdraw: (files: readonly CachedFile[]) => Promise<void>;
  /** Removes the file from the cache and from disk. */
  readonly drop: (file: CachedFile) => Promise<void>;
};

/** Drops the files that the masters do not know. If `knows` or the disk throws, the remaining files stay cached. */
export async function reconcile(
  files: readonly CachedFile[],
  knows: KnowsContent,
  dependencies: Dependencies,
): Promise<void> {
  const { logger, withdraw, drop } = dependencies;
  const unknown: CachedFile[] = [];
  const left = files.values();
  const ask = async (): Promise<void> => {
    for (const file of left) if (!(await knows(file.descriptor))) unknown.push(file);
  };
  await Promise.all(Array.from({ length: requestsAtOnce }, ask));
  const counts = { kept: files.length - unknown.length, dropped: unknown.length };
  logger.info("the cluster was restored: keeping the cached files that its masters know", counts);
  await withdraw(unknown);
  for (const file of unknown) {
    const { directory, descriptor, isPinned, isComplete, hasDataFile } = file;
    if (mayBeLastCopy(isPinned, isComplete, descriptor)) {
      const aside = { directory, descriptor, ...(hasDataFile ? {} : { bytes: () => bytesOf(file) }) };
      await setAside(aside, logger).catch((error: unknown) => {
        throw errnoOf(error) === undefined ? error : directory.writeFailed(error);
      });
    }
    await drop(file);
  }
}

/** True only if the descriptors prove that the bytes are identical. */
export function hasSameContent(held: FileDescriptor, reported: FileDescriptor): boolean {
  if (held.sizeBytes !== reported.sizeBytes || held.blockSizeBytes !== reported.blockSizeBytes) return false;
  const [one, other] = [held.digest, reported.digest];
  if (one !== undefined && one.algorithm === other?.algorithm) return one.value === other.value;
  // An etag is only meaningful for one object.
  return held.mountId === reported.mountId && held.key === reported.key && held.etag === reported.etag;
}

/** A `workers://` file has its digest as etag and is pinned until a master releases it. This may be its last copy. */
function mayBeLastCopy(isPinned: boolean, isWhole: boolean, { etag, digest }: FileDescriptor): boolean {
  return isPinned && isWhole && etag === digest?.value;
}

/** Reads a file that has no data file. */
async function bytesOf(file: CachedFile): Promise<Uint8Array> {
  const buffer = new Uint8Array(file.descriptor.sizeBytes);
  return buffer.length === 0 ? buffer : file.readBlock(0 as BlockIndex, buffer);
}

/** Drops a former cluster's file whose id the current cluster has reused; a possible last copy is set aside. */
export async function dropSuperseded(
  directory: CacheDirectory,
  { state, place }: Pick<RecoveredFile, "state" | "place">,
  logger: Logger,
): Promise<void> {
  const { descriptor, pinned, durable } = state;
  const bytes = async (): Promise<Uint8Array> => {
    const buffer = new Uint8Array(descriptor.sizeBytes);
    return buffer.subarray(0, (await place?.read(buffer, 0)) ?? 0);
  };
  if (mayBeLastCopy(pinned, durable.isFull, descriptor)) {
    await setAside({ directory, descriptor, ...(place === undefined ? {} : { bytes }) }, logger);
  }
  if (place !== undefined) return place.free();
  await unlinkIfThere(directory.disk, directory.indexPath(descriptor.id));
  await unlinkIfThere(directory.disk, directory.dataPath(descriptor.id));
}

type Aside = {
  readonly directory: CacheDirectory;
  readonly descriptor: FileDescriptor;
  /** Absent if the file has its own data file, which is moved. */
  readonly bytes?: () => Promise<Uint8Array>;
};

/**
 * Saves the file in the same cache directory, under its path or, if that is not possible, under its id. A crash may
 * leave two links to it, which take no extra space.
 */
async function setAside(file: Aside, logger: Logger): Promise<void> {
  const { directory, descriptor, bytes } = file;
  const { disk, setAsidePath, path } = directory;
  let source = directory.dataPath(descriptor.id);
  await disk.makeDirectory(setAsidePath);
  if (bytes !== undefined) {
    source = `${setAsidePath}/.${descriptor.id}`;
    await replaceFile(disk, source, await bytes());
  }
  let place = `${setAsidePath}${descriptor.path}`;
  try {
    await disk.makeDirectory(place.slice(0, place.lastIndexOf("/")));
    await disk.link(source, place);
  } catch (error) {
    if (!cannotBeNamed.has(errnoOf(error) ?? "")) throw error;
    place = `${setAsidePath}/${descriptor.id}`;
    // An existing file of that name is this same file, from before a crash.
    await disk.rename(source, place);
  }
  if (bytes !== undefined) await unlinkIfThere(disk, source);
  // Sync the parent directories too.
  for (let folder = place; folder.length > path.length; ) {
    folder = folder.slice(0, folder.lastIndexOf("/"));
    await disk.syncDirectory(folder);
  }
  await directory.checkSetAside();
  const about = { path: descriptor.path, file: place };
  logger.warn("set aside a file that the restored masters do not know: it may be the last copy", about);
}
