/** The events that the block cache reports to its worker. */

import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, FileVersionId } from "../../base/ids.ts";
import type { CachedFile } from "./cached-file.ts";
import type { FileChange } from "./file-dependencies.ts";

/** `gone`: the version has left the cache entirely. */
export type CacheChange = FileChange | { readonly gone: true };

export type CacheEvents = {
  readonly onChange: (file: CachedFile, change: CacheChange) => void;
  /** A block did not match its checksum. */
  readonly onDamaged: (file: CachedFile, block: BlockIndex) => void;
  /** Another process wrote to the data file, so any block may be damaged. */
  readonly onTouched: (file: CachedFile) => void;
  /** A background sync has made all of its blocks durable. */
  readonly onSynced: (file: CachedFile) => void;
  /** The data file or pack has vanished, is inaccessible or was discarded. Called before the version is reported as gone. */
  readonly onLost: (file: CachedFile) => void;
  readonly onEvicted: (file: CachedFile, bytes: number) => void;
  /** A staged write of this version was discarded. */
  readonly onDiscarded: (id: FileVersionId) => void;
  /** A read of the file at this path has begun. The result is called at its end. */
  readonly onWanted: (file: CachedFile, descriptor: FileDescriptor) => () => void;
  /** See `CacheReads`: the block is in pass-through memory, and the file has space for it now. */
  readonly onStorable: (file: CachedFile, block: BlockIndex) => void;
  /**
   * Called after versions that may have been READY were reported as gone, to send that report at once. Resolves when
   * the masters have received it or cannot be waited for. Eviction does not wait for that. Must not reject.
   */
  readonly withdraw: (files: readonly CachedFile[]) => Promise<void>;
  /** Whether the file may have no under store to fetch it from. */
  readonly hasNoUnderStore: (file: CachedFile) => boolean;
};

export const noListener: CacheEvents = {
  onChange: () => {},
  onDamaged: () => {},
  onTouched: () => {},
  onSynced: () => {},
  onLost: () => {},
  onEvicted: () => {},
  onDiscarded: () => {},
  onWanted: () => () => {},
  onStorable: () => {},
  withdraw: () => Promise.resolve(),
  // Recovery runs before the mounts are known, and a `workers://` replica is pinned.
  hasNoUnderStore: ({ isPinned }) => isPinned,
};
