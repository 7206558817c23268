/** Tracks the cluster that the cached version ids belong to, and moves the cache to its successor (former-cluster.ts). */

import { shareLineage } from "../../base/cluster-lineage.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileVersionId } from "../../base/ids.ts";
import type { Mutex } from "../../base/mutex.ts";
import type { Logger } from "../../io/logger.ts";
import type { CacheDirectory } from "./cache-directory.ts";
import type { CachedFile } from "./cached-file.ts";
import { bindDirectories, type KnowsContent, mayFollow, reconcile, refusalOf } from "./former-cluster.ts";
import { isLeftover, type Leftovers } from "./leftovers.ts";
import { repack } from "./packed-files.ts";
import type { CacheExports } from "./space.ts";

type Dependencies = {
  readonly logger: Logger;
  readonly directories: readonly CacheDirectory[];
  readonly files: ReadonlyMap<FileVersionId, CachedFile>;
  readonly admission: Mutex;
  readonly leftovers: Leftovers;
  readonly exports: () => CacheExports | undefined;
  readonly trustsCluster: ((clusterId: string) => boolean) | undefined;
  readonly drop: (file: CachedFile) => Promise<void>;
  /** Version ids are about to change their meaning. */
  readonly onReplaced: () => void;
};

export class OwningCluster {
  /** Directories with recovered files, until a master confirms that they belong to its cluster. */
  readonly unclaimed = new Set<CacheDirectory>();
  /** Files of a former cluster. They are not served until the masters confirm what their ids mean now. */
  unconfirmed: ReadonlySet<CachedFile> = new Set();
  /** The cluster whose masters have last accepted this process. */
  boundId: string | undefined;
  readonly #deps: Dependencies;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** See `mayFollow`. Without trust, a wrong master address looks the same as a new cluster. */
  mayFollow(former: string | undefined, next: string): boolean {
    const hasLeft = this.#deps.directories.some((directory) => directory.hasLeft(next));
    return mayFollow(former, next, { hasLeft, isTrusted: this.#deps.trustsCluster?.(next) === true });
  }

  /** The cluster that the cached version ids belong to; undefined until the cache is bound. */
  get clusterId(): string | undefined {
    return this.#deps.directories.find(({ state }) => state !== "failed")?.identity.clusterId;
  }

  /**
   * Durably binds the cache to the cluster. After a restore, `knows` decides which files of the former cluster keep their ids.
   * Throws `invalid` if the cache must not serve the cluster, and whatever `knows` throws.
   */
  async bindCluster(clusterId: string, knows: KnowsContent): Promise<void> {
    const refusal = refusalOf({
      clusterId,
      mayFollow: (former) => this.mayFollow(former, clusterId),
      unclaimed: [...this.unclaimed],
      files: this.#deps.files,
    });
    if (refusal !== undefined) throw new HeadpondError("invalid", refusal);
    this.boundId = clusterId;
    if (clusterId !== this.clusterId) this.#deps.onReplaced();
    await this.#reconcile(clusterId, knows);
    await bindDirectories(this.#deps.directories, clusterId);
    this.unconfirmed = new Set();
    this.unclaimed.clear();
  }

  /** Files of the former cluster are not served until this succeeds: their ids may now name different content. */
  async #reconcile(clusterId: string, knows: KnowsContent): Promise<void> {
    const isFormer = ({ directory }: CachedFile): boolean =>
      directory.identity.clusterId === undefined
        ? this.unclaimed.has(directory)
        : directory.identity.clusterId !== clusterId;
    const isKnown = async ({ directory, descriptor }: CachedFile): Promise<boolean> =>
      shareLineage(directory.identity.clusterId ?? "", clusterId) && knows(descriptor);
    const files = [...this.#deps.files.values()].filter((file) => !isLeftover(file.descriptor) && isFormer(file));
    if (files.length === 0) return;
    this.unconfirmed = new Set(files);
    await this.#deps.admission.run(async () => {
      await reconcile(files, isKnown, {
        logger: this.#deps.logger,
        withdraw: async (unknown) => void (await this.#deps.exports()?.release(unknown, "evict")),
        keep: (file, asidePath) => this.#deps.leftovers.keep(file, asidePath),
        drop: (file) => this.#deps.drop(file),
      });
      const kept = files.filter((file) => this.#deps.files.get(file.id) === file);
      for (const directory of new Set(kept.map((file) => file.directory))) directory.storeFor(clusterId);
      await repack(kept);
    });
  }
}
