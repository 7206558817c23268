/**
 * Identifies `workers://` mounts, which have no under store. Their files are stored on workers' disks with the mount's
 * number of replicas, and only the namespace records which files exist.
 */

import type { Path } from "./path.ts";

export const workersUri = "workers://";
export const copiesDefault = 2;
/** Each replica is sent by a worker while the writer waits. */
export const copiesMax = 16;

type Mount = { readonly uri: string; readonly options: Readonly<Record<string, string>> };

export function isWorkerStorage(mount: Pick<Mount, "uri"> | undefined): boolean {
  return mount?.uri.startsWith(workersUri) === true;
}

/** Replicas required before a write is acknowledged; 0 if the mount has an under store. */
export function copiesOf(mount: Mount | undefined): number {
  if (mount === undefined || !isWorkerStorage(mount)) return 0;
  // Validated at mount time.
  return Number(mount.options["copies"] ?? copiesDefault);
}

/** The directory to which a `workers://` mount copies its files in the background. */
export function archiveOf(mount: Mount | undefined): Path | undefined {
  // Normalized at mount time.
  return isWorkerStorage(mount) ? (mount?.options["archive"] as Path | undefined) : undefined;
}
