/** Builds the data port, for readers, writers and peers. */

import { LocalRule } from "../../io/local-rule.ts";
import { BufferPool } from "../../io/system/aligned-buffer.ts";
import { nodeHeader } from "../../rpc/access-updates.ts";
import { WorkerBench } from "../bench/worker-bench.ts";
import type { FetchingParts } from "../fetch/make-fetching.ts";
import type { PeeringParts } from "../fetch/make-peering.ts";
import type { LoadParts } from "../loads/make-loads.ts";
import type { WorkerContext } from "../options.ts";
import type { OriginParts } from "../origin/make-origin.ts";
import type { VerificationParts } from "../verify/make-verification.ts";
import type { WaitParts } from "../waits/make-waits.ts";
import type { WriteParts } from "../writes/make-writes.ts";
import { archiveHandlers } from "./archive-handlers.ts";
import { benchHandlers } from "./bench-handlers.ts";
import { CopyRoutes } from "./copy-routes.ts";
import { DataServer } from "./data-server.ts";
import { DataSpans } from "./data-spans.ts";
import { diagnosticsHandlers } from "./diagnostics-handlers.ts";
import { FileRoutes } from "./file-routes.ts";
import { workerHandlers } from "./handlers.ts";
import { HeldFiles, type HeldFilesDependencies } from "./held-files.ts";
import { leaseHandlers } from "./lease-handlers.ts";
import { MasterRelay } from "./master-relay.ts";
import { ObjectRoutes } from "./object-routes.ts";
import { PeerLoads } from "./peer-loads.ts";
import { PeerRoutes } from "./peer-routes.ts";
import { Reader } from "./reader.ts";
import { RelayPasses } from "./relay-passes.ts";
import { guardedHandlers } from "./rpc-rules.ts";
import { SiteRoutes } from "./site-routes.ts";

type Parts = {
  readonly masters: Pick<HeldFilesDependencies, "binding">;
  readonly peering: PeeringParts;
  readonly origin: OriginParts;
  readonly fetching: FetchingParts;
  readonly verification: VerificationParts;
  readonly loading: LoadParts;
  readonly writing: WriteParts;
  readonly waiting: WaitParts;
};

export function makeServing(context: WorkerContext, parts: Parts) {
  const { id, software, cache, sender, threads, tracer, clock, logger, limits, metrics } = context;
  const { admission, descriptors, links, prices } = context;
  const { peering, origin } = parts;
  const { members, throughput, holders } = peering;
  const { stores, egress, chargeSite } = origin;
  const { buffers, fetcher, domains, encoder, owners, frameSending } = parts.fetching;
  const { digests, guard, readAhead } = parts.verification;
  const { claims, scheduler, readerLoads, streams, spans } = parts.loading;
  const { written, kept, copies } = parts.writing;
  const { waits, causes, failures } = parts.waiting;
  const pool = new BufferPool({ bufferBytes: limits.pieceBytes, countMax: limits.piecesMax });
  const reader = new Reader({
    readerLoads,
    streams,
    clock,
    cache,
    fetcher,
    guard,
    buffers,
    pool,
    limits: limits.reader,
    onRead: (_file, bytes, hit) => metrics.readBytes(bytes, hit),
    onFailure: (file, error) => failures.note(file, error),
  });
  const bench = new WorkerBench({
    fetcher,
    ...origin,
    bandwidth: peering.bandwidth,
    clock,
    cache,
    members,
    descriptors,
    sender,
    threads,
    tls: context.tls?.options,
    headers: context.nodeToken === undefined ? {} : { [nodeHeader]: context.nodeToken },
    prices,
    readsMax: limits.fetcher.originReadsMax,
    keepsModelsTogether: context.files !== undefined,
  });
  const objects = new ObjectRoutes({ stores, written, kept, egress, writesMax: limits.writesMax });
  const { relayTo, access } = context;
  const self = { software, name: id };
  const server = new DataServer({
    relay:
      relayTo &&
      new MasterRelay({
        ...relayTo,
        access,
        local: new LocalRule(context),
        self,
        clock,
        logger,
        onCall: metrics.relayedCall,
      }),
    isAccessOn: () => access.isOn,
    bench,
    blobs: parts.fetching.blobs,
    workerId: id,
    software,
    clock,
    logger,
    tracer,
    spans: tracer && spans && new DataSpans(tracer, spans, clock),
    files: new FileRoutes({
      cache,
      descriptors,
      reader,
      waits,
      sender,
      chargeSite,
      streamsMax: limits.readerStreamsMax,
    }),
    sites: new SiteRoutes({
      cache,
      fetcher,
      descriptors,
      encoder,
      owners,
      frameSending,
      admission,
      passes: new RelayPasses(clock, (pass) => links.admitRelayPass(pass)),
      chargeSite,
      bandwidth: peering.bandwidth,
      clock,
      sender,
      streamsMax: limits.peerStreamsMax,
      onSent: metrics.relayedBytes,
      onWithoutBbr: () => {
        metrics.encoding.withoutBbr(1);
        parts.fetching.notices.note("no-bbr");
      },
    }),
    peers: new PeerRoutes({
      loads: new PeerLoads({
        members,
        holders,
        claims,
        fetcher,
        domains,
        clock,
        loadBeginsMs: limits.fetcher.loadBeginsMs,
      }),
      digests,
      cache,
      fetcher,
      members,
      throughput,
      descriptors,
      bandwidth: peering.bandwidth,
      clock,
      sender,
      encoder,
      frameSending,
      streamsMax: limits.peerStreamsMax,
      listWaitMs: limits.fetcher.listWaitMs,
      onSent: (bytes) => metrics.peerBytesOut(bytes),
      onSentOn: () => metrics.sentOn(),
    }),
    claims,
    digests,
    hashes: parts.verification.hashes,
    guard,
    wrongBlocks: parts.verification.wrongBlocks,
    causes,
    copies: new CopyRoutes({ cache, copies, pool, onSent: (bytes) => metrics.peerBytesOut(bytes) }),
    objects,
    admission,
    rpc: guardedHandlers(admission, {
      ...workerHandlers({ cache, fetcher, buffers, reader, waits, descriptors }),
      ...archiveHandlers({ descriptors, reader, objects, clock }),
      ...benchHandlers(id, bench),
      ...diagnosticsHandlers(id, context.diagnostics),
      ...leaseHandlers({
        id,
        files: context.files,
        admission,
        links,
        report: () => links.heartbeatNow(),
        readAhead: (version) => readAhead.add(cache.get(version)),
        askLeader: (lease, others) => links.admitLease(lease, others),
      }),
    }),
    connectionsMax: limits.connectionsMax,
    tls: context.tls,
    plainBlocks: peering.plainBlocks,
    threads,
    httpLimits: limits.http,
  });
  const onHit = (bytes: number): void => metrics.readBytes(bytes, true);
  const { binding } = parts.masters;
  const heldFiles = new HeldFiles({ binding, descriptors, fetcher, scheduler, guard, cache, clock, threads, onHit });
  return { reader, objects, heldFiles, server };
}
