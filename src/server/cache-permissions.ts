/**
 * Closes a worker's cache to the other users of its machine. Only `files/` stays open: engines that run under another
 * uid read exported models there. Those are hard links to cached files, so the restriction is on the directories.
 */

import { chmod, stat, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { errnoOf } from "../base/errors.ts";
import type { Disk } from "../io/disk/disk.ts";
import type { Logger } from "../io/logger.ts";

/** Entries of a cache directory that contain file contents or namespace paths. */
const privateDirectories = ["versions", "packs", "leases", "uploads", "spool", "set-aside"];
const privateFiles = ["headpond-egress"];
const groupAndOthers = 0o077;

/** Also closes the entries that an earlier release left open. Logs failures, because the worker can run without a disk. */
export async function closeCacheToOthers(
  directory: string,
  { disk, logger }: { readonly disk: Disk; readonly logger: Logger },
): Promise<void> {
  for (const name of [...privateDirectories, ...privateFiles]) {
    const path = join(directory, name);
    try {
      if (privateFiles.includes(name)) await writeFile(path, "", { flag: "a" });
      else await disk.makeDirectory(path);
      await chmod(path, (await stat(path)).mode & 0o7777 & ~groupAndOthers);
    } catch (error) {
      logger.warn("could not close a part of the cache to other users", { path, code: errnoOf(error) });
    }
  }
}
