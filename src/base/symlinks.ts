/** The rules for the target of a symbolic link, and the error for a link where a file is required. */

import { HeadpondError, isHeadpondError } from "./errors.ts";

/** As on Linux, whose `PATH_MAX` includes the final NUL. */
export const linkTargetBytesMax = 4095;
/** Links followed in one path, as on Linux. */
export const linksFollowedMax = 40;

/** Why a link cannot point to `target`, if so. The target need not exist. */
export function linkTargetProblem(target: string): string | undefined {
  if (target === "") return "the target of a symbolic link cannot be empty";
  if (target.includes("\0")) return "the target of a symbolic link cannot contain a NUL";
  if (!target.isWellFormed()) return "the target of a symbolic link must be valid Unicode";
  const bytes = Buffer.byteLength(target);
  return bytes > linkTargetBytesMax
    ? `the target of a symbolic link has ${bytes} bytes, more than ${linkTargetBytesMax}`
    : undefined;
}

/** Does not name the target, so that only `stat` and `list` decide who sees it. */
export function notFollowed(path: string): HeadpondError {
  const message = `${path} is a symbolic link: use the path that it leads to (headpond fs stat -L ${path})`;
  return new HeadpondError("invalid", message, { details: { isLink: true } });
}

export function isNotFollowed(error: unknown): boolean {
  return isHeadpondError(error, "invalid") && error.details?.["isLink"] === true;
}
