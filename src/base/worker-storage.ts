/**
 * Mounts without an under store, `workers://`: their files are kept on the disks of workers, as many copies of each as the mount says, and the
 * namespace alone knows what there is. Everybody asks here whether a mount is such a one.
 */

export const workersUri = "workers://";
export const copiesDefault = 2;
/** Each copy is sent by a worker and waited for by the writer. */
export const copiesMax = 16;

type Mount = { readonly uri: string; readonly options: Readonly<Record<string, string>> };

export function isWorkerStorage(mount: Pick<Mount, "uri"> | undefined): boolean {
  return mount?.uri.startsWith(workersUri) === true;
}

/** How many workers must have a file before its writer is answered; 0: the mount has a store. */
export function copiesOf(mount: Mount | undefined): number {
  if (mount === undefined || !isWorkerStorage(mount)) return 0;
  // It was checked when it was mounted.
  return Number(mount.options["copies"] ?? copiesDefault);
}
