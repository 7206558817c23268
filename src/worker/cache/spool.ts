/**
 * Buffers a body of unknown length on disk, because replication needs the length in advance. The spool file uses cache
 * space and does not survive a restart.
 */

import type { FileVersionId } from "../../base/ids.ts";
import { MiB } from "../../base/units.ts";
import { type DiskFile, unlinkIfThere } from "../../io/disk/disk.ts";
import type { CacheDirectory } from "./cache-directory.ts";

export const spoolSuffix = ".spool";
/** Space is reserved in steps of this size. */
const stepBytes = 64 * MiB;
const pieceBytes = MiB;

/** Reserves space, in `directory` if one is given. Throws `no-space`. */
export type ReserveSpace = (bytes: number, directory?: CacheDirectory) => Promise<CacheDirectory>;

export class Spool {
  readonly #directory: CacheDirectory;
  readonly #path: string;
  readonly #file: DiskFile;
  #reservedBytes = stepBytes;
  #sizeBytes = 0;

  private constructor(directory: CacheDirectory, path: string, file: DiskFile) {
    this.#directory = directory;
    this.#path = path;
    this.#file = file;
  }

  /** Consumes the whole body. Leaves nothing behind on failure. */
  static async take(id: FileVersionId, body: AsyncIterable<Uint8Array>, reserveSpace: ReserveSpace): Promise<Spool> {
    const directory = await reserveSpace(stepBytes);
    const path = `${directory.versionsPath}/${id}${spoolSuffix}`;
    let spool: Spool | undefined;
    try {
      spool = new Spool(directory, path, await directory.disk.open(path, "open-or-create"));
      for await (const bytes of body) await spool.#add(bytes, reserveSpace);
      return spool;
    } catch (error) {
      if (spool === undefined) directory.release(stepBytes);
      else await spool.drop();
      throw error;
    }
  }

  get sizeBytes(): number {
    return this.#sizeBytes;
  }

  async *read(): AsyncGenerator<Uint8Array, void, undefined> {
    for (let at = 0; at < this.#sizeBytes;) {
      const piece = new Uint8Array(Math.min(pieceBytes, this.#sizeBytes - at));
      const count = await this.#file.read(piece, at);
      if (count === 0) throw new Error(`${this.#path} has ${at} bytes, not ${this.#sizeBytes}`);
      yield piece.subarray(0, count);
      at += count;
    }
  }

  async drop(): Promise<void> {
    await this.#file.close().catch(() => {});
    await unlinkIfThere(this.#directory.disk, this.#path).catch((error: unknown) => this.#directory.fail(error));
    this.#directory.noteDeleted(this.#sizeBytes);
    this.#directory.release(this.#reservedBytes);
  }

  async #add(bytes: Uint8Array, reserveSpace: ReserveSpace): Promise<void> {
    if (this.#sizeBytes + bytes.length > this.#reservedBytes) {
      await reserveSpace(stepBytes, this.#directory);
      this.#reservedBytes += stepBytes;
    }
    try {
      await this.#file.write(bytes, this.#sizeBytes);
    } catch (error) {
      throw this.#directory.writeFailed(error);
    }
    this.#sizeBytes += bytes.length;
    this.#directory.hold(bytes.length);
  }
}
