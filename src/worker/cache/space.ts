/**
 * Space management of the block cache: chooses the directory for a new file, evicts to make space, and shrinks the
 * cache when its capacity drops. eviction.ts selects the victims. Methods that evict must run under the cache's
 * admission lock.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileVersionId } from "../../base/ids.ts";
import { modelOf, modelRoots, repositoryOf } from "../../base/models/model-roots.ts";
import { type Path, parentPath } from "../../base/path.ts";
import { tooLarge } from "../../base/status/space-remedies.ts";
import { formatBytes } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { CacheDirectory } from "./cache-directory.ts";
import type { CachedFile } from "./cached-file.ts";
import { chooseEvictions, type EvictionCandidate, isEvictable, unevictableBytes } from "./eviction.ts";

/** Folders whose cache directory is remembered. */
const homesMax = 100_000;

/** `unevictableBytes` reuses its result for this multiple of the time that it took to compute. */
const rememberedPerCost = 100;

/** Hard links through which other programs open cached files (`files/model-files.ts`). */
export interface CacheExports {
  /** Whether, as far as is known, evicting the version would free no space or would disturb a program that uses it. */
  isHeld(id: FileVersionId): boolean;
  /** Whether a lease covers the version. It is then also held. */
  isLeased(id: FileVersionId): boolean;
  /**
   * Removes all links to files that are about to be evicted (urgent) or freed on request (not urgent).
   * Returns the versions that are in use; their links stay.
   */
  release(files: readonly CachedFile[], why: "evict" | "free"): Promise<ReadonlySet<FileVersionId>>;
}

type Dependencies = {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly hubRoot: Path | undefined;
  readonly directories: readonly CacheDirectory[];
  readonly files: ReadonlyMap<FileVersionId, CachedFile>;
  readonly exports: () => CacheExports | undefined;
  readonly takesNewFiles: (directory: CacheDirectory) => boolean;
  /** Reserved for staged writes, in one directory or in all. */
  readonly stagedBytes: (directory?: CacheDirectory) => number;
  /** Removes the files from the cache and from disk. */
  readonly evict: (victims: readonly CachedFile[]) => Promise<void>;
};

export class CacheSpace {
  readonly #deps: Dependencies;
  /** The directory that received the last file of each repository or folder: hard links cannot cross file systems. */
  readonly #homes = new BoundedMap<Path, CacheDirectory>({ entriesMax: homesMax });
  #unevictable = { bytes: 0, untilMs: 0 };

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  noteAdded({ descriptor, directory }: CachedFile): void {
    if (this.#deps.directories.length > 1) this.#homes.set(this.#folderOf(descriptor.path), directory);
  }

  /** Reserved space that eviction cannot free now, without the `except`ed files. May be slightly stale in a large cache. */
  unevictableBytes(except: (file: CachedFile) => boolean): number {
    const nowMs = this.#deps.clock.monotonicMs();
    if (nowMs < this.#unevictable.untilMs) return this.#unevictable.bytes;
    const files = this.#candidates((file) => file.directory.state !== "failed" && !except(file));
    const bytes = unevictableBytes(files) + this.#deps.stagedBytes();
    const doneMs = this.#deps.clock.monotonicMs();
    this.#unevictable = { bytes, untilMs: doneMs + (doneMs - nowMs) * rememberedPerCost };
    return bytes;
  }

  unevictableBytesIn(directory: CacheDirectory): number {
    return (
      unevictableBytes(this.#candidates((file) => file.directory === directory)) + this.#deps.stagedBytes(directory)
    );
  }

  /** Returns a directory with `needed` bytes free, evicting if necessary. Throws `no-space`. */
  async makeSpace(path: string, needed: number): Promise<CacheDirectory> {
    const healthy = this.#deps.directories.filter(
      (directory) => directory.state === "healthy" && this.#deps.takesNewFiles(directory),
    );
    const folder = this.#folderOf(path);
    const home = this.#deps.exports() && this.#homes.get(folder);
    if (home !== undefined && healthy.length > 1 && healthy.includes(home)) {
      await this.#deps.clock.nextTurn();
      // A model larger than its directory spills into the next one: its files must not evict each other.
      const isSameModel = ({ descriptor }: CachedFile): boolean => this.#folderOf(descriptor.path) === folder;
      const isTooLarge = this.#victims(home, home.shortageFor(needed))?.some(isSameModel) === true;
      if (!isTooLarge && (await this.evictFor(home, () => home.shortageFor(needed)))) return home;
    }
    const emptiest = healthy.toSorted((a, b) => b.freeBytes - a.freeBytes)[0];
    if (emptiest !== undefined && emptiest.freeBytes >= needed) return emptiest;
    // Let callers that just opened a file acquire it first; until then it looks unused.
    await this.#deps.clock.nextTurn();
    for (const directory of healthy) {
      if (await this.evictFor(directory, () => directory.shortageFor(needed))) return directory;
    }
    const largestBytes = Math.max(0, ...this.#deps.directories.map(({ capacityBytes }) => capacityBytes));
    if (healthy.length > 0 && needed > largestBytes) {
      const sizes = `${formatBytes(needed)}, and the largest cache directory has ${formatBytes(largestBytes)}`;
      throw new HeadpondError("no-space", `${path} needs ${sizes}: ${tooLarge.file}`);
    }
    const why =
      healthy.length === 0
        ? this.#deps.directories.flatMap(({ problem }) => problem ?? []).join("; ") ||
          "nothing is cached until a master of the cache's cluster has answered"
        : `the cache has ${healthy.map((d) => `${formatBytes(d.freeBytes)} free in ${d.path}`).join(", ")} and nothing more may be evicted`;
    throw new HeadpondError("no-space", `${path} needs ${formatBytes(needed)}: ${why}`);
  }

  /** The unit that should share one directory: a repository, or else a folder. */
  #folderOf(path: string): Path {
    const folder = parentPath(path as Path) ?? (path as Path);
    return repositoryOf(folder, this.#deps.hubRoot) ?? folder;
  }

  /** Evicts the requested bytes. False if not enough is evictable. */
  async evictFor(directory: CacheDirectory, bytesNeeded: () => number): Promise<boolean> {
    for (;;) {
      const victims = this.#victims(directory, bytesNeeded());
      if (victims === undefined) return false;
      const exports = this.#deps.exports();
      if (exports === undefined || victims.length === 0) {
        await this.#deps.evict(victims);
        return true;
      }
      const inUse = await exports.release(victims, "evict");
      // A reader may have opened one meanwhile.
      const going = victims.filter((file) => isEvictable(this.#candidate(file)) && !inUse.has(file.id));
      await this.#deps.evict(going);
      if (going.length === victims.length) return true;
    }
  }

  /** Evicts the excess, as far as possible, after other programs filled the disk or the capacity was lowered. */
  async shrinkToFit(): Promise<void> {
    for (const directory of this.#deps.directories) {
      if (directory.state === "failed" || directory.excessBytes === 0) continue;
      const candidates = this.#candidates((file) => file.directory === directory);
      const bytes = Math.min(
        directory.excessBytes,
        directory.reservedBytes - unevictableBytes(candidates) - this.#deps.stagedBytes(directory),
      );
      if (bytes <= 0) continue;
      this.#deps.logger.warn("the cache exceeds its capacity: evicting files", {
        directory: directory.path,
        capacity: formatBytes(directory.capacityBytes),
        excess: formatBytes(directory.excessBytes),
      });
      const leftBytes = directory.reservedBytes - bytes;
      await this.evictFor(directory, () => directory.reservedBytes - leftBytes);
    }
  }

  /** Files in other directories are evicted with their model, but free no space here. */
  #victims(directory: CacheDirectory, bytesNeeded: number): readonly CachedFile[] | undefined {
    const ids = chooseEvictions(
      this.#candidates((file) => file.directory === directory),
      bytesNeeded,
    );
    return ids?.flatMap((id) => this.#deps.files.get(id) ?? []);
  }

  #candidates(counts: (file: CachedFile) => boolean): EvictionCandidate[] {
    const files = [...this.#deps.files.values()];
    const paths = files.map(({ descriptor }) => descriptor.path);
    const roots = modelRoots(paths, this.#deps.hubRoot);
    const exports = this.#deps.exports();
    // A pin or a lease does not protect the other commits or weight formats at the same path.
    const isAlone = (file: CachedFile): boolean => file.isPinned || file.isSpare || exports?.isLeased(file.id) === true;
    return files.map((file) => ({
      id: file.id,
      model: isAlone(file) ? undefined : modelOf(file.descriptor.path, roots),
      reservedBytes: counts(file) ? file.descriptor.sizeBytes : 0,
      lastAccessMs: file.lastAccessMs,
      complete: file.isComplete,
      ...this.#candidate(file),
    }));
  }

  #candidate(file: CachedFile): Pick<EvictionCandidate, "pinned" | "open" | "protected"> {
    const isHeld = file.isOpen || this.#deps.exports()?.isHeld(file.id) === true;
    return { pinned: file.isPinned, open: isHeld, protected: file.isProtected };
  }
}
