/**
 * A simulated worker: the real scheduler, claim service, sessions, members and block fetches, with fills that carry no data, on its
 * process's clock and an injected network.
 */

import type { BlockBitmap } from "../../base/blocks.ts";
import type { PriceLocation, Prices } from "../../base/egress/prices.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, WorkerId } from "../../base/ids.ts";
import type { Place } from "../../base/place.ts";
import { Slots } from "../../base/slots.ts";
import { loadPriority } from "../../base/urgency.ts";
import type { WorkerList } from "../../base/worker-messages.ts";
import { silentLogger } from "../../io/logger.ts";
import { claimRelayLimits } from "../../worker/claims/relay.ts";
import { ClaimService, type ClaimServiceLimits } from "../../worker/claims/service.ts";
import { ClaimSession, type ClaimSessionLimits, type SessionUser } from "../../worker/claims/session.ts";
import type { ClaimReply, ClaimRequest } from "../../worker/claims/wire.ts";
import { type ClaimPlanDependencies, claimPlan } from "../../worker/fetch/claim-plan.ts";
import { CrossRegionSources } from "../../worker/fetch/cross-region-sources.ts";
import { type FetchLoop, fetchRun } from "../../worker/fetch/fetch-loop.ts";
import { fetcherLimits } from "../../worker/fetch/fetcher.ts";
import { PendingRun, type PlannedFill, type RunBlock } from "../../worker/fetch/pending-run.ts";
import type { PeerSource, Plan } from "../../worker/fetch/source.ts";
import { readersPosition } from "../../worker/loads/reader-loads.ts";
import { type FileRequest, Scheduler, schedulerLimits } from "../../worker/loads/scheduler.ts";
import { originLimits } from "../../worker/origin/source.ts";
import { sentOn } from "../../worker/peers/block-chains.ts";
import { DomainWaits } from "../../worker/peers/domain-waits.ts";
import { Liveness, livenessLimits, type ProbeResult } from "../../worker/peers/liveness.ts";
import { Members } from "../../worker/peers/members.ts";
import { SourceThroughput } from "../../worker/peers/source-throughput.ts";
import type { ProcessClock } from "./fleet-time.ts";

const { originReadsMax } = fetcherLimits;
const retryMs = 500;
const quietMs = 1500;
const claimAnswerMs = 1000;
const originSilenceMs = 4000;
const priority = loadPriority(5);

export type FleetWorkerLimits = {
  readonly service: ClaimServiceLimits;
  readonly session: ClaimSessionLimits;
  readonly peerReadsMax: number;
  /** Main-thread time for each run that the worker fetches, and for each report or relay request that it answers. */
  readonly runCpuMs: number;
  readonly reportCpuMs: number;
};

export type FleetNetwork = {
  /** In load order. */
  readonly files: readonly FileDescriptor[];
  readonly limits: FleetWorkerLimits;
  /**
   * Rejects with `unavailable` if nothing listens there or the connection breaks, with `timeout`, or with the handler's
   * error.
   */
  ask<T>(
    from: FleetWorker,
    to: WorkerId,
    how: { readonly timeoutMs: number; readonly signal?: AbortSignal },
    answer: (worker: FleetWorker, signal: AbortSignal) => Promise<T>,
  ): Promise<T>;
  /** Bytes flow until the fill has all of the block. `source` undefined: the origin. */
  flow(to: FleetWorker, fill: FleetFill, source: WorkerId | undefined, signal: AbortSignal): Promise<void>;
  /** Whether the kernel of a worker's host accepts a connection for it. */
  connect(from: FleetWorker, to: WorkerId): Promise<Exclude<ProbeResult, "answers">>;
  /** In the requester's region, or in the others. */
  holders(requester: FleetWorker, file: number, isElsewhere?: boolean): Promise<ReadonlyMap<WorkerId, BlockBitmap>>;
  /** Where the origin is, and the regions that load together. */
  readonly origin: PriceLocation;
  readonly domains: readonly PriceLocation[];
  pricesOf(worker: number): Prices;
  onReport(coordinator: FleetWorker, request: ClaimRequest, reply: ClaimReply): void;
  /** A claimant starts a run. */
  onRun(blocks: number): void;
  onDone(worker: FleetWorker, file: number): void;
};

/** A file on one worker. */
export class FleetFile {
  readonly index: number;
  readonly descriptor: FileDescriptor;
  readonly id: FileDescriptor["id"];
  readonly blockCount: number;
  readonly have: BlockBitmap;
  readonly fills = new Map<number, FleetFill>();
  readonly isGone = false;
  session: ClaimSession | undefined;

  constructor(index: number, descriptor: FileDescriptor, have: BlockBitmap) {
    this.index = index;
    this.descriptor = descriptor;
    this.id = descriptor.id;
    this.blockCount = have.length;
    this.have = have;
  }

  get isFull(): boolean {
    return this.have.isFull;
  }

  get heldBytes(): number {
    return this.have.coveredBytes(this.descriptor.sizeBytes, this.descriptor.blockSizeBytes);
  }

  has(block: BlockIndex): boolean {
    return this.have.has(block);
  }

  bitmap(): Uint8Array {
    return this.have.toBytes();
  }

  blockLength(block: number): number {
    const { sizeBytes, blockSizeBytes } = this.descriptor;
    return Math.min(blockSizeBytes, sizeBytes - block * blockSizeBytes);
  }

  goneError(): HeadpondError {
    return new HeadpondError("not-found", "gone");
  }

  inFlight(): { block: BlockIndex; bytes: number; fromOrigin: boolean }[] {
    return [...this.fills.values()]
      .filter(({ phase }) => phase === "filling")
      .map(({ block, filledBytes, readsOrigin }) => ({
        block,
        bytes: Math.floor(filledBytes),
        fromOrigin: readsOrigin,
      }));
  }
}

export class FleetFill implements PlannedFill {
  readonly file: FleetFile;
  readonly length: number;
  /** Resolves when the fill has succeeded or failed. */
  ended: Promise<void> = Promise.resolve();
  readonly waits = new DomainWaits();
  readonly priority = priority;
  readonly block: BlockIndex;
  phase: PlannedFill["phase"] = "filling";
  failure: unknown;
  filledBytes = 0;
  /** The bytes that the process has seen, if it is paused. */
  seenBytes = 0;
  awaitsResources = false;
  readsOrigin = false;
  /** The previous block was just read, so the origin sends both in one response. */
  isResumed = false;
  asking: WorkerId | undefined;
  #waiters: (() => void)[] = [];

  constructor(file: FleetFile, block: BlockIndex) {
    this.file = file;
    this.block = block;
    this.length = file.blockLength(block);
  }

  get stored(): Promise<void> {
    return this.ended.then(() => {
      if (this.phase === "failed") throw this.failure;
    });
  }

  async progress(bytes: number): Promise<void> {
    while (this.phase === "filling" && this.filledBytes <= bytes) {
      await new Promise<void>((resolve) => this.#waiters.push(resolve));
    }
    if (this.phase === "failed") throw this.failure;
  }

  add(bytes: number): void {
    this.filledBytes += bytes;
    this.wake();
  }

  wake(): void {
    if (this.#waiters.length === 0) return;
    for (const wake of this.#waiters.splice(0)) wake();
  }
}

class FleetResources implements RunBlock {
  readonly fill: FleetFill;
  readonly #slots = new Map<Slots, () => void>();
  readonly #signal: AbortSignal;

  constructor(fill: FleetFill, signal: AbortSignal) {
    this.fill = fill;
    this.#signal = signal;
  }

  get isBlockingOthers(): boolean {
    for (const slots of this.#slots.keys()) if (slots.waiterCount > 0) return true;
    return false;
  }

  async take(slots: Slots): Promise<void> {
    if (this.#slots.has(slots)) return;
    this.#slots.set(slots, await slots.take({ priority: () => priority, signal: this.#signal }));
  }

  giveUp(): void {
    if (this.fill.phase === "filling") this.fill.filledBytes = 0;
    for (const give of this.#slots.values()) give();
    this.#slots.clear();
  }
}

export class FleetWorker {
  readonly id: WorkerId;
  readonly number: number;
  readonly region: number;
  readonly clock: ProcessClock;
  readonly members: Members;
  readonly service: ClaimService;
  readonly files: readonly FleetFile[];
  readonly closing = new AbortController();
  alive = true;
  readonly #network: FleetNetwork;
  readonly #scheduler: Scheduler<FleetFile>;
  readonly #peerSlots: Slots;
  readonly #originSlots = new Slots({ name: "origin reads", limit: originReadsMax });
  readonly #loop: FetchLoop<FleetResources> = {
    plan: (run) => this.#plan(run),
    readers: {
      peer: {
        read: async (blocks, source, onBlock) => {
          const [resources] = blocks as [FleetResources];
          await this.#fromPeer(resources, source);
          onBlock(resources, Promise.resolve());
        },
      },
      origin: {
        read: async (blocks, { signal }, onBlock) => {
          const [resources] = blocks as [FleetResources];
          await (this.#paysForOrigin ? this.#fromSilentOrigin(resources, signal) : this.#fromOrigin(resources, signal));
          onBlock(resources, Promise.resolve());
        },
      },
    },
    signal: this.closing.signal,
  };
  readonly #planning: ClaimPlanDependencies;
  readonly #liveness: Liveness;
  readonly #probes = new Map<WorkerId, Promise<boolean>>();
  #sessions = 0;
  /** When the main thread has worked off its queue. */
  #freeMs = 0;

  constructor(options: {
    readonly id: WorkerId;
    readonly number: number;
    readonly region: number;
    readonly place: Place;
    readonly life: number;
    readonly clock: ProcessClock;
    readonly network: FleetNetwork;
    readonly have: readonly BlockBitmap[];
  }) {
    this.id = options.id;
    this.number = options.number;
    this.region = options.region;
    this.clock = options.clock;
    this.#network = options.network;
    this.members = new Members({ self: options.id, place: options.place, clock: options.clock });
    const { network, number } = options;
    this.files = network.files.map((file, index) => new FleetFile(index, file, options.have[index] as BlockBitmap));
    this.#peerSlots = new Slots({ name: "peer reads", limit: network.limits.peerReadsMax });
    this.#scheduler = new Scheduler<FleetFile>({
      clock: options.clock,
      limits: { ...network.limits.service.table, ...schedulerLimits },
      claims: {
        areFor: () => true,
        regionSize: () => this.members.domainSize,
        begin: (file, user) => (file.session = this.#begin(file, user)),
        end: async (file) => {
          const { session } = file;
          file.session = undefined;
          await session?.close();
        },
      },
      fetcher: {
        startRun: (file, blocks) => this.#startRun(file, blocks),
        inFlight: (file) => file.inFlight(),
        isOriginAhead: () => undefined,
      },
    });
    const outside = new CrossRegionSources({
      hasStore: () => true,
      members: this.members,
      prices: {
        get current() {
          return network.pricesOf(number);
        },
      },
      placeOf: () => network.origin,
      loading: { of: () => network.domains },
      heldElsewhere: ({ id }) =>
        network.holders(
          this,
          network.files.findIndex((file) => file.id === id),
          true,
        ),
    });
    this.#planning = {
      clock: this.clock,
      logger: silentLogger,
      members: this.members,
      holders: { find: async () => [], areSilent: async () => false },
      outside,
      outsideThroughput: new SourceThroughput(),
      cutOff: { hasMaster: () => true, receivedMs: () => 0, cutOffMs: originLimits.cutOffMs, nameOf: () => "/model" },
      hasNoUnderStore: () => false,
      claimsOf: (file: FleetFile) => file.session?.view,
      silenceMs: async () => 0,
      signal: this.closing.signal,
    };
    this.#liveness = new Liveness({
      clock: options.clock,
      limits: livenessLimits,
      probe: async (worker) => {
        if (this.members.address(worker) === undefined) return "refuses";
        return (await this.#isAlive(worker)) ? "answers" : this.#network.connect(this, worker);
      },
    });
    this.service = new ClaimService({
      clock: options.clock,
      members: this.members,
      limits: options.network.limits.service,
      incarnation: `${options.id}.${options.life}`,
      liveness: this.#liveness,
    });
  }

  setList(list: WorkerList): void {
    this.members.setList(list);
  }

  /** Serves a peer's request. Resolves when bytes from `from` on are available. */
  async serve(
    { file: { index }, block, filledBytes: from }: FleetFill,
    by: WorkerId,
    { claimant, elsewhere, skipped = [], heldOnly }: PeerSource,
    signal: AbortSignal,
  ): Promise<void> {
    const file = this.files[index] as FleetFile;
    if (file.has(block)) return;
    let fill = file.fills.get(block);
    if (heldOnly && fill === undefined) throw new HeadpondError("not-found", "not held");
    if (elsewhere !== undefined && fill?.readsOrigin !== true && !((fill?.filledBytes ?? 0) > from)) {
      await this.#sendElsewhereOn(file, block, skipped, signal);
      if (file.has(block)) return;
      fill = this.#start(file, block);
    }
    fill?.waits.add(elsewhere?.waiting ?? [], this.members.domain);
    if (fill === undefined) {
      if (file.session === undefined) throw new HeadpondError("already-exists", "another worker owns it");
      if (claimant !== undefined) file.session.view.receiveClaim(block, claimant);
      fill = this.#start(file, block, this.#work(this.#network.limits.runCpuMs));
    } else if (fill.asking === by) {
      throw new HeadpondError("already-exists", "it comes from the requester itself");
    }
    await fill.progress(from);
  }

  async #sendElsewhereOn(
    file: FleetFile,
    block: BlockIndex,
    skipped: readonly WorkerId[],
    signal: AbortSignal,
  ): Promise<void> {
    // A worker that has not begun its load yet, or begins it again.
    while (file.session === undefined && !file.has(block)) await this.clock.sleep(retryMs / 10, signal);
    const claimant = await file.session?.claimant(block, signal, true);
    if (claimant === undefined || claimant === this.id || skipped.includes(claimant)) return;
    throw sentOn(file.id, block, claimant);
  }

  /** Loads all files. `isShared`: the leader knows of other workers that do. Ends when they are complete, or with the process. */
  async load(isShared: boolean): Promise<void> {
    await Promise.all(this.files.map((file) => this.#load(file, { priority, order: file.index, isShared })));
  }

  /** Like an engine without a load: reads the files one after the other, each from its start. */
  async read(): Promise<void> {
    for (const file of this.files) {
      const loading = this.#load(file, readersPosition);
      await this.clock.nextTurn();
      for (let block = 0 as BlockIndex; block < file.blockCount; block++) {
        if (!file.has(block)) await this.#start(file, block).ended;
      }
      await loading;
    }
  }

  async #load(file: FleetFile, position: Omit<FileRequest, "signal">): Promise<void> {
    const request = { ...position, signal: this.closing.signal };
    while (this.alive && !file.isFull) {
      await this.#scheduler.fetch(file, request).catch(() => {});
      if (this.alive && !file.isFull) await this.clock.sleep(retryMs);
    }
    this.#network.onDone(this, file.index);
  }

  get fills(): readonly FleetFill[] {
    return this.files.flatMap(({ fills }) => [...fills.values()]);
  }

  /** Pauses the process, while its kernel keeps running. */
  pause(forMs: number): void {
    if (!this.clock.isPaused) for (const fill of this.fills) fill.seenBytes = fill.filledBytes;
    this.clock.pause(forMs);
  }

  kill(): void {
    this.alive = false;
    this.clock.kill();
  }

  /** Queues work for the main thread. Resolves when it is done; undefined if it costs nothing. */
  #work(cpuMs: number): Promise<void> | undefined {
    if (cpuMs === 0) return undefined;
    const nowMs = this.clock.monotonicMs();
    this.#freeMs = Math.max(this.#freeMs, nowMs) + cpuMs;
    return this.clock.sleep(this.#freeMs - nowMs);
  }

  #begin(file: FleetFile, user: SessionUser): ClaimSession {
    const network = this.#network;
    return new ClaimSession({
      ...user,
      name: `${this.id}/${++this.#sessions}`,
      file,
      members: this.members,
      clock: this.clock,
      logger: silentLogger,
      limits: network.limits.session,
      inFlight: () => file.inFlight(),
      isStarted: (block) => file.fills.has(block),
      start: (blocks) => {
        network.onRun(blocks.length);
        this.#startRun(file, blocks);
      },
      ask: (worker, request, signal) => this.#report(worker, file, request, signal),
      askNeighbour: (worker, request, signal) =>
        network.ask(
          this,
          worker,
          { timeoutMs: claimRelayLimits.pollMs + claimAnswerMs, signal },
          async (peer, left) => {
            await peer.#work(network.limits.reportCpuMs);
            const session = peer.files[file.index]?.session;
            if (session === undefined) throw new HeadpondError("not-found", "the file is not being loaded");
            return session.relay.serve(request, left);
          },
        ),
      liveness: this.#liveness,
      holders: () => network.holders(this, file.index),
    });
  }

  async #report(worker: WorkerId, file: FleetFile, request: ClaimRequest, signal: AbortSignal): Promise<ClaimReply> {
    const answer = async (coordinator: FleetWorker, aborted: AbortSignal): Promise<ClaimReply> => {
      await coordinator.#work(this.#network.limits.reportCpuMs);
      const reply = await coordinator.service.report(file.descriptor, request, aborted);
      this.#network.onReport(coordinator, request, reply);
      return reply;
    };
    if (worker === this.id) return answer(this, signal);
    return this.#network.ask(this, worker, { timeoutMs: request.waitMs + claimAnswerMs, signal }, answer);
  }

  /** The blocks are fetched one after the other. */
  #startRun(file: FleetFile, blocks: readonly BlockIndex[]): readonly FleetFill[] {
    const isNew = blocks.some((block) => !file.fills.has(block));
    let before = isNew ? this.#work(this.#network.limits.runCpuMs) : undefined;
    return blocks.map((block, at) => {
      const fill = this.#start(file, block, before);
      fill.isResumed = at > 0;
      before = fill.ended;
      return fill;
    });
  }

  #start(file: FleetFile, block: BlockIndex, before?: Promise<void>): FleetFill {
    const known = file.fills.get(block);
    if (known !== undefined) return known;
    const fill = new FleetFill(file, block);
    file.fills.set(block, fill);
    fill.ended = before === undefined ? this.#run(fill) : before.then(() => this.#run(fill));
    return fill;
  }

  async #run(fill: FleetFill): Promise<void> {
    const resources = new FleetResources(fill, this.closing.signal);
    try {
      await fetchRun(new PendingRun([resources], { onBlock: () => {}, onDeferred: () => {} }), this.#loop);
    } catch (error) {
      fill.failure = error;
      fill.phase = "failed";
    } finally {
      resources.giveUp();
      fill.file.fills.delete(fill.block);
      fill.wake();
    }
  }

  async *#plan(run: PendingRun<FleetResources>): Plan {
    for (;;) {
      const { session } = run.current.fill.file;
      if (session === undefined) throw new HeadpondError("unavailable", "the load is over");
      try {
        return yield* claimPlan(run, session, this.#planning);
      } catch (error) {
        if (!session.isClosed || run.isComplete || this.closing.signal.aborted) throw error;
      }
    }
  }

  async #fromPeer(resources: FleetResources, source: PeerSource): Promise<void> {
    const { fill } = resources;
    const { worker, claimant } = source;
    const attempt = new AbortController();
    const end = (): void => attempt.abort(source.signal?.reason);
    source.signal?.addEventListener("abort", end, { once: true });
    const { length } = fill;
    if (fill.filledBytes >= length) fill.filledBytes = length - 1;
    fill.asking = worker;
    const watch = claimant === undefined || claimant === worker ? this.#watch(fill, worker, attempt) : undefined;
    try {
      if (source.signal?.aborted === true) throw source.signal.reason;
      await this.#network.ask(this, worker, { timeoutMs: 120_000, signal: attempt.signal }, (peer, left) =>
        peer.serve(fill, this.id, source, left),
      );
      fill.awaitsResources = true;
      try {
        await resources.take(this.#peerSlots);
      } finally {
        fill.awaitsResources = false;
      }
      await this.#network.flow(this, fill, worker, attempt.signal);
      this.#store(fill);
      this.members.trust(worker);
    } catch (thrown) {
      if (attempt.signal.aborted && source.signal?.aborted === true) throw thrown;
      const { code } = toHeadpondError(thrown);
      if ((code === "unavailable" || code === "timeout") && !(await this.#isAlive(worker))) {
        this.members.suspect(worker);
      }
      throw thrown;
    } finally {
      watch?.();
      source.signal?.removeEventListener("abort", end);
      fill.asking = undefined;
    }
  }

  #watch(fill: FleetFill, worker: WorkerId, attempt: AbortController): () => void {
    let bytes = fill.filledBytes;
    let ended = false;
    const check = (): void => {
      if (ended) return;
      if (fill.filledBytes !== bytes) {
        bytes = fill.filledBytes;
        timer = this.clock.timer(quietMs, check);
        return;
      }
      void this.#isAlive(worker).then((alive) => {
        if (ended) return;
        if (alive) timer = this.clock.timer(quietMs, check);
        else attempt.abort(new HeadpondError("timeout", `${worker} is silent`));
      });
    };
    let timer = this.clock.timer(quietMs, check);
    return () => {
      ended = true;
      timer.clear();
    };
  }

  /** Other regions are then sources, too. */
  get #paysForOrigin(): boolean {
    const { origin } = this.#network;
    const cost = this.#network.pricesOf(this.number).routingCost(origin, this.members.domain, "store");
    return cost > 0 && !this.members.isAlone;
  }

  /** Reads an origin in another region. That region may be cut off, and a silent store is abandoned. */
  async #fromSilentOrigin(resources: FleetResources, signal: AbortSignal): Promise<void> {
    const { fill } = resources;
    const silent = new AbortController();
    let bytes = fill.filledBytes;
    const check = (): void => {
      if (fill.filledBytes === bytes && this.#originSlots.waiterCount === 0)
        return silent.abort(new HeadpondError("under-store", "the origin is silent"));
      bytes = fill.filledBytes;
      timer = this.clock.timer(originSilenceMs, check);
    };
    let timer = this.clock.timer(originSilenceMs, check);
    await this.#fromOrigin(resources, AbortSignal.any([signal, silent.signal])).finally(() => timer.clear());
  }

  async #fromOrigin(resources: FleetResources, signal: AbortSignal | undefined): Promise<void> {
    const { fill } = resources;
    await resources.take(this.#originSlots);
    const { length } = fill;
    if (fill.filledBytes >= length) fill.filledBytes = length - 1;
    signal?.throwIfAborted();
    await this.#network.flow(this, fill, undefined, signal ?? this.closing.signal);
    this.#store(fill);
  }

  #store(fill: FleetFill): void {
    fill.phase = "stored";
    fill.file.have.add(fill.block);
  }

  #isAlive(worker: WorkerId): Promise<boolean> {
    const asking = this.#probes.get(worker);
    if (asking !== undefined) return asking;
    const probe = this.#probe(worker).finally(() => this.#probes.delete(worker));
    this.#probes.set(worker, probe);
    return probe;
  }

  async #probe(worker: WorkerId): Promise<boolean> {
    for (let attempt = 1; ; attempt++) {
      const startedMs = this.clock.monotonicMs();
      try {
        await this.#network.ask(this, worker, { timeoutMs: 1000 }, async () => {});
        return true;
      } catch (error) {
        const isLate = this.clock.monotonicMs() - startedMs > 1030;
        if (toHeadpondError(error).code !== "timeout" || !isLate || attempt >= 4) return false;
      }
    }
  }
}
