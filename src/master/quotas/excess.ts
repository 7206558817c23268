/**
 * Decides which files a team's quota leaves unprotected on one worker. Pins and aliases grow without a request that
 * could be refused, so they get the space that the team's other protections leave, oldest first. Pure.
 */

import type { SizedFile } from "../../base/auth/quotas.ts";
import type { FileVersionId } from "../../base/ids.ts";

/** `firm`: what stays protected whatever the quota is. `growing`: what is cached there, oldest first. */
export function excessOf(firm: Iterable<SizedFile>, growing: Iterable<SizedFile>, limitBytes: number): SizedFile[] {
  const seen = new Set<FileVersionId>();
  const excess: SizedFile[] = [];
  let bytes = 0;
  for (const { id, sizeBytes } of firm) {
    if (!seen.has(id)) bytes += sizeBytes;
    seen.add(id);
  }
  for (const file of growing) {
    if (seen.has(file.id)) continue;
    seen.add(file.id);
    // A smaller file after it would only protect a part of a later version.
    if (excess.length > 0 || bytes + file.sizeBytes > limitBytes) excess.push(file);
    else bytes += file.sizeBytes;
  }
  return excess;
}

/** Splits files, oldest first, after the last that fits into `bytes`. */
export function splitAt<File extends SizedFile>(files: readonly File[], bytes: number): [File[], File[]] {
  const beyond = new Set(excessOf([], files, bytes).map(({ id }) => id));
  return [files.filter(({ id }) => !beyond.has(id)), files.filter(({ id }) => beyond.has(id))];
}
