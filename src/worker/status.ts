/** The worker's status, as reported to the masters and at `/v1/status`. */

import type { WorkerAddress } from "../base/cluster.ts";
import { defined } from "../base/defined.ts";
import type { PriceView } from "../base/egress/prices.ts";
import type { FileVersionId, WorkerId } from "../base/ids.ts";
import type { Labels } from "../base/labels.ts";
import type { ShownModel } from "../base/models/model-status.ts";
import type { Place } from "../base/place.ts";
import type { StagedUploads } from "../base/staged-uploads.ts";
import { storeRequestLimits } from "../base/status/store-requests.ts";
import { waitLimits } from "../base/status/waits.ts";
import type { Holding } from "../base/worker-messages.ts";
import type { MutualTls } from "../io/tls/mutual-tls.ts";
import type { Bottleneck } from "./bottleneck.ts";
import type { BlockCache, CacheUsage } from "./cache/block-cache.ts";
import type { WrittenFile } from "./cache/written-file.ts";
import type { NoticeLog } from "./encoding/notice-log.ts";
import type { Fetcher } from "./fetch/fetcher.ts";
import type { ModelFiles } from "./files/model-files.ts";
import type { WorkerHistory } from "./history.ts";
import type { LoadRunner } from "./loads/load-runner.ts";
import type { SeparatedFiles } from "./loads/separated-files.ts";
import type { WorkerView } from "./masters/master-link.ts";
import type { MasterLinks } from "./masters/master-links.ts";
import type { WorkerMetrics } from "./metrics.ts";
import type { OriginShares } from "./origin/shares.ts";
import type { Members } from "./peers/members.ts";
import type { ThroughputMonitor } from "./peers/throughput-monitor.ts";
import type { DataServer } from "./serve/data-server.ts";
import type { DamageLog } from "./verify/damage-log.ts";
import type { FileRepairs } from "./verify/file-repairs.ts";
import type { ReadGuard } from "./verify/read-guard.ts";
import type { ReadCauses } from "./waits/causes.ts";
import type { WaitingReaders } from "./waits/waiting-readers.ts";

export type WorkerReport = CacheUsage & {
  readonly id: WorkerId;
  readonly incarnation: string;
  readonly place: Place;
  readonly data: string;
  readonly http: string;
  readonly problems: readonly string[];
  /** READY models that are exported as ordinary files; absent if `worker.files` is off. */
  readonly shown?: readonly ShownModel[];
  readonly masters: readonly {
    readonly name: string;
    readonly attached: boolean;
    readonly leads: boolean;
    /** Why it is not attached. */
    readonly problem?: string;
  }[];
  readonly workersVersion: number;
  readonly originBytes: number;
  readonly peerReceivedBytes: number;
  readonly peerSentBytes: number;
  readonly servedBytes: number;
  readonly damaged: number;
  readonly activeFills: number;
  readonly loading: number;
  readonly openStreams: number;
  readonly connections: number;
};

export type WorkerStatusDependencies = {
  readonly id: WorkerId;
  readonly incarnation: string;
  readonly software: string;
  readonly encodes: boolean;
  /** The currently advertised address. */
  readonly address: () => WorkerAddress;
  readonly cache: BlockCache;
  readonly files: ModelFiles | undefined;
  readonly links: MasterLinks;
  readonly prices: PriceView;
  readonly members: Members;
  readonly throughput: ThroughputMonitor;
  readonly fetcher: Fetcher;
  readonly guard: Pick<ReadGuard, "isReady">;
  readonly separated: Pick<SeparatedFiles, "wrong">;
  readonly repairs: Pick<FileRepairs, "problems">;
  readonly notices: NoticeLog;
  readonly damage: DamageLog;
  readonly loads: LoadRunner;
  readonly server: DataServer;
  readonly metrics: WorkerMetrics;
  readonly bottleneck: Bottleneck | undefined;
  readonly causes: Pick<ReadCauses, "slowPeer" | "failedReads">;
  readonly readers: Pick<WaitingReaders, "list">;
  readonly history: WorkerHistory;
  readonly origins: Pick<OriginShares, "of">;
  readonly tls: MutualTls | undefined;
};

/** Problems per heartbeat. */
const problemsReportedMax = 100;
/** Incoming file versions per heartbeat. */
const arrivingReportedMax = 100;

export class WorkerStatus implements WorkerView {
  /** Set if the worker has an S3 gateway. */
  uploads: (() => StagedUploads) | undefined;
  labels: Labels = {};
  readonly id: WorkerId;
  readonly incarnation: string;
  readonly software: string;
  readonly encodes: boolean;
  readonly address: () => WorkerAddress;
  readonly #deps: WorkerStatusDependencies;

  constructor(dependencies: WorkerStatusDependencies) {
    this.#deps = dependencies;
    this.id = dependencies.id;
    this.incarnation = dependencies.incarnation;
    this.software = dependencies.software;
    this.encodes = dependencies.encodes;
    this.address = dependencies.address;
  }

  report(): WorkerReport {
    const { cache, files, links, members, fetcher, loads, server, metrics } = this.#deps;
    const { id, place, data, http } = this.address();
    return {
      id,
      incarnation: this.incarnation,
      place,
      data,
      http,
      ...cache.usage(),
      problems: this.#problems(),
      ...(files === undefined ? {} : { shown: files.shown() }),
      masters: links.all().map((link) => ({
        name: link.master.name,
        attached: link.isAttached,
        leads: link.leads,
        ...defined({ problem: link.problem }),
      })),
      workersVersion: members.version,
      originBytes: metrics.origin.totalBytes,
      peerReceivedBytes: metrics.peerIn.totalBytes,
      peerSentBytes: metrics.peerOut.totalBytes,
      servedBytes: metrics.served.totalBytes,
      damaged: metrics.damagedBlocks,
      activeFills: fetcher.activeFills,
      loading: loads.activeFiles + loads.waitingFiles,
      openStreams: server.openStreams,
      connections: server.connectionCount,
    };
  }

  /** If its TLS certificate has expired: a message with the remedy. */
  expiredCertificate(): string | undefined {
    return this.#deps.tls?.expired();
  }

  heartbeat(): ReturnType<WorkerView["heartbeat"]> {
    const { cache, files, fetcher, loads, metrics, prices, history, origins } = this.#deps;
    const originRequests = history.originRequests
      .read()
      .slice(0, storeRequestLimits.mountsReportedMax)
      .map(({ mountId, requests }) => ({ mountId, requests, bytesPerSecond: origins.of(mountId).bytesPerSecond }));
    const evictions = history.evictions();
    const readRate = metrics.served.rate();
    const { usedBytes, capacityBytes } = cache.usage();
    const limit = this.#deps.bottleneck?.limit();
    const readers = this.#deps.readers.list().slice(0, waitLimits.readersReportedMax);
    const slowPeer = this.#deps.causes.slowPeer(loads.activeVersions());
    const failedReads = this.#deps.causes.failedReads();
    const notices = this.#deps.notices.recent();
    const exportProblems = files?.verifications().slice(0, problemsReportedMax) ?? [];
    const arriving = [...fetcher.arrivingBytes()].map(([id, bytes]) => ({
      id,
      bytes,
      originBytes: metrics.originBytesOf(id),
    }));
    return {
      usedBytes,
      capacityBytes,
      // The leader accounts for the space of loads itself.
      keptBytes: cache.keptBytes((file) => loads.isLoading(file)),
      fileBytesMax: cache.fileBytesMax,
      originBytes: metrics.origin.totalBytes,
      originRate: metrics.origin.rate(),
      peerRate: metrics.peerIn.rate(),
      ...(readRate === 0 ? {} : { readRate, hitRate: metrics.hits.rate() }),
      problems: this.#problems().slice(0, problemsReportedMax),
      ...(files === undefined
        ? {}
        : { shown: files.shown(), leases: files.leases.statuses(this.id), teamLeases: files.leases.ofTeams() }),
      ...defined({ limit }),
      ...(arriving.length === 0 ? {} : { arriving: arriving.slice(0, arrivingReportedMax) }),
      pricesVersion: prices.current.version,
      ...(this.uploads === undefined ? {} : { uploads: this.uploads() }),
      ...(readers.length === 0 ? {} : { readers }),
      ...defined({ slowPeer }),
      ...(failedReads.length === 0 ? {} : { failedReads }),
      ...(this.#deps.separated.wrong.length === 0 ? {} : { wrongCopies: [...this.#deps.separated.wrong] }),
      ...(notices.length === 0 ? {} : { notices }),
      ...(exportProblems.length === 0 ? {} : { exportProblems }),
      ...(originRequests.length === 0 ? {} : { originRequests }),
      ...(evictions.length === 0 ? {} : { evictions }),
    };
  }

  lastUses(): ReadonlyMap<string, number> {
    return this.#deps.cache.lastUses();
  }

  *holdings(): IterableIterator<Holding> {
    for (const { id } of this.#deps.cache.list()) {
      const holding = this.holding(id);
      if (holding !== undefined) yield holding;
    }
    for (const file of this.#deps.cache.staging.written()) yield holdingOf(file);
  }

  holding(id: FileVersionId): Holding | undefined {
    const { cache, guard, metrics } = this.#deps;
    const file = cache.get(id);
    const written = file === undefined ? cache.staging.writtenAs(id) : undefined;
    if (written !== undefined) return holdingOf(written);
    const originBytes = metrics.originBytesOf(id);
    if (file === undefined || (file.heldBytes === 0 && file.blockCount > 0 && originBytes === 0)) return undefined;
    const complete = guard.isReady(file);
    // A complete file needs no bitmap, which matters when half a fleet reports at once.
    const pinned = complete && file.isPinned ? { pinned: true } : {};
    return {
      id,
      blockCount: file.blockCount,
      ...(complete ? {} : { bitmap: file.bitmap() }),
      complete,
      ...pinned,
      originBytes,
    };
  }

  #problems(): readonly string[] {
    const { cache, files, damage, repairs, throughput, tls } = this.#deps;
    const certificate = tls?.problem();
    return [
      ...(certificate === undefined ? [] : [certificate]),
      ...cache.problems(),
      ...(files?.problems() ?? []),
      ...repairs.problems(),
      ...damage.problems(),
      ...throughput.problems(),
    ];
  }
}

function holdingOf(file: WrittenFile): Holding {
  return { id: file.id, blockCount: file.bitmap().length, complete: true, originBytes: 0 };
}
