/** Lists and reads a directory tree of this machine whose files may be symbolic links, such as a Hub client's cache. */

import { open, readdir, stat } from "node:fs/promises";
import { join, relative } from "node:path";
import { HeadpondError } from "../../base/errors.ts";
import { MiB } from "../../base/units.ts";

const chunkBytes = MiB;

/** The location of each file below `directory`, by relative path. */
export async function filesBelow(directory: string): Promise<Map<string, string>> {
  const entries = await readdir(directory, { recursive: true, withFileTypes: true });
  const locations = entries
    .filter((entry) => !entry.isDirectory())
    .map(({ parentPath, name }) => join(parentPath, name));
  return new Map(locations.map((location) => [relative(directory, location), location]));
}

export async function statLocalFile(location: string): Promise<{ sizeBytes: number; modifiedMs: number }> {
  const { size, mtimeMs } = await stat(location);
  return { sizeBytes: size, modifiedMs: Math.floor(mtimeMs) };
}

/** Calls `onOpen` before the first `write`, so that a missing file can still be reported. A chunk is valid until `write` resolves. */
export async function copyLocalRange(
  location: string,
  range: { readonly position: number; readonly length: number },
  onOpen: () => void,
  write: (chunk: Uint8Array) => Promise<void>,
): Promise<void> {
  await using file = await open(location);
  onOpen();
  const buffer = Buffer.allocUnsafe(Math.min(chunkBytes, range.length));
  for (let copied = 0; copied < range.length;) {
    const length = Math.min(buffer.length, range.length - copied);
    const { bytesRead } = await file.read(buffer, 0, length, range.position + copied);
    if (bytesRead === 0) throw new HeadpondError("corrupt", `${location} has been truncated`);
    await write(buffer.subarray(0, bytesRead));
    copied += bytesRead;
  }
}
