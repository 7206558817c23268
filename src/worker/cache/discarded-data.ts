/**
 * Truncates a data file that cannot be made whole. Its missing blocks would read as zeros through every hard link,
 * descriptor and mapping, whereas an empty file ends reads and raises `SIGBUS`.
 */

import { isMissingFile } from "../../base/errors.ts";
import { closeAfter, type DiskFile, unlinkIfThere } from "../../io/disk/disk.ts";
import type { Logger } from "../../io/logger.ts";
import type { CacheDirectory } from "./cache-directory.ts";

export class DiscardedData {
  /** Never rejects. It may not resolve if the drive hangs. */
  readonly truncated: Promise<void>;
  readonly #truncate: () => Promise<void>;
  #file: DiskFile | undefined;
  #isFinished = false;

  constructor({ disk }: CacheDirectory, path: string, logger: Logger) {
    const truncate = async (): Promise<void> => {
      this.#file = await disk.open(path, "write");
      await this.#file.truncate(0);
      // Under its name, it would get its length back when it is next opened.
      await unlinkIfThere(disk, path);
    };
    this.#truncate = async () => {
      await closeAfter(await disk.open(path, "write"), (file) => file.truncate(0));
      await unlinkIfThere(disk, path);
    };
    this.truncated = truncate().catch((error: unknown) => {
      if (!isMissingFile(error)) logger.error("a damaged file cannot be truncated: stop its readers", { path, error });
    });
  }

  /** For a drive that may have refused the first attempt, while no other file has the name. Throws disk errors. */
  async repeat(): Promise<void> {
    await this.truncated;
    await this.#truncate().catch((error: unknown) => {
      if (!isMissingFile(error)) throw error;
    });
  }

  /** Call when the worker's last write has ended, which may have extended the file again. */
  finish(): void {
    if (this.#isFinished) return;
    this.#isFinished = true;
    this.truncated.then(() => this.#file && closeAfter(this.#file, (file) => file.truncate(0))).catch(() => {});
  }
}
