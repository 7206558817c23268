/** Converts Node's file stats to `FileStat`, and compares them. */

import type fs from "node:fs";
import type { FileStat } from "./disk.ts";

export function toFileStat(stats: fs.Stats): FileStat {
  const kind = stats.isFile() ? "file" : stats.isDirectory() ? "directory" : "other";
  const stat = {
    kind,
    sizeBytes: stats.size,
    modifiedMs: stats.mtimeMs,
    changedMs: stats.ctimeMs,
    inode: stats.ino,
  } as const;
  return stats.nlink === 0 ? { ...stat, isUnlinked: true } : stat;
}

/** The attributes that stay the same while an open file's content is unchanged. */
export type FileVersion = Pick<FileStat, "sizeBytes" | "modifiedMs" | "changedMs">;

/** Removing or replacing a file's last name sets its change time, but leaves its content readable. */
export function hasVersion(now: FileStat, { sizeBytes, modifiedMs, changedMs }: FileVersion): boolean {
  if (now.sizeBytes !== sizeBytes || now.modifiedMs !== modifiedMs) return false;
  return changedMs === undefined || now.changedMs === changedMs || now.isUnlinked === true;
}
