/**
 * The cache of a worker whose cluster was restored: from a backup, or from a master that was left. The restored masters go on with the file version ids that they
 * remember, so what came after that has an id which may soon mean another content. Each file is held against what the masters say of its id; what they do not know
 * leaves the cache, and what may be nowhere else is set aside for people.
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

/** Whether the masters of the restored cluster mean this content by its id. Throws while they cannot be asked. */
export type KnowsContent = (held: FileDescriptor) => Promise<boolean>;

/** Questions at a time. */
const askedAtOnce = 32;
/** Something else has the name, or a part of it is no folder, or it is too long; or the file system has no second names. */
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
    "if the files are to be given up, stop the worker and empty the directory"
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
      // What has gone might be back after a crash.
      if (former !== undefined) await directory.syncNames();
      await directory.setIdentity({ ...identity, clusterId, ...formers });
    } catch (error) {
      // The next attempt goes on without a disk that has failed.
      throw directory.writeFailed(error);
    }
  }
}

type Ways = {
  readonly logger: Logger;
  /** Other programs get no new names of them. */
  readonly withdraw: (files: readonly CachedFile[]) => Promise<void>;
  /** Out of the cache, and off the disk. */
  readonly drop: (file: CachedFile) => Promise<void>;
};

/** What the masters do not know is gone when it resolves. Throws what `knows` and the disk throw: what has not gone by then is still in the cache. */
export async function sortOut(files: readonly CachedFile[], knows: KnowsContent, ways: Ways): Promise<void> {
  const { logger, withdraw, drop } = ways;
  const unknown: CachedFile[] = [];
  const left = files.values();
  const ask = async (): Promise<void> => {
    for (const file of left) if (!(await knows(file.descriptor))) unknown.push(file);
  };
  await Promise.all(Array.from({ length: askedAtOnce }, ask));
  const counts = { kept: files.length - unknown.length, dropped: unknown.length };
  logger.info("the cluster was restored: files that its masters know stay in the cache", counts);
  await withdraw(unknown);
  for (const file of unknown) {
    const { directory, descriptor, isPinned, isComplete, hasDataFile } = file;
    if (mayBeNowhereElse(isPinned, isComplete, descriptor)) {
      const aside = { directory, descriptor, ...(hasDataFile ? {} : { bytes: () => bytesOf(file) }) };
      await setAside(aside, logger).catch((error: unknown) => {
        throw errnoOf(error) === undefined ? error : directory.writeFailed(error);
      });
    }
    await drop(file);
  }
}

/** Where what is known of the two is enough to say that they have the same bytes. */
export function hasSameContent(held: FileDescriptor, told: FileDescriptor): boolean {
  if (held.sizeBytes !== told.sizeBytes || held.blockSizeBytes !== told.blockSizeBytes) return false;
  const [one, other] = [held.digest, told.digest];
  if (one !== undefined && one.algorithm === other?.algorithm) return one.value === other.value;
  // An etag names a content of one object.
  return held.mountId === told.mountId && held.key === told.key && held.etag === told.etag;
}

/** Such a file is named by its own digest, and kept until a master lets go of it: no under store may have it. */
function mayBeNowhereElse(isPinned: boolean, isWhole: boolean, { etag, digest }: FileDescriptor): boolean {
  return isPinned && isWhole && etag === digest?.value;
}

/** Of one that has no data file. */
async function bytesOf(file: CachedFile): Promise<Uint8Array> {
  const buffer = new Uint8Array(file.descriptor.sizeBytes);
  return buffer.length === 0 ? buffer : file.readBlock(0 as BlockIndex, buffer);
}

/** What a directory of the former cluster has of an id that the present one has given to a content of its own: as what the masters do not know. */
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
  if (mayBeNowhereElse(pinned, durable.isFull, descriptor)) {
    await setAside({ directory, descriptor, ...(place === undefined ? {} : { bytes }) }, logger);
  }
  if (place !== undefined) return place.free();
  await unlinkIfThere(directory.disk, directory.indexPath(descriptor.id));
  await unlinkIfThere(directory.disk, directory.dataPath(descriptor.id));
}

type Aside = {
  readonly directory: CacheDirectory;
  readonly descriptor: FileDescriptor;
  /** Absent: it lies in a data file of its own, which is moved. */
  readonly bytes?: () => Promise<Uint8Array>;
};

/**
 * The whole file, in the same cache directory: under its own name, or under its id where that name is taken or cannot be made. A crash may leave it there twice, which
 * takes no more room.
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
    // What has that name is this file, from before a crash.
    await disk.rename(source, place);
  }
  if (bytes !== undefined) await unlinkIfThere(disk, source);
  // The names of the folders, too.
  for (let folder = place; folder.length > path.length; ) {
    folder = folder.slice(0, folder.lastIndexOf("/"));
    await disk.syncDirectory(folder);
  }
  await directory.lookAside();
  const about = { path: descriptor.path, file: place };
  logger.warn("the restored masters do not know a file that may be nowhere else: it was set aside", about);
}
