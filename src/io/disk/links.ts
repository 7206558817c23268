/**
 * Names by which other programs open files of ours: hard links and symbolic links, whether a file has more names than we gave it, and whether
 * anybody has it open. Beside `Disk`, because only real file systems have these.
 */

import fs from "node:fs";
import { errnoOf } from "../../base/errors.ts";
import { systemCalls } from "../system/system-calls.ts";

export type NamedFile = {
  readonly kind: "file" | "directory" | "link" | "other";
  readonly sizeBytes: number;
  readonly inode: number;
  /** How many names it has. */
  readonly names: number;
};

export interface Links {
  /** Throws `EXDEV` between file systems, `EMLINK` when the file has as many names as it can have. */
  link(from: string, to: string): Promise<void>;
  /** Makes `path` a symbolic link in one step, whatever it was; `spare`: a free name in the same file system. */
  point(path: string, target: string, spare: string): Promise<void>;
  /** Where a symbolic link leads, as it is written there; undefined: there is none. */
  target(path: string): Promise<string | undefined>;
  /** Of the name itself; undefined: there is nothing. */
  look(path: string): Promise<NamedFile | undefined>;
  /** Whether any process of this machine has the file open or mapped, by whatever name; undefined where the system does not tell. */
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

  async look(path: string): Promise<NamedFile | undefined> {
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

/** `EINVAL`: it is no link. */
function absent(error: unknown): undefined {
  const errno = errnoOf(error);
  if (errno !== "ENOENT" && errno !== "ENOTDIR" && errno !== "EINVAL") throw error;
  return undefined;
}
