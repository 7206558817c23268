/**
 * `Disk` on node:fs, with Node's own errors. Uses plain descriptors, because a FileHandle costs more per call and
 * closes itself when it is garbage-collected.
 */

import fs from "node:fs";
import { dirname } from "node:path";
import { errnoOf } from "../../base/errors.ts";
import { type SystemCalls, systemCalls } from "../system/system-calls.ts";
import type { DirectoryEntry, Disk, DiskFile, DiskLock, DiskSpace, FileStat, OpenMode, OpenOptions } from "./disk.ts";
import { driveCountersOf } from "./drive-counters.ts";
import { takeFileLock } from "./file-lock.ts";
import { FileReads } from "./file-reads.ts";
import { toFileStat } from "./file-stat.ts";

const { O_RDONLY, O_RDWR, O_CREAT, O_EXCL, O_DIRECTORY } = fs.constants;
/** 0 outside Linux, where `direct` has no effect. */
const directFlag: number = (fs.constants as { O_DIRECT?: number }).O_DIRECT ?? 0;

const openFlags: Readonly<Record<OpenMode, number>> = {
  read: O_RDONLY,
  write: O_RDWR,
  create: O_RDWR | O_CREAT | O_EXCL,
  "open-or-create": O_RDWR | O_CREAT,
};

/**
 * A shorter read from the page cache costs less than its hand-over to the thread pool. Loops over a file use longer
 * reads, so they still yield to the event loop.
 */
const inlineReadBytesMax = 64 * 1024 - 1;

export type NodeDiskOptions = {
  /** Restrict new files and directories to their owner, as for a master's data. Otherwise the umask applies. */
  readonly isPrivate?: boolean;
};

export class NodeDisk implements Disk {
  readonly #fileMode: number;
  readonly #directoryMode: number;

  constructor({ isPrivate = false }: NodeDiskOptions = {}) {
    this.#fileMode = isPrivate ? 0o600 : 0o666;
    this.#directoryMode = isPrivate ? 0o700 : 0o777;
  }

  makeReader(): ReturnType<NonNullable<Disk["makeReader"]>> {
    const reads = new FileReads();
    return (paths, bytesMax) => reads.read(paths, bytesMax);
  }

  async open(path: string, mode: OpenMode, options: OpenOptions = {}): Promise<DiskFile> {
    const flags = openFlags[mode];
    const made = this.#fileMode;
    const calls = options.punches === true || options.readsInline === true ? await systemCalls() : undefined;
    if (options.readsInline === true && !options.direct)
      return new NodeFile(path, await openWithoutAccessTime(path, flags, made), calls);
    if (!options.direct || directFlag === 0) return new NodeFile(path, await openDescriptor(path, flags, made), calls);
    try {
      return new NodeFile(path, await openDescriptor(path, flags | directFlag, made));
    } catch (error) {
      if (errnoOf(error) !== "EINVAL") throw error;
      // tmpfs and others reject O_DIRECT, some after creating the file, so the retry must not be exclusive.
      return new NodeFile(path, await openDescriptor(path, flags & ~O_EXCL, made));
    }
  }

  async stat(path: string): Promise<FileStat> {
    return toFileStat(await fs.promises.stat(path));
  }

  statUnlinked(path: string): Promise<FileStat | undefined> {
    return new Promise((resolve, reject) => {
      fs.lstat(path, (error, stats) => {
        if (error !== null) reject(error);
        else resolve(stats.isSymbolicLink() ? undefined : toFileStat(stats));
      });
    });
  }

  watch(path: string, onName: (name: string) => void): () => void {
    const watcher = fs.watch(path, { persistent: false }, (_event, name) => onName(name ?? ""));
    watcher.on("error", () => watcher.close());
    return () => watcher.close();
  }

  realPath(path: string): Promise<string> {
    return fs.promises.realpath(path);
  }

  async list(path: string): Promise<readonly string[]> {
    return fs.promises.readdir(path);
  }

  async listKinds(path: string): Promise<readonly DirectoryEntry[]> {
    return (await fs.promises.readdir(path, { withFileTypes: true })).map((entry) => ({
      name: entry.name,
      kind: entry.isSymbolicLink() ? "link" : entry.isDirectory() ? "directory" : "other",
    }));
  }

  readLink(path: string): Promise<string> {
    return fs.promises.readlink(path);
  }

  /** Creates one level at a time: Node's recursive mkdir never returns where directories cannot be made (/proc). */
  async makeDirectory(path: string): Promise<void> {
    if ((await this.#makeOne(path)) === undefined) return;
    const parent = dirname(path);
    if (parent !== path) await this.makeDirectory(parent);
    const missing = await this.#makeOne(path);
    if (missing !== undefined) throw missing;
  }

  /** Returns the error if the parent is missing, and undefined once the directory exists. */
  async #makeOne(path: string): Promise<Error | undefined> {
    try {
      await fs.promises.mkdir(path, { mode: this.#directoryMode });
    } catch (error) {
      if (errnoOf(error) === "ENOENT") return error as Error;
      if (errnoOf(error) !== "EEXIST" || !(await fs.promises.stat(path)).isDirectory()) throw error;
    }
    return undefined;
  }

  rename(from: string, to: string): Promise<void> {
    return fs.promises.rename(from, to);
  }

  link(from: string, to: string): Promise<void> {
    return fs.promises.link(from, to);
  }

  copy(from: string, to: string): Promise<void> {
    return fs.promises.copyFile(from, to, fs.constants.COPYFILE_EXCL | fs.constants.COPYFILE_FICLONE);
  }

  unlink(path: string): Promise<void> {
    return fs.promises.unlink(path);
  }

  removeDirectory(path: string): Promise<void> {
    return fs.promises.rmdir(path);
  }

  removeTree(path: string): Promise<void> {
    return fs.promises.rm(path, { recursive: true, force: true });
  }

  async syncDirectory(path: string): Promise<void> {
    const descriptor = await openDescriptor(path, O_RDONLY | O_DIRECTORY, 0);
    try {
      await new Promise<void>((resolve, reject) => fs.fsync(descriptor, settle(resolve, reject)));
    } finally {
      // Nothing was written through it, so there is no need to wait.
      closeDescriptor(descriptor).catch(() => {});
    }
  }

  async space(path: string): Promise<DiskSpace> {
    const [{ bavail, blocks, bsize }, { dev }] = await Promise.all([fs.promises.statfs(path), fs.promises.stat(path)]);
    return { freeBytes: bavail * bsize, totalBytes: blocks * bsize, device: dev };
  }

  driveCounters(path: string): ReturnType<typeof driveCountersOf> {
    return driveCountersOf(path);
  }

  /** Creates `path` if absent; its directory must exist. See `file-lock.ts` for the lock's scope. */
  async lock(path: string): Promise<DiskLock | undefined> {
    return takeFileLock(path, this.#fileMode);
  }
}

/** An open file that is lent to an operation. Only a descriptor can be posted to another thread. */
export type FileRef<Use extends keyof DiskFile> = number | Pick<DiskFile, Use | "descriptor">;

export function fileAt<Use extends keyof DiskFile>(ref: FileRef<Use>): Pick<DiskFile, Use> {
  return typeof ref === "number" ? new NodeFile(`descriptor ${ref}`, ref) : ref;
}

class NodeFile implements DiskFile {
  readonly path: string;
  #descriptor: number;
  readonly #calls: SystemCalls | undefined;
  /** Calls on the thread pool that have not returned. Each holds the descriptor's number. */
  #pendingCalls = 0;
  #closeWhenIdle: (() => void) | undefined;

  constructor(path: string, descriptor: number, calls?: SystemCalls) {
    this.path = path;
    this.#descriptor = descriptor;
    this.#calls = calls;
  }

  get descriptor(): number {
    return this.#descriptor;
  }

  read(buffer: Uint8Array, position: number): Promise<number> {
    const { length } = buffer;
    if (length <= inlineReadBytesMax && this.#calls?.readCached(this.#descriptor, buffer, position) === length) {
      return Promise.resolve(length);
    }
    return this.#call((done) => fs.read(this.#descriptor, buffer, 0, length, position, done));
  }

  async write(buffer: Uint8Array, position: number): Promise<void> {
    for (let written = 0; written < buffer.length;) {
      // A write may be short, for example on a full disk; the next one then reports the error.
      written += await this.#call<number>((done) =>
        fs.write(this.#descriptor, buffer, written, buffer.length - written, position + written, done),
      );
    }
  }

  writeSync(buffer: Uint8Array, position: number): void {
    for (let written = 0; written < buffer.length;) {
      written += fs.writeSync(this.#descriptor, buffer, written, buffer.length - written, position + written);
    }
  }

  readSync(buffer: Uint8Array, position: number): number {
    return fs.readSync(this.#descriptor, buffer, 0, buffer.length, position);
  }

  datasync(): Promise<void> {
    return this.#call<void>((done) => fs.fdatasync(this.#descriptor, done));
  }

  async writeOut(position: number, lengthBytes: number): Promise<void> {
    const calls = this.#calls;
    if (calls === undefined) return;
    const result = await this.#call<number>((done) => calls.writeOut(this.#descriptor, position, lengthBytes, done));
    if (result < 0) throw Object.assign(new Error(`${this.path}: sync_file_range has failed`), { code: "EIO" });
  }

  truncate(sizeBytes: number): Promise<void> {
    return this.#call<void>((done) => fs.ftruncate(this.#descriptor, sizeBytes, done));
  }

  setModified(modifiedMs: number): Promise<void> {
    return this.#call<void>((done) => fs.futimes(this.#descriptor, modifiedMs / 1000, modifiedMs / 1000, done));
  }

  async stat(): Promise<FileStat> {
    return toFileStat(await this.#call<fs.Stats>((done) => fs.fstat(this.#descriptor, done)));
  }

  statSync(): FileStat {
    return toFileStat(fs.fstatSync(this.#descriptor));
  }

  async punch(position: number, lengthBytes: number): Promise<boolean> {
    const calls = this.#calls;
    if (calls === undefined) return false;
    const punched = calls.punch(this.#descriptor, position, lengthBytes);
    this.#pendingCalls++;
    return punched.finally(() => this.#endCall());
  }

  /**
   * Idempotent, because the descriptor number may have been reused by then. For the same reason the descriptor outlives
   * pending calls, which would otherwise fail or reach another file. The caller does not wait for them: they may hang.
   */
  async close(): Promise<void> {
    const descriptor = this.#descriptor;
    if (descriptor === -1) return;
    this.#descriptor = -1;
    if (this.#pendingCalls === 0) await closeDescriptor(descriptor);
    else this.#closeWhenIdle = () => fs.close(descriptor, () => {});
  }

  #endCall(): void {
    if (--this.#pendingCalls === 0) this.#closeWhenIdle?.();
  }

  #call<T>(start: (done: (error: Error | null, result: T) => void) => void): Promise<T> {
    return new Promise((resolve, reject) => {
      start((error, result) => {
        this.#endCall();
        if (error) reject(error);
        else resolve(result);
      });
      // After the start, which throws if the file is closed.
      this.#pendingCalls++;
    });
  }
}

function openDescriptor(path: string, flags: number, mode: number): Promise<number> {
  return new Promise((resolve, reject) => {
    fs.open(path, flags, mode, (error, descriptor) => (error === null ? resolve(descriptor) : reject(error)));
  });
}

/** Even a read from the page cache waits for a hung drive's journal if it updates the access time. Only owners can opt out. */
function openWithoutAccessTime(path: string, flags: number, mode: number): Promise<number> {
  return openDescriptor(path, flags | (fs.constants.O_NOATIME ?? 0), mode).catch((error: unknown) => {
    if (errnoOf(error) !== "EPERM") throw error;
    return openDescriptor(path, flags, mode);
  });
}

function closeDescriptor(descriptor: number): Promise<void> {
  return new Promise((resolve, reject) => fs.close(descriptor, settle(resolve, reject)));
}

function settle(resolve: () => void, reject: (error: Error) => void): (error?: Error | null) => void {
  return (error) => (error === null || error === undefined ? resolve() : reject(error));
}
