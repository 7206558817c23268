/** The limits and services that a cached file gets from its cache, and the events that it reports. */

import type { BlockIndex } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { CacheDirectory } from "./cache-directory.ts";
import type { DurableMarksLimits } from "./durable-marks.ts";
import type { PageCacheBudget } from "./page-cache-budget.ts";
import type { VerifiedBlocksLimits } from "./verified-blocks.ts";

export type CachedFileLimits = VerifiedBlocksLimits &
  DurableMarksLimits & {
    /** With `always`, a verified block is still checked each time that it is read from the disk. */
    readonly verifyReads?: "recent" | "always";
  };

/** A change to report to the masters. `complete` is false when the file has become suspect. */
export type FileChange = { readonly added?: BlockIndex; readonly removed?: BlockIndex; readonly complete?: boolean };

export type FileDependencies<File> = {
  readonly directory: CacheDirectory;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits: CachedFileLimits;
  readonly pageCache?: PageCacheBudget;
  readonly onChange: (file: File, change: FileChange) => void;
  readonly onDamaged: (file: File, block: BlockIndex) => void;
  /** Another process wrote to the data file. */
  readonly onTouched: (file: File) => void;
  /** A background sync has made all of its blocks durable. */
  readonly onSynced?: (file: File) => void;
  /** Whether the file has no under store to fetch it from. */
  readonly hasNoUnderStore: (file: File) => boolean;
  /** The data file has vanished, or can be neither read nor written, so the version must be removed. */
  readonly onUnusable: (file: File, error: unknown) => void;
  /** It was acquired, protected or pinned, or the reverse. */
  readonly onUse: (file: File) => void;
  /** Called when the last user of the handles has finished. */
  readonly onIdle: (file: File) => void;
};
