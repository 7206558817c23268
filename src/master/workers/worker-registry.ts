/**
 * Registry of workers: attachment, incarnation, last report and liveness. Every worker reports to every master, but
 * only the leader's list is sent to workers (worker-list.ts). Its version (`term * 2^22 + n`) is unique across leaders,
 * so two workers with the same version agree on the owner of each block.
 *
 * A worker is lost after its stream has been broken or silent for a while, by the monotonic clock. Its cache contents
 * are then forgotten until it returns and reports again. A worker whose loss was announced is removed instead of being
 * listed as lost. Synchronous: callers own the timers and streams.
 */

import { assert } from "../../base/assert.ts";
import type { TeamLease } from "../../base/auth/quotas.ts";
import type { WorkerAddress, WorkerLimit, WorkerState, WorkerStatus } from "../../base/cluster.ts";
import { defined } from "../../base/defined.ts";
import { Domains, regionsWithZones } from "../../base/egress/domains.ts";
import { locationOfPlace, type PriceLocation, type PriceView } from "../../base/egress/prices.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileVersionId, WorkerId } from "../../base/ids.ts";
import { checkLabels, type Labels, leavingLabel } from "../../base/labels.ts";
import type { ExportProblem } from "../../base/models/export-problems.ts";
import type { LeaseStatus } from "../../base/models/leases.ts";
import type { ShownModel } from "../../base/models/model-status.ts";
import { type ShownChanges, withShownChanges } from "../../base/models/shown-changes.ts";
import { oldestFeatureLevel } from "../../base/releases.ts";
import type { StagedUploads } from "../../base/staged-uploads.ts";
import type { MountRequests } from "../../base/status/store-requests.ts";
import type { Eviction } from "../../base/status/summaries.ts";
import type { FailedRead, WaitingReader } from "../../base/status/waits.ts";
import type { TransferNotices } from "../../base/transfer-notices.ts";
import type { Holding, WorkerList, WorkerOrder } from "../../base/worker-messages.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import { shownModelsMax } from "../../rpc/master/workers.ts";
import type { BlockMap } from "./block-map.ts";

export type WorkerRegistryLimits = {
  readonly workersMax: number;
  /** A worker counts as lost this long after its stream breaks. */
  readonly lossTimeoutMs: number;
  /** Maximum silence of a worker whose stream is still open. */
  readonly silenceTimeoutMs: number;
  /** Lost workers are listed for this long, and count towards `workersMax`. */
  readonly lostKeptMs: number;
};

export const workerRegistryLimits: WorkerRegistryLimits = {
  workersMax: 10_000,
  lossTimeoutMs: 5000,
  silenceTimeoutMs: 30_000,
  lostKeptMs: 600_000,
};

/**
 * Heartbeats come every second. In large fleets the interval grows so that the leader gets about 1,000 a second, and a
 * standby, which only tracks liveness, 200. The maximum is below the lifetime of a clock reading
 * (master/state/machine-clocks.ts).
 */
const beatMsMin = 1000;
const beatMsMax = 10_000;
const beatMsPerWorker = { leader: 1, standby: 5 };

/** Models of one worker whose last use is known. */
const usedModelsMax = 100_000;

/** Range of list versions per term. */
const listsPerTerm = 2 ** 22;

export type Attach = {
  readonly address: WorkerAddress;
  readonly incarnation: string;
  readonly capacityBytes: number;
  readonly version: string;
  readonly featureLevel?: number;
  readonly encodes?: boolean;
  readonly labels?: Labels;
  readonly refusal?: string;
};

export type Welcome = Extract<WorkerOrder, { readonly kind: "welcome" }>;

/** Delivers orders to a worker's stream. */
export type OrderSink = { push(order: WorkerOrder): boolean; end(error?: Error): void };

export type HoldingsReport = {
  readonly workerId: WorkerId;
  readonly incarnation: string;
  readonly sequence: number;
  readonly full: boolean;
  readonly last: boolean;
  readonly holdings: readonly Holding[];
};

export type Heartbeat = {
  readonly shownChanges?: ShownChanges;
  readonly workerId: WorkerId;
  readonly incarnation: string;
  readonly usedBytes: number;
  readonly capacityBytes: number;
  readonly keptBytes?: number;
  readonly fileBytesMax?: number;
  readonly originBytes: number;
  readonly originRate: number;
  readonly peerRate: number;
  readonly readRate?: number;
  readonly hitRate?: number;
  readonly problems: readonly string[];
  readonly shown?: readonly ShownModel[];
  readonly leases?: readonly LeaseStatus[];
  readonly teamLeases?: readonly TeamLease[];
  readonly limit?: WorkerLimit;
  readonly uploads?: StagedUploads;
  readonly readers?: readonly WaitingReader[];
  readonly slowPeer?: WorkerId;
  readonly failedReads?: readonly FailedRead[];
  readonly wrongCopies?: readonly FileVersionId[];
  readonly exportProblems?: readonly ExportProblem[];
  readonly notices?: TransferNotices;
  readonly originRequests?: readonly MountRequests[];
  readonly evictions?: readonly Eviction[];
  readonly uses?: readonly { readonly path: string; readonly idleMs?: number }[];
};

export type RegisteredWorker = {
  readonly id: WorkerId;
  address: WorkerAddress;
  incarnation: string;
  state: WorkerState;
  sink: OrderSink | undefined;
  /** Its release. */
  version: string;
  /** The highest feature level that it supports. */
  featureLevel: number;
  /** It sends and receives encoded blocks. */
  encodes: boolean;
  /** A worker reattaches when they change, so `onLive` follows each change. */
  labels: Labels;
  /** Monotonic time of the last contact, or when the stream broke. */
  seenMonotonicMs: number;
  seenWallMs: number;
  /** The sequence expected of the next report. Undefined if a full report is required. */
  nextSequence: number | undefined;
  /** It has not finished reporting since it attached. */
  isReporting: boolean;
  /** While it is `registering`: since when, by the monotonic clock, and its own reason for not joining. */
  joining?: { readonly sinceMs: number; readonly refusal: string | undefined };
  capacityBytes: number;
  usedBytes: number;
  /** Cache bytes that cannot be evicted. */
  keptBytes: number;
  /** The largest file that fits, if reported. */
  fileBytesMax: number | undefined;
  originBytes: number;
  originRate: number;
  peerRate: number;
  /** Bytes per second served to readers, and the part of them that were cache hits. */
  readRate?: number;
  hitRate?: number;
  problems: readonly string[];
  /** Model commits that it exports as ordinary files. Undefined if it does not export, and until its first heartbeat. */
  shown: readonly ShownModel[] | undefined;
  /** The leases on those. They outlast a restart, so the last known ones count until the first heartbeat. */
  leases?: readonly LeaseStatus[] | undefined;
  teamLeases?: readonly TeamLease[] | undefined;
  /** When each cached model was last used, by this master's wall clock. A worker repeats all after it attaches. */
  usedMs?: Map<string, number> | undefined;
  /** A new process has attached, and has sent no heartbeat yet. */
  hasRestarted?: boolean;
  /** Its current bottleneck. */
  limit: WorkerLimit | undefined;
  /** Absent if it has no S3 gateway. */
  uploads?: StagedUploads | undefined;
  /** The clients that wait at it, and when it reported them. */
  readers: readonly WaitingReader[];
  readersWallMs: number;
  /** The peer that holds back its loads. */
  slowPeer?: WorkerId | undefined;
  failedReads?: readonly FailedRead[] | undefined;
  wrongCopies?: Heartbeat["wrongCopies"];
  exportProblems?: readonly ExportProblem[] | undefined;
  notices?: TransferNotices | undefined;
  /** Its recent reads of under stores, and its latest evictions. */
  originRequests: readonly MountRequests[];
  evictions: readonly Eviction[];
};

export type RegistryEvents = {
  /**
   * The worker has finished reporting and is live. Also fires when the same incarnation reattaches, because orders in
   * flight on the old stream are lost.
   */
  readonly onLive: (worker: RegisteredWorker) => void;
  /** Called while the block map still has its files. */
  readonly beforeLost?: (worker: RegisteredWorker) => void;
  readonly onLost: (worker: RegisteredWorker) => void;
  /** A price change has split a region into zones, or joined them. The list has changed. */
  readonly onRezoned?: () => void;
  /** Whether this incarnation was declared gone for good. Called only for unresponsive workers. */
  readonly isForgotten?: (worker: RegisteredWorker) => boolean;
};

export class WorkerRegistry {
  readonly #blockMap: BlockMap;
  readonly #clock: Clock;
  readonly #logger: Logger;
  readonly #limits: WorkerRegistryLimits;
  readonly #workers = new Map<WorkerId, RegisteredWorker>();
  #events: RegistryEvents = { onLive: () => {}, onLost: () => {} };
  /** Workers whose state is `draining` instead of `live`. */
  #draining: ReadonlySet<WorkerId> = new Set();
  #listVersion = 0;
  #list: WorkerList | undefined;
  #prices: PriceView | undefined;
  /** The domains of the current list, and the regions that a price change could split. */
  #zones: { readonly candidates: readonly PriceLocation[]; readonly domains: Domains } | undefined;

  constructor(dependencies: {
    readonly blockMap: BlockMap;
    readonly clock: Clock;
    readonly logger: Logger;
    readonly limits?: Partial<WorkerRegistryLimits>;
  }) {
    this.#blockMap = dependencies.blockMap;
    this.#clock = dependencies.clock;
    this.#logger = dependencies.logger;
    this.#limits = { ...workerRegistryLimits, ...dependencies.limits };
  }

  listen(events: RegistryEvents): void {
    this.#events = events;
  }

  /** Splits regions into zones according to these prices. Until it is called, every domain is a region. */
  followPrices(prices: PriceView): void {
    this.#prices = prices;
  }

  /** Starts the range of list versions for a new term. */
  beginTerm(term: number): void {
    this.#listVersion = Math.max(this.#listVersion + 1, term * listsPerTerm);
    this.#list = undefined;
  }

  /** The heartbeat interval that workers should use. */
  beatMs(role: keyof typeof beatMsPerWorker): number {
    return Math.min(beatMsMax, Math.max(beatMsMin, this.#workers.size * beatMsPerWorker[role]));
  }

  /** The version of `list`, without building it. */
  get listVersion(): number {
    return this.#listVersion;
  }

  /** The serving workers and the list's version. Returns the same object until it changes. */
  get list(): WorkerList {
    if (this.#list === undefined) {
      const { zoned } = this.domains;
      const workers = this.serving().map(
        ({ address: { zoned: _claimed, ...address }, state }): WorkerAddress => ({
          ...address,
          ...(state === "draining" ? { draining: true } : {}),
          ...(zoned.size > 0 && zoned.has(locationOfPlace(address.place)) ? { zoned: true } : {}),
        }),
      );
      workers.sort((a, b) => (a.id < b.id ? -1 : 1));
      this.#list = { version: this.#listVersion, workers };
    }
    return this.#list;
  }

  /** The sharing domains of `list`. */
  get domains(): Domains {
    if (this.#zones === undefined) {
      const candidates = regionsWithZones(this.serving().map(({ address }) => address.place));
      this.#zones = { candidates, domains: this.#priced(candidates) };
    }
    return this.#zones.domains;
  }

  #priced(regions: readonly PriceLocation[]): Domains {
    return regions.length === 0 || this.#prices === undefined
      ? Domains.regions
      : Domains.priced(regions, this.#prices.current);
  }

  get(id: WorkerId): RegisteredWorker | undefined {
    return this.#workers.get(id);
  }

  /** Includes lost workers. */
  get size(): number {
    return this.#workers.size;
  }

  all(): IterableIterator<RegisteredWorker> {
    return this.#workers.values();
  }

  /** Workers that can be assigned new data. */
  live(): RegisteredWorker[] {
    return [...this.#workers.values()].filter(({ state }) => state === "live");
  }

  /** Workers that serve reads, including draining ones. */
  serving(): RegisteredWorker[] {
    return [...this.#workers.values()].filter(({ state }) => isServing(state));
  }

  /** Workers that serve or are about to. Their leases count. */
  present(): RegisteredWorker[] {
    return [...this.#workers.values()].filter(({ state }) => state !== "lost");
  }

  /** Workers that are draining only because they have `leavingLabel`. */
  leaving(): RegisteredWorker[] {
    return [...this.#workers.values()].filter(({ id, state }) => state === "draining" && !this.#draining.has(id));
  }

  /** Sets the draining workers, attached or not. They serve reads but get no new data. */
  setDraining(ids: ReadonlySet<WorkerId>): void {
    this.#draining = ids;
    for (const worker of this.#workers.values()) {
      if (isServing(worker.state)) this.#setState(worker, "live");
    }
  }

  /**
   * Sends `welcome` as the first order, with what is known of this incarnation. Throws `already-exists` if another
   * process uses the worker's id, and `overloaded` if there are too many workers.
   */
  attach(attach: Attach, sink: OrderSink, welcome: Welcome): RegisteredWorker {
    const { id } = attach.address;
    const labels = checkLabels(attach.labels ?? {});
    const known = this.#workers.get(id);
    if (known !== undefined) {
      this.#refuseDuplicate(known, attach);
      const sameIncarnation = known.incarnation === attach.incarnation && known.state !== "lost";
      known.sink?.end(new HeadpondError("cancelled", `worker ${id} has attached again, at ${attach.address.data}`));
      known.sink = sink;
      const sinceMs = (known.state === "registering" ? known.joining?.sinceMs : undefined) ?? this.#clock.monotonicMs();
      known.joining = { sinceMs, refusal: attach.refusal };
      known.version = attach.version;
      known.featureLevel = attach.featureLevel ?? oldestFeatureLevel;
      known.encodes = attach.encodes === true;
      const isRelabelled = JSON.stringify(known.labels) !== JSON.stringify(labels);
      known.labels = labels;
      known.isReporting = true;
      known.usedMs = undefined;
      const { nextSequence } = known;
      sink.push(sameIncarnation && nextSequence !== undefined ? { ...welcome, nextSequence } : welcome);
      this.#see(known);
      known.capacityBytes = attach.capacityBytes;
      const moved = JSON.stringify(known.address) !== JSON.stringify(attach.address);
      known.address = attach.address;
      known.uploads = unreportedUploads(attach);
      if (sameIncarnation) {
        // Placements are cached by the list version.
        if ((moved || isRelabelled) && isServing(known.state)) this.#changeList();
        // An earlier `report-all` may have been lost with the stream.
        if (known.nextSequence === undefined) sink.push({ kind: "report-all" });
        return known;
      }
      this.#blockMap.removeWorker(id);
      this.#blockMap.addWorker(id);
      this.#setState(known, "registering");
      known.incarnation = attach.incarnation;
      known.nextSequence = undefined;
      known.originBytes = 0;
      known.problems = [];
      known.shown = undefined;
      known.hasRestarted = true;
      return known;
    }
    this.#removePredecessors(attach.address);
    if (this.#workers.size >= this.#limits.workersMax) {
      throw new HeadpondError("overloaded", `there are ${this.#workers.size} workers already, which is the maximum`);
    }
    const worker: RegisteredWorker = {
      id,
      address: attach.address,
      uploads: unreportedUploads(attach),
      incarnation: attach.incarnation,
      state: "registering",
      sink,
      version: attach.version,
      featureLevel: attach.featureLevel ?? oldestFeatureLevel,
      encodes: attach.encodes === true,
      labels,
      seenMonotonicMs: this.#clock.monotonicMs(),
      seenWallMs: this.#clock.wallMs(),
      nextSequence: undefined,
      isReporting: true,
      joining: { sinceMs: this.#clock.monotonicMs(), refusal: attach.refusal },
      capacityBytes: attach.capacityBytes,
      usedBytes: 0,
      keptBytes: 0,
      fileBytesMax: undefined,
      originBytes: 0,
      originRate: 0,
      peerRate: 0,
      problems: [],
      shown: undefined,
      limit: undefined,
      readers: [],
      readersWallMs: 0,
      originRequests: [],
      evictions: [],
    };
    this.#workers.set(id, worker);
    this.#blockMap.addWorker(id);
    sink.push(welcome);
    return worker;
  }

  /** Called when a worker's stream ends. Starts the loss timeout, unless the worker has opened another stream. */
  detach(id: WorkerId, sink: OrderSink): void {
    const worker = this.#workers.get(id);
    if (worker?.sink !== sink) return;
    worker.sink = undefined;
    worker.seenMonotonicMs = this.#clock.monotonicMs();
  }

  /** Throws `not-found` when the worker has to attach (again) first. */
  report(report: HoldingsReport): void {
    const worker = this.#seen(report.workerId, report.incarnation);
    const begins = report.full && report.sequence === 0;
    if (!begins && report.sequence !== worker.nextSequence) {
      // A report was lost. Keep the known contents until a full report arrives.
      if (worker.nextSequence !== undefined) worker.sink?.push({ kind: "report-all" });
      worker.nextSequence = undefined;
      return;
    }
    if (begins) this.#blockMap.beginFull(worker.id);
    worker.nextSequence = report.sequence + 1;
    let refused = 0;
    for (const holding of report.holdings) {
      if (!this.#blockMap.report(worker.id, holding)) refused++;
    }
    if (refused > 0) {
      this.#logger.warn("the block map is full: part of a worker's report was refused", { worker: worker.id, refused });
    }
    if (!report.last) return;
    if (report.full) this.#blockMap.endFull(worker.id);
    if (!worker.isReporting) return;
    worker.isReporting = false;
    this.#setState(worker, "live");
    this.#events.onLive(worker);
  }

  /** Throws `not-found` like `report`. */
  heartbeat(beat: Heartbeat): void {
    const worker = this.#seen(beat.workerId, beat.incarnation);
    worker.usedBytes = beat.usedBytes;
    worker.capacityBytes = beat.capacityBytes;
    worker.keptBytes = beat.keptBytes ?? 0;
    worker.fileBytesMax = beat.fileBytesMax;
    worker.originBytes = beat.originBytes;
    worker.originRate = beat.originRate;
    worker.peerRate = beat.peerRate;
    worker.readRate = beat.readRate ?? 0;
    worker.hitRate = beat.hitRate ?? 0;
    worker.problems = beat.problems;
    worker.limit = beat.limit;
    worker.uploads = beat.uploads;
    worker.readers = beat.readers ?? [];
    worker.readersWallMs = worker.seenWallMs;
    worker.slowPeer = beat.slowPeer;
    worker.failedReads = beat.failedReads;
    worker.wrongCopies = beat.wrongCopies;
    worker.exportProblems = beat.exportProblems;
    worker.notices = beat.notices;
    worker.originRequests = beat.originRequests ?? [];
    worker.evictions = beat.evictions ?? [];
    // These are sent first in full, and then only when they change. A worker without exports never sends them.
    const unchanged = worker.hasRestarted === true ? undefined : worker;
    worker.hasRestarted = false;
    const changed = beat.shownChanges && withShownChanges(unchanged?.shown ?? [], beat.shownChanges);
    worker.shown = beat.shown ?? changed?.slice(-shownModelsMax) ?? unchanged?.shown;
    worker.leases = beat.leases ?? unchanged?.leases;
    worker.teamLeases = beat.teamLeases ?? unchanged?.teamLeases;
    for (const { path, idleMs } of beat.uses ?? []) {
      const usedMs = (worker.usedMs ??= new Map());
      if (idleMs === undefined) usedMs.delete(path);
      else if (usedMs.size < usedModelsMax || usedMs.has(path)) usedMs.set(path, worker.seenWallMs - idleMs);
    }
  }

  /** Returns the worker and records the contact. Throws `not-found` unless it is attached with this incarnation. */
  #seen(id: WorkerId, incarnation: string): RegisteredWorker {
    const worker = this.#workers.get(id);
    if (worker === undefined || worker.state === "lost" || worker.incarnation !== incarnation) {
      throw new HeadpondError(
        "not-found",
        `worker ${id} is not attached with incarnation ${incarnation}: attach first`,
      );
    }
    this.#see(worker);
    return worker;
  }

  /** `#seen`, for a worker's other calls. */
  check(id: WorkerId, incarnation: string): RegisteredWorker {
    return this.#seen(id, incarnation);
  }

  /** Detects lost workers, and price changes that affect the domains. Call a few times per `lossTimeoutMs`. */
  tick(): void {
    if (this.#zones?.domains.equals(this.#priced(this.#zones.candidates)) === false) {
      this.#changeList();
      this.#events.onRezoned?.();
    }
    const now = this.#clock.monotonicMs();
    for (const worker of this.#workers.values()) {
      const silentMs = now - worker.seenMonotonicMs;
      if (worker.state === "lost") {
        if (silentMs > this.#limits.lostKeptMs || this.#isForgotten(worker)) this.#workers.delete(worker.id);
        continue;
      }
      const timeoutMs = worker.sink === undefined ? this.#limits.lossTimeoutMs : this.#limits.silenceTimeoutMs;
      const isExpected = silentMs > Math.min(timeoutMs, this.#missedBeatsMs()) && this.#isForgotten(worker);
      if (silentMs <= timeoutMs && !isExpected) continue;
      const hasLeft = isExpected || isLeaving(worker);
      if (hasLeft) this.#logger.info("worker has left", { worker: worker.id });
      else this.#logger.warn("worker is lost", { worker: worker.id, silentMs: Math.round(silentMs) });
      worker.sink?.end(new HeadpondError("timeout", `worker ${worker.id} was silent for ${Math.round(silentMs)} ms`));
      this.#events.beforeLost?.(worker);
      this.#lose(worker, hasLeft);
    }
  }

  #lose(worker: RegisteredWorker, isGone: boolean): void {
    worker.sink = undefined;
    worker.nextSequence = undefined;
    this.#blockMap.removeWorker(worker.id);
    this.#setState(worker, "lost");
    if (isGone) this.#workers.delete(worker.id);
    this.#events.onLost(worker);
  }

  /** A disconnected worker is gone for good once another id listens at its address: its disks were erased. */
  #removePredecessors({ id, data, place }: WorkerAddress): void {
    for (const worker of this.#workers.values()) {
      if (worker.sink !== undefined || worker.address.data !== data || worker.address.place !== place) continue;
      this.#logger.info("worker was replaced", { worker: worker.id, by: id });
      if (worker.state === "lost") this.#workers.delete(worker.id);
      else this.#lose(worker, true);
    }
  }

  #isForgotten(worker: RegisteredWorker): boolean {
    return this.#events.isForgotten?.(worker) === true;
  }

  /** A silence that is not just the pause between two heartbeats. */
  #missedBeatsMs(): number {
    return Math.max(this.#limits.lossTimeoutMs, 2 * this.beatMs("standby"));
  }

  #joiningProblem({ state, joining }: RegisteredWorker): string[] {
    if (state !== "registering" || joining === undefined) return [];
    if (joining.refusal !== undefined) return [`does not join this cluster: ${joining.refusal}`];
    const isLate = this.#clock.monotonicMs() - joining.sinceMs > this.#limits.silenceTimeoutMs;
    return isLate ? ["has connected, but has not joined this cluster: its log has the reason"] : [];
  }

  statuses(): WorkerStatus[] {
    const result = [...this.#workers.values()].map(
      (worker): WorkerStatus => ({
        id: worker.id,
        place: worker.address.place,
        state: worker.state,
        data: worker.address.data,
        http: worker.address.http,
        gateways: worker.address.gateways,
        capacityBytes: worker.capacityBytes,
        usedBytes: worker.usedBytes,
        files: this.#blockMap.heldCount(worker.id),
        originBytes: worker.originBytes,
        keptBytes: worker.keptBytes,
        originRate: worker.originRate,
        peerRate: worker.peerRate,
        lastSeenMs: worker.seenWallMs,
        problems: [...this.#joiningProblem(worker), ...worker.problems],
        ...(worker.shown === undefined ? {} : { showsModels: true }),
        ...defined({ limit: worker.limit, notices: worker.notices }),
        ...(worker.fileBytesMax !== undefined &&
          worker.fileBytesMax < worker.capacityBytes && { directoryBytesMax: worker.fileBytesMax }),
        version: worker.version,
        ...(Object.keys(worker.labels).length === 0 ? {} : { labels: worker.labels }),
      }),
    );
    return result.sort((a, b) => (a.id < b.id ? -1 : 1));
  }

  /**
   * Refuses a second process with the same id, unless the first is gone: its stream is broken, or the new one listens
   * on the same address, which means that the old connection is half-open.
   */
  #refuseDuplicate(known: RegisteredWorker, attach: Attach): void {
    if (known.incarnation === attach.incarnation || known.sink === undefined || known.state === "lost") return;
    if (known.address.data === attach.address.data && known.address.place === attach.address.place) return;
    if (this.#clock.monotonicMs() - known.seenMonotonicMs > this.#missedBeatsMs()) return;
    throw new HeadpondError(
      "already-exists",
      `worker id ${known.id} is in use by a live worker at ${known.address.data}: give the one at ${attach.address.data} ` +
        "another id, or stop the other one first",
    );
  }

  #see(worker: RegisteredWorker): void {
    worker.seenMonotonicMs = this.#clock.monotonicMs();
    worker.seenWallMs = this.#clock.wallMs();
  }

  #setState(worker: RegisteredWorker, wanted: WorkerState): void {
    const state = wanted === "live" && (this.#draining.has(worker.id) || isLeaving(worker)) ? "draining" : wanted;
    if (worker.state === state) return;
    const counted = isServing(worker.state);
    worker.state = state;
    if (counted || isServing(state)) this.#changeList();
  }

  #changeList(): void {
    this.#listVersion++;
    assert(Number.isSafeInteger(this.#listVersion), "versions of the list of workers are safe integers");
    this.#zones = undefined;
    this.#list = undefined;
  }
}

export function isServing(state: WorkerState | undefined): boolean {
  return state === "live" || state === "draining";
}

function isLeaving({ labels }: RegisteredWorker): boolean {
  return Object.hasOwn(labels, leavingLabel);
}

/** Until its next heartbeat, a worker with an S3 gateway may have uploads, so it cannot count as drained. */
function unreportedUploads({ address }: Attach): StagedUploads | undefined {
  return address.gateways["s3"] === undefined ? undefined : { count: 0, refusesNew: false };
}
