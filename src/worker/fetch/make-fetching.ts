/** Builds the fetcher with its buffers, and connects it to the under stores, the metrics and the egress meter. */

import type { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { isWorkerStorage } from "../../base/worker-storage.ts";
import { makeBlobs } from "../blobs/make-blobs.ts";
import { BlockDiffers } from "../cache/block-differs.ts";
import { FillBuffers } from "../fill/buffers.ts";
import { readsKept } from "../fill/resources.ts";
import type { WorkerContext } from "../options.ts";
import type { OriginParts } from "../origin/make-origin.ts";
import { LoadingDomains } from "../peers/loading-domains.ts";
import { CrossRegionSources } from "./cross-region-sources.ts";
import { Fetcher, type FetcherDependencies } from "./fetcher.ts";
import { makeDecoding, makeEncoding } from "./make-encoding.ts";
import type { PeeringParts } from "./make-peering.ts";
import { ManifestEntries } from "./manifest-entries.ts";

export type FetchingParts = ReturnType<typeof makeFetching>;

/** The fetcher's dependencies from higher layers. */
type Users = Pick<FetcherDependencies, "claims" | "crcs" | "separated"> & {
  /** An attempt at the under store has failed. */
  readonly onFailure: (file: FileDescriptor, error: HeadpondError) => void;
};

type Needed = Users & {
  readonly peering: PeeringParts;
  readonly origin: OriginParts;
};

export function makeFetching(context: WorkerContext, parts: Needed) {
  const { peering, origin, claims, crcs, onFailure } = parts;
  const { clock, logger, limits, threads, links, prices } = context;
  const { members, peers, throughput, holders } = peering;
  const { stores, egress, allowances } = origin;
  const buffers = makeBuffers(context);
  const domains = new LoadingDomains(() => clock.monotonicMs());
  const outside = new CrossRegionSources({
    members,
    prices,
    placeOf: (mountId) => stores.locationOf(mountId),
    hasStore: (mountId) => !isWorkerStorage(stores.mount(mountId)),
    loading: domains,
    heldElsewhere: (file) => holders.elsewhere(file),
  });
  const { bases, encodedReads } = makeDecoding(context, origin);
  const beginEncoded: FetcherDependencies["origin"]["beginEncoded"] = (file) =>
    encodedReads.begin(
      file,
      { from: stores.locationOf(file.descriptor.mountId), store: true },
      encoding.owners.keepFrames,
    );
  const manifests: ManifestEntries = new ManifestEntries({
    clock,
    stores,
    damage: context.damage,
    hashesEveryFile: context.digests === "local",
    ask: (files, waits, suspect) => links.manifestEntries(files, waits, suspect),
    discard: (file, block) => fetcher.discard(file, block),
  });
  const blobs = makeBlobs(context, peering, origin);
  const fetcher = new Fetcher({
    manifests,
    separated: parts.separated,
    encodedReads,
    hasNoUnderStore: (file) => stores.hasNoUnderStore(file),
    outside,
    egress,
    allowances,
    placeOf: (mountId) => stores.locationOf(mountId),
    clock,
    logger,
    members,
    buffers,
    threads,
    bandwidth: peering.bandwidth,
    shaper: origin.shaper,
    crcs,
    peers,
    limits: limits.fetcher,
    holders,
    claims,
    throughput,
    origin: {
      ...originDependencies(context, origin, onFailure),
      beginEncoded,
      manifests,
      readInOrder: blobs.read,
      onRelayFailed: ({ file }): void => encoding.notices.note("relay-failed", file.descriptor.path),
      onRelaySlow: ({ file }, isLeft, detail): void =>
        encoding.notices.note(isLeft ? "relay-left" : "relay-slow", file.descriptor.path, detail),
    },
    holdersOf: (ids) => links.holders(ids),
    events: fetchEvents(context, origin),
  });
  const encoding = makeEncoding(context, peering, origin, fetcher, bases);
  return { buffers, domains, fetcher, manifests, bases, blobs: blobs.owned, ...encoding };
}

function makeBuffers({ cache, clock, limits, threads }: WorkerContext): FillBuffers {
  const countMax = readsKept(limits.fetcher) + limits.warmBlocksMax;
  return new FillBuffers({
    bufferBytes: cache.limits.blockSizeBytesMax,
    countMax,
    // At least half of the buffers stay available for fills.
    lentMax: Math.min(limits.lentBlocksMax, countMax >> 1),
    surge: { countMax: limits.surgeBlocksMax + limits.fetcher.reservedBuffers, clock },
    retainedMax: cache.limits.passThroughBlocksMax,
    isShared: threads.countMax > 0,
  });
}

function originDependencies(
  { clock, limits, links, metrics, history, damage }: WorkerContext,
  { stores, origins, egress }: OriginParts,
  onFailure: Users["onFailure"],
): Omit<FetcherDependencies["origin"], "beginEncoded"> {
  return {
    clock,
    damage,
    limits: limits.origin,
    underStore: (mountId) => stores.get(mountId),
    places: ({ id, path }) => links.sources(id, path),
    shares: origins,
    signpost: ({ mountId, key, etag }) => links.signpost({ mountId, key, etag }),
    relay: ({ mountId, key, etag }, position, length) =>
      links.relay({ mountId, key, etag, range: { position, length } }),
    onBytes: (read, bytes, plainBytes, relay) => {
      const { id, descriptor } = read.file;
      const { mountId } = descriptor;
      metrics.originBytes(id, bytes, stores.path(mountId), plainBytes);
      egress.moved({ file: descriptor, from: relay ?? stores.locationOf(mountId), store: true, bytes, read });
    },
    onUnused: ({ file: { descriptor } }, bytes) => {
      egress.moved({ file: descriptor, from: stores.locationOf(descriptor.mountId), store: true, bytes });
    },
    onFirstBytes: ({ file: { descriptor } }, afterMs) =>
      history.firstByte({ id: descriptor.mountId, path: stores.path(descriptor.mountId) }, afterMs),
    onFailure: ({ file }, error) => {
      onFailure(file.descriptor, error);
      if (error instanceof BlockDiffers) metrics.damaged("origin");
      history.originRequests.failed(file.descriptor.mountId, error);
    },
    onSilent: ({ file }, error) => onFailure(file.descriptor, error),
    hasMaster: () => links.attached().length > 0,
    nameOf: (mountId) => stores.path(mountId),
    onRestarted: ({ file }) => metrics.readRestarted(stores.path(file.descriptor.mountId)),
  };
}

function fetchEvents({ metrics, logger }: WorkerContext, { egress }: OriginParts): FetcherDependencies["events"] {
  return {
    onGrouped: (source, { descriptor }) => {
      metrics.filled(source);
      egress.copied(descriptor, descriptor.sizeBytes);
    },
    onGroupedDamage: (source) => metrics.damaged(source),
    onOriginBlock: ({ file, length }) => {
      metrics.filled("origin");
      egress.copied(file.descriptor, length);
    },
    onPeerBlock: ({ file, length }, _worker, domain) => {
      metrics.filled(domain === undefined ? "peer" : "region");
      egress.copied(file.descriptor, length);
    },
    onChecksumMismatch: () => metrics.damaged("peer"),
    onStale: ({ id, descriptor, heldBytes }) => {
      metrics.stale();
      logger.warn("the content changed in the under store: only its cached blocks can still be served", {
        id,
        path: descriptor.path,
        heldBytes,
      });
    },
  };
}
