/** The cache space of one load. Its version holds what is cached already, and the other files get their full size. */

import type { FileDescriptor } from "../../base/file.ts";
import type { BlockCache } from "./block-cache.ts";
import type { CachedFile } from "./cached-file.ts";

/** Files whose space is reserved in advance. The others get theirs when their turn comes. */
const reservedFilesMax = 10_000;

export class LoadSpace {
  readonly #cache: BlockCache;
  /** With the end of each one's use. */
  readonly #used = new Map<CachedFile, () => void>();
  readonly #kept = new Set<CachedFile>();
  /** If the load is no use of its version: a time before every use. */
  readonly #idleMs: number | undefined;
  #isReleased = false;

  constructor(cache: BlockCache, { isUse = true } = {}) {
    this.#cache = cache;
    this.#idleMs = isUse ? undefined : cache.holds.oldestMs() - 1;
  }

  has(file: CachedFile): boolean {
    return this.#used.has(file);
  }

  get kept(): ReadonlySet<CachedFile> {
    return this.#kept;
  }

  /**
   * The cached files are safe at once. The others get their space in `turn`, so that a later load cannot take it.
   * A file that does not fit is left out. Returns the files that were opened too late, after the release.
   */
  reserve(
    descriptors: readonly FileDescriptor[],
    turn: (work: () => Promise<CachedFile[]>) => Promise<CachedFile[]> = (work) => work(),
  ): Promise<CachedFile[]> {
    const cache = this.#cache;
    for (const descriptor of descriptors) this.#use(cache.get(descriptor.id), descriptor);
    return turn(async () => {
      await cache.untilFreedFor(descriptors);
      const homes = cache.homesOf(descriptors);
      for (const descriptor of descriptors) {
        if (this.#isReleased || this.#kept.size >= reservedFilesMax) break;
        const file = await cache.open(descriptor, homes.get(descriptor.id)).catch(() => undefined);
        if (file !== undefined && !this.keep(file, descriptor)) return [file];
      }
      return [];
    });
  }

  /** Call in the tick in which the file was opened. False after the release. */
  keep(file: CachedFile, descriptor: FileDescriptor): boolean {
    if (this.#isReleased) return false;
    this.#use(file, descriptor);
    if (!this.#kept.has(file)) file.protect();
    this.#kept.add(file);
    return true;
  }

  /** The files become evictable. */
  release(): void {
    if (this.#isReleased) return;
    this.#isReleased = true;
    for (const end of this.#used.values()) end();
    for (const file of this.#kept) file.unprotect();
  }

  #use(file: CachedFile | undefined, { path }: FileDescriptor): void {
    if (file === undefined) return;
    this.#used.getOrInsertComputed(file, () => this.#cache.holds.useUntilReleased(file, path, this.#idleMs));
    this.#cache.revokeFree(file);
  }
}
