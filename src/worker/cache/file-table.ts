/** The files that the cache lists. Every file enters and leaves here, so that its space and its events stay in step. */

import type { BlockIndex, FileVersionId } from "../../base/ids.ts";
import type { Mutex } from "../../base/mutex.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { IndexState } from "./block-index.ts";
import type { CacheDirectory } from "./cache-directory.ts";
import { CachedFile } from "./cached-file.ts";
import { noListener } from "./events.ts";
import type { Forgotten } from "./hung-drives.ts";
import type { IndexFilePosition } from "./index-file.ts";
import { isLeftover, Leftovers } from "./leftovers.ts";
import type { BlockCacheLimits } from "./limits.ts";
import { wholePages } from "./pack-format.ts";
import type { PackPlace } from "./packs.ts";
import type { PageCacheBudget } from "./page-cache-budget.ts";
import type { ScratchSpace } from "./scratch-space.ts";
import type { CacheSpace } from "./space.ts";

type Dependencies = {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits: BlockCacheLimits;
  readonly pageCache: PageCacheBudget;
  readonly admission: Mutex;
  readonly space: CacheSpace;
  readonly scratch: ScratchSpace;
  readonly leftovers: Leftovers;
  readonly onForgotten: (file: CachedFile) => void;
  /** Called when the last user of a file has left. Returns whether that has removed the file. */
  readonly freeIfDue: (file: CachedFile) => boolean;
};

export class FileTable {
  events = noListener;
  readonly #deps: Dependencies;
  readonly #files = new Map<FileVersionId, CachedFile>();
  /** Includes leftovers, and files that the masters have yet to confirm. */
  readonly files: ReadonlyMap<FileVersionId, CachedFile> = this.#files;
  /** Open data files without users, longest idle first. */
  readonly #idle = new Set<CachedFile>();
  #usedBytes = 0;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  get usedBytes(): number {
    return this.#usedBytes;
  }

  filesIn(directory: CacheDirectory): CachedFile[] {
    return [...this.#files.values()].filter((file) => file.directory === directory);
  }

  addStaged(directory: CacheDirectory, state: IndexState): CachedFile {
    const file = this.add(directory, state);
    // A complete file is reported when its index is written.
    const { durable } = state;
    for (let block = 0 as BlockIndex; block < durable.length && !durable.isFull; block++) {
      if (durable.has(block)) this.events.onChange(file, { added: block });
    }
    return file;
  }

  async evict(victims: readonly CachedFile[], hasModel: boolean): Promise<void> {
    for (const victim of victims) {
      this.#deps.logger.info("evicted", { id: victim.id, path: victim.descriptor.path, bytes: victim.heldBytes });
    }
    const sizes = victims.map((victim) => [victim, victim.heldBytes] as const);
    const forgotten = this.forget(victims);
    if (hasModel) void this.events.withdraw(victims);
    // Packed files that go together share a flush. The others each need descriptors.
    await Promise.all(forgotten.filter(({ file }) => !file.hasDataFile).map((each) => this.erase(each)));
    for (const each of forgotten) if (each.file.hasDataFile) await this.erase(each);
    for (const [victim, bytes] of sizes) this.events.onEvicted(victim, bytes);
  }

  add(directory: CacheDirectory, state: IndexState, indexEnd?: IndexFilePosition, place?: PackPlace): CachedFile {
    const file = new CachedFile(
      {
        directory,
        clock: this.#deps.clock,
        logger: this.#deps.logger,
        limits: this.#deps.limits,
        pageCache: this.#deps.pageCache,
        onSynced: (synced) => this.events.onSynced(synced),
        onChange: (changed, change) => {
          if (this.#files.get(changed.id) !== changed) return;
          if (change.added !== undefined) this.#hold(changed, changed.blockLength(change.added));
          if (change.removed !== undefined) this.#hold(changed, -changed.blockLength(change.removed));
          this.#deps.space.noteChange(changed, change.added);
          if (change.added !== undefined) this.#deps.scratch.noteBlock(changed, change.added);
          if (!isLeftover(changed.descriptor)) this.events.onChange(changed, change);
        },
        onDamaged: (changed, block) => {
          this.#deps.logger.error("a block on disk is damaged: dropped, and will be fetched again", {
            id: changed.id,
            path: changed.descriptor.path,
            block,
            file: changed.dataPath,
          });
          this.events.onDamaged(changed, block);
        },
        onTouched: (changed) => {
          this.#deps.logger.warn("another process modified a cached file: verifying all of its blocks again", {
            id: changed.id,
            path: changed.descriptor.path,
            file: changed.dataPath,
          });
          this.events.onTouched(changed);
        },
        hasNoUnderStore: (asked) => this.events.hasNoUnderStore(asked),
        onUnusable: (lost, error) => {
          const { id, dataPath } = lost;
          const what = lost.isDiscarded ? "cannot be made whole" : "has vanished or is inaccessible";
          this.#deps.logger.warn(`a cached file ${what}: dropped`, { id, file: dataPath, error });
          this.events.onLost(lost);
          this.remove([lost]).catch(() => {});
        },
        onUse: (used) => {
          this.#deps.space.noteUse(used);
          this.#deps.scratch.noteUse(used);
        },
        onIdle: (idle) => this.#noteIdle(idle),
      },
      state,
      indexEnd,
      place,
    );
    return this.list(file);
  }

  list(file: CachedFile): CachedFile {
    this.#files.set(file.id, file);
    if (isLeftover(file.descriptor)) this.#deps.leftovers.add(file);
    else this.#deps.scratch.noteListed(file);
    this.#hold(file, file.heldBytes);
    this.#deps.space.add(file);
    return file;
  }

  /** Reports a file that has returned with its blocks. The first event makes the report a full one. */
  announce(file: CachedFile): void {
    this.events.onChange(file, { complete: false });
    if (file.isComplete) this.events.onChange(file, { complete: true });
  }

  #hold({ directory }: CachedFile, bytes: number): void {
    this.#usedBytes += bytes;
    directory.hold(Math.sign(bytes) * wholePages(Math.abs(bytes)));
  }

  /**
   * Forgets the files now and deletes them under the admission lock, so that no admission finds the old file. Resolves
   * when the masters know it, too.
   */
  async remove(files: readonly CachedFile[]): Promise<void> {
    using _ = this.#deps.space.deleting(files);
    const forgotten = this.forget(files);
    if (forgotten.length === 0) return;
    const erased = this.#deps.admission.run(async () => {
      for (const each of forgotten) await this.erase(each);
    });
    await Promise.all([erased, this.events.withdraw(forgotten.map(({ file }) => file))]);
  }

  /** Resolves after the deletions so far, and after the admissions that have waited for them. */
  async untilIdle(): Promise<void> {
    await this.#deps.admission.run(() => {});
    await this.#deps.clock.nextTurn();
  }

  forget(files: readonly CachedFile[]): readonly Forgotten[] {
    const held = [...new Set(files)].filter((file) => this.#files.get(file.id) === file);
    return held.map((file) => {
      this.#files.delete(file.id);
      this.#idle.delete(file);
      this.#deps.onForgotten(file);
      this.#deps.scratch.noteForgotten(file);
      this.#usedBytes -= file.heldBytes;
      file.directory.noteDeleted(wholePages(file.heldBytes));
      const reservation = this.#deps.space.remove(file);
      if (isLeftover(file.descriptor)) this.#deps.leftovers.delete(file);
      else this.events.onChange(file, { gone: true });
      return { file, reservation };
    });
  }

  /** Needs the admission lock. */
  async drop(file: CachedFile): Promise<void> {
    using _ = this.#deps.space.deleting([file]);
    for (const gone of this.forget([file])) await this.erase(gone);
  }

  async erase({ file, reservation }: Forgotten): Promise<void> {
    try {
      await file.directory.removing(file.remove());
    } catch (error) {
      file.directory.fail(error);
    }
    reservation?.release();
  }

  #noteIdle(file: CachedFile): void {
    this.#idle.delete(file);
    if (this.#deps.freeIfDue(file)) return;
    this.#idle.add(file);
    for (const oldest of this.#idle) {
      if (this.#idle.size <= this.#deps.limits.idleOpenFilesMax) return;
      this.#idle.delete(oldest);
      // A failed close needs no handling: a disk fault also shows elsewhere.
      oldest.closeHandles().catch(() => {});
    }
  }
}
