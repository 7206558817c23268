/** A temporary file in a cache directory, whose blocks are written and freed one by one. A restart deletes it. */

import { Mutex } from "../../base/mutex.ts";
import { MiB } from "../../base/units.ts";
import { closeAfter, type DiskFile, type OpenMode, unlinkIfThere } from "../../io/disk/disk.ts";
import type { CacheDirectory } from "./cache-directory.ts";
import { spoolSuffix } from "./spool.ts";

/** A large file is synced in steps of this size, so that its last sync is short. */
const syncStepBytes = 64 * MiB;

export class ScratchFile {
  readonly directory: CacheDirectory;
  readonly #path: string;
  readonly #changes = new Mutex();
  #blockCount = 0;
  #heldBytes = 0;
  /** The part of `#heldBytes` for which it has a reservation of its own. */
  #chargedBytes = 0;
  #unsyncedBytes = 0;
  /** False once any sync has failed. */
  #synced = Promise.resolve(true);

  constructor(directory: CacheDirectory) {
    this.directory = directory;
    this.#path = `${directory.versionsPath}/scratch-${crypto.randomUUID()}${spoolSuffix}`;
  }

  get blockCount(): number {
    return this.#blockCount;
  }

  /** Counts a block that is about to be written. `free` or `moveTo` must follow. */
  add(length: number): void {
    this.#blockCount++;
    this.#heldBytes += length;
    this.directory.hold(length);
  }

  /** Reserves space for all of its blocks. */
  charge(): void {
    const bytes = this.#heldBytes - this.#chargedBytes;
    this.#chargedBytes += bytes;
    this.directory.reserve(bytes);
    this.directory.scratchBytes += bytes;
  }

  async write(bytes: Uint8Array, position: number): Promise<void> {
    await this.#changes.run(() => this.#use("open-or-create", (file) => file.write(bytes, position)));
    this.#unsyncedBytes += bytes.length;
    if (this.#unsyncedBytes >= syncStepBytes && (await this.#synced)) void this.sync();
  }

  read(buffer: Uint8Array, position: number): Promise<number> {
    return this.#use("read", (file) => file.read(buffer, position));
  }

  /** Whether all that was written is durable. */
  sync(): Promise<boolean> {
    const sync = () => this.#use("write", (file) => file.datasync().then(() => true)).catch(() => false);
    if (this.#unsyncedBytes > 0) this.#synced = this.#synced.then((isIntact) => isIntact && sync());
    this.#unsyncedBytes = 0;
    return this.#synced;
  }

  /** Where holes cannot be punched, the space returns with the last block. Never rejects. */
  free(position: number, length: number): Promise<void> {
    const { directory } = this;
    const isLast = --this.#blockCount === 0;
    return this.#changes.run(async () => {
      if (isLast) await unlinkIfThere(directory.disk, this.#path).catch((error: unknown) => directory.fail(error));
      else if (!(await this.#use("write", async (file) => file.punch?.(position, length)).catch(() => false))) return;
      const bytes = isLast ? this.#heldBytes : length;
      directory.noteDeleted(bytes);
      this.#uncount(bytes);
    });
  }

  /** Hands all blocks and their space over to the owner of `path`. Deletes them and returns false if that fails. */
  async moveTo(path: string): Promise<boolean> {
    try {
      await this.#changes.run(() => this.directory.disk.rename(this.#path, path));
    } catch {
      this.#blockCount = 1;
      await this.free(0, this.#heldBytes);
      return false;
    }
    this.#blockCount = 0;
    this.directory.hold(-this.#heldBytes);
    this.#uncount(this.#heldBytes);
    return true;
  }

  #uncount(bytes: number): void {
    const chargedBytes = Math.min(bytes, this.#chargedBytes);
    this.#heldBytes -= bytes;
    this.#chargedBytes -= chargedBytes;
    this.directory.scratchBytes -= chargedBytes;
    this.directory.release(chargedBytes);
  }

  async #use<T>(mode: OpenMode, use: (file: DiskFile) => Promise<T>): Promise<T> {
    return closeAfter(await this.directory.disk.open(this.#path, mode, { punches: mode === "write" }), use);
  }
}
