/**
 * The files in which a writable mount keeps bytes until they are published: one directory per mount, and one file per
 * draft. They survive the server's process, but need not be synced, since a mount does not survive its machine.
 * A published spool becomes the cache's data file by a hard link.
 */

import { errnoOf, HeadpondError, isHeadpondError } from "../../../base/errors.ts";
import { KiB, MiB } from "../../../base/units.ts";
import { type Disk, type DiskFile, isFullDisk, readFully, unlinkIfThere } from "../../../io/disk/disk.ts";

/** Accounts for spooled bytes. `worker/cache/upload-space.ts` implements it. */
export type SpoolSpace = {
  /** Evicts cached files if necessary. Throws `no-space`. */
  reserve(bytes: number, purpose: string): Promise<void>;
  noteWritten(bytes: number): void;
  release(reservedBytes: number, writtenBytes: number): void;
  /** Reserves and counts bytes that are on disk already. */
  recover(bytes: number): Promise<void>;
  /** Free space includes what eviction can make. */
  available(): Promise<{ readonly totalBytes: number; readonly freeBytes: number }>;
};

export type SpoolDirectory = { readonly disk: Disk; readonly path: string; readonly space: SpoolSpace };

export const spoolLimits = {
  /** A growing file reserves a quarter of its size ahead, and at most this much. */
  reserveAheadBytesMax: 64 * MiB,
  /** Larger reads and writes go to the thread pool. */
  inlineBytesMax: 64 * KiB,
  /** An upload holds two buffers of this size. */
  pieceBytes: MiB,
} as const;

/** Ends the name of a spool's copy until that replaces it. */
export const copySuffix = ".copy";

/** For a spool that is not part of a cache: only its file system limits it. */
export function unmanagedSpace(disk: Disk, path: string): SpoolSpace {
  const nothing = async (): Promise<void> => {};
  return {
    reserve: nothing,
    recover: nothing,
    noteWritten: () => {},
    release: () => {},
    available: () => disk.space(path),
  };
}

/** One file. Changes must not overlap each other. Methods throw `no-space`, or `internal` if the disk fails. */
export class Spool {
  readonly #directory: SpoolDirectory;
  readonly #path: string;
  #file: DiskFile;
  /** Reads in flight, which `close` waits for. */
  readonly #reads = new Set<Promise<unknown>>();
  #sizeBytes = 0;
  #reservedBytes = 0;
  /** Bytes that count as being on disk. A sparse file has fewer than its size. */
  #writtenBytes = 0;
  /** The running `writeBack`, and the size at which the latest began. */
  #syncing: Promise<void> | undefined;
  #syncedBytes = 0;
  #syncFailure: HeadpondError | undefined;

  private constructor(directory: SpoolDirectory, file: DiskFile) {
    this.#directory = directory;
    this.#path = file.path;
    this.#file = file;
  }

  static async create(directory: SpoolDirectory, name: string): Promise<Spool> {
    const { disk, path } = directory;
    try {
      // A server that was killed while it filled the file has left it behind.
      await unlinkIfThere(disk, `${path}/${name}`);
      return new Spool(directory, await disk.open(`${path}/${name}`, "create"));
    } catch (error) {
      throw failure(path, error);
    }
  }

  /** Opens the file that an earlier server has left. */
  static async resume(directory: SpoolDirectory, name: string): Promise<{ spool: Spool; modifiedMs: number }> {
    try {
      const spool = new Spool(directory, await directory.disk.open(`${directory.path}/${name}`, "write"));
      const { sizeBytes, modifiedMs } = await spool.#file.stat();
      await directory.space.recover(sizeBytes);
      spool.#sizeBytes = spool.#reservedBytes = spool.#writtenBytes = sizeBytes;
      return { spool, modifiedMs: Math.floor(modifiedMs) };
    } catch (error) {
      throw failure(directory.path, error);
    }
  }

  get sizeBytes(): number {
    return this.#sizeBytes;
  }

  /** Returns the number of bytes, which is smaller only at the end of the file. */
  async read(target: Uint8Array, position: number): Promise<number> {
    const reading = readFully(this.#file, target, position);
    this.#reads.add(reading);
    try {
      return await reading;
    } catch (error) {
      throw failure(this.#directory.path, error);
    } finally {
      this.#reads.delete(reading);
    }
  }

  /**
   * By default the whole file. A piece is valid until the next one is requested, and the next is read meanwhile.
   * `buffers` holds two pieces, or the whole range.
   */
  async *pieces(
    start = 0,
    end = this.#sizeBytes,
    buffers = Buffer.allocUnsafeSlow(Math.min(2 * spoolLimits.pieceBytes, end - start)),
  ): AsyncGenerator<Uint8Array, void, undefined> {
    const { pieceBytes } = spoolLimits;
    const begin = (position: number): Promise<Uint8Array> => {
      const offset = (position - start) % (2 * pieceBytes);
      const piece = buffers.subarray(offset, offset + Math.min(pieceBytes, end - position));
      const reading = this.read(piece, position).then((count) => {
        if (count === piece.length) return piece;
        throw failure(this.#directory.path, `${this.#path} has fewer than ${end} bytes`);
      });
      // The consumer may stop before it asks for this piece.
      reading.catch(() => {});
      return reading;
    };
    for (let position = start, next = start < end ? begin(start) : undefined; next !== undefined;) {
      const piece: Uint8Array = await next;
      position += pieceBytes;
      next = position < end ? begin(position) : undefined;
      yield piece;
    }
  }

  async write(bytes: Uint8Array, position: number): Promise<void> {
    const end = position + bytes.length;
    if (end > this.#reservedBytes) await this.#reserveAhead(end);
    try {
      if (bytes.length <= spoolLimits.inlineBytesMax) this.#file.writeSync(bytes, position);
      else await this.#file.write(bytes, position);
    } catch (error) {
      throw failure(this.#directory.path, error);
    }
    this.#sizeBytes = Math.max(this.#sizeBytes, end);
    const addedBytes = Math.min(bytes.length, this.#sizeBytes - this.#writtenBytes);
    this.#writtenBytes += addedBytes;
    this.#directory.space.noteWritten(addedBytes);
  }

  async resize(sizeBytes: number): Promise<void> {
    await this.reserve(sizeBytes);
    try {
      await this.#file.truncate(sizeBytes);
    } catch (error) {
      throw failure(this.#directory.path, error);
    }
    if (sizeBytes < this.#sizeBytes) this.#releaseAbove(sizeBytes);
    this.#sizeBytes = sizeBytes;
  }

  /** Makes sure that the file may grow to this size. */
  async reserve(sizeBytes: number): Promise<void> {
    if (sizeBytes <= this.#reservedBytes) return;
    await this.#directory.space.reserve(sizeBytes - this.#reservedBytes, "a file that is written through a FUSE mount");
    this.#reservedBytes = sizeBytes;
  }

  /** Gives the file a second name. `detach` must precede the next change. */
  async link(path: string): Promise<void> {
    await this.#syncing;
    // The kernel reports a failed write-back only once, so the cache's own sync would succeed.
    if (this.#syncFailure !== undefined) throw this.#syncFailure;
    await this.#directory.disk.link(this.#path, path);
  }

  /** Starts a sync in the background, unless one is running or the file has grown by fewer bytes since the last. */
  writeBack(grownBytesMin: number): void {
    if (this.#syncing !== undefined || this.#sizeBytes - this.#syncedBytes < grownBytesMin) return;
    this.#syncedBytes = this.#sizeBytes;
    this.#syncing = this.#file
      .datasync()
      .catch((error: unknown) => void (this.#syncFailure = failure(this.#directory.path, error)))
      .finally(() => (this.#syncing = undefined));
  }

  /** Replaces the file by a copy, so that changes do not show under its other names. The cache accounts for those. */
  async detach(signal: AbortSignal): Promise<void> {
    const { disk, space } = this.#directory;
    const linked = this.#file;
    const copyPath = `${this.#path}${copySuffix}`;
    let copy: DiskFile | undefined;
    try {
      copy = await disk.open(copyPath, "create");
      let position = 0;
      for await (const piece of this.pieces()) {
        signal.throwIfAborted();
        await copy.write(piece, position);
        position += piece.length;
      }
      await disk.rename(copyPath, this.#path);
    } catch (error) {
      await copy?.close().catch(() => {});
      await unlinkIfThere(disk, copyPath).catch(() => {});
      throw signal.aborted || isHeadpondError(error) ? error : failure(this.#directory.path, error);
    }
    this.#file = copy;
    space.noteWritten(this.#sizeBytes - this.#writtenBytes);
    this.#writtenBytes = this.#sizeBytes;
    await Promise.allSettled(this.#reads);
    await linked.close().catch(() => {});
  }

  /** Leaves the file to the next server. Never rejects. */
  async close(): Promise<void> {
    while (this.#reads.size > 0) await Promise.allSettled(this.#reads);
    await this.#syncing;
    await this.#file.close().catch(() => {});
    this.#releaseAbove(0);
  }

  /** Never rejects. A file that stays is removed with its directory. */
  async remove(): Promise<void> {
    await unlinkIfThere(this.#directory.disk, this.#path).catch(() => {});
    await this.close();
  }

  async #reserveAhead(sizeBytes: number): Promise<void> {
    try {
      await this.reserve(sizeBytes + Math.min(Math.floor(sizeBytes / 4), spoolLimits.reserveAheadBytesMax));
    } catch (error) {
      if (!isHeadpondError(error, "no-space")) throw error;
      await this.reserve(sizeBytes);
    }
  }

  #releaseAbove(sizeBytes: number): void {
    const writtenBytes = Math.min(this.#writtenBytes, sizeBytes);
    this.#directory.space.release(this.#reservedBytes - sizeBytes, this.#writtenBytes - writtenBytes);
    [this.#reservedBytes, this.#writtenBytes] = [sizeBytes, writtenBytes];
  }
}

function failure(path: string, error: unknown): HeadpondError {
  const options = { cause: error };
  if (isFullDisk(error) || errnoOf(error) === "EFBIG") {
    return new HeadpondError("no-space", `the file system of ${path} is full: free some space there`, options);
  }
  return new HeadpondError("internal", `the spool in ${path} has failed: ${errnoOf(error) ?? String(error)}`, options);
}
