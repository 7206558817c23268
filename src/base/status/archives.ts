/** The backlog of a `workers://` mount with `archive=PATH`, as `status`, `doctor`, the console and `fs persist` show it. */

import { Count, PathSchema, type Static, Type } from "../schema.ts";
import { formatBytes, formatCount, formatDuration } from "../units.ts";

export const ArchiveStatus = Type.Object({
  /** The mount, and the directory that it is copied to. */
  path: PathSchema,
  archive: PathSchema,
  /** File versions that are not in the archive yet, and their size. */
  files: Count,
  bytes: Count,
  /** The part of `bytes` that is uploaded and not published yet. Only the leader knows it. */
  uploadedBytes: Count,
  /** Old names of renamed files that are still in the archive. */
  oldNames: Count,
  /** The age of the oldest change that the archive lacks; 0 if there is none. */
  oldestAgeMs: Count,
  /** The option `archiveBacklog`. */
  bytesMax: Count,
  /** New writes wait, and then fail. */
  isFull: Type.Boolean(),
  /** Why archiving makes no progress. The leader keeps trying, also if it is not `retryable`. */
  error: Type.Optional(
    Type.Object({
      code: Type.String(),
      message: Type.String(),
      retryable: Type.Boolean(),
      failingMs: Count,
      attempts: Count,
    }),
  ),
  /** Files that were deleted during their upload in the last hour, under this leader. */
  missedFiles: Type.Optional(Count),
});
export type ArchiveStatus = Static<typeof ArchiveStatus>;

/** An older backlog is a warning. The alert `HeadpondArchiveBehind` has the same threshold. */
const backlogWarningAgeMs = 30 * 60_000;

export function describeBacklog({ archive, files, bytes, oldNames, oldestAgeMs }: ArchiveStatus): string {
  if (files + oldNames === 0) return `everything is in ${archive}`;
  const what =
    files === 0
      ? `${formatCount(oldNames, "old name")} to remove from`
      : `${formatCount(files, "file")} (${formatBytes(bytes)}) to copy to`;
  return `${what} ${archive}, the oldest for ${formatDuration(oldestAgeMs)}`;
}

/** A row of `doctor`. */
export function checkArchive(status: ArchiveStatus): {
  readonly check: string;
  readonly state: "ok" | "warning" | "problem";
  readonly message: string;
} {
  const { path, bytesMax, isFull, oldestAgeMs, error, missedFiles = 0 } = status;
  const check = `archive of ${path}`;
  const isBehind = oldestAgeMs > backlogWarningAgeMs;
  const message = [
    describeBacklog(status),
    isFull && `the backlog is full (archiveBacklog is ${formatBytes(bytesMax)}), so writes wait and then fail`,
    error?.message,
    error === undefined && (isFull || isBehind) && "the store is slower than the writers: save less often",
    missedFiles > 0 &&
      `in the last hour, ${formatCount(missedFiles, "file")} left the mount before the store had them, so the archive may have no whole checkpoint: keep checkpoints longer, or remove them with a TTL`,
  ]
    .filter(Boolean)
    .join("; ");
  return {
    check,
    state: isFull || error !== undefined ? "problem" : isBehind || missedFiles > 0 ? "warning" : "ok",
    message,
  };
}
