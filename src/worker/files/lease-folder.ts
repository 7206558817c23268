/** Writes the lease files of one cache directory, also when other programs have filled its disk. */

import { isMissingFile } from "../../base/errors.ts";
import { MiB } from "../../base/units.ts";
import { closeAfter, type Disk, isFullDisk, replaceFile, unlinkIfThere } from "../../io/disk/disk.ts";

/** XFS needs several hundred kilobytes of free space to create a file. */
const reserveBytes = MiB;

export class LeaseFolder {
  /** Not below `files/`, which containers mount. */
  readonly path: string;
  readonly #disk: Disk;
  readonly #cacheDirectory: string;
  /** A file whose space is given up for a lease. */
  readonly #reservePath: string;
  #hasReserve = false;

  constructor(disk: Disk, cacheDirectory: string) {
    this.path = `${cacheDirectory}/leases`;
    this.#disk = disk;
    this.#cacheDirectory = cacheDirectory;
    this.#reservePath = `${cacheDirectory}/leases.reserve`;
  }

  /** Takes as much of the reserve as the disk has. Never rejects. */
  async reserve(): Promise<void> {
    if (this.#hasReserve) return;
    this.#hasReserve = true;
    try {
      await this.#disk.makeDirectory(this.path);
      await closeAfter(await this.#disk.open(this.#reservePath, "open-or-create"), async (file) => {
        const { sizeBytes } = await file.stat();
        if (sizeBytes < reserveBytes) await file.write(Buffer.alloc(reserveBytes - sizeBytes), sizeBytes);
      });
    } catch {
      this.#hasReserve = false;
    }
  }

  /** Survives this process when it resolves, and with `isDurable` also a power cut. Throws disk errors. */
  async write(id: string, bytes: Uint8Array, isDurable: boolean): Promise<void> {
    try {
      await this.#write(id, bytes, isDurable);
    } catch (error) {
      if (!isFullDisk(error)) throw error;
      this.#hasReserve = false;
      // Some file systems free the space of a removed file only later.
      const file = await this.#disk.open(this.#reservePath, "write").catch(() => Promise.reject(error as Error));
      await closeAfter(file, () => file.truncate(0));
      await this.#write(id, bytes, isDurable);
    }
  }

  /** Syncs the lease, unless it has ended. */
  async sync(id: string): Promise<void> {
    try {
      await closeAfter(await this.#disk.open(this.#pathOf(id), "read"), (file) => file.datasync());
      await Promise.all([this.#disk.syncDirectory(this.path), this.#disk.syncDirectory(this.#cacheDirectory)]);
    } catch (error) {
      if (!isMissingFile(error)) throw error;
    }
  }

  async remove(id: string, isDurable: boolean): Promise<void> {
    await unlinkIfThere(this.#disk, this.#pathOf(id));
    if (isDurable) await this.#disk.syncDirectory(this.path);
    await this.reserve();
  }

  async #write(id: string, bytes: Uint8Array, isDurable: boolean): Promise<void> {
    const disk = this.#disk;
    const path = this.#pathOf(id);
    await disk.makeDirectory(this.path);
    if (isDurable) {
      // Side by side, because each sync may queue behind a model's pages.
      await Promise.all([replaceFile(disk, path, bytes), disk.syncDirectory(this.#cacheDirectory)]);
      return;
    }
    await unlinkIfThere(disk, `${path}.new`);
    await closeAfter(await disk.open(`${path}.new`, "create"), (file) => file.write(bytes, 0));
    await disk.rename(`${path}.new`, path);
  }

  #pathOf(id: string): string {
    return `${this.path}/${id}.json`;
  }
}
