/**
 * A pass-through file: a version that does not fit in the cache. Its blocks are fetched as usual, once for all
 * concurrent readers, but are served from memory and never stored.
 */

import type { FileDescriptor } from "../../base/file.ts";
import { emptyIndexState } from "./block-index.ts";
import { CachedFile, type CachedFileDependencies } from "./cached-file.ts";

export class PassingFile extends CachedFile {
  constructor(
    descriptor: FileDescriptor,
    dependencies: Pick<CachedFileDependencies, "directory" | "clock" | "logger" | "limits" | "onIdle">,
  ) {
    super(
      {
        ...dependencies,
        onChange: () => {},
        onDamaged: () => {},
        onTouched: () => {},
        isNowhereElse: () => false,
        onUnusable: () => {},
        onUse: () => {},
      },
      emptyIndexState(descriptor),
      undefined,
    );
  }

  override get isPassing(): boolean {
    return true;
  }

  override get isGone(): boolean {
    return false;
  }

  /** Nothing is written, and no block is ever present. */
  override async commit(): Promise<void> {}
}
