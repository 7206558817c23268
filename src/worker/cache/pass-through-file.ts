/**
 * A pass-through file: a version that does not fit in the cache. Its blocks are fetched as usual, once for all
 * concurrent readers, but are served from memory (pass-through-blocks.ts) and never stored.
 */

import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex } from "../../base/ids.ts";
import { emptyIndexState } from "./block-index.ts";
import { CachedFile, type CachedFileDependencies } from "./cached-file.ts";

export type PassThroughFileDependencies = Pick<CachedFileDependencies, "directory" | "clock" | "logger" | "limits"> & {
  readonly retain: PassThroughFile["retain"];
};

export class PassThroughFile extends CachedFile {
  /** A block has arrived. If this returns true, the caller keeps its buffer until `free` is called. */
  readonly retain: (block: BlockIndex, free: () => void) => boolean;

  constructor(descriptor: FileDescriptor, { retain, ...dependencies }: PassThroughFileDependencies) {
    super(
      {
        ...dependencies,
        onChange: () => {},
        onDamaged: () => {},
        onTouched: () => {},
        hasNoUnderStore: () => false,
        onUnusable: () => {},
        onUse: () => {},
        onIdle: () => {},
      },
      emptyIndexState(descriptor),
      undefined,
    );
    this.retain = retain;
  }

  override get isPassThrough(): boolean {
    return true;
  }

  override get isGone(): boolean {
    return false;
  }

  /** Nothing is written, and no block is ever present. */
  override async commit(): Promise<void> {}
}
