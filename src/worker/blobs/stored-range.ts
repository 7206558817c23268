/** Reads one range of a stored blob, within the egress budgets and the origin rate limit, and resumes it after failures. */

import { HeadpondError, throwIfCancelled, toHeadpondError } from "../../base/errors.ts";
import type { MountId } from "../../base/ids.ts";
import { ProgressDeadline } from "../../base/progress-deadline.ts";
import { MiB } from "../../base/units.ts";
import { readerPriority } from "../../base/urgency.ts";
import type { Clock } from "../../io/clock.ts";
import type { BlobRequest } from "../../rpc/blob-owners.ts";
import { admitRead, type EgressDependencies, ReadAdmission } from "../egress/read-admission.ts";
import { type OriginShares } from "../origin/shares.ts";
import { type UnderStores } from "../origin/under-stores.ts";

export type RangeDependencies = EgressDependencies & {
  readonly stores: Pick<UnderStores, "get" | "locationOf">;
  readonly origins: Pick<OriginShares, "of">;
  readonly clock: Clock;
  readonly onBytes: (mountId: MountId, bytes: number) => void;
};

/** Announced to the budgets and the meter at a time. */
const stepBytes = 16 * MiB;

type StoredRange = {
  readonly position: number;
  readonly end: number;
  /** See `BlobRead`. */
  readonly isSequential: boolean;
  readonly onChunk: (chunk: Uint8Array) => void | Promise<void>;
  /** Also counts bytes that are skipped or lost. */
  readonly onReceived: (bytes: number) => void;
  readonly onRetry: (problem: string) => void;
  readonly signal: AbortSignal;
};

export async function readStoredRange(deps: RangeDependencies, file: BlobRequest, range: StoredRange): Promise<void> {
  const { clock, stores, origins } = deps;
  const { mountId, blob } = file;
  const { end, isSequential, signal } = range;
  const priority = () => readerPriority;
  const deadline = new ProgressDeadline(clock.monotonicMs());
  const share = origins.of(mountId);
  let { position } = range;
  let admission: ReadAdmission | undefined;
  let admittedTo = 0;
  const admit = async (): Promise<void> => {
    if (position < admittedTo || position === end) return;
    const bytes = Math.min(stepBytes, end - position);
    const from = stores.locationOf(mountId);
    admission?.[Symbol.dispose]();
    admission = await admitRead(deps, { file, from, store: true, bytes: () => bytes, priority, signal });
    admittedTo = position + bytes;
  };
  const count = (bytes: number): void => {
    range.onReceived(bytes);
    deps.onBytes(mountId, bytes);
    admission?.moved(bytes);
  };
  const readRest = async (): Promise<void> => {
    const store = await stores.get(mountId);
    if (store.readBlob === undefined) throw new HeadpondError("invalid", `${store.uri} has no blobs`);
    const budget = share.budget(priority, signal);
    const take = async (chunk: Uint8Array): Promise<void> => {
      count(chunk.length);
      position += chunk.length;
      await range.onChunk(chunk);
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
        length: end - position,
        isSequential,
        signal,
        budget,
        onUnused: count,
        onChunk: (chunk) => (taking = take(chunk)),
      });
    } finally {
      await taking;
    }
  };
  share.layerReads++;
  try {
    while (position < end) {
      await readRest().catch(async (thrown: unknown) => {
        throwIfCancelled(signal);
        const error = toHeadpondError(thrown);
        // A new mount may not have reached this worker yet, and a changed one closes its store.
        const retryable =
          error.retryable || error.code === "cancelled" || (error.code === "no-mount" && file.index !== undefined);
        const pauseMs = deadline.retryAfterMs({ retryable }, clock.monotonicMs());
        if (pauseMs === undefined) throw error;
        range.onRetry(error.message);
        await clock.sleep(pauseMs, signal);
      });
    }
  } finally {
    share.layerReads--;
    admission?.[Symbol.dispose]();
  }
}
