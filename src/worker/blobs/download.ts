/** Downloads a whole blob in order, within the egress budgets and the origin rate limit, and resumes it after failures. */

import { HeadpondError, throwIfCancelled, toHeadpondError } from "../../base/errors.ts";
import type { MountId } from "../../base/ids.ts";
import { ProgressDeadline } from "../../base/progress-deadline.ts";
import { MiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import type { BlobRequest } from "../../rpc/blob-owners.ts";
import { type EgressDependencies } from "../origin/reader.ts";
import { type OriginShares } from "../origin/shares.ts";
import { type UnderStores } from "../origin/under-stores.ts";
import { readerPriority } from "../slots.ts";

/** See `BlobWait`. */
export type DownloadProgress = { receivedBytes: number; position: number; problem: string | undefined };

export type Download = (
  request: BlobRequest,
  progress: DownloadProgress,
  onChunk: (chunk: Uint8Array) => Promise<void>,
  signal: AbortSignal,
) => Promise<void>;

type Dependencies = EgressDependencies & {
  readonly stores: Pick<UnderStores, "get" | "locationOf">;
  readonly origins: Pick<OriginShares, "of">;
  readonly clock: Clock;
  readonly onBytes: (mountId: MountId, bytes: number) => void;
};

/** Announced to the budgets and the meter at a time. */
const stepBytes = 16 * MiB;

export function downloader(deps: Dependencies): Download {
  const { clock, stores, origins, allowances, egress } = deps;
  return async (file, progress, onChunk, signal) => {
    const { mountId, blob } = file;
    const priority = () => readerPriority;
    const deadline = new ProgressDeadline(clock.monotonicMs());
    const read = {};
    let step = new DisposableStack();
    let admittedTo = 0;
    let position = 0;
    const admit = async (): Promise<void> => {
      if (position < admittedTo || position === blob.sizeBytes) return;
      step.dispose();
      step = new DisposableStack();
      const movement = {
        file,
        from: stores.locationOf(mountId),
        bytes: Math.min(stepBytes, blob.sizeBytes - position),
        read,
      };
      const leave = await allowances.enter({ ...movement, priority, signal });
      step.defer(() => leave?.());
      step.defer(await egress.begin({ ...movement, store: true }));
      admittedTo = position + movement.bytes;
    };
    const count = (bytes: number): void => {
      progress.receivedBytes += bytes;
      progress.problem = undefined;
      deps.onBytes(mountId, bytes);
      egress.moved({ file, from: stores.locationOf(mountId), store: true, bytes, read });
    };
    const readRest = async (): Promise<void> => {
      const store = await stores.get(mountId);
      if (store.readBlob === undefined) throw new HeadpondError("invalid", `${store.uri} has no blobs`);
      const share = origins.of(mountId);
      const budget = share.budget(priority, signal);
      const take = async (chunk: Uint8Array): Promise<void> => {
        count(chunk.length);
        position += chunk.length;
        progress.position = position;
        await onChunk(chunk);
        await budget.limitRate(chunk.length);
        await admit();
        deadline.progressed(clock.monotonicMs());
      };
      // A failed read may end while its last chunk is still in use.
      let taking = Promise.resolve();
      await admit();
      share.want();
      try {
        await store.readBlob(blob, {
          position,
          length: blob.sizeBytes - position,
          isSequential: true,
          signal,
          budget,
          onUnused: count,
          onChunk: (chunk) => (taking = take(chunk)),
        });
      } finally {
        await taking;
      }
    };
    progress.position = 0;
    try {
      while (position < blob.sizeBytes) {
        await readRest().catch(async (thrown: unknown) => {
          throwIfCancelled(signal);
          const error = toHeadpondError(thrown);
          // A new mount may not have reached this worker yet, and a changed one closes its store.
          const retryable =
            error.retryable || error.code === "cancelled" || (error.code === "no-mount" && file.index !== undefined);
          const pauseMs = deadline.retryAfterMs({ retryable }, clock.monotonicMs());
          if (pauseMs === undefined) throw error;
          progress.problem = error.message;
          await clock.sleep(pauseMs, signal);
        });
      }
    } finally {
      step.dispose();
    }
  };
}
