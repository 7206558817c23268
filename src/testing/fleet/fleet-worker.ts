/**
 * A simulated worker: the real claim service, session, members and block fetches, with fills that carry no data, on its
 * process's clock and an injected network.
 */

import { BlockBitmap } from "../../base/blocks.ts";
import type { WorkerList } from "../../base/cluster.ts";
import type { PriceLocation, Prices } from "../../base/egress/prices.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, WorkerId } from "../../base/ids.ts";
import type { Place } from "../../base/place.ts";
import { silentLogger } from "../../io/logger.ts";
import { ClaimService, type ClaimServiceLimits } from "../../worker/claims/service.ts";
import { ClaimSession, type ClaimSessionLimits } from "../../worker/claims/session.ts";
import type { ClaimReply, ClaimRequest } from "../../worker/claims/wire.ts";
import { type ClaimedFill, type ClaimedResources, fetchClaimed } from "../../worker/fetch/claimed-fetch.ts";
import { fetchFromOutside, type OutsideFill } from "../../worker/fetch/cross-region-fetch.ts";
import { CrossRegionSources } from "../../worker/fetch/cross-region-sources.ts";
import { fetcherLimits } from "../../worker/fetch/fetcher.ts";
import type { PeerRequest } from "../../worker/fetch/peer-request.ts";
import { loadRunnerLimits } from "../../worker/loads/load-runner.ts";
import { sentOn } from "../../worker/peers/block-chains.ts";
import { DomainWaits } from "../../worker/peers/domain-waits.ts";
import { type Life, Liveness, signsOfLifeLimits } from "../../worker/peers/liveness.ts";
import { Members } from "../../worker/peers/members.ts";
import { SourcePace } from "../../worker/peers/source-pace.ts";
import { loadPriority, Slots } from "../../worker/slots.ts";
import type { ProcessClock } from "./fleet-time.ts";

const { peerReadsMax, originReadsMax } = fetcherLimits;
const { claimsAheadMax } = loadRunnerLimits;
const retryMs = 500;
const quietMs = 1500;
const claimAnswerMs = 1000;
const originSilenceMs = 4000;
const priority = loadPriority(5);

export type FleetWorkerLimits = { readonly service: ClaimServiceLimits; readonly session: ClaimSessionLimits };

export type FleetNetwork = {
  readonly file: FileDescriptor;
  readonly blockCount: number;
  readonly limits: FleetWorkerLimits;
  readonly lengthOf: (block: number) => number;
  /** Rejects with `unavailable` when nobody listens there or the connection breaks, with `timeout`, or as the answer did. */
  ask<T>(
    from: FleetWorker,
    to: WorkerId,
    how: { readonly timeoutMs: number; readonly signal?: AbortSignal },
    answer: (worker: FleetWorker, signal: AbortSignal) => Promise<T>,
  ): Promise<T>;
  /** Bytes flow until the fill has all of the block. `source` undefined: the origin. */
  flow(to: FleetWorker, fill: FleetFill, source: WorkerId | undefined, signal: AbortSignal): Promise<void>;
  /** Whether the system of a worker's host takes a connection for it. */
  connect(from: FleetWorker, to: WorkerId): Promise<Exclude<Life, "answers">>;
  /** In the requester's region, or in the others. */
  holders(requester: FleetWorker, isElsewhere?: boolean): Promise<ReadonlyMap<WorkerId, BlockBitmap>>;
  /** Where the origin is, and the regions that load together. */
  readonly origin: PriceLocation;
  readonly domains: readonly PriceLocation[];
  pricesOf(worker: number): Prices;
  onReport(coordinator: FleetWorker, request: ClaimRequest, reply: ClaimReply): void;
  onDone(worker: FleetWorker): void;
};

export class FleetFill implements ClaimedFill {
  readonly file: ClaimedFill["file"] & OutsideFill["file"];
  readonly waits = new DomainWaits();
  readonly priority = priority;
  readonly block: BlockIndex;
  phase: ClaimedFill["phase"] = "filling";
  filledBytes = 0;
  /** The bytes that the process has seen, if it is paused. */
  seenBytes = 0;
  awaitsResources = false;
  readsOrigin = false;
  /** The block before it was read just now: the origin gives both by one answer. */
  goesOn = false;
  asking: WorkerId | undefined;
  #waiters: (() => void)[] = [];

  constructor({ file: descriptor, blockCount, lengthOf }: FleetNetwork, block: BlockIndex) {
    const { id } = descriptor;
    const goneError = (): HeadpondError => new HeadpondError("not-found", "gone");
    this.file = { id, descriptor, blockCount, blockLength: lengthOf, isGone: false, goneError };
    this.block = block;
  }

  async progress(bytes: number): Promise<void> {
    while (this.phase === "filling" && this.filledBytes <= bytes) {
      await new Promise<void>((resolve) => this.#waiters.push(resolve));
    }
    if (this.phase === "failed") throw new HeadpondError("unavailable", `block ${this.block} cannot be had here`);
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

class FleetResources implements ClaimedResources {
  readonly fill: FleetFill;
  readonly #slots = new Map<Slots, () => void>();
  readonly #signal: AbortSignal;

  constructor(fill: FleetFill, signal: AbortSignal) {
    this.fill = fill;
    this.#signal = signal;
  }

  get isCrowding(): boolean {
    for (const slots of this.#slots.keys()) if (slots.waiterCount > 0) return true;
    return false;
  }

  async take(slots: Slots): Promise<void> {
    if (this.#slots.has(slots)) return;
    this.#slots.set(slots, await slots.take(() => priority, this.#signal));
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
  readonly have: BlockBitmap;
  readonly fills = new Map<number, FleetFill>();
  readonly closing = new AbortController();
  alive = true;
  session: ClaimSession | undefined;
  readonly #network: FleetNetwork;
  readonly #peerSlots = new Slots({ name: "peer reads", limit: peerReadsMax });
  readonly #originSlots = new Slots({ name: "origin reads", limit: originReadsMax });
  readonly #sources = {
    fromPeer: (reception: FleetResources, question: PeerRequest) => this.#fromPeer(reception, question),
    fromOutside: (reception: FleetResources, signal?: AbortSignal) => this.#fromOutside(reception, signal),
  };
  readonly #outside: CrossRegionSources;
  readonly #outsidePace = new SourcePace();
  readonly #signs: Liveness;
  readonly #probes = new Map<WorkerId, Promise<boolean>>();
  #sessions = 0;

  constructor(options: {
    readonly id: WorkerId;
    readonly number: number;
    readonly region: number;
    readonly place: Place;
    readonly life: number;
    readonly clock: ProcessClock;
    readonly network: FleetNetwork;
    readonly have: BlockBitmap;
  }) {
    this.id = options.id;
    this.number = options.number;
    this.region = options.region;
    this.clock = options.clock;
    this.have = options.have;
    this.#network = options.network;
    this.members = new Members({ self: options.id, place: options.place, clock: options.clock });
    const { network, number } = options;
    this.#outside = new CrossRegionSources({
      hasStore: () => true,
      members: this.members,
      prices: {
        get current() {
          return network.pricesOf(number);
        },
      },
      placeOf: () => network.origin,
      loading: { of: () => network.domains, hear: () => {} },
      heldElsewhere: () => network.holders(this, true),
    });
    this.#signs = new Liveness({
      clock: options.clock,
      limits: signsOfLifeLimits,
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
      signs: this.#signs,
    });
  }

  setList(list: WorkerList): void {
    this.members.setList(list);
  }

  /** What a peer asks for: resolves when bytes from `from` on are there. */
  async serve(
    block: BlockIndex,
    by: WorkerId,
    { claimant, elsewhere, skipped }: PeerRequest,
    from: number,
    signal: AbortSignal,
  ): Promise<void> {
    if (this.have.has(block)) return;
    let fill = this.fills.get(block);
    if (elsewhere !== undefined && fill?.readsOrigin !== true && !((fill?.filledBytes ?? 0) > from)) {
      await this.#sendElsewhereOn(block, skipped, signal);
      if (this.have.has(block)) return;
      fill = this.#start(block);
    }
    fill?.waits.add(elsewhere?.waiting ?? [], this.members.domain);
    if (fill === undefined) {
      if (this.session === undefined) throw new HeadpondError("already-exists", "another worker owns it");
      if (claimant !== undefined) this.session.view.hear(block, claimant);
      fill = this.#start(block);
    } else if (fill.asking === by) {
      throw new HeadpondError("already-exists", "it comes from the requester itself");
    }
    await fill.progress(from);
  }

  async #sendElsewhereOn(block: BlockIndex, skipped: readonly WorkerId[], signal: AbortSignal): Promise<void> {
    // A worker that has not begun its load yet, or begins it again.
    while (this.session === undefined && !this.have.has(block)) await this.clock.sleep(retryMs / 10, signal);
    const claimant = await this.session?.claimant(block, signal, true);
    if (claimant === undefined || claimant === this.id || skipped.includes(claimant)) return;
    throw sentOn(this.#network.file.id, block, claimant);
  }

  /** Brings everything in, again and again if it must. Ends when it is all there, or with the process. */
  async load(): Promise<void> {
    while (this.alive && !this.have.isFull) {
      const session = this.#begin();
      this.session = session;
      try {
        await this.#bringIn(session);
      } catch {
        if (!this.alive) return;
      }
      this.session = undefined;
      await session.close();
      if (!this.have.isFull) await this.clock.sleep(retryMs);
    }
    this.#network.onDone(this);
  }

  /** The process gets no turn; its system goes on. */
  pause(forMs: number): void {
    if (!this.clock.isPaused) for (const fill of this.fills.values()) fill.seenBytes = fill.filledBytes;
    this.clock.pause(forMs);
  }

  kill(): void {
    this.alive = false;
    this.clock.kill();
  }

  #begin(): ClaimSession {
    const network = this.#network;
    const { file } = network;
    const { have } = this;
    return new ClaimSession({
      name: `${this.id}/${++this.#sessions}`,
      file: {
        id: file.id,
        has: (block) => have.has(block),
        bitmap: () => have.toBytes(),
        get isFull() {
          return have.isFull;
        },
      },
      members: this.members,
      clock: this.clock,
      logger: silentLogger,
      limits: network.limits.session,
      underWay: () =>
        [...this.fills.values()]
          .filter(({ phase }) => phase === "filling")
          .map(({ block, filledBytes, readsOrigin }) => ({
            block,
            bytes: Math.floor(filledBytes),
            fromOrigin: readsOrigin,
          })),
      isStarted: (block) => this.fills.has(block),
      start: (blocks) => this.#startRun(blocks),
      ask: (worker, request, signal) => this.#report(worker, request, signal),
      signs: this.#signs,
      holders: () => network.holders(this),
    });
  }

  async #report(worker: WorkerId, request: ClaimRequest, signal: AbortSignal): Promise<ClaimReply> {
    const { file } = this.#network;
    const answer = async (coordinator: FleetWorker, aborted: AbortSignal): Promise<ClaimReply> => {
      const reply = await coordinator.service.report(file, request, aborted);
      this.#network.onReport(coordinator, request, reply);
      return reply;
    };
    if (worker === this.id) return answer(this, signal);
    return this.#network.ask(this, worker, { timeoutMs: request.waitMs + claimAnswerMs, signal }, answer);
  }

  async #bringIn(session: ClaimSession): Promise<void> {
    const running = new Set<Promise<void>>();
    let failure: Error | undefined;
    const { claimed } = session.view;
    const named = new BlockBitmap(this.#network.blockCount);
    for (let at = 0; ; ) {
      const news = claimed.slice(at) as BlockIndex[];
      at = claimed.length;
      for (const run of session.view.runs(news.filter((block) => named.add(block)))) {
        const missing = (run as readonly BlockIndex[]).filter((block) => !this.have.has(block));
        if (failure !== undefined) break;
        if (missing.length === 0) continue;
        while (running.size >= claimsAheadMax) await Promise.race(running);
        const fills = this.#startRun(missing);
        const ended = Promise.all(fills.map((fill) => this.#ended(fill)))
          .then(() => {})
          .catch((error: unknown) => {
            failure = toHeadpondError(error);
          })
          .finally(() => running.delete(ended));
        running.add(ended);
      }
      if (failure !== undefined) throw failure;
      for (let block = 0 as BlockIndex; block < named.length; block++) if (this.have.has(block)) named.add(block);
      if (named.isFull) break;
      if (at === session.view.claimed.length) await session.changed(this.closing.signal);
    }
    await Promise.all(running);
    if (!this.have.isFull) throw new HeadpondError("unavailable", "a block did not come");
  }

  readonly #ends = new Map<FleetFill, Promise<void>>();

  async #ended(fill: FleetFill): Promise<void> {
    await this.#ends.get(fill);
    if (fill.phase === "failed") throw new HeadpondError("unavailable", `block ${fill.block} did not come`);
  }

  /** One after the other. */
  #startRun(blocks: readonly BlockIndex[]): readonly FleetFill[] {
    let before: Promise<void> | undefined;
    return blocks.map((block) => {
      const fill = this.#start(block, before);
      fill.goesOn = before !== undefined;
      before = this.#ends.get(fill);
      return fill;
    });
  }

  #start(block: BlockIndex, before?: Promise<void>): FleetFill {
    const known = this.fills.get(block);
    if (known !== undefined) return known;
    const fill = new FleetFill(this.#network, block);
    this.fills.set(block, fill);
    this.#ends.set(fill, before === undefined ? this.#run(fill) : before.then(() => this.#run(fill)));
    return fill;
  }

  async #run(fill: FleetFill): Promise<void> {
    const reception = new FleetResources(fill, this.closing.signal);
    try {
      for (;;) {
        const { session } = this;
        if (session === undefined) throw new HeadpondError("unavailable", "the load is over");
        try {
          await fetchClaimed(reception, {
            session,
            members: this.members,
            clock: this.clock,
            logger: silentLogger,
            sources: this.#sources,
            signal: this.closing.signal,
          });
          break;
        } catch (error) {
          if (!session.isClosed || fill.phase !== "filling") throw error;
        }
      }
    } catch {
      fill.phase = "failed";
    } finally {
      reception.giveUp();
      if (this.fills.get(fill.block) === fill) this.fills.delete(fill.block);
      this.#ends.delete(fill);
      fill.wake();
    }
  }

  async #fromPeer(reception: FleetResources, question: PeerRequest): Promise<void> {
    const { fill } = reception;
    const { worker, claimant } = question;
    const attempt = new AbortController();
    const end = (): void => attempt.abort(question.signal?.reason);
    question.signal?.addEventListener("abort", end, { once: true });
    const length = this.#network.lengthOf(fill.block);
    if (fill.filledBytes >= length) fill.filledBytes = length - 1;
    fill.asking = worker;
    const watch = claimant === undefined || claimant === worker ? this.#watch(fill, worker, attempt) : undefined;
    try {
      if (question.signal?.aborted === true) throw question.signal.reason;
      await this.#network.ask(this, worker, { timeoutMs: 120_000, signal: attempt.signal }, (peer, left) =>
        question.heldOnly && !peer.have.has(fill.block) && !peer.fills.has(fill.block)
          ? Promise.reject(new HeadpondError("not-found", "not held"))
          : peer.serve(fill.block, this.id, question, fill.filledBytes, left),
      );
      fill.awaitsResources = true;
      try {
        await reception.take(this.#peerSlots);
      } finally {
        fill.awaitsResources = false;
      }
      await this.#network.flow(this, fill, worker, attempt.signal);
      this.#store(fill);
      this.members.trust(worker);
    } catch (thrown) {
      if (attempt.signal.aborted && question.signal?.aborted === true) throw thrown;
      const { code } = toHeadpondError(thrown);
      if ((code === "unavailable" || code === "timeout") && !(await this.#isAlive(worker))) {
        this.members.suspect(worker);
      }
      throw thrown;
    } finally {
      watch?.();
      question.signal?.removeEventListener("abort", end);
      fill.asking = undefined;
    }
  }

  #watch(fill: FleetFill, worker: WorkerId, attempt: AbortController): () => void {
    let bytes = fill.filledBytes;
    let ended = false;
    const look = (): void => {
      if (ended) return;
      if (fill.filledBytes !== bytes) {
        bytes = fill.filledBytes;
        timer = this.clock.timer(quietMs, look);
        return;
      }
      void this.#isAlive(worker).then((alive) => {
        if (ended) return;
        if (alive) timer = this.clock.timer(quietMs, look);
        else attempt.abort(new HeadpondError("timeout", `${worker} is silent`));
      });
    };
    let timer = this.clock.timer(quietMs, look);
    return () => {
      ended = true;
      timer.clear();
    };
  }

  async #fromOutside(reception: FleetResources, signal = this.closing.signal): Promise<void> {
    const { fill } = reception;
    const network = this.#network;
    const sources = await this.#outside.of(fill.file, fill.block);
    if (sources.length === 1) return this.#fromOrigin(reception, signal);
    return fetchFromOutside(reception, {
      clock: this.clock,
      logger: silentLogger,
      members: this.members,
      pace: this.#outsidePace,
      sources,
      together: network.domains,
      signal,
      fromPeer: (question) => this.#fromPeer(reception, question),
      fromOrigin: (ending) => this.#fromSilentOrigin(reception, ending),
    });
  }

  /** From another region than the origin's: that may be cut off, and a store that is silent is given up. */
  async #fromSilentOrigin(reception: FleetResources, signal: AbortSignal): Promise<void> {
    const { fill } = reception;
    const silent = new AbortController();
    let bytes = fill.filledBytes;
    const look = (): void => {
      if (fill.filledBytes === bytes && this.#originSlots.waiterCount === 0)
        return silent.abort(new HeadpondError("under-store", "the origin is silent"));
      bytes = fill.filledBytes;
      timer = this.clock.timer(originSilenceMs, look);
    };
    let timer = this.clock.timer(originSilenceMs, look);
    await this.#fromOrigin(reception, AbortSignal.any([signal, silent.signal])).finally(() => timer.clear());
  }

  async #fromOrigin(reception: FleetResources, signal: AbortSignal | undefined): Promise<void> {
    const { fill } = reception;
    await reception.take(this.#originSlots);
    const length = this.#network.lengthOf(fill.block);
    if (fill.filledBytes >= length) fill.filledBytes = length - 1;
    signal?.throwIfAborted();
    await this.#network.flow(this, fill, undefined, signal ?? this.closing.signal);
    this.#store(fill);
  }

  #store(fill: FleetFill): void {
    fill.phase = "stored";
    this.have.add(fill.block);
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
