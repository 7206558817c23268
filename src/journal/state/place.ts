/** Locks a master's journal directory and checks which cluster and master it belongs to. */

import { HeadpondError } from "../../base/errors.ts";
import type { ClusterId } from "../../base/ids.ts";
import type { Disk, DiskLock } from "../../io/disk/disk.ts";
import type { Logger } from "../../io/logger.ts";
import { checkpointDirectory, lockPath, readBootId, readMeta } from "../directory.ts";
import { Checkpoints } from "./checkpoints.ts";
import { StateTrust } from "./trust.ts";

export type JournalPlace = {
  readonly lock: DiskLock;
  readonly trust: StateTrust;
  readonly checkpoints: Checkpoints;
};

/** The id of the journal's cluster. Throws `invalid` if `expected` is given and differs. */
export async function clusterOf(disk: Disk, directory: string, expected: ClusterId | undefined): Promise<ClusterId> {
  const { clusterId } = await readMeta(disk, directory);
  if (expected === undefined || clusterId === expected) return clusterId;
  throw new HeadpondError("invalid", `${directory}: this journal belongs to cluster ${clusterId}, not ${expected}`);
}

/** Throws `invalid` when the disk of the master `found` is given to the master `id`. */
export function checkMaster(directory: string, found: string, id: string): void {
  if (found === id) return;
  throw new HeadpondError(
    "invalid",
    `${directory}: this disk is the master ${found}, not ${id}: set master.id to ${found}, or use an empty directory`,
  );
}

/** The caller releases the lock. Throws `unavailable` while another process holds it. */
export async function lockPlace(options: {
  readonly disk: Disk;
  readonly directory: string;
  /** By default it is read from the kernel. */
  readonly bootId: string | undefined;
  readonly logger: Logger;
}): Promise<JournalPlace> {
  const { disk, directory, logger } = options;
  const lock = await disk.lock(lockPath(directory));
  if (lock === undefined) {
    throw new HeadpondError(
      "unavailable",
      `${directory}: already in use by another process: stop it, or choose another directory`,
    );
  }
  try {
    const bootId = options.bootId ?? (await readBootId(disk));
    const trust = new StateTrust({ disk, directory, bootId, logger });
    const checkpoints = new Checkpoints({ disk, directory: checkpointDirectory(directory) });
    await checkpoints.open((error) => logger.error("damaged checkpoint", { error: error.message }));
    return { lock, trust, checkpoints };
  } catch (error) {
    await lock.release();
    throw error;
  }
}
