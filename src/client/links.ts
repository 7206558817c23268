/**
 * Follows symbolic links on the client. The masters never do, so every step is an ordinary `stat` with the caller's own
 * permissions, and a link gives access to nothing.
 */

import { HeadpondError, isHeadpondError } from "../base/errors.ts";
import type { FileStatus } from "../base/file.ts";
import { baseName, joinPath, type Path, parentPath, parsePath, rootPath } from "../base/path.ts";
import { isNotFollowed, linksFollowedMax } from "../base/symlinks.ts";

type Stat = (path: Path) => Promise<FileStatus>;

/** Whether a request may have failed only because its path is a link or leads through one. */
export function mayNeedFollowing(error: unknown): boolean {
  return isNotFollowed(error) || isHeadpondError(error, "not-a-directory");
}

/** The status of the file or directory that `start` leads to. Its path contains no link. */
export function followLinks(start: Path, stat: Stat): Promise<FileStatus> {
  let followed = 0;

  const resolve = async (path: Path): Promise<FileStatus> => {
    let status: FileStatus;
    try {
      status = await stat(path);
    } catch (error) {
      const parent = parentPath(path);
      if (parent === undefined || !isHeadpondError(error, "not-a-directory")) throw error;
      const directory = await resolve(parent);
      if (directory.path === parent) throw error;
      return resolve(parsePath(joinPath(directory.path, baseName(path))));
    }
    return status.linkTarget === undefined ? status : follow(path, status.linkTarget);
  };

  const follow = async (link: Path, target: string): Promise<FileStatus> => {
    if (++followed > linksFollowedMax) {
      throw new HeadpondError(
        "invalid",
        `${start} leads through more than ${linksFollowedMax} symbolic links: remove the loop`,
      );
    }
    if (target.startsWith("/")) throw outside(link, target, "is absolute");
    let at = parentPath(link) ?? rootPath;
    /** `at` is known to be a directory without links, so `..` only has to drop its last name. */
    let isResolved = true;
    for (const name of target.split("/")) {
      if (name === "" || name === ".") continue;
      if (name === "..") {
        const parent = parentPath(isResolved ? at : await directoryAt(at));
        if (parent === undefined) throw outside(link, target, "leads above the root");
        at = parent;
      } else at = parsePath(joinPath(at, name));
      isResolved = name === "..";
    }
    return resolve(target.endsWith("/") || target.endsWith("/.") ? await directoryAt(at) : at);
  };

  const directoryAt = async (path: Path): Promise<Path> => {
    const status = await resolve(path);
    if (status.kind !== "directory") throw new HeadpondError("not-a-directory", `${status.path} is a file`);
    return status.path;
  };

  return resolve(start);
}

function outside(link: Path, target: string, why: string): HeadpondError {
  return new HeadpondError(
    "not-found",
    `${link} is a symbolic link to ${JSON.stringify(target)}, which ${why}: only a FUSE mount can follow it`,
  );
}
