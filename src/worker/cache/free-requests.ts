/** Frees cached files on request, and remembers those that must wait for a reader, an export or a hung drive. */

import type { FileVersionId } from "../../base/ids.ts";
import type { CachedFile } from "./cached-file.ts";
import type { FileTable } from "./file-table.ts";
import type { CacheExports } from "./space.ts";

export class FreeRequests {
  readonly #table: FileTable;
  readonly #exports: () => CacheExports | undefined;
  readonly #displaced: () => readonly CachedFile[];
  /** To be freed when the last reader leaves, each with whether that is urgent. */
  readonly #freedWhenIdle = new Map<CachedFile, boolean>();

  constructor(table: FileTable, exports: () => CacheExports | undefined, displaced: () => readonly CachedFile[]) {
    this.#displaced = displaced;
    this.#table = table;
    this.#exports = exports;
  }

  /**
   * Frees versions on request. Pinned and protected ones stay; one that is being read is freed after its last reader.
   * Unless `isUrgent`, the files of an export that was just replaced stay for a while. Returns the bytes freed immediately.
   */
  async free(ids: readonly FileVersionId[], isUrgent = false): Promise<number> {
    const exports = this.#exports();
    const wanted = [...new Set(ids)]
      .flatMap((id) => this.#table.files.get(id) ?? [])
      .filter((file) => !file.isPinned && !file.isProtected);
    // A displaced copy would take the place of the freed one (hung-drives.ts), so it is freed when it returns.
    for (const copy of this.#displaced().filter(({ id }) => ids.includes(id))) {
      const { isPinned, isProtected } = this.#table.files.get(copy.id) ?? copy;
      if (!isPinned && !isProtected) this.#defer(copy, isUrgent);
    }
    const unread = wanted.filter((file) => !file.isOpen);
    const kept = exports && (await exports.release(unread, isUrgent ? "evict" : "free"));
    const evicted: CachedFile[] = [];
    let bytes = 0;
    for (const file of wanted) {
      if (file.isPinned || file.isProtected || this.#table.files.get(file.id) !== file) continue;
      if (file.isOpen || kept?.has(file.id) || exports?.isLinked(file)) {
        this.#defer(file, isUrgent);
        continue;
      }
      bytes += file.heldBytes;
      evicted.push(file);
    }
    await this.#table.remove(evicted);
    return bytes;
  }

  /** Retries the deferred frees of files that are no longer in use. */
  retry(): void {
    for (const file of this.#freedWhenIdle.keys()) if (file.isGone) this.forget(file);
    const idle = [...this.#freedWhenIdle].filter(
      ([file]) => this.#table.files.get(file.id) === file && !file.isOpen && !this.#exports()?.isHeld(file.id),
    );
    for (const [isUrgent, files] of Map.groupBy(idle, (entry) => entry[1])) {
      const ids = files.map(([{ id }]) => id);
      // A failing disk takes its directory out of service by itself.
      this.free(ids, isUrgent).catch(() => {});
    }
  }

  /** Cancels a deferred free, also of the file's displaced copies. */
  revoke(file: CachedFile): void {
    for (const copy of [file, ...this.#displaced()]) if (copy.id === file.id) this.forget(copy);
  }

  /** This copy has left the cache. */
  forget(file: CachedFile): void {
    this.#freedWhenIdle.delete(file);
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

  #defer(file: CachedFile, isUrgent: boolean): void {
    this.#freedWhenIdle.set(file, isUrgent || this.#freedWhenIdle.get(file) === true);
  }
}
