/** Finds out from `/proc` whether a process has a file open, without a call to the file's own file system. */

import { readdir, readFile, readlink } from "node:fs/promises";

/** The table of a process with more descriptors is not searched. */
const descriptorsMax = 4096;
const accessModeBits = 0o3;

/**
 * Whether the thread has a descriptor that can write the file with this name and inode number. False if that cannot be
 * seen, as before Linux 5.14. It may wait for as long as the thread is in execve(2), so it must not block its caller.
 */
export async function hasOpen(file: {
  readonly thread: number;
  readonly ino: number;
  readonly name: string;
}): Promise<boolean> {
  const directory = `/proc/${file.thread}`;
  const descriptors = await readdir(`${directory}/fd`).catch(() => []);
  if (descriptors.length > descriptorsMax) return false;
  for (const descriptor of descriptors) {
    // Only the name is the same in every mount namespace.
    const target = await readlink(`${directory}/fd/${descriptor}`).catch(() => "");
    if (!target.endsWith(`/${file.name}`)) continue;
    const info = await readFile(`${directory}/fdinfo/${descriptor}`, "utf8").catch(() => "");
    const field = (name: string): string => new RegExp(`^${name}:\\s*(\\d+)$`, "m").exec(info)?.[1] ?? "";
    if (field("ino") === String(file.ino) && (Number.parseInt(field("flags"), 8) & accessModeBits) !== 0) return true;
  }
  return false;
}
