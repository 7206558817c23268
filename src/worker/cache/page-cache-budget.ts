/**
 * Decides how much of the page cache the worker fills for engines, by buffered writes and by reading ahead; no I/O. The
 * system counts those pages as spare, so recent ones are subtracted here. If a model does not fit, its first shards are
 * therefore the ones that stay in memory.
 */

import type { Clock } from "../../io/clock.ts";

export const pageCacheLimits = {
  /** How long a file's pages are not displaced by those of later files. */
  protectedMs: 600_000,
  /** Files whose pages are counted. Further ones get none. */
  filesMax: 10_000,
  /** How long a measurement of spare memory is reused. */
  measureMs: 250,
} as const;

type File = { readonly isGone: boolean; readonly hasUnsyncedBlocks: boolean };

export class PageCacheBudget {
  readonly #clock: Clock;
  readonly #spareMemoryBytes: (() => number) | undefined;
  readonly #granted = new Map<File, { readonly bytes: number; readonly atMs: number }>();
  #availableBytes = 0;
  #measuredMs = Number.NEGATIVE_INFINITY;

  /** Without `spareMemoryBytes`, nothing is granted. */
  constructor(clock: Clock, spareMemoryBytes: (() => number) | undefined) {
    this.#clock = clock;
    this.#spareMemoryBytes = spareMemoryBytes;
  }

  get isOn(): boolean {
    return this.#spareMemoryBytes !== undefined;
  }

  grantedBytes(file: File): number {
    this.#measure();
    return this.#granted.get(file)?.bytes ?? 0;
  }

  /** Whether the file may have this many bytes in memory, including those that it was granted before. */
  fits(file: File, totalBytes: number): boolean {
    const moreBytes = totalBytes - this.grantedBytes(file);
    if (!this.#granted.has(file) && this.#granted.size >= pageCacheLimits.filesMax) return false;
    return moreBytes <= Math.max(0, this.#availableBytes);
  }

  /** Like `fits`, and counts the bytes if they do. */
  grant(file: File, totalBytes: number): boolean {
    if (!this.fits(file, totalBytes)) return false;
    const before = this.#granted.get(file)?.bytes ?? 0;
    const bytes = Math.max(before, totalBytes);
    this.#availableBytes -= bytes - before;
    this.#granted.set(file, { bytes, atMs: this.#clock.monotonicMs() });
    return true;
  }

  /** The pages of one file now belong to another. */
  transfer(from: File, to: File): void {
    const granted = this.#granted.get(from);
    if (this.#granted.delete(from) && granted !== undefined) this.#granted.set(to, granted);
  }

  #measure(): void {
    const nowMs = this.#clock.monotonicMs();
    if (nowMs - this.#measuredMs < pageCacheLimits.measureMs) return;
    this.#measuredMs = nowMs;
    this.#availableBytes = this.#spareMemoryBytes?.() ?? 0;
    for (const [file, { bytes, atMs }] of this.#granted) {
      // The kernel cannot reclaim dirty pages, however old they are.
      const isExpired = nowMs - atMs > pageCacheLimits.protectedMs && !file.hasUnsyncedBlocks;
      if (file.isGone || isExpired) this.#granted.delete(file);
      else this.#availableBytes -= bytes;
    }
  }
}
