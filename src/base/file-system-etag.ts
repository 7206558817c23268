/**
 * The etags of `file://` stores: `INODE-SIZE-MTIME`, optionally followed by `.CTIME`, all in base 36. The change time
 * reveals a replacement that keeps the rest, but a rename changes it too. No part depends on the machine, so all NFS
 * clients compute the same etag.
 */

type Facts = {
  readonly inode: number;
  readonly sizeBytes: number;
  readonly modifiedMs: number;
  readonly changedMs?: number;
};

const withChangeTime = /^([0-9a-z]+-[0-9a-z]+--?[0-9a-z]+)\.[0-9a-z]+$/;

/** Includes the change time if it is after `sinceMs`, so that older files keep the etags that they have had. */
export function fileSystemEtag({ inode, sizeBytes, modifiedMs, changedMs }: Facts, sinceMs: number): string {
  const stem = `${inode.toString(36)}-${sizeBytes.toString(36)}-${timeText(modifiedMs)}`;
  return changedMs !== undefined && changedMs > sinceMs ? `${stem}.${timeText(changedMs)}` : stem;
}

export function hasChangeTime(etag: string): boolean {
  return withChangeTime.test(etag);
}

/** Whether two etags differ at most in their change time, as those of one file before and after a rename do. */
export function isSameFile(etag: string, other: string): boolean {
  return etag === other || withoutChangeTime(etag) === withoutChangeTime(other);
}

export function withoutChangeTime(etag: string): string {
  return withChangeTime.exec(etag)?.[1] ?? etag;
}

/** In steps of just under a microsecond. */
function timeText(timeMs: number): string {
  return Math.round(timeMs * 1024).toString(36);
}
