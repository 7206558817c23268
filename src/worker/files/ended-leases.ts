/**
 * Remembers, on a working drive, the leases that ended while their own drive was out of service. Otherwise they would
 * return with that drive, and protect a model that no program uses (docs/formats/leases.md).
 */

import { type Disk, readTextFile, replaceFile } from "../../io/disk/disk.ts";

type Directory = { readonly path: string; readonly disk: Disk };
type EndedLease = { readonly id: string; readonly createdMs: number };

const folderOf = ({ path }: Directory): string => `${path}/leases.ended`;

/** A later lease may have the same id. */
export function endedName({ id, createdMs }: EndedLease): string {
  return `${id}-${createdMs}`;
}

/** Throws disk errors. */
export async function recordEnded(
  on: Directory,
  lease: EndedLease & { readonly cacheDirectory: string },
): Promise<void> {
  await on.disk.makeDirectory(folderOf(on));
  await replaceFile(on.disk, `${folderOf(on)}/${endedName(lease)}`, Buffer.from(lease.cacheDirectory));
  await on.disk.syncDirectory(on.path);
}

/** The records about the `returned` directories, by `endedName`. Each has a function that removes it. */
export async function readEnded(
  directories: readonly Directory[],
  returned = directories,
): Promise<Map<string, () => Promise<void>>> {
  const records = new Map<string, () => Promise<void>>();
  for (const directory of directories) {
    const { disk } = directory;
    for (const name of await disk.list(folderOf(directory)).catch(() => [])) {
      const path = `${folderOf(directory)}/${name}`;
      const about = await readTextFile(disk, path).catch(() => undefined);
      if (returned.some((each) => each.path === about)) records.set(name, () => disk.unlink(path).catch(() => {}));
    }
  }
  return records;
}
