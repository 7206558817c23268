/** Builds the two ends of encoded blocks. The receiving one comes before the fetcher, and the sending one after it. */

import { blockCount } from "../../base/blocks.ts";
import { locationOfPlace } from "../../base/egress/prices.ts";
import { isWorkerStorage } from "../../base/worker-storage.ts";
import { BlockEncoder } from "../encoding/block-encoder.ts";
import { EncodedReads } from "../encoding/encoded-reads.ts";
import { FrameStore, spareBytes } from "../encoding/frame-store.ts";
import { NoticeLog } from "../encoding/notice-log.ts";
import { OfferedBases } from "../encoding/offered-bases.ts";
import type { PlainSource } from "../encoding/plain-reads.ts";
import type { WorkerContext } from "../options.ts";
import type { OriginParts } from "../origin/make-origin.ts";
import type { PeeringParts } from "./make-peering.ts";
import { OwnerEncodings } from "./owner-encodings.ts";

export function makeDecoding(context: WorkerContext, { egress }: OriginParts) {
  const { cache, prices, metrics, logger, clock, threads } = context;
  const limits = context.limits.encoding;
  const bases = new OfferedBases({ cache, threads, clock, limits });
  const encodedReads = new EncodedReads({
    isOn: context.encoding !== "off",
    prices,
    self: locationOfPlace(context.place),
    bases,
    baseWaitMs: limits.baseWaitMs,
    onUnusableBase: (base) => {
      metrics.encoding.unusableBase(1);
      const fields = { id: base.id, path: base.descriptor.path };
      logger.warn("a base file differs from the sender's or cannot be read: continuing without it", fields);
    },
    onReceived: (wire, plainBytes) => {
      metrics.encoding.transferred("received", wire.bytes, plainBytes);
      if (plainBytes <= wire.bytes) return;
      egress.saved({ ...wire, bytes: plainBytes - wire.bytes });
      metrics.encodingSavedBytes += plainBytes - wire.bytes;
    },
  });
  return { bases, encodedReads };
}

export function makeEncoding(
  context: WorkerContext,
  { bandwidth, holders, members, peers, bulk }: PeeringParts,
  { stores }: OriginParts,
  fetcher: PlainSource["fetcher"],
  bases: OfferedBases,
) {
  const { clock, logger, cache, threads, sender, prices, descriptors } = context;
  const self = locationOfPlace(context.place);
  const limits = context.limits.encoding;
  const metrics = context.metrics.encoding;
  const onDisk = { directories: cache.directories, keptMs: limits.keptMs, clock };
  const encoded = new FrameStore({ ...onDisk, name: "encoded", bytesMax: spareBytes });
  // Frames of other owners stay only until they are sent.
  const forwarded = new FrameStore({ ...onDisk, name: "forwarded", bytesMax: () => 0 });
  const common = { clock, limits, cache, threads, blockBytesMax: cache.limits.blockSizeBytesMax };
  const notices = new NoticeLog(clock, logger);
  const encoder = new BlockEncoder({
    ...common,
    notices,
    fetcher,
    store: encoded,
    describe: (id) => descriptors.find(id),
    isFree: async ({ id, mountId, sizeBytes, blockSizeBytes }, block) => {
      const hasStore = !isWorkerStorage(stores.mount(mountId));
      if (hasStore && prices.current.price(stores.locationOf(mountId), self, "store") === 0) return true;
      return (await holders.find({ id, blockCount: blockCount(sizeBytes, blockSizeBytes) }, block, false)).length > 0;
    },
    metrics,
  });
  const peerLimits = context.limits.peer;
  return {
    encoder,
    notices,
    owners: new OwnerEncodings({ ...common, store: forwarded, encoder, bases, members, peers, peerLimits, bulk }),
    /** Undefined if encoding is off. */
    frameSending: context.encoding === "off" ? undefined : { clock, limits, sender, bandwidth, metrics },
    frameStores: [encoded, forwarded],
  };
}
