/**
 * The directories of compile cache volumes. Each is a tmpfs of its own: the kernel enforces its size and its number of
 * files, nothing can be linked or moved across its border, and an unmount removes it without a walk through what the pod
 * has made. A set is installed before the tmpfs reaches the pod, so the driver never writes where a pod can.
 */

import { toHeadpondError } from "../../base/errors.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Disk } from "../../io/disk/disk.ts";
import type { Logger } from "../../io/logger.ts";
import type { BindMounts } from "../../io/system/bind-mounts.ts";
import type { CompileCacheLimits } from "./limits.ts";

type Dependencies = {
  readonly mounts: BindMounts;
  readonly disk: Disk;
  /** Where sets are installed. Only the driver can reach it. */
  readonly stages: string;
  readonly limits: CompileCacheLimits;
  readonly logger: Logger;
};

export class CacheMounts {
  readonly #deps: Dependencies;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** Removes what a killed driver has left. */
  async clearStages(): Promise<void> {
    const { disk, stages } = this.#deps;
    // The first volume creates the directory.
    for (const name of await disk.list(stages).catch(() => [])) await this.#removeStage(`${stages}/${name}`);
  }

  async isMounted(target: string): Promise<boolean> {
    return (await this.#deps.mounts.at(target)).length > 0;
  }

  async mountEmpty(target: string): Promise<void> {
    const { disk, mounts, limits } = this.#deps;
    await disk.makeDirectory(target);
    await mounts.mountMemory(target, { bytesMax: limits.volumeBytesMax, inodesMax: limits.volumeFilesMax });
  }

  /**
   * Mounts the directory that `fill` creates, unless it returns undefined. Throws as soon as `signal` fires, whether
   * `fill` stops or not.
   */
  async mountFilled<T>(target: string, fill: (directory: string) => Promise<T | undefined>, signal: AbortSignal) {
    const { disk, mounts, stages } = this.#deps;
    const stage = `${stages}/${crypto.randomUUID()}`;
    const filling = this.mountEmpty(stage).then(() => fill(`${stage}/files`));
    try {
      const result = await untilAborted(filling, signal);
      if (result === undefined) return undefined;
      await disk.makeDirectory(target);
      await mounts.publish(`${stage}/files`, target);
      return result;
    } finally {
      const removal = Promise.allSettled([filling]).then(() => this.#removeStage(stage));
      if (!signal.aborted) await removal;
    }
  }

  /** Never rejects. */
  async #removeStage(stage: string): Promise<void> {
    const { disk, mounts, logger } = this.#deps;
    try {
      await mounts.unmount(stage);
      await disk.removeDirectory(stage);
    } catch (error) {
      logger.warn("could not remove a compile cache's stage", { stage, error: toHeadpondError(error).message });
    }
  }
}
