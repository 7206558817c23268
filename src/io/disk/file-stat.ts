/** Converts Node's file stats to `FileStat`. */

import type fs from "node:fs";
import type { FileStat } from "./disk.ts";

export function toFileStat(stats: fs.Stats): FileStat {
  const kind = stats.isFile() ? "file" : stats.isDirectory() ? "directory" : "other";
  return { kind, sizeBytes: stats.size, modifiedMs: stats.mtimeMs, changedMs: stats.ctimeMs, inode: stats.ino };
}
