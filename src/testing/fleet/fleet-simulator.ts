/**
 * Simulates many workers loading a model, with the real scheduler, claim service, sessions, members and block fetches
 * (`fleet-worker.ts`). In each time step, transfers run at max-min fair rates, limited by the worker, origin and region
 * links, the CPUs, and the bytes that the source has. Bytes received in one step can be forwarded in the next, so a
 * step is also the latency per hop. Processes die, are starved of CPU, or vanish with their hosts. The origin can fail,
 * so that workers end their loads and begin them again while transfers run. A case and its seed determine the history.
 *
 * Packets and disks are not simulated.
 */

import { BlockBitmap } from "../../base/blocks.ts";
import { type PriceLocation, Prices } from "../../base/egress/prices.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId, InodeId, MountId, WorkerId } from "../../base/ids.ts";
import { withOriginFailures } from "../../base/origin-failures.ts";
import type { Path } from "../../base/path.ts";
import type { Place } from "../../base/place.ts";
import { Random } from "../../base/random.ts";
import type { WorkerList } from "../../base/worker-messages.ts";
import { claimServiceLimits } from "../../worker/claims/service.ts";
import { claimSessionLimits } from "../../worker/claims/session.ts";
import { type ClaimLimits, claimLimits } from "../../worker/claims/table.ts";
import type { ClaimReply, ClaimRequest } from "../../worker/claims/wire.ts";
import { fetcherLimits } from "../../worker/fetch/fetcher.ts";
import type { ProbeResult } from "../../worker/peers/liveness.ts";
import type { ConnectionPace } from "../processes/shaped-origin.ts";
import { FairShares } from "./fair-shares.ts";
import { FleetTime, ProcessClock } from "./fleet-time.ts";
import {
  type FleetFile,
  type FleetFill,
  type FleetNetwork,
  FleetWorker,
  type FleetWorkerLimits,
} from "./fleet-worker.ts";

export type FleetCase = {
  readonly seed: number;
  readonly workers: number;
  /** Files of the model, each of `fileBytes`; absent: one. */
  readonly files?: number;
  readonly fileBytes: number;
  readonly blockBytes: number;
  readonly linkBytesPerSecond: number;
  readonly originBytesPerSecond: number;
  /** An object store's throughput per connection and time to first byte. Unlimited and immediate if absent. */
  readonly originConnection?: ConnectionPace;
  readonly stepMs: number;
  /** Time from a request to its response. */
  readonly roundTripMs: number;
  /** Maximum delay until orders reach the workers. */
  readonly startWithinMs?: number;
  /** Only the first so many workers load; the others are idle. */
  readonly loaders?: number;
  /** Each worker has a job of its own, which begins this long after that of the worker before it. */
  readonly apartMs?: number;
  /** There is no load: a reader on each worker reads the files in order. */
  readonly readers?: boolean;
  /** During the load, an engine on this worker reads the files in order. */
  readonly engineOn?: number;
  /** The worker list is old, so new tables do not wait for participants of an earlier coordinator. */
  readonly isSettled?: boolean;
  readonly cpu?: FleetCpu;
  readonly peerReadsMax?: number;
  /** The number of regions. The origin is in the first; each other one has a link of this rate in each direction. */
  readonly regions?: number;
  /** Workers of each region; absent: as many in each. */
  readonly regionWorkers?: readonly number[];
  readonly regionLinkBytesPerSecond?: number;
  /** The links of some regions, by number. */
  readonly slowRegions?: ReadonlyMap<number, number>;
  /**
   * Price per GB from the origin, which is then in no region, and between regions. If absent, traffic is free and
   * regions do not exchange blocks.
   */
  readonly dollarsPerGb?: number;
  /** How long some workers have a different price table. */
  readonly otherPrices?: { readonly workers: readonly number[]; readonly untilMs: number; readonly prices: Prices };
  /** The origin sends nothing, and each read fails when it has used up its attempts. */
  readonly outage?: { readonly atMs: number; readonly forMs: number };
  /** Region links that are partitioned. */
  readonly cut?: readonly { readonly region: number; readonly atMs: number; readonly forMs: number }[];
  /** Total throughput of all links, if one machine's CPUs move all bytes. */
  readonly machineBytesPerSecond?: number;
  /** This worker has the whole file, e.g. because it was written there, and loads nothing. */
  readonly writer?: number;
  /** Links of some workers, by number. */
  readonly slow?: ReadonlyMap<number, number>;
  /** `silently`: the host vanishes too and does not respond. Otherwise connections break and are refused. */
  readonly kill?: readonly {
    readonly worker: number;
    readonly atMs: number;
    readonly backMs?: number;
    readonly silently?: boolean;
  }[];
  /** Workers that stop sending bytes but still answer probes. */
  readonly stall?: readonly Spell[];
  /** Processes that get no turn: the system accepts connections for them, and nothing else happens. */
  readonly pause?: readonly Spell[];
  readonly limits?: Partial<ClaimLimits>;
  /** Lets few workers report as seldom as many would. */
  readonly gapPerWorkerMs?: number;
  readonly timeoutMs?: number;
};

export type FleetCpu = {
  /** Main-thread time for each run that a worker fetches, and for each report that a coordinator answers. */
  readonly runMs: number;
  readonly reportMs: number;
  /** The throughput that one worker's cores can receive and forward. */
  readonly bytesPerSecond: number;
  /** The throughput of buffered writes to one file. Absent: unlimited. */
  readonly fileBytesPerSecond?: number;
};

export type Spell = { readonly worker: number; readonly atMs: number; readonly forMs: number };

export type FleetOutcome = {
  /** Completion time of each worker; undefined if it never finished. */
  readonly doneMs: readonly (number | undefined)[];
  /** When each worker started, and when each file was complete on the last worker. */
  readonly startMs: readonly number[];
  readonly fileDoneMs: readonly number[];
  readonly meanRunBlocks: number;
  readonly originBytes: number;
  /** Bytes into and out of all regions but the first. */
  readonly crossRegionBytes: number;
  /** Bytes into each region, from the origin and from other regions. */
  readonly intoRegionBytes: readonly number[];
  readonly steps: number;
  /** The longest time without progress while some worker was incomplete. */
  readonly stillMs: number;
  /** Reports to coordinators, and how large they were, both ways. */
  readonly reports: number;
  readonly reportBytes: number;
};

/** How long a worker that is gone stays in the masters' list. */
const lostMs = 10_000;
/** Maximum delay until all workers have a new list. */
const listWithinMs = 100;
const holdersMax = 16;
/** Bytes that the kernel buffers per stream while its process is not scheduled. */
const receiveBufferBytes = 1024 * 1024;
/** Idle time before the kernel sends a keep-alive probe. */
const keepAliveMs = 15_000;

/** The pauses between the attempts at an origin read are random. */
const givesUpAfterMs = { least: 3000, most: 6000 };

const originDown = withOriginFailures(new HeadpondError("under-store", "the origin is down", { retryable: true }), 1);
const requesterLeft = new HeadpondError("cancelled", "the requester left");

type Flow = {
  readonly to: FleetWorker;
  readonly fill: FleetFill;
  readonly source: FleetWorker | undefined;
  readonly fromMs: number;
  end: ((error?: unknown) => void) | undefined;
};

export class FleetSimulator implements FleetNetwork {
  readonly files: readonly FileDescriptor[];
  readonly limits: FleetWorkerLimits;
  readonly #case: FleetCase;
  readonly #random: Random;
  readonly #time = new FleetTime();
  readonly #workers: FleetWorker[] = [];
  readonly #byId = new Map<WorkerId, FleetWorker>();
  readonly #shares: FairShares;
  #flows: Flow[] = [];
  /** Questions that are open at a worker: its death ends them. */
  readonly #asked = new Map<FleetWorker, Set<() => void>>();
  readonly #vanished = new Set<WorkerId>();
  readonly #listed: Set<number>;
  readonly #doneMs: (number | undefined)[];
  readonly #startMs: number[] = [];
  readonly #fileDoneMs: number[] = [];
  readonly #runs = { count: 0, blocks: 0 };
  #listVersion = 0;
  #lives = 0;
  #originBytes = 0;
  #crossRegionBytes = 0;
  readonly #intoRegionBytes: number[];
  readonly #cutUntilMs: number[];
  readonly origin = "store/outside" as PriceLocation;
  readonly domains: readonly PriceLocation[];
  readonly #prices: Prices;
  #movedMs = 0;
  #stillMs = 0;
  #reports = 0;
  #reportBytes = 0;

  constructor(fleet: FleetCase) {
    this.#case = fleet;
    const { regions = 1, dollarsPerGb = 0 } = fleet;
    this.#intoRegionBytes = new Array<number>(regions).fill(0);
    this.#cutUntilMs = new Array<number>(regions).fill(0);
    this.domains = this.#intoRegionBytes.map((_, region) => `sim/r${region}` as PriceLocation);
    this.#prices = new Prices({ version: 1, links: [{ from: "*", to: "*", dollarsPerGb }] }, []);
    this.#random = new Random(fleet.seed);
    const blockCount = Math.ceil(fleet.fileBytes / fleet.blockBytes);
    this.files = Array.from(
      { length: fleet.files ?? 1 },
      (_, index) =>
        ({
          id: `${String(index + 1).padStart(16, "0")}-${String(fleet.seed).padStart(16, "0")}` as FileVersionId,
          inodeId: (index + 1) as InodeId,
          path: `/model/${index}` as Path,
          contentVersion: 1,
          sizeBytes: fleet.fileBytes,
          blockSizeBytes: fleet.blockBytes,
          mountId: 1 as MountId,
          key: "model",
          etag: "e",
        }) as unknown as FileDescriptor,
    );
    this.limits = {
      service: {
        ...claimServiceLimits,
        ...(fleet.isSettled === true ? { unsettledListMs: 0 } : {}),
        gapPerWorkerMs: fleet.gapPerWorkerMs ?? claimServiceLimits.gapPerWorkerMs,
        table: { ...claimLimits, ...fleet.limits },
      },
      session: claimSessionLimits,
      peerReadsMax: fleet.peerReadsMax ?? fetcherLimits.peerReadsMax,
      runCpuMs: fleet.cpu?.runMs ?? 0,
      reportCpuMs: fleet.cpu?.reportMs ?? 0,
    };
    this.#doneMs = new Array<number | undefined>(fleet.workers).fill(undefined);
    this.#listed = new Set(this.#doneMs.keys());
    for (let number = 0; number < fleet.workers; number++) {
      const begin = (): BlockBitmap =>
        number === fleet.writer ? BlockBitmap.full(blockCount) : new BlockBitmap(blockCount);
      this.#place(number, this.files.map(begin));
    }
    this.#shares = new FairShares(this.#capacities());
    this.#sendList();
    const starts = this.#workers.map(
      ({ number }) => number * (fleet.apartMs ?? 0) + this.#random.between(0, fleet.startWithinMs ?? 20),
    );
    const loaders = starts.slice(0, fleet.loaders);
    const hasOwnJob = fleet.apartMs !== undefined || loaders.length === 1;
    const first = hasOwnJob ? loaders.indexOf(Math.min(...loaders)) : undefined;
    for (const worker of this.#workers) this.#begin(worker, starts[worker.number] as number, worker.number !== first);
    this.#plan();
  }

  get nowMs(): number {
    return this.#time.nowMs;
  }

  /** Runs until every live worker is complete. Throws after `timeoutMs` of simulated time. */
  async run(): Promise<FleetOutcome> {
    const { stepMs, timeoutMs = 600_000, seed } = this.#case;
    let steps = 0;
    const isDone = ({ alive, number }: FleetWorker): boolean => !alive || this.#doneMs[number] !== undefined;
    for (; !this.#workers.slice(0, this.#case.loaders).every(isDone); steps++) {
      const untilMs = steps * stepMs;
      if (untilMs > timeoutMs) {
        const state = this.#state();
        await this.#stop();
        throw new Error(`seed ${seed}: not done after ${timeoutMs} ms: ${state}`);
      }
      while (this.#time.runNext(untilMs)) await turn();
      if (this.#flow()) await turn();
    }
    await this.#stop();
    return {
      doneMs: this.#doneMs,
      startMs: this.#startMs,
      fileDoneMs: this.#fileDoneMs,
      meanRunBlocks: this.#runs.blocks / this.#runs.count,
      originBytes: this.#originBytes,
      crossRegionBytes: this.#crossRegionBytes,
      intoRegionBytes: this.#intoRegionBytes,
      steps,
      stillMs: this.#stillMs,
      reports: this.#reports,
      reportBytes: this.#reportBytes,
    };
  }

  ask<T>(
    from: FleetWorker,
    to: WorkerId,
    { timeoutMs, signal }: { readonly timeoutMs: number; readonly signal?: AbortSignal },
    answer: (worker: FleetWorker, signal: AbortSignal) => Promise<T>,
  ): Promise<T> {
    const half = this.#case.roundTripMs / 2;
    return new Promise((resolve, reject) => {
      const gone = new AbortController();
      let isOver = false;
      const end = (settle: () => void): void => {
        if (isOver) return;
        isOver = true;
        timer.clear();
        signal?.removeEventListener("abort", onAbort);
        gone.abort(requesterLeft);
        settle();
      };
      const timer = from.clock.timer(timeoutMs, () =>
        end(() => reject(new HeadpondError("timeout", `${to} did not answer`))),
      );
      const onAbort = (): void => end(() => reject(signal?.reason as Error));
      if (signal?.aborted === true) return onAbort();
      signal?.addEventListener("abort", onAbort, { once: true });
      const refuse = (): void => {
        from.clock.timer(half, () => end(() => reject(new HeadpondError("unavailable", `${to} refuses connections`))));
      };
      const target = this.#byId.get(to);
      // Lost bytes are retransmitted, and arrive when the link is healed.
      this.#time.at(Math.max(this.#time.nowMs, this.#healedMs(from, target)) + half, () => {
        if (isOver || this.#vanished.has(to)) return;
        if (target === undefined || !target.alive) return refuse();
        const asked = this.#asked.get(target) as Set<() => void>;
        asked.add(refuse);
        target.clock.timer(0, () => {
          if (isOver) return void asked.delete(refuse);
          answer(target, gone.signal).then(
            (value) => {
              if (!asked.delete(refuse) || this.#vanished.has(to)) return;
              from.clock.timer(half, () => end(() => resolve(value)));
            },
            (error: unknown) => {
              if (!asked.delete(refuse) || this.#vanished.has(to)) return;
              from.clock.timer(half, () => end(() => reject(error as Error)));
            },
          );
        });
      });
    });
  }

  connect(from: FleetWorker, to: WorkerId): Promise<Exclude<ProbeResult, "answers">> {
    const { promise, resolve } = Promise.withResolvers<Exclude<ProbeResult, "answers">>();
    const target = this.#byId.get(to);
    if (this.#vanished.has(to) || this.#healedMs(from, target) > this.#time.nowMs)
      from.clock.timer(1000, () => resolve("silent"));
    else from.clock.timer(this.#case.roundTripMs, () => resolve(target?.alive === true ? "accepts" : "refuses"));
    return promise;
  }

  flow(to: FleetWorker, fill: FleetFill, source: WorkerId | undefined, signal: AbortSignal): Promise<void> {
    const { firstByteMs = 0 } = this.#case.originConnection ?? {};
    const waitMs = source !== undefined || (fill.isResumed && fill.filledBytes === 0) ? 0 : firstByteMs;
    return new Promise((resolve, reject) => {
      const flow: Flow = {
        to,
        fill,
        source: source === undefined ? undefined : (this.#byId.get(source) as FleetWorker),
        fromMs: this.#time.nowMs + waitMs,
        end: (error) => {
          flow.end = undefined;
          signal.removeEventListener("abort", onAbort);
          if (error === undefined) resolve();
          else reject(error as Error);
        },
      };
      const onAbort = (): void => flow.end?.(signal.reason);
      if (signal.aborted) return onAbort();
      signal.addEventListener("abort", onAbort, { once: true });
      this.#flows.push(flow);
      if (source === undefined && this.#isOriginDown) this.#refuse(flow);
    });
  }

  get #isOriginDown(): boolean {
    const { atMs = 0, forMs = 0 } = this.#case.outage ?? {};
    return this.#time.nowMs >= atMs && this.#time.nowMs < atMs + forMs;
  }

  #refuse(flow: Flow): void {
    flow.to.clock.timer(this.#random.between(givesUpAfterMs.least, givesUpAfterMs.most), () => {
      if (this.#isOriginDown) flow.end?.(originDown);
    });
  }

  pricesOf(worker: number): Prices {
    const { otherPrices } = this.#case;
    const isOther = otherPrices?.workers.includes(worker) === true && this.#time.nowMs < otherPrices.untilMs;
    return isOther ? otherPrices.prices : this.#prices;
  }

  /** The time until which two workers cannot reach each other. */
  #healedMs(one: FleetWorker, other: FleetWorker | undefined): number {
    if (other === undefined || one.region === other.region) return 0;
    return Math.max(this.#cutUntilMs[one.region] ?? 0, this.#cutUntilMs[other.region] ?? 0);
  }

  holders(requester: FleetWorker, file: number, isElsewhere = false): Promise<ReadonlyMap<WorkerId, BlockBitmap>> {
    const { promise, resolve } = Promise.withResolvers<ReadonlyMap<WorkerId, BlockBitmap>>();
    requester.clock.timer(this.#case.roundTripMs, () => {
      const haveOf = ({ files }: FleetWorker): BlockBitmap => (files[file] as FleetFile).have;
      const others = this.#workers.filter(
        (worker) =>
          worker !== requester &&
          worker.alive &&
          (worker.region === requester.region) !== isElsewhere &&
          this.#healedMs(requester, worker) <= this.#time.nowMs &&
          !worker.clock.isPaused &&
          !this.#vanished.has(worker.id) &&
          haveOf(worker).count > 0,
      );
      resolve(
        new Map(
          others
            .slice(0, holdersMax)
            .map((worker) => [worker.id, BlockBitmap.fromBytes(haveOf(worker).toBytes(), haveOf(worker).length)]),
        ),
      );
    });
    return promise;
  }

  onReport(_coordinator: FleetWorker, request: ClaimRequest, reply: ClaimReply): void {
    this.#reports++;
    this.#reportBytes += request.have.length + 12 * request.arriving.length + 300;
    this.#reportBytes += 12 * reply.claims.length + 20 * (reply.workers.length + reply.ring.length) + 200;
  }

  onRun(blocks: number): void {
    this.#runs.count++;
    this.#runs.blocks += blocks;
  }

  onDone({ alive, number, files }: FleetWorker, file: number): void {
    if (!alive) return;
    const atMs = this.#time.nowMs + this.#case.stepMs;
    this.#fileDoneMs[file] = atMs;
    if (files.every(({ isFull }) => isFull)) this.#doneMs[number] ??= atMs;
  }

  #regionOf(number: number): number {
    const { regionWorkers, regions = 1, workers } = this.#case;
    if (regionWorkers === undefined) return Math.floor((number * regions) / workers);
    let behind = 0;
    return regionWorkers.findIndex((count) => number < (behind += count));
  }

  #idOf(number: number): WorkerId {
    return `w${String(number).padStart(5, "0")}` as WorkerId;
  }

  #place(number: number, have: readonly BlockBitmap[]): FleetWorker {
    const id = this.#idOf(number);
    const region = this.#regionOf(number);
    const worker = new FleetWorker({
      id,
      number,
      region,
      place: this.#placeOf(number),
      life: ++this.#lives,
      clock: new ProcessClock(this.#time),
      network: this,
      have,
    });
    this.#workers[number] = worker;
    this.#byId.set(id, worker);
    this.#asked.set(worker, new Set());
    return worker;
  }

  #placeOf(number: number): Place {
    return `sim/r${this.#regionOf(number)}/z/h${number}` as Place;
  }

  /** Links: the origin's, each worker's out, each worker's in, the regions' in and out, the machine's processors, each worker's files. */
  #capacities(): number[] {
    const { originBytesPerSecond, regions = 1, machineBytesPerSecond, stepMs, slowRegions } = this.#case;
    const regionLink = this.#case.regionLinkBytesPerSecond ?? Number.POSITIVE_INFINITY;
    const fileRate = this.#case.cpu?.fileBytesPerSecond;
    const rates = [
      originBytesPerSecond,
      ...this.#workers.map((w) => this.#rate(w.number)),
      ...this.#workers.map((w) => this.#rate(w.number)),
      ...Array.from({ length: 2 * regions }, (_, i) => slowRegions?.get(i % regions) ?? regionLink),
      machineBytesPerSecond ?? Number.POSITIVE_INFINITY,
      ...(fileRate === undefined ? [] : new Array<number>(this.#workers.length * this.files.length).fill(fileRate)),
    ];
    return rates.map((rate) => (rate * stepMs) / 1000);
  }

  #rate(number: number): number {
    const { slow, linkBytesPerSecond, cpu } = this.#case;
    return Math.min(slow?.get(number) ?? linkBytesPerSecond, cpu?.bytesPerSecond ?? Number.POSITIVE_INFINITY);
  }

  #setRate(number: number, rate: number): void {
    const perStep = (rate * this.#case.stepMs) / 1000;
    this.#shares.setCapacity(1 + number, perStep);
    this.#shares.setCapacity(1 + this.#workers.length + number, perStep);
  }

  #plan(): void {
    const { kill = [], stall = [], pause = [], outage } = this.#case;
    if (outage !== undefined) {
      this.#time.at(outage.atMs, () => {
        for (const flow of this.#flows) if (flow.source === undefined) this.#refuse(flow);
      });
    }
    for (const { worker, atMs, backMs, silently = false } of kill) {
      this.#time.at(atMs, () => this.#kill(worker, silently));
      if (backMs !== undefined) this.#time.at(backMs, () => this.#restart(worker));
    }
    for (const { worker, atMs, forMs } of stall) {
      this.#time.at(atMs, () => this.#setRate(worker, 0));
      this.#time.at(atMs + forMs, () => this.#setRate(worker, this.#rate(worker)));
    }
    for (const { region, atMs, forMs } of this.#case.cut ?? []) {
      this.#time.at(atMs, () => {
        this.#cutUntilMs[region] = atMs + forMs;
      });
    }
    for (const { worker, atMs, forMs } of pause) {
      this.#time.at(atMs, () => (this.#workers[worker] as FleetWorker).pause(forMs));
    }
  }

  #begin(worker: FleetWorker, afterMs: number, isShared = true): void {
    if (worker.number >= (this.#case.loaders ?? Number.POSITIVE_INFINITY)) return;
    this.#startMs[worker.number] ??= afterMs;
    worker.clock.timer(afterMs, () => void (this.#case.readers === true ? worker.read() : worker.load(isShared)));
    if (worker.number === this.#case.engineOn) worker.clock.timer(afterMs, () => void worker.read());
  }

  #sendList(): void {
    const list: WorkerList = {
      version: ++this.#listVersion,
      workers: [...this.#listed].map((number) => ({
        id: this.#idOf(number),
        place: this.#placeOf(number),
        data: "",
        http: "",
        gateways: {},
      })),
    };
    for (const worker of this.#workers) {
      if (this.#listVersion === 1) worker.setList(list);
      else worker.clock.timer(this.#random.between(0, listWithinMs), () => worker.setList(list));
    }
  }

  #kill(number: number, silently: boolean): void {
    const worker = this.#workers[number] as FleetWorker;
    worker.kill();
    this.#doneMs[number] = undefined;
    if (silently) this.#vanished.add(worker.id);
    const asked = this.#asked.get(worker) ?? new Set();
    this.#asked.set(worker, new Set());
    if (!silently) for (const refuse of asked) refuse();
    for (const flow of this.#flows) {
      if (flow.to === worker) flow.end = undefined;
      if (flow.source !== worker || silently) continue;
      const { end } = flow;
      flow.to.clock.timer(this.#case.roundTripMs / 2, () => {
        if (flow.end === end) end?.(new HeadpondError("unavailable", `the connection to ${worker.id} broke`));
      });
    }
    this.#time.at(this.#time.nowMs + lostMs, () => {
      if (this.#workers[number] !== worker) return;
      this.#listed.delete(number);
      this.#sendList();
    });
  }

  /** Restarts a worker with the blocks on its disk. */
  #restart(number: number): void {
    const old = this.#workers[number] as FleetWorker;
    const worker = this.#place(
      number,
      old.files.map(({ have }) => have),
    );
    // Connections to a vanished host stay open until a keep-alive reaches the restarted system, which resets them.
    this.#time.at(this.#time.nowMs + keepAliveMs, () => {
      for (const { source, end } of this.#flows) {
        if (source === old) end?.(new HeadpondError("unavailable", `${old.id} knows nothing of the connection`));
      }
    });
    this.#vanished.delete(worker.id);
    this.#listed.add(number);
    this.#sendList();
    this.#begin(worker, this.#random.between(listWithinMs, 3 * listWithinMs));
  }

  /** Whether anything ended. */
  #flow(): boolean {
    const shares = this.#shares;
    const count = this.#workers.length;
    const { regions = 1 } = this.#case;
    const machine = 1 + 2 * count + 2 * regions;
    const limitsFiles = this.#case.cpu?.fileBytesPerSecond !== undefined;
    const moving: Flow[] = [];
    let isOld = false;
    const { nowMs } = this.#time;
    const { originConnection, stepMs } = this.#case;
    const originMost = ((originConnection?.bytesPerSecond ?? Number.POSITIVE_INFINITY) * stepMs) / 1000;
    shares.begin();
    for (const flow of this.#flows) {
      const { to, fill, source } = flow;
      if (flow.end === undefined) {
        isOld = true;
        continue;
      }
      if (source?.alive === false || this.#isCut(to.region, source?.region)) continue;
      if (source === undefined && this.#isOriginDown) continue;
      const room = to.clock.isPaused ? fill.seenBytes + receiveBufferBytes : Number.POSITIVE_INFINITY;
      const most = source === undefined ? originMost : Number.POSITIVE_INFINITY;
      const want = flow.fromMs > nowMs ? 0 : Math.min(most, Math.min(this.#available(flow), room) - fill.filledBytes);
      if (want <= 0) continue;
      const fromRegion = source?.region ?? 0;
      const local = limitsFiles ? machine + 1 + to.number * this.files.length + fill.file.index : machine;
      const via = fromRegion === to.region ? local : 1 + 2 * count + (to.region > 0 ? to.region : regions + fromRegion);
      shares.add(source === undefined ? 0 : 1 + source.number, 1 + count + to.number, want, via);
      moving.push(flow);
    }
    if (isOld) this.#flows = this.#flows.filter(({ end }) => end !== undefined);
    const amounts = shares.share();
    let ended = false;
    for (let i = 0; i < moving.length; i++) {
      const { to, fill, source, end } = moving[i] as Flow;
      const bytes = amounts[i] as number;
      if (source === undefined) this.#originBytes += bytes;
      if ((source?.region ?? 0) !== to.region) this.#crossRegionBytes += bytes;
      if (source?.region !== to.region)
        this.#intoRegionBytes[to.region] = (this.#intoRegionBytes[to.region] ?? 0) + bytes;
      fill.add(bytes);
      if (fill.filledBytes < fill.length - 0.5) continue;
      ended = true;
      if (to.clock.isPaused) to.clock.timer(0, () => end?.());
      else end?.();
    }
    if (moving.length > 0) this.#movedMs = this.#time.nowMs;
    this.#stillMs = Math.max(this.#stillMs, this.#time.nowMs - this.#movedMs);
    return ended || moving.length > 0;
  }

  /** `from` undefined: the origin. */
  #isCut(to: number, from: number | undefined): boolean {
    const { nowMs } = this.#time;
    return from !== to && [to, from ?? to].some((region) => (this.#cutUntilMs[region] ?? 0) > nowMs);
  }

  #available({ source, fill }: Flow): number {
    const file = source?.files[fill.file.index];
    if (source === undefined || file === undefined || file.has(fill.block)) return fill.length;
    const upstream = file.fills.get(fill.block);
    // A paused process forwards nothing, but its kernel still sends buffered bytes.
    return (source.clock.isPaused ? upstream?.seenBytes : upstream?.filledBytes) ?? 0;
  }

  async #stop(): Promise<void> {
    const over = new HeadpondError("cancelled", "the simulation is over");
    for (const worker of this.#workers) {
      worker.kill();
      worker.closing.abort(over);
    }
    for (const { end } of this.#flows) end?.(over);
    await turn();
  }

  #state(): string {
    return this.#workers
      .map(({ id, alive, files, fills }) => {
        const waits = fills.map(
          (fill) => `${fill.file.index}:${fill.block}<${fill.asking ?? "origin"}@${fill.filledBytes}`,
        );
        return `${id}${alive ? "" : "+"} ${files.map(({ have }) => have.count).join("/")} ${waits.slice(0, 4).join(",")}`;
      })
      .slice(0, 40)
      .join("; ");
  }
}

const turn = (): Promise<void> => new Promise((resolve) => setImmediate(resolve));
