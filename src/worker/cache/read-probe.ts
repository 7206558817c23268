/**
 * Asks a drive for one page, past the page cache. Engines read exported files without the worker, which would otherwise
 * not learn that their drive is dead. A drive that does not answer is left to the watchdog.
 */

import { errnoOf } from "../../base/errors.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import type { Disk } from "../../io/disk/disk.ts";
import { alignedBuffer } from "../../io/system/aligned-buffer.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";

const pageBytes = 4096;
/** Other errors, such as a missing file or too many open ones, say nothing about the drive. */
const driveErrors: ReadonlySet<string | undefined> = new Set(["EIO", "ENXIO", "ENODEV"]);

type Dependencies = {
  readonly disk: Disk;
  readonly clock: Clock;
  /** A file that is always durable, so that its read waits for no write. */
  readonly path: string;
  /** Counts a read error. Returns whether the drive is still in service. */
  readonly onError: (error: unknown) => boolean;
};

export class ReadProbe {
  readonly #deps: Dependencies;
  /** At most one runs, so that a hung drive blocks one thread and delays one start. */
  #running: Promise<void> | undefined;
  #page: Uint8Array | undefined;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** Resolves when the drive has answered or failed, or `waitMs` after the probe began. Never rejects. */
  run(waitMs: number): Promise<void> {
    return (this.#running ??= this.#start(waitMs));
  }

  async #start(waitMs: number): Promise<void> {
    using timeout = timeoutSignal(this.#deps.clock, waitMs);
    const probe = this.#readUntilDecided().finally(() => (this.#running = undefined));
    await untilAborted(probe, timeout.signal).catch(() => {});
  }

  async #readUntilDecided(): Promise<void> {
    const { disk, path, onError } = this.#deps;
    for (;;) {
      try {
        const file = await disk.open(path, "read", { direct: true });
        try {
          await file.read((this.#page ??= alignedBuffer(pageBytes)), 0);
          return;
        } finally {
          await file.close();
        }
      } catch (error) {
        if (!driveErrors.has(errnoOf(error)) || !onError(error)) return;
      }
    }
  }
}
