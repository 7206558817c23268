/** The interface to the cache of the worker that serves a mount. `worker/serve/held-files.ts` implements it. */

import type { FileDescriptor } from "../../base/file.ts";

/** A file in the cache, which is not evicted until it is released. */
export type HeldFile = {
  /** Its directory has failed, or it was dropped: hold it again. */
  readonly isGone: boolean;
  readonly isFull: boolean;
  /** Fills `target` if those bytes are on disk and verified. `readCached` reads from the page cache without waiting. */
  read(target: Uint8Array, position: number, readCached?: (descriptor: number) => number): Promise<boolean>;
  /** Verifies the cached blocks that follow, and fetches missing ones if the file's load is far behind. */
  readAhead(position: number): void;
  /** Lends the data file if it is complete and its digest is verified. */
  withCompleteFile<T>(use: (descriptor: number) => Promise<T>): Promise<T | undefined>;
  /** Fetches the whole file ahead of all load jobs, together with the workers that load it. Lower orders go first. */
  fetch(order: number, signal: AbortSignal): Promise<void>;
  release(): void;
};

export type LocalCache = {
  /** Holds the file if the cache has any of it. */
  find(file: FileDescriptor): HeldFile | undefined;
  /** Reserves the file's space, evicting others. `no-space` may change when files are released. */
  hold(file: FileDescriptor): Promise<HeldFile | "no-space" | "too-large">;
  space(): { readonly totalBytes: number; readonly freeBytes: number };
};
