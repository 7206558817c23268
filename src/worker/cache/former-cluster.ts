/**
 * Binds the cache to a cluster, and reconciles it when the worker joins another: a restored one, or a new one. A file
 * keeps its id only if restored masters confirm it, because a new cluster gives the same
 * ids to other content. Other complete files become leftovers, and possible last copies are also set aside.
 */

import { shareLineage } from "../../base/cluster-lineage.ts";
import { errnoOf } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { forEachConcurrently } from "../../base/for-each-concurrently.ts";
import type { FileVersionId } from "../../base/ids.ts";
import { formatBytes } from "../../base/units.ts";
import { replaceFile, unlinkIfThere } from "../../io/disk/disk.ts";
import type { Logger } from "../../io/logger.ts";
import type { CacheDirectory } from "./cache-directory.ts";
import type { CachedFile } from "./cached-file.ts";
import { bytesOf } from "./leftovers.ts";
import type { RecoveredFile } from "./recovery.ts";

/** Whether the restored masters map the id to this content. Throws if they are unreachable. */
export type KnowsContent = (held: FileDescriptor) => Promise<boolean>;

const requestsAtOnce = 32;
/** A packed file needs three syncs to become a leftover, so more of them are fetched again sooner than kept. */
const packedLeftoversMax = 2000;
/** Keeps the identity file within the 4 KiB that are read of it. */
const formerClustersMax = 32;
/** The name is taken or too long, a component is not a directory, or the file system has no hard links. */
const cannotBeNamed = new Set(["EEXIST", "ENOTDIR", "EISDIR", "ENAMETOOLONG", "EPERM", "ENOTSUP", "EOPNOTSUPP"]);

type Binding = {
  readonly clusterId: string;
  readonly mayFollow: (former: string | undefined) => boolean;
  /** Directories with recovered files that no master has confirmed yet. */
  readonly unclaimed: readonly CacheDirectory[];
  readonly files: ReadonlyMap<FileVersionId, CachedFile>;
};

/**
 * Whether a cache may go from the cluster `former` to `next`. `isTrusted`: the worker has authenticated those masters,
 * or its settings name their cluster. Even then it never returns to masters that a restore has replaced.
 */
export function mayFollow(
  former: string | undefined,
  next: string,
  { hasLeft, isTrusted }: { readonly hasLeft: boolean; readonly isTrusted: boolean },
): boolean {
  return former !== undefined && shareLineage(former, next) ? !hasLeft : isTrusted;
}

/** Completes the message about a cache that `mayFollow` refuses. */
export function refusalRemedy(former: string | undefined, next: string): string {
  return former !== undefined && shareLineage(former, next)
    ? "A restore has replaced those masters: stop them"
    : `If the address is wrong, correct worker.masters. To join this cluster, restart the worker with --set cluster.id=${next}`;
}

/** The reason why the cache must not serve the cluster, if there is one. */
export function refusalOf({ clusterId, mayFollow: isAllowed, unclaimed, files: cached }: Binding): string | undefined {
  const foreign = unclaimed.flatMap((directory) => {
    const { clusterId: former } = directory.identity;
    if (directory.state === "failed" || isAllowed(former)) return [];
    const files = [...cached.values()].filter((file) => file.directory === directory);
    if (files.length === 0) return [];
    const bytes = formatBytes(files.reduce((sum, file) => sum + file.heldBytes, 0));
    const owner = former ?? "that its headpond-cache.json does not name";
    return [`${directory.path} holds ${files.length} files (${bytes}) of cluster ${owner}`];
  });
  if (foreign.length === 0) return undefined;
  const remedy = refusalRemedy(unclaimed[0]?.identity.clusterId, clusterId);
  return `${foreign.join(", ")}, and the master belongs to ${clusterId}. Nothing was erased. ${remedy}`;
}

/** Durably records the cluster in each directory's identity. */
export async function bindDirectories(directories: readonly CacheDirectory[], clusterId: string): Promise<void> {
  for (const directory of directories) {
    const { identity, state } = directory;
    if (state === "failed" || identity.clusterId === clusterId) continue;
    const { clusterId: former, formerClusterIds = [] } = identity;
    const earlier = formerClusterIds.filter((id) => id !== clusterId && id !== former).slice(1 - formerClustersMax);
    const formers = former === undefined ? {} : { formerClusterIds: [...earlier, former] };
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
  readonly keep: (file: CachedFile, asidePath: string | undefined) => Promise<void>;
  /** Removes the file from the cache and from disk. */
  readonly drop: (file: CachedFile) => Promise<void>;
};

/** Takes their ids from the files that the masters do not know. If `knows` or the disk throws, the remaining files stay cached. */
export async function reconcile(
  files: readonly CachedFile[],
  knows: (file: CachedFile) => Promise<boolean>,
  dependencies: Dependencies,
): Promise<void> {
  const { logger, withdraw, keep, drop } = dependencies;
  const unknown: CachedFile[] = [];
  await forEachConcurrently(files, requestsAtOnce, async (file) => {
    if (!(await knows(file))) unknown.push(file);
  });
  const counts = { confirmed: files.length - unknown.length, unknown: unknown.length };
  logger.info("joining another cluster: cached files are served once its masters confirm their content", counts);
  const asidePaths = new Map<CachedFile, string>();
  await withdraw(unknown);
  for (const file of unknown) {
    const { directory, descriptor, isPinned, isComplete, hasDataFile } = file;
    if (mayBeLastCopy(isPinned, isComplete, descriptor)) {
      const aside = { directory, descriptor, ...(hasDataFile ? {} : { bytes: () => bytesOf(file) }) };
      const asidePath = await setAside(aside, logger).catch((error: unknown) => {
        throw errnoOf(error) === undefined ? error : directory.writeFailed(error);
      });
      asidePaths.set(file, asidePath);
    }
  }
  let packedCount = 0;
  await forEachConcurrently(unknown, requestsAtOnce, async (file) => {
    if (file.isComplete && file.blockCount > 0 && (file.hasDataFile || ++packedCount <= packedLeftoversMax)) {
      await keep(file, asidePaths.get(file)).catch((error: unknown) => {
        logger.warn("could not keep a cached file: it will be fetched again", { path: file.descriptor.path, error });
      });
    }
    await drop(file);
  });
}

/** True only if the descriptors prove that the bytes are identical. */
export function hasSameContent(held: FileDescriptor, reported: FileDescriptor): boolean {
  if (held.sizeBytes !== reported.sizeBytes || held.blockSizeBytes !== reported.blockSizeBytes) return false;
  const one = held.digest;
  const other = reported.digest;
  if (one !== undefined && one.algorithm === other?.algorithm) return one.value === other.value;
  // An etag is only meaningful for one object.
  return held.mountId === reported.mountId && held.key === reported.key && held.etag === reported.etag;
}

/** A `workers://` file has its digest as etag and is pinned until a master releases it. This may be its last copy. */
function mayBeLastCopy(isPinned: boolean, isWhole: boolean, { etag, digest }: FileDescriptor): boolean {
  return isPinned && isWhole && etag === digest?.value;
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
 * Saves the file in the same cache directory, under its path or, if that is not possible, under its id and digest.
 * A crash may leave two links to it, which take no extra space.
 */
async function setAside(file: Aside, logger: Logger): Promise<string> {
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
    place = `${setAsidePath}/${descriptor.id}.${descriptor.etag}`;
    // Clusters reuse ids, but the etag is a digest, so an existing file of that name has the same content.
    await disk.rename(source, place);
  }
  if (bytes !== undefined) await unlinkIfThere(disk, source);
  // Sync the parent directories too.
  for (let folder = place; folder.length > path.length;) {
    folder = folder.slice(0, folder.lastIndexOf("/"));
    await disk.syncDirectory(folder);
  }
  await directory.checkSetAside();
  const about = { path: descriptor.path, file: place };
  logger.warn("set aside a file that the masters do not know: it may be the last copy", about);
  return place;
}
