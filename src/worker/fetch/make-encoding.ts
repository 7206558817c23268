/** Builds the two ends of encoded blocks. The receiving one comes before the fetcher, and the sending one after it. */

import { blockCount } from "../../base/blocks.ts";
import { locationOfPlace } from "../../base/egress/prices.ts";
import { isWorkerStorage } from "../../base/worker-storage.ts";
import type { BlockReads } from "../encoding/base-matcher.ts";
import { BlockDecoder } from "../encoding/block-decoder.ts";
import { BlockEncoder } from "../encoding/block-encoder.ts";
import { EncodedReads } from "../encoding/encoded-reads.ts";
import { OfferedBases } from "../encoding/offered-bases.ts";
import type { WorkerContext } from "../options.ts";
import type { OriginParts } from "../origin/make-origin.ts";
import type { PeeringParts } from "./make-peering.ts";

export function makeDecoding(context: WorkerContext, { egress }: OriginParts) {
  const { cache, threads, prices, metrics, logger, clock } = context;
  const limits = context.limits.encoding;
  const bases = new OfferedBases({ cache, clock, limits });
  const decoder = new BlockDecoder({
    clock,
    limits,
    threads,
    onUnusableBase: (base) => {
      bases.reject(base);
      metrics.encoding.unusableBase(1);
      const fields = { id: base.id, path: base.descriptor.path };
      logger.warn("a base file differs from the sender's or cannot be read: continuing without it", fields);
    },
    onReceived: (wireBytes, plainBytes) => metrics.encoding.transferred("received", wireBytes, plainBytes),
  });
  const encodedReads = new EncodedReads({
    isOn: context.encoding !== "off",
    prices,
    self: locationOfPlace(context.place),
    bases,
    decoder,
    onSaved: (saved) => {
      egress.saved(saved);
      metrics.encodingSavedBytes += saved.bytes;
    },
  });
  return { bases, encodedReads };
}

/** Undefined if encoding is off. */
export function makeEncoder(
  { encoding, place, clock, limits, cache, threads, prices, descriptors, metrics }: WorkerContext,
  { bandwidth, holders }: PeeringParts,
  { stores }: OriginParts,
  fetcher: BlockReads,
): BlockEncoder | undefined {
  if (encoding === "off") return undefined;
  const self = locationOfPlace(place);
  return new BlockEncoder({
    clock,
    limits: limits.encoding,
    cache,
    fetcher,
    threads,
    bandwidth,
    describe: (id) => descriptors.find(id),
    isFree: async ({ id, mountId, sizeBytes, blockSizeBytes }, block) => {
      const hasStore = !isWorkerStorage(stores.mount(mountId));
      if (hasStore && prices.current.price(stores.locationOf(mountId), self, "store") === 0) return true;
      return (await holders.find({ id, blockCount: blockCount(sizeBytes, blockSizeBytes) }, block, false)).length > 0;
    },
    metrics: metrics.encoding,
  });
}
