/**
 * A second index of a cached file, which also lists the blocks that are only in the page cache. Those survive the
 * worker's process but not the kernel, so its name has the boot id, and it is never synced. Without it, the recovery
 * after `kill -9` would discard blocks of a file that an engine is reading.
 */

import { Mutex } from "../../base/mutex.ts";
import { type Disk, unlinkIfThere } from "../../io/disk/disk.ts";
import { IndexEncoder, type IndexState } from "./block-index.ts";

export class UnsyncedIndex {
  readonly #disk: Disk;
  readonly #path: string;
  readonly #updates = new Mutex();

  constructor(disk: Disk, path: string) {
    this.#disk = disk;
    this.#path = path;
  }

  /** After earlier updates, writes what `current` returns, or removes the file if that is undefined. Throws disk errors. */
  update(current: () => IndexState | undefined): Promise<void> {
    return this.#updates.run(async () => {
      const state = current();
      if (state === undefined) return unlinkIfThere(this.#disk, this.#path);
      const bytes = new IndexEncoder().whole(state);
      const next = `${this.#path}.new`;
      const file = await this.#disk.open(next, "create");
      try {
        await file.write(bytes, 0);
        // ext4 writes a file to the disk when it is renamed over another, and would queue it behind the model's data.
        await this.#unlink();
        await this.#disk.rename(next, this.#path);
      } catch (error) {
        await unlinkIfThere(this.#disk, next);
        throw error;
      } finally {
        await file.close();
      }
    });
  }

  /** Freeing a file's blocks can wait for a busy drive. Those of an open file are freed when it is closed. */
  async #unlink(): Promise<void> {
    const file = await this.#disk.open(this.#path, "read").catch(() => undefined);
    try {
      await unlinkIfThere(this.#disk, this.#path);
    } finally {
      file?.close().catch(() => {});
    }
  }
}
