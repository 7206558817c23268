/**
 * The file system interface, implemented by the real disk (`node-disk.ts`), a crashable in-memory one
 * (`memory/memory-disk.ts`) and a fault injector (`memory/faulty-disk.ts`). Errors keep Node's `code` (`ENOENT`,
 * `ENOSPC`, `EIO`, ...) for the caller to interpret.
 */

import { errnoOf } from "../../base/errors.ts";

export type OpenMode =
  /** Must exist. */
  | "read"
  /** Must exist; read and write. */
  | "write"
  /** Read and write; must not exist (`EEXIST`). */
  | "create"
  /** Read and write; created if absent. */
  | "open-or-create";

export type OpenOptions = {
  /** O_DIRECT, where supported. Needs `alignedBuffer` buffers, and positions and lengths that are multiples of 4096. */
  readonly direct?: boolean;
  /** Enables `punch`, where supported. */
  readonly punches?: boolean;
  /** Serve small reads from the page cache on the calling thread, where the system allows it. */
  readonly readsInline?: boolean;
};

export type FileStat = {
  readonly kind: "file" | "directory" | "other";
  readonly sizeBytes: number;
  readonly modifiedMs: number;
  /** ctime, which a program cannot set. Absent if the disk does not report it. */
  readonly changedMs?: number;
  /** The file is still open, but has no name any more. */
  readonly isUnlinked?: true;
  readonly inode: number;
};

export interface DiskFile {
  readonly path: string;
  /** The file descriptor; absent for simulated files. */
  readonly descriptor?: number;
  /** Reads up to `buffer.length` bytes at `position`; returns how many (0 at the end). */
  read(buffer: Uint8Array, position: number): Promise<number>;
  /** Writes all of `buffer` at `position`. */
  write(buffer: Uint8Array, position: number): Promise<void>;
  /** As `write`, on the calling thread: for small writes into the page cache. */
  writeSync(buffer: Uint8Array, position: number): void;
  /** As `read`, on the calling thread: for small reads that are expected in the page cache. */
  readSync(buffer: Uint8Array, position: number): number;
  /** fdatasync: earlier writes are durable when it resolves. After a rejection their state is unknown: crash. */
  datasync(): Promise<void>;
  /** Writes a range from the page cache to the device, which does not make it durable. Fails like `datasync`. */
  writeOut?(position: number, lengthBytes: number): Promise<void>;
  truncate(sizeBytes: number): Promise<void>;
  /** Absent if the file system cannot set times. */
  setModified?(modifiedMs: number): Promise<void>;
  stat(): Promise<FileStat>;
  /** Like `stat`, on the calling thread. Absent if that could block. */
  statSync?(): FileStat;
  /**
   * Deallocates whole pages (4096 bytes), which then read as zeros. The hole may become durable at once, so first
   * update durably any index that refers to the data. Returns false if unsupported.
   */
  punch?(position: number, lengthBytes: number): Promise<boolean>;
  close(): Promise<void>;
}

/** The start of a file. It is a consistent snapshot if `before` equals `after`. */
export type SmallRead = {
  readonly realPath: string;
  readonly before: FileStat;
  /** Empty unless the path is a regular file. */
  readonly bytes: Uint8Array;
  readonly after: FileStat;
};

export type DiskSpace = {
  readonly freeBytes: number;
  readonly totalBytes: number;
  /** Identifies the file system; absent if there is only one. */
  readonly device?: number;
};

/** Requests of a block device, from all programs. `reads` is the part of `completed` that only read. */
export type DriveCounters = { readonly completed: number; readonly reads?: number; readonly inFlight: number };

export type DirectoryEntry = { readonly name: string; readonly kind: "directory" | "link" | "other" };

export interface Disk {
  open(path: string, mode: OpenMode, options?: OpenOptions): Promise<DiskFile>;
  /** Throws `ENOENT`. Follows symbolic links. */
  stat(path: string): Promise<FileStat>;
  /** Like `stat`, but returns undefined for a symbolic link. Saves resolving every name of a large listing. */
  statUnlinked?(path: string): Promise<FileStat | undefined>;
  /** `path` with all symbolic links resolved. Throws `ENOENT`. */
  realPath(path: string): Promise<string>;
  /** Names in a directory, unsorted. */
  list(path: string): Promise<readonly string[]>;
  /** Like `list`, with the kind of each name. Absent, like `readLink`, if the disk has no symbolic links. */
  listKinds?(path: string): Promise<readonly DirectoryEntry[]>;
  /** The target of a symbolic link. Throws `EINVAL` for anything else. */
  readLink?(path: string): Promise<string>;
  /** With parents; no error if it exists. */
  makeDirectory(path: string): Promise<void>;
  rename(from: string, to: string): Promise<void>;
  /** Hard link; `EEXIST` if `to` exists: exclusive and atomic. */
  link(from: string, to: string): Promise<void>;
  /** Clones the file or has its server copy it, where the file system can. `EEXIST` if `to` exists. Not durable yet. */
  copy?(from: string, to: string): Promise<void>;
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
   * Creates a batch reader for the starts of many files, with a result or an error per file. A hung file system blocks
   * only its own reader. Absent if unsupported.
   */
  makeReader?(): (paths: readonly string[], bytesMax: number) => Promise<readonly (SmallRead | Error)[]>;
  /**
   * Reports the names in a directory that are written, created or removed, until the returned function is called.
   * Reports can be lost. Absent if unsupported; throws if the system has no watches left.
   */
  watch?(path: string, onName: (name: string) => void): () => void;
  /** Returns a reader of the counters of the device below `path`, which never blocks. Undefined if it has none. */
  driveCounters?(path: string): Promise<(() => DriveCounters | undefined) | undefined>;
  /** An exclusive lock that the kernel drops when the process dies; `undefined` if another process holds it. */
  lock(path: string): Promise<DiskLock | undefined>;
}

export interface DiskLock {
  release(): Promise<void>;
}

/** Whether the file system or its quota is full: the only disk error that can clear by itself. */
export function isFullDisk(error: unknown): boolean {
  const errno = errnoOf(error);
  return errno === "ENOSPC" || errno === "EDQUOT";
}

/** Fills `buffer` from `position`, stopping at the end of the file. Returns the number of bytes read. */
export async function readFully(file: Pick<DiskFile, "read">, buffer: Uint8Array, position: number): Promise<number> {
  let done = 0;
  while (done < buffer.length) {
    const count = await file.read(buffer.subarray(done), position + done);
    if (count === 0) break;
    done += count;
  }
  return done;
}

/** Closes the file when `use` has ended. */
export async function closeAfter<T>(file: DiskFile, use: (file: DiskFile) => Promise<T>): Promise<T> {
  try {
    return await use(file);
  } finally {
    await file.close();
  }
}

/** Reads a whole UTF-8 file that is known to be small. */
export async function readTextFile(disk: Disk, path: string): Promise<string> {
  const file = await disk.open(path, "read");
  try {
    const bytes = Buffer.alloc((await file.stat()).sizeBytes);
    return bytes.toString("utf8", 0, await readFully(file, bytes, 0));
  } finally {
    await file.close();
  }
}

/** Atomically and durably replaces the contents of `path`. */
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
