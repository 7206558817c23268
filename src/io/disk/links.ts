/**
 * Hard and symbolic links through which other programs open cached files, plus link counts and open-file detection.
 * Separate from `Disk` because only real file systems have these.
 */

import fs from "node:fs";
import { errnoOf } from "../../base/errors.ts";
import { systemCalls } from "../system/system-calls.ts";

export type NamedFile = {
  readonly kind: "file" | "directory" | "link" | "other";
  readonly sizeBytes: number;
  readonly inode: number;
  /** The hard link count. */
  readonly names: number;
};

export interface Links {
  /** Throws `EXDEV` across file systems, and `EMLINK` at the link limit. */
  link(from: string, to: string): Promise<void>;
  /** Atomically replaces `path` with a symbolic link. `spare` is an unused name in the same file system. */
  point(path: string, target: string, spare: string): Promise<void>;
  /** The unresolved target of a symbolic link; undefined if `path` is not one. */
  target(path: string): Promise<string | undefined>;
  /** Like lstat(2); undefined if `path` does not exist. */
  lstat(path: string): Promise<NamedFile | undefined>;
  /** Whether any local process has the file open or mapped, under any name; undefined if unknown. */
  isOpen(path: string): Promise<boolean | undefined>;
  setModified(path: string, modifiedMs: number): Promise<void>;
}

export class NodeLinks implements Links {
  link(from: string, to: string): Promise<void> {
    return fs.promises.link(from, to);
  }

  async point(path: string, target: string, spare: string): Promise<void> {
    await fs.promises.symlink(target, spare);
    await fs.promises.rename(spare, path);
  }

  target(path: string): Promise<string | undefined> {
    return fs.promises.readlink(path).catch(absent);
  }

  async lstat(path: string): Promise<NamedFile | undefined> {
    const stats = await fs.promises.lstat(path).catch(absent);
    if (stats === undefined) return undefined;
    const kind = stats.isSymbolicLink()
      ? "link"
      : stats.isFile()
        ? "file"
        : stats.isDirectory()
          ? "directory"
          : "other";
    return { kind, sizeBytes: stats.size, inode: stats.ino, names: stats.nlink };
  }

  async isOpen(path: string): Promise<boolean | undefined> {
    const calls = await systemCalls();
    if (calls === undefined) return undefined;
    const file = await fs.promises.open(path, "r").catch(absent);
    try {
      return file === undefined ? false : calls.isOpenElsewhere(file.fd);
    } finally {
      await file?.close();
    }
  }

  setModified(path: string, modifiedMs: number): Promise<void> {
    return fs.promises.utimes(path, modifiedMs / 1000, modifiedMs / 1000);
  }
}

/** `EINVAL` means that it is not a link. */
function absent(error: unknown): undefined {
  const errno = errnoOf(error);
  if (errno !== "ENOENT" && errno !== "ENOTDIR" && errno !== "EINVAL") throw error;
  return undefined;
}
