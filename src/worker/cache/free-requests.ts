/**
 * Frees cached files on request, and remembers those that must wait for a reader, an export or a hung drive. It works in
 * short steps, one at a time on each drive, so that a start waits for one step at most.
 */

import type { FileVersionId } from "../../base/ids.ts";
import { KeyedMutex } from "../../base/mutex.ts";
import { parentPath } from "../../base/path.ts";
import { MiB } from "../../base/units.ts";
import type { CacheDirectory } from "./cache-directory.ts";
import type { CachedFile } from "./cached-file.ts";
import type { FileTable } from "./file-table.ts";
import type { CacheExports } from "./space.ts";

/** A step deletes files until it has reached either limit. */
const stepFilesMax = 16;
const stepBytesMax = 256 * MiB;

export class FreeRequests {
  readonly #table: FileTable;
  readonly #exports: () => CacheExports | undefined;
  readonly #displaced: () => readonly CachedFile[];
  /** To be freed when the last reader leaves, each with whether that is urgent. */
  readonly #freedWhenIdle = new Map<CachedFile, boolean>();
  /** The running requests, by the files that they have yet to free. */
  readonly #running = new Map<Set<CachedFile>, Promise<unknown>>();
  readonly #turns = new KeyedMutex<CacheDirectory>();
  #step = Promise.withResolvers<void>();

  constructor(table: FileTable, exports: () => CacheExports | undefined, displaced: () => readonly CachedFile[]) {
    this.#displaced = displaced;
    this.#table = table;
    this.#exports = exports;
  }

  /**
   * Frees versions on request. Pinned and protected ones stay; one that is being read is freed after its last reader.
   * Unless `isUrgent`, the files of an export that was just replaced stay for a while. Returns the bytes
   * that were not deferred.
   */
  async free(ids: readonly FileVersionId[], isUrgent = false): Promise<number> {
    const wanted = [...new Set(ids)]
      .flatMap((id) => this.#table.files.get(id) ?? [])
      .filter((file) => !file.isPinned && !file.isProtected);
    // A displaced copy would take the place of the freed one (hung-drives.ts), so it is freed when it returns.
    for (const copy of this.#displaced().filter(({ id }) => ids.includes(id))) {
      const { isPinned, isProtected } = this.#table.files.get(copy.id) ?? copy;
      if (!isPinned && !isProtected) this.#defer(copy, isUrgent);
    }
    const pending = new Set(wanted);
    const byDrive = Map.groupBy(wanted, ({ directory }) => directory);
    const freeing = Promise.all(Array.from(byDrive, (drive) => this.#freeOn(...drive, pending, isUrgent)));
    this.#running.set(pending, freeing);
    try {
      return (await freeing).reduce((sum, bytes) => sum + bytes, 0);
    } finally {
      this.#running.delete(pending);
      this.#noteStep();
    }
  }

  /** Resolves as soon as `isEnough` holds, or the running requests have ended. */
  async until(isEnough: () => boolean): Promise<void> {
    const running = [...this.#running.keys()];
    while (running.some((each) => this.#running.has(each)) && !isEnough()) await this.#step.promise;
  }

  /** The files that have not had their turn stay. */
  async close(): Promise<void> {
    for (const pending of this.#running.keys()) pending.clear();
    await Promise.allSettled(this.#running.values());
  }

  /** Retries the deferred frees of files that are no longer in use. */
  retry(): void {
    for (const file of this.#freedWhenIdle.keys()) if (file.isGone) this.forget(file);
    const idle = [...this.#freedWhenIdle].filter(
      ([file]) =>
        this.#table.files.get(file.id) === file &&
        !file.isOpen &&
        !this.#exports()?.isHeld(file.id) &&
        !this.#running.keys().some((pending) => pending.has(file)),
    );
    for (const [isUrgent, files] of Map.groupBy(idle, (entry) => entry[1])) {
      const ids = files.map(([{ id }]) => id);
      // A failing disk takes its directory out of service by itself.
      this.free(ids, isUrgent).catch(() => {});
    }
  }

  /** Cancels a pending or deferred free, also of the file's displaced copies. */
  revoke(file: CachedFile): void {
    for (const copy of [file, ...this.#displaced()]) if (copy.id === file.id) this.forget(copy);
  }

  /** This copy has left the cache. */
  forget(file: CachedFile): void {
    this.#freedWhenIdle.delete(file);
    for (const pending of this.#running.keys()) pending.delete(file);
  }

  /** For a file whose last user has left. Returns whether it is being removed. */
  freeIfDue(file: CachedFile): boolean {
    // Checking a file's links opens it and leaves it idle again, so with exports only `retry` frees files.
    if (this.#exports() !== undefined || !this.#freedWhenIdle.delete(file) || file.isPinned || file.isProtected)
      return false;
    // `remove` takes the directory out of service itself when its disk fails.
    this.#table.remove([file]).catch(() => {});
    return true;
  }

  async #freeOn(drive: CacheDirectory, files: readonly CachedFile[], pending: Set<CachedFile>, isUrgent: boolean) {
    const exports = this.#exports();
    const isDue = (file: CachedFile): boolean => pending.has(file) && !file.isPinned && !file.isProtected;
    const reports: Promise<void>[] = [];
    let bytes = 0;
    const freeFolders = async (folders: readonly CachedFile[]): Promise<void> => {
      const unread = folders.filter((file) => isDue(file) && !file.isOpen);
      const kept = exports && (await exports.release(unread, isUrgent ? "evict" : "free"));
      for (const step of inSteps(folders.map((file) => [file]))) {
        const going: CachedFile[] = [];
        for (const file of step.filter(isDue)) {
          if (file.isOpen || kept?.has(file.id) || exports?.isLinked(file)) this.#defer(file, isUrgent);
          else going.push(file);
        }
        for (const file of step) pending.delete(file);
        bytes += going.reduce((sum, { heldBytes }) => sum + heldBytes, 0);
        reports.push(this.#table.remove(going));
        await this.#table.untilIdle();
        this.#noteStep();
      }
    };
    // An export is examined once for all files of a folder.
    const folders = Map.groupBy(files, ({ descriptor }) => parentPath(descriptor.path));
    for (const step of inSteps(folders.values())) await this.#turns.run(drive, () => freeFolders(step));
    await Promise.all(reports);
    return bytes;
  }

  #noteStep(): void {
    this.#step.resolve();
    this.#step = Promise.withResolvers();
  }

  #defer(file: CachedFile, isUrgent: boolean): void {
    this.#freedWhenIdle.set(file, isUrgent || this.#freedWhenIdle.get(file) === true);
  }
}

/** Joins the groups, and splits none. */
function* inSteps(groups: Iterable<readonly CachedFile[]>): Generator<CachedFile[]> {
  let step: CachedFile[] = [];
  for (const group of groups) {
    step = step.concat(group);
    if (step.length < stepFilesMax && step.reduce((sum, { heldBytes }) => sum + heldBytes, 0) < stepBytesMax) continue;
    yield step;
    step = [];
  }
  if (step.length > 0) yield step;
}
