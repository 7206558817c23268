/** Adds the files that recovery.ts finds in a directory to the cache, each version once, with their saved verification. */

import { isMissingFile } from "../../base/errors.ts";
import type { FileVersionId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import { unlinkIfThere } from "../../io/disk/disk.ts";
import type { Logger } from "../../io/logger.ts";
import type { IndexState } from "./block-index.ts";
import type { CacheDirectory } from "./cache-directory.ts";
import type { CachedFile } from "./cached-file.ts";
import { dropSuperseded } from "./former-cluster.ts";
import type { IndexFilePosition } from "./index-file.ts";
import type { PackPlace } from "./packs.ts";
import { type Recovery, recoverDirectory } from "./recovery.ts";
import { restoreVerifications } from "./saved-verifications.ts";

type Cache = {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly cached: ReadonlyMap<FileVersionId, CachedFile>;
  readonly add: (state: IndexState, indexEnd?: IndexFilePosition, place?: PackPlace) => CachedFile;
  readonly drop: (file: CachedFile) => Promise<void>;
};

/** Directories of the current cluster first: one that was offline during a restore has files of the former one. */
export function latestFirst(directories: readonly CacheDirectory[]): readonly CacheDirectory[] {
  const isFormer = ({ identity: { clusterId } }: CacheDirectory): boolean =>
    clusterId !== undefined && directories.some((other) => other.hasLeft(clusterId));
  return directories.toSorted((a, b) => Number(isFormer(a)) - Number(isFormer(b)));
}

/** Takes the directory out of service if it cannot be read. `returned`: what was found on it in a running worker. */
export async function recoverFiles(
  directory: CacheDirectory,
  { clock, logger, cached, add, drop }: Cache,
  returned?: Recovery,
): Promise<void> {
  try {
    const { files, findings } = returned ?? (await recoverDirectory(directory));
    for (const finding of findings)
      logger.warn("cache recovery found a problem", { directory: directory.path, finding });
    let bytes = 0;
    for (const { state, indexEnd, place, isUnsynced } of files) {
      if (directory.state === "failed") return;
      const known = cached.get(state.descriptor.id);
      if (known !== undefined && known.directory.hasLeft(directory.identity.clusterId ?? "")) {
        await dropSuperseded(directory, { state, ...(place === undefined ? {} : { place }) }, logger);
        continue;
      }
      if (known !== undefined && place !== undefined) {
        // An older release without pack support has cached it a second time.
        await place.free();
        continue;
      }
      if (known !== undefined && returned !== undefined && (known.wasComplete || !state.durable.isFull)) {
        await removeCopy(directory, known.id);
        continue;
      }
      if (known !== undefined && !(await replaces({ directory, state }, known, { drop, logger }))) continue;
      const file = add(state, indexEnd, place);
      if (isUnsynced === true) file.restoreUnsynced();
      if (returned !== undefined && known?.isPinned === true) file.setPinned(true);
      bytes += file.heldBytes;
    }
    await restoreVerifications(directory, cached, clock).catch((error: unknown) => {
      if (!isMissingFile(error)) logger.warn("all files will be verified again", { directory: directory.path, error });
    });
    logger.info("cache directory recovered", {
      directory: directory.path,
      files: files.length,
      bytes,
      findings: findings.length,
    });
  } catch (error) {
    directory.fail(error);
  }
}

/**
 * Settles a version that is in two directories, as after a drive has returned to service, and returns whether the one that
 * was just found stays. The later complete copy does, because programs may have it open.
 */
async function replaces(
  { directory, state }: { readonly directory: CacheDirectory; readonly state: IndexState },
  known: CachedFile,
  { drop, logger }: Pick<Cache, "drop" | "logger">,
): Promise<boolean> {
  const { id } = known;
  const isComparable = directory.identity.clusterId === known.directory.identity.clusterId && !known.isPacked;
  if (!isComparable || !(known.isFull || state.durable.isFull)) {
    logger.warn("a version is in two cache directories: ignoring the second", { id });
    return false;
  }
  const changedMs = async (at: CacheDirectory): Promise<number> =>
    (await at.whileUsable(at.disk.stat(at.dataPath(id))).catch(() => undefined))?.changedMs ?? 0;
  // The other drive may hang, and a return holds the admission lock.
  const isLater = async (): Promise<boolean> => (await changedMs(directory)) > (await changedMs(known.directory));
  const stays = state.durable.isFull && (!known.isFull || (await isLater()));
  logger.info("a version is in two cache directories: keeping one", {
    id,
    directory: (stays ? directory : known.directory).path,
  });
  if (stays) await drop(known);
  else await removeCopy(directory, id);
  return stays;
}

async function removeCopy(directory: CacheDirectory, id: FileVersionId): Promise<void> {
  const paths = [directory.unsyncedIndexPath(id), directory.indexPath(id), directory.dataPath(id)];
  for (const path of paths) await unlinkIfThere(directory.disk, path);
}
