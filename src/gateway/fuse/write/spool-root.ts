/**
 * The directory below which each writable mount has its spool. A server locks the spools that it uses. Those of mounts
 * that ended while they had no server are removed after an hour, by which time a live mount has long attached again.
 */

import { HeadpondError } from "../../../base/errors.ts";
import type { Clock, Timer } from "../../../io/clock.ts";
import type { Logger } from "../../../io/logger.ts";
import type { SpoolDirectory } from "./spool.ts";

export type ClaimedSpools = SpoolDirectory & {
  /** `isRemoved`: the mount has ended. Otherwise the files stay for its next server. */
  release(isRemoved: boolean): Promise<void>;
};

const sweepMs = 3_600_000;

export class SpoolRoot {
  readonly #root: SpoolDirectory;
  readonly #clock: Clock;
  readonly #logger: Logger;
  #sweep: Timer | undefined;

  constructor(root: SpoolDirectory, { clock, logger }: { readonly clock: Clock; readonly logger: Logger }) {
    this.#root = root;
    this.#clock = clock;
    this.#logger = logger;
    this.#sweepLater();
  }

  /** Throws `unavailable` if another server has the mount's spool. */
  async claim(mountId: string): Promise<ClaimedSpools> {
    const { disk, space } = this.#root;
    const path = `${this.#root.path}/${encodeURIComponent(mountId)}`;
    await disk.makeDirectory(path);
    const lock = await disk.lock(`${path}/lock`);
    if (lock === undefined) throw new HeadpondError("unavailable", `${path} is in use by the mount's previous server`);
    const release = async (isRemoved: boolean): Promise<void> => {
      try {
        if (isRemoved) await disk.removeTree(path);
      } finally {
        await lock.release();
      }
    };
    return { disk, space, path, release };
  }

  close(): void {
    this.#sweep?.clear();
  }

  #sweepLater(): void {
    this.#sweep = this.#clock.timer(sweepMs, () => {
      this.#sweepLater();
      void this.#removeUnused();
    });
  }

  async #removeUnused(): Promise<void> {
    for (const name of await this.#root.disk.list(this.#root.path).catch(() => [])) {
      const unused = await this.claim(name).catch(() => undefined);
      if (unused === undefined) continue;
      this.#logger.warn("removing the spool of a FUSE mount that has ended", { directory: unused.path });
      await unused.release(true).catch((error: unknown) => this.#logger.warn("failed to remove a spool", { error }));
    }
  }
}
