/** Receives a run from another cluster, whose responses go into the ring like those of a peer. */

import type { PriceLocation } from "../../base/egress/prices.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { BlockIndex } from "../../base/ids.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { type BlocksRead, CallerError, type UnderStore } from "../../under-store/under-store.ts";
import { BlockDiffers } from "../cache/block-differs.ts";
import { type EncodedRead, UnusableBase } from "../encoding/encoded-reads.ts";
import type { Run } from "../fill/run.ts";

type Transfer = Pick<
  BlocksRead,
  "etag" | "onUnused" | "budget" | "admit" | "onWaiting" | "onRelayFailed" | "onRelaySlow"
> & {
  readonly signal: AbortSignal;
  readonly stepBytes: number | undefined;
  readonly encoded: EncodedRead | undefined;
  /** Whether the other cluster has sent this block of a repair wrong. */
  readonly hasDiffered: (block: BlockIndex) => boolean;
  readonly onBytes: (run: Run, wireBytes: number, plainBytes: number, relay: PriceLocation | undefined) => void;
  /** A returned promise pauses the transfer. */
  readonly onReceived: (wireBytes: number) => Promise<void> | undefined;
};

/** Like `UnderStore.readBlocks`. Nothing uses the ring after it has settled. */
export async function receiveBlocks(run: Run, store: UnderStore, transfer: Transfer): Promise<void> {
  const { stepBytes, encoded, hasDiffered, onBytes, onReceived, ...common } = transfer;
  const { signal } = transfer;
  const { key, path, mountId, blockSizeBytes } = run.file.descriptor;
  const receive: BlocksRead["receive"] = async (
    response,
    { isEncoded, relay, isPassedOn, onBytes: measure, ...body },
  ) => {
    let countedTo = run.filledBytes;
    const count = (wireBytes: number): Promise<void> | undefined => {
      const { filledBytes } = run;
      const plainBytes = isEncoded ? Math.max(0, filledBytes - countedTo) : wireBytes;
      onBytes(run, wireBytes, plainBytes, relay);
      measure?.(wireBytes, plainBytes);
      countedTo = filledBytes;
      return onReceived(wireBytes);
    };
    const options = { ...body, endsBody: true, stepBytes, signal, onBytes: count };
    const taking =
      isEncoded && encoded
        ? encoded.receive(run, response, options, { relay, isPassedOn })
        : run.receive(response, options);
    const outcome = await taking.catch((error: unknown) => {
      throw error instanceof UnusableBase || run.hasDiskFailed ? new CallerError(error) : error;
    });
    if (outcome === "complete") return;
    const block = `block ${run.current.block}`;
    if (outcome !== "mismatch") throw new HeadpondError("corrupt", `${path}: the response for ${block} is malformed`);
    if (relay !== undefined) throw new HeadpondError("corrupt", `${path}: ${block} does not match home's digest`);
    if (run.file.knownChecksum(run.current.block)) throw new CallerError(new BlockDiffers(run.file, run.current.block));
    // Counted as a failed attempt, because the store would repeat the request until its timeout.
    throw new CallerError(new HeadpondError("under-store", `${path}: the under store gave damaged bytes of ${block}`));
  };
  // If a connection broke just before a checksum, the last byte is requested again: an empty range is not served.
  const prepareRetry = (): void => {
    if (!run.isComplete && !signal.aborted) run.current.keepLastByteMissing();
  };
  let receiving: Promise<void> | undefined;
  const reading = store.readBlocks?.(key, {
    ...common,
    blockSizeBytes,
    bases: encoded?.bases.map(({ descriptor }) => (descriptor.mountId === mountId ? descriptor : undefined)),
    missing: () => {
      const { block, filledBytes } = run.current;
      // The other cluster may have cached the wrong block, and drops it on this report.
      const expected = hasDiffered(block) ? run.file.knownChecksum(block) : undefined;
      return { block, from: filledBytes, count: run.missingCount, expected };
    },
    receive: (response, body) => (receiving = receive(response, body).finally(prepareRetry)),
  });
  try {
    if (reading !== undefined) await run.shaped(() => untilAborted(reading, signal));
  } finally {
    await receiving?.catch(() => {});
  }
}
