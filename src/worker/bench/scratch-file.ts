/** Temporary files in a cache directory that cannot outlive the process. */

import type { DiskFile, OpenOptions } from "../../io/disk/disk.ts";
import type { CacheDirectory } from "../cache/cache-directory.ts";
import { spoolSuffix } from "../cache/spool.ts";

/** Runs `use` with an empty file that is already unlinked. If the worker dies before that, recovery deletes it. */
export async function withScratchFile<T>(
  { disk, versionsPath }: CacheDirectory,
  sizeBytes: number,
  options: OpenOptions,
  use: (file: DiskFile) => Promise<T>,
): Promise<T> {
  const path = `${versionsPath}/bench-${crypto.randomUUID()}${spoolSuffix}`;
  const file = await disk.open(path, "create", options);
  try {
    await disk.unlink(path);
    await file.truncate(sizeBytes);
    return await use(file);
  } finally {
    await file.close();
  }
}
