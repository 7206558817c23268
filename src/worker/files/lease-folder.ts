/** Writes the lease files of one cache directory, also when other programs have filled its disk. */

import { isMissingFile } from "../../base/errors.ts";
import { MiB } from "../../base/units.ts";
import { closeAfter, type Disk, isFullDisk, readTextFile, replaceFile, unlinkIfThere } from "../../io/disk/disk.ts";
import { type CacheDirectory } from "../cache/cache-directory.ts";

/** XFS needs several hundred kilobytes of free space to create a file. */
const reserveBytes = MiB;

type EndedLease = { readonly id: string; readonly createdMs: number };

/** A later lease may have the same id. */
export const endedName = ({ id, createdMs }: EndedLease): string => `${id}-${createdMs}`;

export class LeaseFolder {
  /** Not below `files/`, which containers mount. */
  readonly path: string;
  readonly #disk: Disk;
  readonly directory: CacheDirectory;
  /** A file whose space is given up for a lease. */
  readonly #reservePath: string;
  #hasReserve = false;

  constructor(directory: CacheDirectory) {
    this.path = `${directory.path}/leases`;
    this.#disk = directory.disk;
    this.directory = directory;
    this.#reservePath = `${this.path}.reserve`;
  }

  /** Remembers a lease that has ended while its own drive did not work, so that it does not return with that drive. */
  async recordEnded(lease: EndedLease & { readonly cacheDirectory: string }): Promise<void> {
    await this.#disk.makeDirectory(`${this.path}.ended`);
    await replaceFile(this.#disk, `${this.path}.ended/${endedName(lease)}`, Buffer.from(lease.cacheDirectory));
    await this.#disk.syncDirectory(this.directory.path);
  }

  /** Those records about the `returned` directories, by `endedName`. Each has a function that removes it after their recovery. */
  async readEnded(returned: readonly CacheDirectory[]) {
    const records: [string, () => unknown][] = [];
    for (const name of await this.#disk.list(`${this.path}.ended`).catch(() => [])) {
      const path = `${this.path}.ended/${name}`;
      const about = await readTextFile(this.#disk, path).catch(() => undefined);
      const subject = returned.find((each) => each.path === about);
      const remove = () => subject?.isUsable && this.directory.whileUsable(this.#disk.unlink(path).catch(() => {}));
      if (subject !== undefined) records.push([name, remove]);
    }
    return records;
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
      await Promise.all([this.#disk.syncDirectory(this.path), this.#disk.syncDirectory(this.directory.path)]);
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
      await Promise.all([replaceFile(disk, path, bytes), disk.syncDirectory(this.directory.path)]);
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
