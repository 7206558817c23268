/** Builds the components of a worker around an open cache, each group from those before it. worker.ts runs them. */

import type { Address } from "../base/address.ts";
import type { WorkerAddress } from "../base/cluster.ts";
import { locationOfPlace } from "../base/egress/prices.ts";
import type { HeadpondError } from "../base/errors.ts";
import type { FileVersionId, WorkerId } from "../base/ids.ts";
import type { Labels } from "../base/labels.ts";
import { joinPath, type Path } from "../base/path.ts";
import type { Place } from "../base/place.ts";
import type { Random } from "../base/random.ts";
import { isWorkerStorage } from "../base/worker-storage.ts";
import type { Clock } from "../io/clock.ts";
import type { Disk } from "../io/disk/disk.ts";
import type { Links } from "../io/disk/links.ts";
import { HttpClient } from "../io/http/client.ts";
import { HttpServer } from "../io/http/server.ts";
import type { IoThreads } from "../io/io-threads.ts";
import type { Logger } from "../io/logger.ts";
import type { Metrics } from "../io/metrics.ts";
import { ReadWaits } from "../io/read-waits.ts";
import type { FileSender } from "../io/sendfile/file-sender.ts";
import { BufferPool } from "../io/system/aligned-buffer.ts";
import type { MachineLoad } from "../io/system/machine-load.ts";
import type { MutualTls } from "../io/tls/mutual-tls.ts";
import { inSpan } from "../io/tracing/span.ts";
import type { Tracer } from "../io/tracing/tracer.ts";
import { partHeader } from "../rpc/access-updates.ts";
import type { Diagnostics } from "../rpc/diagnostics-schemas.ts";
import { WorkerAdmin, type WorkerAdminOptions } from "./admin.ts";
import { WorkerBench } from "./bench/worker-bench.ts";
import { Bottleneck } from "./bottleneck.ts";
import type { BlockCache } from "./cache/block-cache.ts";
import type { CacheDirectoryOptions } from "./cache/cache-directory.ts";
import type { CachedFile } from "./cache/cached-file.ts";
import type { SharedSpace } from "./cache/shared-space.ts";
import { Allowances } from "./egress/allowances.ts";
import type { EgressStore } from "./egress/book.ts";
import { KnownPrices } from "./egress/known-prices.ts";
import { EgressMeter } from "./egress/meter.ts";
import { EgressReporter } from "./egress/reporter.ts";
import { CrossRegionSources } from "./fetch/cross-region-sources.ts";
import { Fetcher } from "./fetch/fetcher.ts";
import { PeerClient } from "./fetch/peer-client.ts";
import { FileSpans } from "./file-spans.ts";
import type { ModelFiles } from "./files/model-files.ts";
import { FillBuffers } from "./fill/buffers.ts";
import { readsKept } from "./fill/resources.ts";
import { WorkerHistory } from "./history.ts";
import type { WorkerLimits } from "./limits.ts";
import { Claims } from "./loads/claims.ts";
import { LoadReports } from "./loads/load-reports.ts";
import { LoadRunner } from "./loads/load-runner.ts";
import { ReaderLoads, readersPosition } from "./loads/reader-loads.ts";
import { Scheduler } from "./loads/scheduler.ts";
import { ClusterBinding } from "./masters/cluster-binding.ts";
import { Descriptors } from "./masters/descriptors.ts";
import type { MasterConnection } from "./masters/master-link.ts";
import { MasterLinks } from "./masters/master-links.ts";
import { WrittenVersions } from "./masters/written-versions.ts";
import { addWorkerGauges, WorkerMetrics } from "./metrics.ts";
import { OriginShares } from "./origin/shares.ts";
import { type OpenUnderStore, UnderStores } from "./origin/under-stores.ts";
import { peerBandwidth } from "./peers/bandwidth.ts";
import { Holders } from "./peers/holders.ts";
import { LoadingDomains } from "./peers/loading-domains.ts";
import { Members } from "./peers/members.ts";
import { Pace } from "./peers/pace.ts";
import { PlainBlocks } from "./peers/plain-blocks.ts";
import type { AccessState } from "./serve/access-state.ts";
import { Admission } from "./serve/admission.ts";
import { archiveHandlers } from "./serve/archive-handlers.ts";
import { benchHandlers } from "./serve/bench-handlers.ts";
import { CopyRoutes } from "./serve/copy-routes.ts";
import { DataServer } from "./serve/data-server.ts";
import { DataSpans } from "./serve/data-spans.ts";
import { diagnosticsHandlers } from "./serve/diagnostics-handlers.ts";
import { FileRoutes } from "./serve/file-routes.ts";
import { workerHandlers } from "./serve/handlers.ts";
import { HeldFiles } from "./serve/held-files.ts";
import { leaseHandlers } from "./serve/lease-handlers.ts";
import { ObjectRoutes } from "./serve/object-routes.ts";
import { PeerLoads } from "./serve/peer-loads.ts";
import { PeerRoutes } from "./serve/peer-routes.ts";
import { Reader } from "./serve/reader.ts";
import { readerPriority } from "./slots.ts";
import { addStateGauges } from "./state-gauges.ts";
import { WorkerStatus } from "./status.ts";
import { BackgroundScrub } from "./verify/background-scrub.ts";
import { DamageLog } from "./verify/damage-log.ts";
import { DiskWatch } from "./verify/disk-watch.ts";
import { FileDigests } from "./verify/file-digest.ts";
import { FileRepairs } from "./verify/file-repairs.ts";
import { sendMismatchNotice } from "./verify/mismatch-notices.ts";
import { PeerDigests } from "./verify/peer-digests.ts";
import { ReadAhead } from "./verify/read-ahead.ts";
import { ReadGuard } from "./verify/read-guard.ts";
import { ReadCauses, ReadFailures } from "./waits/causes.ts";
import { addWaitingReaderMetrics, WaitingReaders } from "./waits/waiting-readers.ts";
import { ChainReplication } from "./writes/chain-replication.ts";
import { OfferedCopies } from "./writes/offered-copies.ts";
import { WorkerStorageWrites } from "./writes/worker-storage-writes.ts";

export type WorkerOptions = {
  /** Absent: the id stored in the cache directories, or a new one derived from the incarnation. */
  readonly id?: WorkerId;
  /** Drawn at random at each start, at least 8 characters. */
  readonly incarnation: string;
  readonly place: Place;
  readonly directories: readonly CacheDirectoryOptions[];
  /** Shared by all caches in this process; absent if this is the only one. */
  readonly room?: SharedSpace;
  /** Link operations, if `disk` is a real file system. */
  readonly links?: Links;
  /** Whether READY models are exported as ordinary files; needs `links`. */
  readonly showsModels?: boolean;
  /** Mount path of the Hub repositories, if not the default. */
  readonly hubRoot?: Path;
  readonly disk: Disk;
  readonly clock: Clock;
  readonly random: Random;
  readonly logger: Logger;
  readonly metrics: Metrics;
  /** Absent: reads and loads have no spans. */
  readonly tracer?: Tracer;
  /** One for each master that is known (`RpcMaster`), named by its address. The worker closes them. */
  readonly masters: readonly MasterConnection[];
  /** Connects to a further master that those announce; absent if they are all. */
  readonly connectMaster?: (address: string) => MasterConnection;
  readonly openUnderStore: OpenUnderStore;
  /** Where the data port listens. Port 0: any. */
  readonly data: Address;
  /** Where health, metrics and status listen. */
  readonly http: Address;
  /** The host that others reach this worker by. Absent: that of the data port. */
  readonly advertisedHost?: string;
  /** Hosts of additional network interfaces on which peers may fetch blocks. */
  readonly cardHosts?: readonly string[];
  /** `host:port` of the gateways that run beside this worker. */
  readonly gateways?: () => Readonly<Record<string, string>>;
  /** Authenticates a request for the status or the metrics. */
  readonly callerOf?: WorkerAdminOptions["callerOf"];
  /** The configuration is one for access control, so the worker enforces it until a master says otherwise. */
  readonly expectsAccess?: boolean;
  /** The caller closes them. `sender` is absent where the system does not support it. */
  readonly threads: IoThreads;
  readonly sender?: FileSender | undefined;
  /** Bytes per second of block traffic to peers, and from peers. Absent: unlimited. */
  readonly peerRate?: number | undefined;
  /** Machine utilization; without it no bottleneck is reported. */
  readonly machine?: { read(): MachineLoad };
  /** With `local`, the worker computes every file digest itself instead of relying on a peer. Default: `shared`. */
  readonly digests?: "shared" | "local";
  /** With `always`, every block that is read from the disk is verified. Default: `recent`. */
  readonly verifyReads?: "recent" | "always";
  /** Memory that loaded files may be read ahead into. Absent: they are not read ahead. */
  readonly spareMemoryBytes?: (() => number) | undefined;
  /** Mutual TLS between masters and workers, if enabled. */
  readonly tls?: MutualTls | undefined;
  /** With `tls`: exchange blocks in plain text with workers of the same zone that allow it too. */
  readonly hasPlainBlocks?: boolean;
  /** Authenticates masters and workers to each other in a cluster without certificates. */
  readonly partToken?: string | undefined;
  /** The masters were restored as a new cluster, which the worker joins after a restart. Absent: only logged. */
  readonly onRestored?: (error: HeadpondError) => void;
  /** A cache directory has lost its files, including those that the caller has stored there. */
  readonly onDirectoryEmptied?: () => void;
  /** The initial labels, by which operators select workers. */
  readonly labels?: Labels;
  /** Answers `headpond logs level` and `headpond report`. Absent: they are unsupported. */
  readonly diagnostics?: Diagnostics;
  /** Release of the software. */
  readonly software: string;
  readonly limits?: Partial<WorkerLimits>;
};

type Given = Omit<WorkerOptions, "id" | "limits"> & {
  readonly id: WorkerId;
  readonly book: EgressStore;
  readonly access: AccessState;
  readonly cache: BlockCache;
  readonly files: ModelFiles | undefined;
  readonly limits: WorkerLimits;
  /** Where others reach the worker; its ports are known once it listens. */
  readonly address: () => WorkerAddress;
};
type Peering = ReturnType<typeof makePeering>;
type Masters = ReturnType<typeof makeMasters>;
type Origin = ReturnType<typeof makeOrigin>;
type Fetching = ReturnType<typeof makeFetching>;
type Waiting = ReturnType<typeof makeWaiting>;
/** The groups that fetching and serving build on. */
type Cluster = { readonly peering: Peering; readonly masters: Masters; readonly origin: Origin };

export type WorkerParts = ReturnType<typeof makeWorker>;

export function makeWorker(given: Given) {
  const { id, incarnation, software, address, cache, files, clock, logger, tls, threads } = given;
  const metrics = new WorkerMetrics(given.metrics, clock);
  const masters = makeMasters(given);
  const { links, prices } = masters;
  const peering = makePeering(given, metrics, links);
  const origin = makeOrigin(given, metrics, masters);
  const fetching = makeFetching(given, metrics, { peering, masters, origin });
  const bottleneck = makeBottleneck(given, metrics, fetching.fetcher);
  const waiting = makeWaiting(given, { peering, masters, origin }, fetching, bottleneck);
  const serving = makeServing(given, metrics, { peering, masters, origin }, fetching, waiting);
  const { members, pace } = peering;
  const { fetcher, digests, guard, loads } = fetching;
  const { repairs, diskWatch } = makeDiskChecks(given, metrics, guard);
  const { server } = serving;
  const damage = new DamageLog();
  const status = new WorkerStatus({
    id,
    incarnation,
    software,
    address,
    cache,
    files,
    links,
    prices,
    members,
    pace,
    fetcher,
    guard,
    repairs,
    damage,
    loads,
    server,
    metrics,
    bottleneck,
    causes: waiting.causes,
    readers: waiting.readers,
    history: origin.history,
    origins: origin.origins,
    tls,
  });
  status.labels = given.labels ?? {};
  const admin = new WorkerAdmin({
    metrics: given.metrics,
    status,
    binding: masters.binding,
    access: given.access,
    callerOf: given.callerOf,
  });
  const http = new HttpServer({
    clock,
    logger,
    tls,
    admits: "pages",
    handler: (request, response) => admin.serve(request, response),
  });
  listenToCache(cache, {
    links,
    stores: origin.stores,
    fetcher,
    digests,
    repairs,
    files,
    held: serving.heldFiles,
    damage,
    metrics,
    history: origin.history,
  });
  files?.guardWith(guard);
  addWorkerGauges(given.metrics, { cache, files, server, fetcher, pace, links, threads, access: given.access });
  addStateGauges(given.metrics, {
    cache,
    unevictableBytes: () => cache.keptBytes((file) => loads.isLoading(file)),
    sentBytes: () => waiting.waits.sentBytes(),
    problemCount: () => status.report().problems.length,
    limit: () => bottleneck?.limit(),
  });
  addWaitingReaderMetrics(given.metrics, waiting.readers);
  return { masters, peering, origin, fetching, waiting, serving, repairs, diskWatch, status, http };
}

/** Links to the masters, and the state that they push. */
function makeMasters(given: Given) {
  const { masters, connectMaster: connect, partToken, cache, clock, random, logger, limits } = given;
  const admission = new Admission({ clock, partToken, state: given.access });
  const prices = new KnownPrices();
  const links = new MasterLinks({
    masters,
    connect,
    clock,
    random,
    logger,
    limits: limits.masterLink,
    onAccess: (news) => admission.learn(news),
    onFailure: (master, isRefusal) => given.access.noteFailure(master, isRefusal),
    onPrices: (table) => prices.learn(table),
    onAliases: (tag) => given.files?.noteAliases(tag),
  });
  const descriptors = new Descriptors({ cache, describe: async (file) => (await links.describe(file)).file });
  const binding = new ClusterBinding({
    cache,
    descriptors,
    onRestored: (error) => given.onRestored?.(error),
  });
  return { admission, prices, links, descriptors, binding };
}

/** Connections to other workers, and what is known about them. */
function makePeering(given: Given, metrics: WorkerMetrics, links: MasterLinks) {
  const { id, place, clock, random, limits, threads, tls: parts } = given;
  const members = new Members({ self: id, place, clock });
  const few = { connectionsPerOriginMax: limits.peerControlConnectionsMax };
  const { partToken } = given;
  const headers = partToken === undefined ? {} : { [partHeader]: partToken };
  const many = { connectionsPerOriginMax: limits.peerConnectionsMax, keptMs: limits.peerIdleMs };
  const bulk = new HttpClient({ clock, parts, headers, threads, limits: many });
  const control = new HttpClient({ clock, parts, headers, limits: few });
  const onBytes = (bytes: number): void => metrics.peerBytesIn(bytes);
  const plainBlocks =
    parts !== undefined && given.hasPlainBlocks === true
      ? new PlainBlocks({ clock, place, members, control, plain: new HttpClient({ clock, threads, limits: many }) })
      : undefined;
  const peers = new PeerClient({ http: bulk, control, plain: plainBlocks, clock, limits: limits.peer, onBytes });
  const pace = new Pace({ clock, random, members, peers, receivedBytes: () => metrics.receivedBytes });
  const holders = new Holders({
    self: id,
    members,
    clock,
    ask: (file) =>
      links.describe(file).then(
        (reply) => reply.holders,
        () => undefined,
      ),
    holdings: async (worker, file) => {
      const address = members.address(worker);
      return address === undefined ? undefined : peers.holdings(address, file);
    },
  });
  return { members, bulk, control, peers, pace, holders, plainBlocks, bandwidth: peerBandwidth(clock, given.peerRate) };
}

/** Under stores, with their rate limits and egress accounting. */
function makeOrigin(given: Given, metrics: WorkerMetrics, { links, prices }: Masters) {
  const { place, clock, logger, limits } = given;
  const history = new WorkerHistory(given);
  const stores = new UnderStores({ open: given.openUnderStore, logger });
  const origins = new OriginShares({
    clock,
    logger,
    limits: limits.originShares,
    readsMax: limits.fetcher.originReadsMax,
    lease: (demands) => links.leaseOrigins(demands),
    onWaited: (mountId, ms) => metrics.originWaited(ms, stores.path(mountId)),
    onThrottled: (mountId) => history.originRequests.throttled(mountId),
  });
  const self = locationOfPlace(place);
  const allowances = new Allowances({
    clock,
    prices,
    self,
    mountPath: (id) => stores.path(id),
    limits: limits.allowances,
    onDemand: () => egressReports.demand(),
  });
  const egress = new EgressMeter({
    allowances,
    book: given.book,
    clock,
    prices,
    self,
    stores,
    name: given.incarnation,
    limits: limits.meter,
    onNews: () => egressReports.noteNews(),
  });
  const egressReports = new EgressReporter({
    meter: egress,
    allowances,
    tell: (news) => links.reportEgress(news),
    clock,
    logger,
    limits: limits.egressReports,
  });
  return { history, stores, origins, allowances, egress, egressReports };
}

/** Fetches blocks for readers and loads, and verifies cached ones. */
function makeFetching(given: Given, metrics: WorkerMetrics, { peering, masters, origin }: Cluster) {
  const { cache, clock, logger, limits, incarnation } = given;
  const { members, peers, pace, holders } = peering;
  const { links, descriptors, prices } = masters;
  const { stores, origins, egress, egressReports, allowances } = origin;
  const { threads } = given;
  const buffers = makeBuffers(given);
  const failures = new ReadFailures(clock);
  const claims = new Claims({
    clock,
    logger,
    members,
    peers,
    descriptors,
    incarnation,
    limits: limits.claims,
    holders: (file) => holders.all(file),
  });
  const domains = new LoadingDomains(() => clock.monotonicMs());
  const outside = new CrossRegionSources({
    members,
    prices,
    placeOf: (mountId) => stores.spot(mountId),
    hasStore: (mountId) => !isWorkerStorage(stores.mount(mountId)),
    loading: domains,
    heldElsewhere: (file) => holders.elsewhere(file),
  });
  const fetcher = new Fetcher({
    hasNoUnderStore: (file) => hasNoUnderStore(file, stores),
    outside,
    egress,
    allowances,
    placeOf: (mountId) => stores.spot(mountId),
    clock,
    logger,
    members,
    buffers,
    threads: given.threads,
    bandwidth: peering.bandwidth,
    crcs: { crcFor: (file) => digests.crcFor(file), onCrc: (...block) => digests.onCrc(...block) },
    peers,
    limits: limits.fetcher,
    holders,
    claims,
    pace,
    origin: {
      clock,
      limits: limits.origin,
      underStore: (mountId) => stores.get(mountId),
      places: async (id) => {
        const { file, places = [] } = await links.describe(id);
        return [file, ...places];
      },
      shares: origins,
      signpost: ({ mountId, key, etag }) => links.signpost({ mountId, key, etag }),
      relay: ({ mountId, key, etag }, position, length) =>
        links.relay({ mountId, key, etag, range: { position, length } }),
      onBytes: (read, bytes) => {
        const { id, descriptor } = read.file;
        const { mountId } = descriptor;
        metrics.originBytes(id, bytes, stores.path(mountId));
        egress.moved({ file: descriptor, from: stores.spot(mountId), store: true, bytes, read });
      },
      onUnused: ({ file: { descriptor } }, bytes) => {
        egress.moved({ file: descriptor, from: stores.spot(descriptor.mountId), store: true, bytes });
      },
      onFirstBytes: ({ file: { descriptor } }, afterMs) =>
        origin.history.firstByte({ id: descriptor.mountId, path: stores.path(descriptor.mountId) }, afterMs),
      onFailure: ({ file }, error) => {
        failures.note(file.id, error);
        origin.history.originRequests.failed(file.descriptor.mountId, error);
      },
      hasMaster: () => links.attached().length > 0,
      nameOf: (mountId) => stores.path(mountId),
      onRestarted: ({ file }) => metrics.readRestarted(stores.path(file.descriptor.mountId)),
    },
    holdersOf: (ids) => links.holders(ids),
    events: {
      onGrouped: (source, { descriptor }) => {
        metrics.filled(source);
        egress.copied(descriptor, descriptor.sizeBytes);
      },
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
    },
  });
  const digests: FileDigests = new FileDigests({
    clock,
    logger,
    fetcher,
    cache,
    threads,
    peers: new PeerDigests({
      clock,
      members,
      http: peering.bulk,
      limits: limits.digests,
      participants: (file) => (given.digests === "local" ? [] : (claims.of(file)?.view.participants ?? [])),
    }),
    onVerified: (file, method) => {
      metrics.digestChecked(method);
      guard.noteVerified(file);
    },
    onReadBack: (bytes) => metrics.digestReadBack(bytes),
    onMismatch: (file) => {
      metrics.damaged("file");
      guard.noteMismatch(file);
    },
    hasNoUnderStore: (file) => hasNoUnderStore(file, stores),
  });
  const guard: ReadGuard = new ReadGuard({
    clock,
    cache,
    digests,
    fetcher,
    threads,
    fetchAll: (file, signal) => scheduler.fetch(file, { ...readersPosition, signal }),
    verifiesBeforeRead: (mountId) => stores.verifiesBeforeRead(mountId),
    notifyPeers: (id, notice) => void sendMismatchNotice({ members, http: peering.bulk }, id, notice),
    onRefused: () => metrics.readRefused(),
  });
  const readAhead = new ReadAhead({
    clock,
    logger,
    threads,
    limits: limits.readAhead,
    spareMemoryBytes: given.spareMemoryBytes,
    onBytes: (bytes, result) => metrics.readAhead(bytes, result),
  });
  const scrub = new BackgroundScrub({ cache, buffers, fetcher, clock, logger, limits: limits.scrub });
  const identity = { workerId: given.id, incarnation };
  const leader = (): MasterConnection | undefined => links.inCharge()?.master;
  const reports = new LoadReports({
    leader,
    identity,
    clock,
    logger,
    onTell: () => {
      links.hurry();
      // The client that waited for the load may query its cost next.
      egressReports.hurry();
    },
  });
  const spans = given.tracer && new FileSpans(given.tracer, clock);
  const scheduler = new Scheduler<CachedFile>({
    clock,
    limits: { ...limits.claims.service.table, ...limits.scheduler },
    claims: {
      areFor: (file) => claims.areFor(file),
      begin: (file, user) => claims.begin(file, user, fetcher),
      end: (file) => claims.end(file),
    },
    fetcher: {
      get hasNoPeers() {
        return fetcher.hasNoPeers;
      },
      // The scheduler starts runs on behalf of other callers than its own.
      startRun: (file, blocks, options) =>
        inSpan(spans?.ownerOf(file.id), () => fetcher.startRun(file, blocks, options)),
      underWay: (file) => fetcher.underWay(file),
      isOriginAhead: (file) => fetcher.isOriginAhead(file),
    },
  });
  const reserve = (file: CachedFile): Promise<boolean> => cache.reads.reserveAhead(file.descriptor);
  const readerLoads = new ReaderLoads({ clock, limits: limits.readerLoads, claims, scheduler, reserve });
  const loads = new LoadRunner({
    cache,
    fetcher,
    scheduler,
    untilListed: () => members.waitForFirst(limits.fetcher.firstListWaitMs),
    digests,
    guard,
    domains,
    clock,
    logger,
    spans,
    limits: limits.loads,
    onOutcome: (jobId, outcome) => {
      reports.add(jobId, outcome);
      if (outcome.ok) readAhead.add(cache.get(outcome.id));
    },
  });
  return {
    buffers,
    claims,
    domains,
    fetcher,
    digests,
    guard,
    readAhead,
    scrub,
    reports,
    loads,
    readerLoads,
    scheduler,
    failures,
    spans,
  };
}

/** Notices and repairs what other programs or a failing disk do to cached files. */
function makeDiskChecks(
  { cache, files, threads, clock, logger, limits, access, onDirectoryEmptied }: Given,
  metrics: WorkerMetrics,
  guard: ReadGuard,
) {
  const shared = { cache, clock, logger, isExported: (id: FileVersionId) => files?.isExported(id) === true };
  const isHeld = (id: FileVersionId): boolean => files?.isHeld(id) === true;
  const repairs = new FileRepairs({ ...shared, guard, isHeld, limits: limits.repairs, onEnded: metrics.repairEnded });
  const onRestored = async ({ path }: { readonly path: string }): Promise<void> => {
    access.saveAgain();
    await files?.leases.restore(path);
    onDirectoryEmptied?.();
  };
  return { repairs, diskWatch: new DiskWatch({ ...shared, threads, limits: limits.diskWatch, onRestored }) };
}

/** Finds the reads that wait, and why. */
function makeWaiting(given: Given, cluster: Cluster, fetching: Fetching, bottleneck: Bottleneck | undefined) {
  const { clock, cache, hubRoot } = given;
  const { members, control: http } = cluster.peering;
  const { fetcher, digests, failures, spans } = fetching;
  const { origins } = cluster.origin;
  const hasLeader = (): boolean => cluster.masters.links.inCharge() !== undefined;
  const limit = () => bottleneck?.limit();
  const causes = new ReadCauses({ clock, cache, fetcher, digests, origins, failures, members, http, hasLeader, limit });
  const readers = new WaitingReaders({ clock, causes, hasLeader, hubRoot });
  const waits = new ReadWaits(clock, spans?.observing(readers) ?? readers);
  if (spans !== undefined) spans.waits = waits;
  return { causes, readers, waits };
}

function makeBuffers({ cache, clock, limits, threads }: Given): FillBuffers {
  const countMax = readsKept(limits.fetcher) + limits.warmBlocksMax;
  return new FillBuffers({
    bufferBytes: cache.limits.blockSizeBytesMax,
    countMax,
    // At least half of the buffers stay available for fills.
    lentMax: Math.min(limits.lentBlocksMax, countMax >> 1),
    surge: { countMax: limits.surgeBlocksMax + limits.fetcher.reservedBuffers, clock },
    retainedMax: cache.limits.passingBlocksMax,
    isShared: threads.countMax > 0,
  });
}

/** The data port, for readers and peers. */
function makeServing(
  given: Given,
  metrics: WorkerMetrics,
  { peering, masters, origin }: Cluster,
  fetching: Fetching,
  { waits, causes }: Waiting,
) {
  const { id, software, cache, sender, clock, logger, limits } = given;
  const { members, pace, bulk, peers } = peering;
  const { admission, descriptors, links } = masters;
  const { stores, egress } = origin;
  const { buffers, claims, fetcher, digests } = fetching;
  const pool = new BufferPool({ bufferBytes: limits.pieceBytes, countMax: limits.piecesMax });
  const reader = new Reader({
    readerLoads: fetching.readerLoads,
    clock,
    cache,
    fetcher,
    guard: fetching.guard,
    buffers,
    pool,
    limits: limits.reader,
    onRead: (_file, bytes, hit) => metrics.readBytes(bytes, hit),
    onFailure: ({ id }, error) => fetching.failures.note(id, error),
  });
  const chains = {
    http: bulk,
    members,
    peers,
    clock,
    logger,
    hedgeAfterMs: limits.keepHelpAfterMs,
  };
  const tell = (version: FileVersionId): Promise<void> => {
    links.noteChange(version, { complete: true });
    return links.reported();
  };
  const written = new WrittenVersions({
    cache,
    describe: async (file) => (await links.describe(file)).file,
    tell,
    offer: (file, path) =>
      new ChainReplication(chains, file, path).startBestEffort(() => links.copiersOf(file.id, file.sizeBytes)),
    clock,
    logger,
    limits: limits.written,
  });
  const kept = new WorkerStorageWrites({
    ...chains,
    cache,
    report: tell,
    targets: (file, sizeBytes) => links.keepersOf(file, sizeBytes),
  });
  const copies = new OfferedCopies({
    cache,
    written,
    report: tell,
    http: bulk,
    peers,
    members,
    clock,
    logger,
    onBytes: (bytes) => metrics.peerBytesIn(bytes),
    onCopied: ({ mountId, key }, bytes) => {
      const mount = stores.path(mountId);
      if (mount !== undefined) egress.copied({ mountId, path: joinPath(mount as Path, key) }, bytes);
    },
  });
  const bench = new WorkerBench({
    ...origin,
    bandwidth: peering.bandwidth,
    clock,
    cache,
    members,
    descriptors,
    sender,
    threads: given.threads,
    tls: given.tls?.options,
    headers: given.partToken === undefined ? {} : { [partHeader]: given.partToken },
    prices: masters.prices,
    readsMax: limits.fetcher.originReadsMax,
    keepsModelsTogether: given.files !== undefined,
  });
  const objects = new ObjectRoutes({ stores, written, kept, egress, writesMax: limits.writesMax });
  const server = new DataServer({
    bench,
    workerId: id,
    software,
    clock,
    logger,
    tracer: given.tracer,
    spans: given.tracer && fetching.spans && new DataSpans(given.tracer, fetching.spans, clock),
    files: new FileRoutes({ descriptors, reader, waits, sender, streamsMax: limits.readerStreamsMax }),
    peers: new PeerRoutes({
      loads: new PeerLoads({ ...fetching, ...peering, clock, loadBeginsMs: limits.fetcher.loadBeginsMs }),
      digests,
      cache,
      fetcher,
      members,
      pace,
      descriptors,
      bandwidth: peering.bandwidth,
      clock,
      sender,
      streamsMax: limits.peerStreamsMax,
      listWaitMs: limits.fetcher.listWaitMs,
      onSent: (bytes) => metrics.peerBytesOut(bytes),
      onSentOn: () => metrics.sentOn(),
    }),
    claims,
    digests,
    guard: fetching.guard,
    causes,
    copies: new CopyRoutes({ cache, copies, pool, onSent: (bytes) => metrics.peerBytesOut(bytes) }),
    objects,
    admission,
    rpc: {
      ...workerHandlers({ admission, cache, fetcher, buffers, reader, waits, descriptors }),
      ...archiveHandlers({ admission, descriptors, reader, objects, clock }),
      ...benchHandlers(id, admission, bench),
      ...diagnosticsHandlers(id, admission, given.diagnostics),
      ...leaseHandlers({ id, admission, files: given.files, report: () => links.beaten() }),
    },
    connectionsMax: limits.connectionsMax,
    tls: given.tls,
    plainBlocks: peering.plainBlocks,
    threads: given.threads,
    httpLimits: limits.http,
  });
  const onHit = (bytes: number): void => metrics.readBytes(bytes, true);
  const heldFiles = new HeldFiles({ ...fetching, cache, clock, threads: given.threads, onHit });
  return { reader, objects, heldFiles, server, written, copies };
}

function makeBottleneck({ clock, machine }: Given, metrics: WorkerMetrics, fetcher: Fetcher): Bottleneck | undefined {
  if (machine === undefined) return undefined;
  return new Bottleneck({
    clock,
    machine,
    movedBytes: () => metrics.receivedBytes + metrics.peerOut.totalBytes + metrics.served.totalBytes,
    waitsForDisk: () => fetcher.waitsForDisk,
    readsOrigin: () => fetcher.readsOrigin,
  });
}

type Listeners = {
  readonly links: MasterLinks;
  readonly stores: UnderStores;
  readonly fetcher: Fetcher;
  readonly digests: FileDigests;
  readonly repairs: FileRepairs;
  readonly damage: DamageLog;
  readonly history: WorkerHistory;
  readonly metrics: WorkerMetrics;
  readonly files: ModelFiles | undefined;
  readonly held: HeldFiles;
};

function listenToCache(
  cache: BlockCache,
  { links, stores, fetcher, digests, repairs, files, held, damage, metrics, history }: Listeners,
): void {
  cache.listen({
    onChange: (file, change) => {
      const isGone = "gone" in change;
      if (isGone) {
        fetcher.forgetFile(file);
        metrics.forgetFile(file.id);
      }
      digests.noteChange(file, isGone || change.removed !== undefined);
      links.noteChange(file.id, change);
      if (!isGone) held.noteCached(file.id);
      if (isGone || change.complete === true) files?.noteChange();
      if (isGone || change.complete !== undefined || change.removed !== undefined) files?.noteFile(file.id);
      if (!isGone && change.complete === true) repairs.noteSuspect(file);
    },
    onDamaged: (file, block) => {
      metrics.damaged("disk");
      damage.note(file, block);
      repairs.noteSuspect(file);
      links.hurry();
    },
    onTouched: (file) => {
      metrics.changedOnDisk("modified");
      repairs.noteSuspect(file);
      links.hurry();
    },
    onLost: (file) => {
      metrics.changedOnDisk("lost");
      damage.noteLost(file);
      repairs.noteLost(file);
    },
    onEvicted: (file, bytes) => {
      metrics.evicted();
      history.evicted(file, bytes);
    },
    onDiscarded: (id) => links.noteChange(id, { gone: true }),
    onStorable: (file, block) => void fetcher.start(file, block, { priority: readerPriority }),
    withdraw: () => links.reported(),
    hasNoUnderStore: (file) => hasNoUnderStore(file, stores),
  });
}

/** Whether the file has no under store. Until a master has sent the mounts, any pinned file may be such a file. */
function hasNoUnderStore({ isPinned, descriptor }: CachedFile, stores: Pick<UnderStores, "mount">): boolean {
  const mount = stores.mount(descriptor.mountId);
  return mount === undefined ? isPinned : isWorkerStorage(mount);
}
