/**
 * Group commit for directory entries: callers share a directory sync that *started* after their entry was made. A
 * failed sync fails all callers that it covered, and the directory is not durable until a sync succeeds. (Known file
 * systems go read-only after a failed directory sync, so a later success can be trusted.)
 */

import { errnoOf } from "../../base/errors.ts";
import type { Disk } from "../../io/disk/disk.ts";

type Directory = {
  /** Number of names created or seen so far. */
  marks: number;
  /** Number of those that are durable. */
  durable: number;
  /** Number of those that the running sync covers. */
  covered: number;
  running: Promise<void> | undefined;
};

export class DurableNames {
  readonly #disk: Disk;
  /** Only those that have, or had until just now, names that may not be durable. */
  readonly #directories = new Map<string, Directory>();

  constructor(disk: Disk) {
    this.#disk = disk;
  }

  /** A name in `path` may not be durable yet. */
  mark(path: string): void {
    const directory = this.#directories.get(path);
    if (directory === undefined) this.#directories.set(path, { marks: 1, durable: 0, covered: 0, running: undefined });
    else directory.marks++;
  }

  /** Whether a name in `path` may not be durable yet. */
  isPending(path: string): boolean {
    return this.#directories.has(path);
  }

  /** Resolves when every name that was marked in `path` before the call is durable. */
  async settle(path: string): Promise<void> {
    const directory = this.#directories.get(path);
    if (directory === undefined) return;
    const target = directory.marks;
    while (directory.durable < target) {
      directory.running ??= this.#sync(path, directory);
      const isCovered = directory.covered >= target;
      try {
        await directory.running;
      } catch (error) {
        if (isCovered) throw error;
      }
    }
  }

  /** Like `settle`, for all directories. */
  async settleAll(): Promise<void> {
    if (this.#directories.size === 1) {
      for (const path of this.#directories.keys()) await this.settle(path);
      return;
    }
    await Promise.all([...this.#directories.keys()].map((path) => this.settle(path)));
  }

  async #sync(path: string, directory: Directory): Promise<void> {
    directory.covered = directory.marks;
    try {
      await this.#disk.syncDirectory(path);
      directory.durable = directory.covered;
    } catch (error) {
      // Removed since: with all its names.
      if (errnoOf(error) !== "ENOENT") throw error;
      directory.durable = directory.covered;
    } finally {
      directory.running = undefined;
      if (directory.durable === directory.marks) this.#directories.delete(path);
    }
  }
}
