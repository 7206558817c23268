/**
 * Routes work around a drive that hangs, while another one answers. Silence proves nothing, so nothing complete is
 * deleted. A file that a start, a load or a reader waits for is *displaced*: the cache no longer lists it, so it is
 * fetched onto another drive, but it keeps its bytes, its space and its background sync. When its drive answers, it
 * returns to the cache. If another copy is in use by then, it is deleted instead, once no export links to it.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { FileVersionId } from "../../base/ids.ts";
import type { Mutex } from "../../base/mutex.ts";
import { parentPath } from "../../base/path.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { CacheDirectory } from "./cache-directory.ts";
import type { CachedFile } from "./cached-file.ts";
import { driveLimits } from "./drive-watchdog.ts";
import { wholePages } from "./pack-format.ts";
import type { Reservation } from "./reservation.ts";

/** A file that has left the cache, and whose bytes are still on disk. */
export type Forgotten = { readonly file: CachedFile; readonly reservation: Reservation | undefined };

type Displaced = Forgotten & { readonly clusterId: string | undefined; readonly diskBytes: number };

type Dependencies = {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly directories: readonly CacheDirectory[];
  readonly files: ReadonlyMap<FileVersionId, CachedFile>;
  readonly admission: Mutex;
  readonly couldFit: (bytes: number) => boolean;
  readonly hasNoUnderStore: (file: CachedFile) => boolean;
  readonly isLinked: (file: CachedFile) => boolean;
  readonly forget: (files: readonly CachedFile[]) => readonly Forgotten[];
  readonly relist: (file: CachedFile) => void;
  readonly erase: (forgotten: Forgotten) => Promise<void>;
};

export class HungDrives {
  readonly #deps: Dependencies;
  readonly #bypassed = new Set<CacheDirectory>();
  readonly #displaced = new Set<Displaced>();
  #timer: Timer | undefined;
  #isClosed = false;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    for (const directory of dependencies.directories) directory.onHung = () => this.#bypass(directory);
  }

  get displaced(): readonly CachedFile[] {
    return Array.from(this.#displaced, ({ file }) => file);
  }

  /** Displaces those of one model's files that are on a hung drive, if another drive can take all of them. */
  displace(model: readonly CachedFile[]): void {
    const { files, couldFit, hasNoUnderStore } = this.#deps;
    const stuck = model.filter((file) => !file.directory.isUsable && files.get(file.id) === file);
    // A damaged export stays with its repair.
    if (stuck.length === 0 || stuck.some((file) => hasNoUnderStore(file) || (file.wasExported && !file.isFull))) return;
    if (!couldFit(stuck.reduce((sum, { descriptor }) => sum + wholePages(descriptor.sizeBytes), 0))) return;
    this.#setAside(stuck);
  }

  /**
   * Returns the displaced ones of an export's files to the cache, and displaces their other copies instead. If the cache
   * lists a model partly on each drive while engines use both copies, neither export can be offered.
   */
  recall(linked: ReadonlyMap<FileVersionId, CachedFile>): void {
    for (const each of [...this.#displaced].filter(({ file }) => linked.get(file.id) === file)) {
      const other = this.#deps.files.get(each.file.id);
      if (!each.file.directory.isUsable || !mayReturn(each)) continue;
      if (other === undefined || !other.isFull || other.isOpen || other.isProtected) continue;
      this.#setAside([other]);
      this.#relist(each, other);
    }
  }

  /** For a copy that has never been complete. A write that is under way would create a deleted file again. */
  dropWhenIdle(file: CachedFile): void {
    this.#setAside([file]);
    this.#schedule();
  }

  /** For a version that is not cached: its displaced copy, if its drive answers again. Needs the admission lock. */
  restore(id: FileVersionId): CachedFile | undefined {
    const found = [...this.#displaced].find(({ file }) => file.id === id && file.directory.isUsable);
    if (found === undefined) return undefined;
    const { file } = found;
    if (!mayReturn(found))
      throw new HeadpondError("unavailable", `${file.descriptor.path}: an earlier copy is being removed: try again`);
    this.#relist(found);
    return file;
  }

  /** Hands over the displaced files of a directory that has failed. */
  takeAll(directory: CacheDirectory): readonly Forgotten[] {
    return [...this.#displaced].filter(({ file }) => file.directory === directory).map((each) => this.#take(each));
  }

  close(): void {
    this.#isClosed = true;
    this.#timer?.clear();
  }

  #bypass(directory: CacheDirectory): void {
    const { directories, files, logger } = this.#deps;
    if (!directories.some((other) => other.isUsable && !other.watchdog.isStalled)) return;
    if (directory.isUsable) logger.warn("a drive hangs: new work goes to the others", { directory: directory.path });
    this.#bypassed.add(directory);
    directory.setBypassed(true);
    const awaited = [...files.values()].filter((file) => file.directory === directory && isAwaited(file));
    for (const model of Map.groupBy(awaited, ({ descriptor }) => parentPath(descriptor.path)).values())
      this.displace(model);
    this.#schedule();
  }

  #schedule(): void {
    if (this.#isClosed || this.#bypassed.size + this.#displaced.size === 0) return;
    this.#timer ??= this.#deps.clock.timer(driveLimits.checkMs, () => {
      void this.#deps.admission.run(async () => {
        await this.#settle();
        this.#timer = undefined;
        this.#schedule();
      });
    });
  }

  async #settle(): Promise<void> {
    const { files, isLinked, forget, erase, logger } = this.#deps;
    for (const directory of this.#bypassed) {
      if (directory.watchdog.isStalled || directory.isRemoving) continue;
      logger.info("a drive answers again", { directory: directory.path });
      this.#bypassed.delete(directory);
      directory.setBypassed(false);
    }
    for (const each of this.#displaced) {
      const { file } = each;
      // A write that has waited for the drive would create the file again.
      if (!file.directory.isUsable || (file.isGone && file.isUsed)) continue;
      const other = files.get(file.id);
      if (
        other?.directory.isUsable === true &&
        mayReturn(each) &&
        !other.isOpen &&
        !other.isProtected &&
        !isLinked(other)
      ) {
        // In one tick, so that the masters never miss the version.
        const forgotten = forget([other]);
        this.#relist(each, other);
        for (const gone of forgotten) await erase(gone);
      } else if (!mayReturn(each) || (files.has(file.id) && !file.isOpen && !isLinked(file)))
        await erase(this.#take(each));
      else if (other === undefined) this.#relist(each);
    }
  }

  #setAside(files: readonly CachedFile[]): void {
    for (const file of files) file.noteDisplaced();
    for (const { file, reservation } of this.#deps.forget(files)) {
      const diskBytes = wholePages(file.heldBytes);
      file.directory.hold(diskBytes);
      this.#displaced.add({ file, reservation, diskBytes, clusterId: file.directory.identity.clusterId });
    }
  }

  #relist(displaced: Displaced, replaced?: CachedFile): void {
    this.#take(displaced).reservation?.release();
    this.#deps.relist(displaced.file);
    if (replaced?.isPinned === true) displaced.file.setPinned(true);
  }

  #take(displaced: Displaced): Forgotten {
    this.#displaced.delete(displaced);
    displaced.file.directory.hold(-displaced.diskBytes);
    return displaced;
  }
}

/** A file without a block may be in the middle of its admission. */
function isAwaited(file: CachedFile): boolean {
  return file.isOpen || file.isProtected || (!file.wasComplete && file.heldBytes === 0);
}

function mayReturn({ file, clusterId }: Displaced): boolean {
  return !file.isGone && clusterId === file.directory.identity.clusterId;
}
