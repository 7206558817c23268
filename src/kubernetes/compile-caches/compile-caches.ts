/** All compile cache volumes of a node, by target path. They are unmounted like any other volume. */

import { Mutex } from "../../base/mutex.ts";
import type { Disk } from "../../io/disk/disk.ts";
import type { BindMounts } from "../../io/system/bind-mounts.ts";
import type { CompileCacheRequest } from "../csi/volume-request.ts";
import { CacheMounts } from "./cache-mounts.ts";
import { type CacheRecord, CacheRecords } from "./cache-records.ts";
import { CacheVolume, type CacheVolumeDependencies } from "./cache-volume.ts";

export type CompileCachesDependencies = Omit<
  CacheVolumeDependencies,
  "mounts" | "records" | "uploads" | "restoredBytesOnNode"
> & {
  readonly mounts: BindMounts;
  /** Creates files that only their owner can read. */
  readonly disk: Disk;
  /** For the driver's state. It is not on a cache disk, whose failure must not reach these volumes. */
  readonly directory: string;
};

export class CompileCaches {
  readonly #deps: CacheVolumeDependencies;
  readonly #volumes = new Map<string, CacheVolume>();
  readonly #mounting = new Map<string, Promise<void>>();

  private constructor(dependencies: CompileCachesDependencies) {
    const { directory, metrics } = dependencies;
    metrics.restoredBytes = () =>
      [...this.#volumes.values()].reduce((sum, { restoredBytes }) => sum + restoredBytes, 0);
    this.#deps = {
      ...dependencies,
      mounts: new CacheMounts({ ...dependencies, stages: `${directory}/stages` }),
      records: new CacheRecords({ ...dependencies, directory: `${directory}/volumes` }),
      uploads: new Mutex(),
      restoredBytesOnNode: metrics.restoredBytes,
    };
  }

  /** Continues with the volumes that are still mounted. */
  static async open(dependencies: CompileCachesDependencies): Promise<CompileCaches> {
    const caches = new CompileCaches(dependencies);
    const { mounts, records } = caches.#deps;
    await mounts.clearStages();
    for (const record of await records.load()) {
      if (await mounts.isMounted(record.target)) caches.#add(record).follow(record);
      else await records.remove(record.target);
    }
    return caches;
  }

  /** Idempotent. */
  publish(request: CompileCacheRequest): Promise<void> {
    const { target } = request;
    const mount = async (): Promise<void> => {
      if (!(await this.#deps.mounts.isMounted(target))) await this.#add(request).mount(request);
    };
    return this.#mounting.getOrInsertComputed(target, () => mount().finally(() => this.#mounting.delete(target)));
  }

  /** Ends all work on the target, if it is a compile cache, so that it can be unmounted. Needs no master. */
  async release(target: string): Promise<void> {
    await this.#volumes.get(target)?.stop();
    await this.#mounting.get(target)?.catch(() => {});
    // It may have been added meanwhile.
    await this.#volumes.get(target)?.stop();
    if (this.#volumes.delete(target)) await this.#deps.records.remove(target);
  }

  /** Leaves all mounts in place. */
  async close(): Promise<void> {
    await Promise.all([...this.#volumes.values()].map((volume) => volume.stop()));
    await Promise.allSettled(this.#mounting.values());
  }

  #add(source: CompileCacheRequest | CacheRecord): CacheVolume {
    const volume = new CacheVolume(source, this.#deps);
    void this.#volumes.get(source.target)?.stop();
    this.#volumes.set(source.target, volume);
    return volume;
  }
}
