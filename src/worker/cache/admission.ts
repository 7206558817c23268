/**
 * Admits file versions to the cache and grows their reservations. A load reserves whole files and a read its own
 * blocks; the caller says what may be evicted for them (cache-reads.ts decides that for reads).
 */

import { blockCount, blockRange } from "../../base/blocks.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex } from "../../base/ids.ts";
import type { Mutex } from "../../base/mutex.ts";
import { directAlignmentBytes } from "../../io/system/aligned-buffer.ts";
import type { CacheDirectory } from "./cache-directory.ts";
import type { CachedFile } from "./cached-file.ts";
import { wholePages } from "./pack-format.ts";
import type { CacheSpace, Evicts } from "./space.ts";

type Dependencies = {
  /** The cache's admission lock. */
  readonly lock: Mutex;
  readonly space: CacheSpace;
  readonly blockSizeBytesMax: number;
  /** The cached file. Throws if its id names other content. */
  readonly known: (descriptor: FileDescriptor) => CachedFile | undefined;
  /** Moves a matching staged file, leftover or unpacked file into the cache. */
  readonly promote: (descriptor: FileDescriptor) => Promise<CachedFile | undefined>;
  readonly add: (directory: CacheDirectory, descriptor: FileDescriptor) => CachedFile;
  readonly evict: (files: readonly CachedFile[]) => Promise<void>;
};

export type SpaceRequest = {
  /** Absent: the whole file. */
  readonly blocks?: ReadonlySet<BlockIndex> | undefined;
  readonly evicts: Evicts;
  /** The preferred directory, if the file is not cached yet. */
  readonly home?: CacheDirectory | undefined;
};

export class Admission {
  readonly #deps: Dependencies;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /**
   * Returns the version with the blocks reserved. Throws `no-space`, `invalid` or `version-mismatch`. The caller must
   * `acquire` or `protect` the file in the same event-loop tick.
   */
  async reserve(descriptor: FileDescriptor, request: SpaceRequest): Promise<CachedFile> {
    const { known, space, lock } = this.#deps;
    const cached = known(descriptor);
    if (cached !== undefined && space.bytesLacking(cached, request.blocks) === 0) {
      space.extend(cached, request);
      return cached;
    }
    this.#checkBlockSize(descriptor);
    const file = await lock.run(() => this.#reserve(descriptor, request));
    await file.completeWhole();
    return file;
  }

  async #reserve(descriptor: FileDescriptor, request: SpaceRequest): Promise<CachedFile> {
    const { known, promote, space, add, evict } = this.#deps;
    const cached = known(descriptor) ?? (await promote(descriptor));
    if (cached !== undefined) {
      if (await this.#grow(cached, request)) return cached;
      if (!cached.isGone && !(request.evicts === "models" && space.canMove(cached))) {
        throw space.noSpace(descriptor.path, space.bytesLacking(cached, request.blocks), [cached.directory]);
      }
    }
    const { sizeBytes, path } = descriptor;
    const directory = await space.makeSpace(
      path,
      bytesOf(descriptor, request.blocks),
      request.evicts,
      sizeBytes,
      request.home,
    );
    if (cached !== undefined && known(descriptor) === cached) {
      // A file cannot span directories, so it starts again in the one that has the space.
      if (!space.canMove(cached)) throw space.noSpace(path, sizeBytes, [cached.directory]);
      await evict([cached]);
    }
    const file = add(directory, descriptor);
    space.extend(file, request);
    return file;
  }

  async #grow(file: CachedFile, request: SpaceRequest): Promise<boolean> {
    const { space } = this.#deps;
    const lacking = (): number => space.bytesLacking(file, request.blocks);
    file.protect();
    try {
      const hasSpace = lacking() === 0 || (await space.evictFor(file.directory, lacking, request.evicts));
      if (hasSpace) space.extend(file, request);
      return hasSpace && !file.isGone;
    } finally {
      file.unprotect();
    }
  }

  #checkBlockSize({ path, blockSizeBytes }: FileDescriptor): void {
    const { blockSizeBytesMax } = this.#deps;
    const subject = `${path}: the block size (${blockSizeBytes} bytes)`;
    if (blockSizeBytes === 0 || blockSizeBytes % directAlignmentBytes !== 0) {
      throw new HeadpondError("invalid", `${subject} is not a multiple of 4096`);
    }
    if (blockSizeBytes > blockSizeBytesMax) {
      throw new HeadpondError("invalid", `${subject} exceeds this worker's limit (${blockSizeBytesMax})`);
    }
  }
}

function bytesOf({ sizeBytes, blockSizeBytes }: FileDescriptor, blocks: SpaceRequest["blocks"]): number {
  if (blocks === undefined || blocks.size === blockCount(sizeBytes, blockSizeBytes)) return wholePages(sizeBytes);
  let bytes = 0;
  for (const block of blocks) bytes += wholePages(blockRange(block, sizeBytes, blockSizeBytes).length);
  return bytes;
}
