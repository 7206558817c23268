/** Has a worker stage a `workers://` content in an under store. The bytes never pass through the master. */

import { parseAddress } from "../../base/address.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { parseFileVersionId, type WorkerId } from "../../base/ids.ts";
import { addToCount } from "../../base/maps.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Network } from "../../io/network.ts";
import { RpcClient } from "../../rpc/client.ts";
import type { PeerInfo } from "../../rpc/hello.ts";
import type { RequestOf } from "../../rpc/method.ts";
import { type WorkerMethods, workerService } from "../../rpc/worker-service.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { RegisteredWorker, WorkerRegistry } from "../workers/worker-registry.ts";

export type WorkerUploadsDependencies = {
  readonly registry: Pick<WorkerRegistry, "serving">;
  readonly blockMap: Pick<BlockMap, "isComplete">;
  readonly network: Network;
  readonly self: PeerInfo;
  readonly clock: Clock;
  readonly logger: Logger;
};

type Upload = RequestOf<WorkerMethods["stageCopy"]>;
/** `isArchived`: the archive has the content under an old name, from which a worker without a replica can read it. */
type Order = Upload & { readonly isArchived?: boolean };

/** A worker whose upload has failed is tried last for this long. */
const avoidedMs = 120_000;

export class WorkerUploads {
  readonly #deps: WorkerUploadsDependencies;
  readonly #running = new Map<WorkerId, number>();
  /** Monotonic times. A worker that has just failed is tried last, because it may be the one that lacks the store. */
  readonly #failedMs = new WeakMap<RegisteredWorker, number>();

  constructor(dependencies: WorkerUploadsDependencies) {
    this.#deps = dependencies;
  }

  /** Whether a live worker has the whole content. An empty one needs none. */
  isAvailable(content: Pick<Upload, "id" | "sizeBytes">): boolean {
    return this.#holders(content).length > 0;
  }

  /** Returns the receipt of the staged object. The worker ends an upload that stalls, and the connection notices a silent worker. */
  async stage(
    { isArchived = false, ...upload }: Order,
    onProgress: (sentBytes: number) => void,
    signal: AbortSignal,
  ): Promise<string> {
    const worker = this.#choose(upload, isArchived);
    addToCount(this.#running, worker.id, 1);
    try {
      return await this.#call(worker, upload, onProgress, signal);
    } catch (error) {
      if (!signal.aborted) this.#failedMs.set(worker, this.#deps.clock.monotonicMs());
      if (!isHeadpondError(error)) throw error;
      const { code, message, retryable } = error;
      throw new HeadpondError(code, `worker ${worker.id}: ${message}`, { cause: error, retryable });
    } finally {
      addToCount(this.#running, worker.id, -1);
    }
  }

  async #call(
    { address }: RegisteredWorker,
    upload: Upload,
    onProgress: (sentBytes: number) => void,
    signal: AbortSignal,
  ): Promise<string> {
    const { network, self, clock, logger } = this.#deps;
    const to = parseAddress(address.data);
    const client = new RpcClient({ network, address: to, service: workerService, self, clock, logger });
    try {
      for await (const { sentBytes, receipt } of client.openStream(workerService.methods.stageCopy, upload, {
        signal,
      })) {
        onProgress(sentBytes);
        if (receipt !== undefined) return receipt;
      }
      throw new HeadpondError("unavailable", "the upload has ended without a receipt");
    } finally {
      await client.close();
    }
  }

  /** The least busy holder. The archived copy of a content without holders can be read by any worker. */
  #choose(upload: Upload, isArchived: boolean): RegisteredWorker {
    const holders = this.#holders(upload);
    const able = holders.length === 0 && isArchived ? this.#deps.registry.serving() : holders;
    const recentMs = this.#deps.clock.monotonicMs() - avoidedMs;
    const failedMs = (worker: RegisteredWorker): number => Math.max(recentMs, this.#failedMs.get(worker) ?? recentMs);
    const running = ({ id }: RegisteredWorker): number => this.#running.get(id) ?? 0;
    const [worker] = able.toSorted((a, b) => failedMs(a) - failedMs(b) || running(a) - running(b));
    if (worker !== undefined) return worker;
    throw new HeadpondError("unavailable", "no live worker has a replica: start its workers again, or remove the file");
  }

  #holders({ id, sizeBytes }: Pick<Upload, "id" | "sizeBytes">): RegisteredWorker[] {
    const { registry, blockMap } = this.#deps;
    const { inodeId, contentVersion } = parseFileVersionId(id);
    return registry
      .serving()
      .filter((each) => sizeBytes === 0 || blockMap.isComplete(each.id, inodeId, contentVersion));
  }
}
