/**
 * Cache space for the parts of the S3 gateway's multipart uploads, and for the spools of FUSE mounts. These gateways
 * write their own files below the first cache directory. Their bytes count against that directory's capacity, and cannot be evicted.
 */

import { present } from "../../base/assert.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { Mutex } from "../../base/mutex.ts";
import { formatBytes } from "../../base/units.ts";
import type { CacheDirectory } from "./cache-directory.ts";
import type { CacheSpace } from "./space.ts";

type Dependencies = {
  readonly directories: readonly CacheDirectory[];
  /** The cache's admission lock. */
  readonly admission: Mutex;
  readonly space: CacheSpace;
};

export class UploadCacheSpace {
  readonly #deps: Dependencies;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  get #directory(): CacheDirectory {
    return present(this.#deps.directories[0], "a cache directory");
  }

  /** Evicts cached files if necessary. Throws `no-space`. */
  reserve(bytes: number, purpose = "a multipart upload"): Promise<void> {
    const { admission, space } = this.#deps;
    const directory = this.#directory;
    return admission.run(async () => {
      if (directory.state === "failed" || !(await space.evictFor(directory, () => bytes))) {
        const why = `the cache has ${formatBytes(directory.freeBytes)} free, and nothing more may be evicted`;
        const message = `no space for ${formatBytes(bytes)} of ${purpose}: ${directory.problem ?? why}`;
        throw new HeadpondError("no-space", message);
      }
      directory.reserve(bytes);
    });
  }

  /** What `reserve` can provide, with eviction. */
  async available(): Promise<{ readonly totalBytes: number; readonly freeBytes: number }> {
    const { capacityBytes: totalBytes, freeBytes } = this.#directory;
    return {
      totalBytes,
      freeBytes: Math.max(freeBytes, totalBytes - this.#deps.space.unevictableBytesIn(this.#directory)),
    };
  }

  noteWritten(bytes: number): void {
    this.#directory.hold(bytes);
  }

  release(reservedBytes: number, writtenBytes: number): void {
    this.#directory.noteDeleted(writtenBytes);
    this.#directory.release(reservedBytes);
  }

  /** Accounts for parts that a previous process wrote. Until now they counted as files of another program. */
  async recover(bytes: number): Promise<void> {
    if (bytes === 0) return;
    this.#directory.reserve(bytes);
    this.noteWritten(bytes);
    await this.#directory.refreshCapacity();
  }
}
