/** The directory for the links and small files of `run`. A cached model must also start on a full disk. */

import { lstat, mkdir } from "node:fs/promises";
import { HeadpondError } from "../../base/errors.ts";
import { isFullDisk } from "../../io/disk/disk.ts";

const groupAndOthers = 0o077;

export class RunDirectory {
  readonly #preferred: string;
  readonly #note: (message: string) => void;
  readonly #fallback: string;
  #isFull = false;

  constructor(
    preferred: string,
    note: (message: string) => void,
    fallback = `/dev/shm/headpond-${process.getuid?.()}`,
  ) {
    this.#preferred = preferred;
    this.#note = note;
    this.#fallback = fallback;
  }

  /** Repeats `write` in a directory in memory if the disk is full. Throws `no-space` if that fails too. */
  async write<T>(write: (directory: string) => Promise<T>): Promise<T> {
    try {
      return await write(this.#isFull ? this.#fallback : this.#preferred);
    } catch (error) {
      if (!isFullDisk(error)) throw error;
      const problem = `the disk of ${this.#preferred} is full`;
      if (this.#isFull || !(await makePrivate(this.#fallback)))
        throw new HeadpondError("no-space", `${problem}: free some space, or pass another --dir`, { cause: error });
      this.#isFull = true;
      this.#note(`headpond: ${problem}: using ${this.#fallback}`);
      return this.write(write);
    }
  }
}

/** Another user could have made the directory, and would then choose the engine's weights. */
async function makePrivate(directory: string): Promise<boolean> {
  await mkdir(directory, 0o700).catch(() => {});
  const stats = await lstat(directory).catch(() => undefined);
  return stats?.isDirectory() === true && stats.uid === process.getuid?.() && (stats.mode & groupAndOthers) === 0;
}
