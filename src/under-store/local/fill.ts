/**
 * Writes a body to a new file of a `file://` store. On a local drive, large batches bypass the page cache: they must be
 * synced anyway, and readers use the worker's copy. Network and FUSE file systems get one sequential, buffered stream.
 */

import { errnoOf } from "../../base/errors.ts";
import { MiB } from "../../base/units.ts";
import type { Disk, DiskFile, FileStat } from "../../io/disk/disk.ts";
import { directAlignmentBytes } from "../../io/system/aligned-buffer.ts";
import { isShared } from "../../io/system/shared-buffers.ts";
import { bodyChunks, type WriteOptions } from "../under-store.ts";

/** A direct write waits for the drive, which pays only if it is long. */
const directBytesMin = 4 * MiB;

/** Makes the file durable, and closes it. */
export async function fill(disk: Disk, file: DiskFile, key: string, options: WriteOptions): Promise<FileStat> {
  let direct: DiskFile | undefined;
  try {
    let position = 0;
    for await (const chunk of bodyChunks(key, options)) {
      const target = suitsDirectWrite(chunk, position) ? (direct ??= await openDirect(disk, file)) : file;
      try {
        await target.write(chunk, position);
      } catch (error) {
        // The drive needs a larger alignment.
        if (target === file || errnoOf(error) !== "EINVAL") throw error;
        await file.write(chunk, position);
      }
      position += chunk.length;
    }
    await file.datasync();
    return await file.stat();
  } finally {
    await Promise.all([file.close(), direct === file ? undefined : direct?.close()]);
  }
}

function suitsDirectWrite(chunk: Uint8Array, position: number): boolean {
  const isAligned = [position, chunk.byteOffset, chunk.length].every((bytes) => bytes % directAlignmentBytes === 0);
  return isAligned && chunk.length >= directBytesMin && isShared(chunk);
}

/** Returns `file` if it is not on a local drive, or if its name no longer leads to it. */
async function openDirect(disk: Disk, file: DiskFile): Promise<DiskFile> {
  let direct: DiskFile | undefined;
  try {
    if ((await disk.driveCounters?.(file.path)) === undefined) return file;
    direct = await disk.open(file.path, "write", { direct: true });
    if ((await direct.stat()).inode === (await file.stat()).inode) return direct;
  } catch {
    // Staged files move when their directory is removed. The buffered write reports any real fault.
  }
  await direct?.close();
  return file;
}
