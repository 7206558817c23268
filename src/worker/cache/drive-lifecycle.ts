/** Takes the cache directories into service and out of it, with their files and exports, and follows their free space. */

import { isMissingFile } from "../../base/errors.ts";
import { forEachConcurrently } from "../../base/for-each-concurrently.ts";
import type { Mutex } from "../../base/mutex.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { CacheDirectory } from "./cache-directory.ts";
import type { CachedFile } from "./cached-file.ts";
import { DriveReturns } from "./drive-returns.ts";
import type { FileTable } from "./file-table.ts";
import type { HungDrives } from "./hung-drives.ts";
import { isLeftover } from "./leftovers.ts";
import type { OwningCluster } from "./owning-cluster.ts";
import { latestFirst, recoverFiles } from "./recover-files.ts";
import type { Recovery } from "./recovery.ts";
import { SavedHolds } from "./saved-holds.ts";
import { saveVerifications } from "./saved-verifications.ts";
import type { CacheExports, CacheSpace } from "./space.ts";
import type { Staging } from "./staging.ts";

/** Interval between checks of the file systems' free space. */
const spaceCheckMs = 10_000;
/** The holds are saved at those checks, but less often in a cache of very many files. */
const savePauseMsPerFile = 1;

type Dependencies = {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly directories: readonly CacheDirectory[];
  readonly admission: Mutex;
  readonly table: FileTable;
  readonly space: CacheSpace;
  readonly staging: Staging;
  readonly owner: OwningCluster;
  readonly hungDrives: HungDrives;
  readonly exports: () => CacheExports | undefined;
};

export class DriveLifecycle {
  readonly #deps: Dependencies;
  readonly #returns: DriveReturns;
  readonly #holds: SavedHolds;
  /** The space's `changeCount` when the holds were last saved, and when that may happen again. */
  #saved = { changeCount: 0, dueMs: 0 };
  readonly #saving = new Map<CacheDirectory, Promise<unknown>>();
  #spaceCheckTimer: Timer | undefined;
  #isClosed = false;

  constructor(dependencies: Dependencies) {
    const { directories, owner } = dependencies;
    this.#deps = dependencies;
    this.#holds = new SavedHolds(dependencies);
    this.#returns = new DriveReturns({
      ...dependencies,
      clusterId: () => owner.boundId ?? owner.clusterId,
      admit: (directory, found) => this.#readmit(directory, found),
    });
    for (const directory of directories) {
      directory.onFailed = () => this.#noteFailed(directory);
      directory.onFull = () => this.#scheduleSpaceCheck(0);
    }
  }

  /** Opens the directories and lists their files. Throws `unavailable` if another process has one. */
  async open(): Promise<void> {
    const { directories } = this.#deps;
    await forEachConcurrently(directories, directories.length, (each) => each.starting(() => each.open()));
    for (const directory of latestFirst(directories)) await directory.starting(() => this.#recover(directory));
  }

  /** Call when the exports are known, because files may be evicted from now on. */
  async start(): Promise<void> {
    this.#deps.space.noteExports();
    await this.#deps.space.shrinkToFit();
    this.#scheduleSpaceCheck(spaceCheckMs);
    this.#returns.start();
  }

  /** Makes all present blocks durable first. */
  async close(): Promise<void> {
    const { clock, logger, directories, table, staging, hungDrives } = this.#deps;
    this.#isClosed = true;
    this.#spaceCheckTimer?.clear();
    hungDrives.close();
    this.#returns.close();
    await staging.close();
    await Promise.all(this.#saving.values());
    await this.#saveHolds();
    for (const [directory, files] of Map.groupBy(table.files.values(), (file) => file.directory)) {
      await directory.whileUsable(saveVerifications(directory, files, clock)).catch((error: unknown) => {
        logger.warn("the next start will verify all files again", { directory: directory.path, error });
      });
    }
    const files = [...table.files.values(), ...hungDrives.displaced];
    await Promise.all(files.map((file) => file.directory.whileUsable(file.close())));
    await Promise.all(
      directories.map((each) => (each.watchdog.isHung ? each.whileUsable(each.close()) : each.close())),
    );
  }

  #scheduleSpaceCheck(delayMs: number): void {
    this.#spaceCheckTimer?.clear();
    if (this.#isClosed) return;
    this.#spaceCheckTimer = this.#deps.clock.timer(delayMs, () => {
      if (this.#deps.clock.monotonicMs() >= this.#saved.dueMs && this.#saving.size === 0) void this.#saveHolds();
      const checked = Promise.all(this.#deps.directories.map((each) => each.whileUsable(each.refreshCapacity()))).then(
        () => this.#deps.admission.run(() => this.#deps.space.shrinkToFit()),
      );
      // A failing disk takes its directory out of service, so the error needs no other handling.
      checked.catch(() => {}).finally(() => this.#scheduleSpaceCheck(spaceCheckMs));
    });
  }

  /** Never rejects. */
  async #saveHolds(): Promise<void> {
    const { clock, directories, logger, space, table } = this.#deps;
    if (space.changeCount === this.#saved.changeCount) return;
    this.#saved = {
      changeCount: space.changeCount,
      dueMs: clock.monotonicMs() + table.files.size * savePauseMsPerFile,
    };
    for (const directory of directories.filter(({ isUsable }) => isUsable)) {
      const saving = directory
        .whileUsable(this.#holds.save(directory, table.filesIn(directory)))
        .catch((error: unknown) =>
          logger.debug("the eviction order was not saved", { directory: directory.path, error }),
        )
        .finally(() => this.#saving.delete(directory));
      this.#saving.set(directory, saving);
    }
    await Promise.all(this.#saving.values());
  }

  /** Takes the files of a failed directory out of service and reports them as gone. */
  #noteFailed(directory: CacheDirectory): void {
    const { table, hungDrives, exports } = this.#deps;
    const files = table.filesIn(directory);
    exports()?.noteFailed(directory);
    this.#returns.noteFailed(directory, [...table.forget(files), ...hungDrives.takeAll(directory)]);
  }

  /** Its files are not READY until they have been verified. */
  async #readmit(directory: CacheDirectory, found: Recovery): Promise<void> {
    const { table, space, exports } = this.#deps;
    const files = await this.#recover(directory, found);
    if (directory.state !== "failed") await exports()?.noteReturned(directory);
    space.noteExports();
    for (const file of files) if (!file.isGone) table.announce(file);
  }

  async #recover(directory: CacheDirectory, returned?: Recovery): Promise<readonly CachedFile[]> {
    const { clock, logger, table, owner } = this.#deps;
    const requireService = (): void => {
      if (directory.state === "failed") throw directory.failure();
    };
    await recoverFiles(
      directory,
      {
        clock,
        logger,
        cached: table.files,
        drop: async (file) => {
          // A recovery that the start has left behind must not touch the copy on another drive.
          requireService();
          if (file.isUsed && !file.wasComplete) this.#deps.hungDrives.dropWhenIdle(file);
          else await table.drop(file);
        },
        add: (...recovered) => {
          requireService();
          if (owner.boundId === undefined) owner.unclaimed.add(directory);
          return table.add(directory, ...recovered);
        },
      },
      returned,
    );
    await this.#holds.restore(directory, table.files).catch((error: unknown) => {
      if (!isMissingFile(error)) logger.warn("the eviction order is lost", { directory: directory.path, error });
    });
    const files = table.filesIn(directory).filter(({ descriptor }) => !isLeftover(descriptor));
    for (const file of files) if (returned !== undefined && file.isComplete) file.distrust();
    if (directory.state !== "failed") await directory.joinSharedSpace();
    return files;
  }
}
