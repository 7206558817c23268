/**
 * Files, behind a door: the real disk (`node-disk.ts`), a crashable one in memory (`memory/memory-disk.ts`) and a faulty
 * decorator (`memory/faulty-disk.ts`) implement it. Errors carry Node's `code` (`ENOENT`, `ENOSPC`, `EIO`, ...) unchanged:
 * each user of a disk knows best what they mean to it.
 */

import { errnoOf } from "../../base/errors.ts";

export type OpenMode =
  /** Must exist. */
  | "read"
  /** Must exist; read and write. */
  | "write"
  /** Read and write; must not exist (`EEXIST`). */
  | "create"
  /** Read and write; made if absent. */
  | "open-or-create";

export type OpenOptions = {
  /** O_DIRECT: buffers, positions and lengths must be multiples of 4096, buffers from `alignedBuffer`. Falls back silently where unsupported. */
  readonly direct?: boolean;
  /** `punch` is wanted, where the system has it. */
  readonly punches?: boolean;
};

export type FileStat = {
  readonly kind: "file" | "directory" | "other";
  readonly sizeBytes: number;
  readonly modifiedMs: number;
  readonly inode: number;
};

export interface DiskFile {
  readonly path: string;
  /** The kernel's number for it, for calls that take one; absent where the kernel knows nothing of the file. */
  readonly descriptor?: number;
  /** Reads up to `buffer.length` bytes at `position`; returns how many (0 at the end). */
  read(buffer: Uint8Array, position: number): Promise<number>;
  /** Writes all of `buffer` at `position`. */
  write(buffer: Uint8Array, position: number): Promise<void>;
  /** As `write`, on the calling thread: for small writes into the page cache. */
  writeSync(buffer: Uint8Array, position: number): void;
  /** As `read`, on the calling thread: for small reads that are expected in the page cache. */
  readSync(buffer: Uint8Array, position: number): number;
  /** fdatasync: what was written before the call is durable when it resolves. After a rejection nothing is known: crash. */
  datasync(): Promise<void>;
  truncate(sizeBytes: number): Promise<void>;
  /** Absent where files have no times that can be set. */
  setModified?(modifiedMs: number): Promise<void>;
  stat(): Promise<FileStat>;
  /** As `stat`, on the calling thread: the kernel has it in memory. Absent where it has to be waited for. */
  statSync?(): FileStat;
  /**
   * Gives the room of whole pages (4096 bytes) in the middle of the file back; they read as zeros. At once, also after a crash, for all that is known:
   * whoever says what is there says so durably before. False: not here.
   */
  punch?(position: number, lengthBytes: number): boolean;
  close(): Promise<void>;
}

/** The beginning of a file as it was at one time, if `before` and `after` are alike. */
export type SmallRead = {
  readonly realPath: string;
  readonly before: FileStat;
  /** Empty when it is no file. */
  readonly bytes: Uint8Array;
  readonly after: FileStat;
};

export type DiskSpace = {
  readonly freeBytes: number;
  readonly totalBytes: number;
  /** Tells file systems apart; absent: there is only one. */
  readonly device?: number;
};

export interface Disk {
  open(path: string, mode: OpenMode, options?: OpenOptions): Promise<DiskFile>;
  /** Throws `ENOENT`. Follows symbolic links. */
  stat(path: string): Promise<FileStat>;
  /**
   * As `stat`, of a name that is no symbolic link; undefined: it is one. Where a disk has it, whoever looks at many names need not resolve
   * each.
   */
  statUnlinked?(path: string): Promise<FileStat | undefined>;
  /** `path` with every symbolic link resolved, so that a user can see where it really leads. Throws `ENOENT`. */
  realPath(path: string): Promise<string>;
  /** Names in a directory, unsorted. */
  list(path: string): Promise<readonly string[]>;
  /** With parents; no error if it exists. */
  makeDirectory(path: string): Promise<void>;
  rename(from: string, to: string): Promise<void>;
  /** Hard link; `EEXIST` if `to` exists: exclusive and atomic. */
  link(from: string, to: string): Promise<void>;
  unlink(path: string): Promise<void>;
  /** An empty directory. */
  removeDirectory(path: string): Promise<void>;
  /** A whole tree; no error if it is absent. */
  removeTree(path: string): Promise<void>;
  /** Makes created, renamed and removed names in the directory durable. */
  syncDirectory(path: string): Promise<void>;
  /** Of the file system that holds `path`. */
  space(path: string): Promise<DiskSpace>;
  /**
   * Makes what reads the beginnings of many files at once: of each what was read, or why not. A file system that hangs holds up its own reader
   * only. Absent: there is no such way here.
   */
  makeReader?(): (paths: readonly string[], bytesMax: number) => Promise<readonly (SmallRead | Error)[]>;
  /** An exclusive lock that the kernel drops when the process dies; `undefined` if another process holds it. */
  lock(path: string): Promise<DiskLock | undefined>;
}

export interface DiskLock {
  release(): Promise<void>;
}

/** Whether the file system, or a quota on it, has no room: the one failure that ends by itself. */
export function isFullDisk(error: unknown): boolean {
  const errno = errnoOf(error);
  return errno === "ENOSPC" || errno === "EDQUOT";
}

/** Fills `buffer` from `position` on, as far as the file goes; returns how many bytes those are. */
export async function readFully(file: Pick<DiskFile, "read">, buffer: Uint8Array, position: number): Promise<number> {
  let done = 0;
  while (done < buffer.length) {
    const count = await file.read(buffer.subarray(done), position + done);
    if (count === 0) break;
    done += count;
  }
  return done;
}

/** Makes `path` a file of these bytes: atomically, and durable when it resolves. */
export async function replaceFile(disk: Disk, path: string, bytes: Uint8Array): Promise<void> {
  const file = await disk.open(`${path}.new`, "open-or-create");
  try {
    await file.truncate(0);
    await file.write(bytes, 0);
    await file.datasync();
  } finally {
    await file.close();
  }
  await disk.rename(`${path}.new`, path);
  await disk.syncDirectory(path.slice(0, path.lastIndexOf("/")));
}

/** No error if there is no such file. */
export async function unlinkIfThere(disk: Disk, path: string): Promise<void> {
  try {
    await disk.unlink(path);
  } catch (error) {
    if (errnoOf(error) !== "ENOENT") throw error;
  }
}
