/**
 * Returns failed cache directories to service. After a pause, a directory must take a synced write, and is then recovered
 * as at a start. The pause doubles each time that it fails again soon after a return.
 */

import { HoldOff } from "../../base/hold-off.ts";
import type { Mutex } from "../../base/mutex.ts";
import type { Clock } from "../../io/clock.ts";
import type { CacheDirectory, CacheIdentity } from "./cache-directory.ts";
import type { CachedFile } from "./cached-file.ts";
import type { Forgotten } from "./hung-drives.ts";
import { type Recovery, recoverDirectory } from "./recovery.ts";
import type { Staging } from "./staging.ts";

/** The first pause before a failed directory is tried again. */
export const driveReturnMs = 10_000;

type Dependencies = {
  readonly clock: Clock;
  readonly directories: readonly CacheDirectory[];
  readonly admission: Mutex;
  readonly staging: Pick<Staging, "dropAll">;
  /** The cluster that the worker serves, if it knows one. */
  readonly clusterId: () => string | undefined;
  /** Adds the directory's files, exports and leases. Runs under the admission lock. */
  readonly admit: (directory: CacheDirectory, found: Recovery) => Promise<void>;
};

export class DriveReturns {
  readonly #deps: Dependencies;
  readonly #holdOffs = new Map<CacheDirectory, HoldOff>();
  readonly #closing = new AbortController();
  readonly #opened = Promise.withResolvers<void>();

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** No directory returns before this call. */
  start(): void {
    this.#opened.resolve();
  }

  /** `forgotten`: the files that the directory had. */
  noteFailed(directory: CacheDirectory, forgotten: readonly Forgotten[]): void {
    for (const { reservation } of forgotten) reservation?.release();
    void this.#retry(directory, new Set(forgotten.map(({ file }) => file)));
  }

  /** Waits for no attempt, because its drive may never answer. */
  close(): void {
    this.#closing.abort(new Error("the worker is stopping"));
  }

  /** Never rejects. */
  async #retry(directory: CacheDirectory, files: Set<CachedFile>): Promise<void> {
    const { clock } = this.#deps;
    const { signal } = this.#closing;
    const holdOff = this.#holdOffs.getOrInsertComputed(directory, () => new HoldOff());
    const { failureCount, identity } = directory;
    await Promise.all([this.#opened.promise, ...Array.from(files, (file) => file.salvage())]);
    while (!signal.aborted && directory.state === "failed" && directory.failureCount === failureCount) {
      try {
        await clock.sleep(driveReturnMs * holdOff.factor(clock.monotonicMs()), signal);
        await this.#attempt(directory, files, holdOff, identity);
      } catch (error) {
        directory.noteObstacle(error);
        // The attempt may have taken the lock after the cache has released it.
        if (signal.aborted && error !== signal.reason) await directory.close().catch(() => {});
      }
    }
  }

  async #attempt(
    directory: CacheDirectory,
    files: Set<CachedFile>,
    holdOff: HoldOff,
    former: CacheIdentity,
  ): Promise<void> {
    const { clock, directories, admission, staging, admit } = this.#deps;
    await staging.dropAll(directory);
    if (directory.isRemoving || [...files].some(({ isUsed }) => isUsed)) throw new Error("requests still wait for it");
    await directory.reopen();
    for (const file of files) await file.retire().then(() => files.delete(file));
    // A drive that has never been in service, or that was emptied.
    const identity = directories.find(({ state }) => state !== "failed")?.identity ?? former;
    if (directory.identity.clusterId === undefined && (await isEmpty(directory))) await directory.setIdentity(identity);
    this.#requireWanted(directory);
    const found = await recoverDirectory(directory, true);
    await admission.run(async () => {
      this.#requireWanted(directory);
      holdOff.acted(clock.monotonicMs());
      directory.setBypassed(false);
      directory.resume();
      await directory.removing(admit(directory, found).catch((error: unknown) => directory.fail(error)));
    });
  }

  #requireWanted({ identity: { clusterId } }: CacheDirectory): void {
    if (this.#closing.signal.aborted) throw new Error("the cache is closed");
    if (clusterId !== (this.#deps.clusterId() ?? clusterId))
      throw new Error("its files are not those of this cluster: restart the worker");
  }
}

async function isEmpty({ disk, path, versionsPath }: CacheDirectory): Promise<boolean> {
  return (await disk.list(versionsPath)).length + (await disk.list(`${path}/packs`).catch(() => [])).length === 0;
}
