/**
 * A worker's side of claims for one file: reports its progress to the coordinator, learns the claims, and fails over to
 * the next coordinator. It has no essential state, so a session may begin and end at any time.
 */

import type { BlockBitmap } from "../../base/blocks.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { BlockIndex, WorkerId } from "../../base/ids.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Liveness } from "../peers/liveness.ts";
import type { Members } from "../peers/members.ts";
import { ClaimRelay, type ClaimRelayDependencies } from "./relay.ts";
import { coordinatorBlock } from "./service.ts";
import { ClaimView } from "./view.ts";
import { type ClaimReply, type ClaimRequest, listedMax, updateOf } from "./wire.ts";

export type ClaimSessionLimits = {
  /** How long a coordinator may hold a report while it has no update. */
  readonly pollMs: number;
  /** Delay before a failed coordinator, or the next one, is asked again. */
  readonly retryMs: number;
  /** How long to wait for a lost block to be reassigned before retrying. */
  readonly lostWaitMs: number;
  /** How long a worker that learns of a claim from a peer waits for its coordinator's first response. */
  readonly placeWaitMs: number;
  /** How long the holdings of non-participants are cached. */
  readonly outsideMs: number;
  /** How long the worker tries to report the end of its load to the coordinator. */
  readonly finalReportMs: number;
  /** After this long without a usable response from a live coordinator, the file is loaded without claims. */
  readonly giveUpMs: number;
};

export const claimSessionLimits: ClaimSessionLimits = {
  pollMs: 300,
  retryMs: 50,
  lostWaitMs: 300,
  placeWaitMs: 1000,
  outsideMs: 10_000,
  finalReportMs: 500,
  // Longer than it takes to replace a coordinator that is starved or stopped.
  giveUpMs: 45_000,
};

type InFlight = { readonly block: BlockIndex; readonly bytes: number; readonly fromOrigin: boolean };

/** The scheduler's side of a session. */
export type SessionUser = {
  /** No other worker is expected, so this one asks to choose its blocks by itself. */
  readonly mayBeAlone: boolean;
  readonly schedule: () => Pick<ClaimRequest, "queue" | "window" | "expects">;
  /** The view has changed. */
  readonly onUpdate: () => void;
};

export type ClaimSessionDependencies = Partial<SessionUser> & {
  /** Unique per session. */
  readonly name: string;
  readonly file: Pick<CachedFile, "id" | "blockCount" | "has" | "bitmap" | "isFull">;
  readonly members: Members;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits: ClaimSessionLimits;
  readonly inFlight: () => readonly InFlight[];
  /** Starts fetching these blocks in sequence. */
  readonly start: (blocks: readonly BlockIndex[]) => void;
  readonly isStarted: (block: BlockIndex) => boolean;
  /** Asks a coordinator, this worker included. */
  readonly ask: (worker: WorkerId, request: ClaimRequest, signal: AbortSignal) => Promise<ClaimReply>;
  /** Asks the upstream neighbour in a row for the claims that it knows. */
  readonly askNeighbour: ClaimRelayDependencies["ask"];
  readonly liveness: Liveness;
  /** A query-only session, which ends as soon as the file is not being loaded. */
  readonly asks?: boolean;
  /** Workers that cache part of the file, with their blocks. */
  readonly holders: () => Promise<ReadonlyMap<WorkerId, BlockBitmap>>;
};

export class ClaimSession {
  readonly view: ClaimView;
  readonly relay: ClaimRelay;
  readonly #deps: ClaimSessionDependencies;
  readonly #closing = new AbortController();
  readonly #lost = new Map<BlockIndex, WorkerId>();
  readonly #wanted = new Set<BlockIndex>();
  readonly #wantedElsewhere = new Set<BlockIndex>();
  readonly #failed = new Set<BlockIndex>();
  #version = 0;
  /**
   * The coordinator that was asked last, and the number of coordinators so far. Responses of earlier ones are ignored.
   */
  #coordinator: WorkerId | undefined;
  #coordinators = 0;
  /** The coordinator whose table is known. */
  #knownCoordinator = 0;
  #leaving = false;
  /** Once undefined, it stays so. */
  #alone: ClaimRequest["alone"];
  #sequence = 0;
  #gapMs = 0;
  #answeredMs: number;
  #change = Promise.withResolvers<void>();
  #isReportingNow = false;
  #reportAgain = false;
  #outside: { readonly atMs: number; readonly holders: Promise<ReadonlyMap<WorkerId, BlockBitmap>> } | undefined;
  readonly #running: Promise<unknown>;
  readonly #extra = new Set<Promise<void>>();

  constructor(dependencies: ClaimSessionDependencies) {
    this.#deps = dependencies;
    this.view = new ClaimView(dependencies.members.self);
    this.#alone = dependencies.mayBeAlone === true ? "asks" : undefined;
    this.#answeredMs = dependencies.clock.monotonicMs();
    this.relay = new ClaimRelay({
      name: dependencies.name,
      blockCount: dependencies.file.blockCount,
      view: this.view,
      clock: dependencies.clock,
      ask: dependencies.askNeighbour,
      changed: (signal) => this.changed(signal),
      onClaims: (isNamed) => {
        if (isNamed) this.reportNow();
        this.#noteUpdate();
      },
    });
    this.#running = Promise.all([this.#run(), this.relay.follow(this.#closing.signal)]);
  }

  /** The session has ended or was abandoned, so blocks come from their owners. */
  get isClosed(): boolean {
    return this.#closing.signal.aborted;
  }

  /** This worker chooses its blocks by itself. That lasts until a coordinator knows of another participant. */
  get isAlone(): boolean {
    return this.#alone === "reads" && !this.#leaving && !this.isClosed;
  }

  /** It has asked to do so, or does. */
  get mayBeAlone(): boolean {
    return this.#alone !== undefined;
  }

  /** While this worker is alone, claims those of the blocks that have no claimant. */
  take(blocks: readonly BlockIndex[]): void {
    if (this.isAlone) for (const block of blocks) this.view.take(block);
  }

  /** Leaves the choice of further blocks to the coordinator. */
  share(): void {
    const wasAlone = this.isAlone;
    this.#alone = undefined;
    if (wasAlone) this.reportNow();
  }

  /** Resolves when a coordinator has answered, or the session is over. */
  async answered(): Promise<void> {
    while (this.#knownCoordinator === 0 && !this.isClosed) await this.changed(this.#closing.signal).catch(() => {});
  }

  /** Resolves at the next update, or rejects with the signal's reason. */
  changed(signal: AbortSignal): Promise<void> {
    return untilAborted(this.#change.promise, signal, this.#closing.signal);
  }

  /** Resolves when this worker has a place among the others, or after a while. */
  async placed(signal: AbortSignal): Promise<void> {
    const wait = new AbortController();
    const timer = this.#deps.clock.timer(this.#deps.limits.placeWaitMs, () => wait.abort(new Error("long enough")));
    try {
      while (!wait.signal.aborted && !this.view.isPlaced) await this.changed(AbortSignal.any([signal, wait.signal]));
    } catch (error) {
      if (!wait.signal.aborted) throw error;
    } finally {
      timer.clear();
    }
  }

  /** Waits until the block is claimed and returns its claimant. `isElsewhere`: another region wants it. */
  async claimant(block: BlockIndex, signal: AbortSignal, isElsewhere = false): Promise<WorkerId> {
    this.take([block]);
    const known = this.view.claimant(block);
    if (known !== undefined) return known;
    const wanted = isElsewhere ? this.#wantedElsewhere : this.#wanted;
    wanted.add(block);
    try {
      // Once is enough, because every report lists the wanted blocks.
      this.reportNow();
      for (;;) {
        await this.changed(signal);
        this.take([block]);
        const claimant = this.view.claimant(block);
        if (claimant !== undefined) return claimant;
      }
    } finally {
      wanted.delete(block);
    }
  }

  /** No peer on the route delivered the block. Resolves when something has changed, or after a while. */
  async lost(block: BlockIndex, claimant: WorkerId, signal: AbortSignal): Promise<void> {
    this.#lost.set(block, claimant);
    this.reportNow();
    const wait = new AbortController();
    const timer = this.#deps.clock.timer(this.#deps.limits.lostWaitMs, () => wait.abort(new Error("long enough")));
    try {
      while (!wait.signal.aborted && this.view.claimant(block) === claimant) {
        await this.changed(AbortSignal.any([signal, wait.signal]));
      }
    } catch (error) {
      if (!wait.signal.aborted) throw error;
    } finally {
      timer.clear();
      this.#lost.delete(block);
    }
  }

  /** Returns a claim that failed here, so that another worker can try. */
  async failed(block: BlockIndex): Promise<void> {
    this.#failed.add(block);
    // The reply may already name the next claimant, and no later one repeats it.
    if (this.view.claimant(block) === this.view.self) this.view.forget(block);
    await this.#report(0).catch(() => {});
    this.#failed.delete(block);
  }

  /**
   * Workers that hold the block and take no part in the load. A participant may be listed for a block that it was only
   * reading when its claim moved here, and it now waits for this worker.
   */
  async outsideHolders(block: BlockIndex): Promise<readonly WorkerId[]> {
    const { clock, holders, limits } = this.#deps;
    const now = clock.monotonicMs();
    if (this.#outside === undefined || now - this.#outside.atMs > limits.outsideMs) {
      this.#outside = { atMs: now, holders: holders() };
    }
    const having = [...(await this.#outside.holders)].filter(([, map]) => map.has(block)).map(([worker]) => worker);
    const participants = having.length === 0 ? [] : this.view.participants;
    return having.filter((worker) => !participants.includes(worker));
  }

  /** One of this worker's claims has arrived. In the middle of a run, the next regular report suffices. */
  fetched(block: BlockIndex): void {
    if (!this.isAlone && !this.view.continuesRun(block)) this.reportNow();
  }

  /** Reports at once: the coordinator has something to decide. */
  reportNow(): void {
    if (this.#isReportingNow) {
      this.#reportAgain = true;
      return;
    }
    this.#isReportingNow = true;
    const work = this.#report(0)
      .catch(() => {})
      .finally(() => {
        this.#extra.delete(work);
        this.#isReportingNow = false;
        if (!this.#reportAgain || this.#closing.signal.aborted) return;
        this.#reportAgain = false;
        this.reportNow();
      });
    this.#extra.add(work);
  }

  /** Reports that the file is complete, or is no longer loaded by claims. */
  async close(): Promise<void> {
    const { clock, limits } = this.#deps;
    if (this.#deps.asks === true) this.#closing.abort(new HeadpondError("cancelled", "no request is waiting any more"));
    this.#leaving = true;
    const over = (): void => this.#closing.abort(new HeadpondError("cancelled", "the load is over"));
    const timer = clock.timer(limits.finalReportMs, over);
    await this.#report(0).catch(() => {});
    timer.clear();
    over();
    await Promise.all([this.#running, ...this.#extra]);
    this.#change.promise.catch(() => {});
  }

  async #run(): Promise<void> {
    const { clock, limits } = this.#deps;
    const { signal } = this.#closing;
    while (!signal.aborted) {
      const startedMs = clock.monotonicMs();
      try {
        await this.#report(limits.pollMs);
        const restMs = this.relay.reportGapMs(this.#gapMs) - (clock.monotonicMs() - startedMs);
        if (restMs > 0) await clock.sleep(restMs, signal);
      } catch {
        if (!signal.aborted) await clock.sleep(limits.retryMs, signal).catch(() => {});
      }
    }
  }

  async #report(waitMs: number): Promise<void> {
    const { members, file, ask } = this.#deps;
    const { signal } = this.#closing;
    signal.throwIfAborted();
    const skipped: WorkerId[] = [];
    const order = members.coordinatorOrder(file.id, coordinatorBlock);
    const coordinator = order.find((worker) => {
      if (!members.isSuspected(worker)) return true;
      skipped.push(worker);
      return false;
    });
    const asked = coordinator ?? members.self;
    if (asked !== this.#coordinator) {
      this.#coordinator = asked;
      this.#coordinators++;
    }
    const generation = this.#coordinators;
    try {
      const reply = await ask(asked, this.#request(skipped, waitMs), signal);
      members.trust(asked);
      this.#answeredMs = this.#deps.clock.monotonicMs();
      if (generation !== this.#coordinators) return;
      this.#gapMs = reply.gapMs;
      // The view has moved to another table since the request, so it no longer has the ring that this reply leaves out.
      if (reply.ringSince !== undefined && (reply.table !== this.view.table || this.#version < reply.ringSince)) return;
      this.#knownCoordinator = generation;
      if (reply.table !== this.view.table) {
        this.#version = 0;
        // Only the old coordinator may have known the holders.
        this.#outside = undefined;
      }
      if (reply.version < this.#version) return;
      this.#version = reply.version;
      this.view.learn(reply.table, updateOf(reply, this.view));
      if (reply.alone !== true) this.share();
      else if (this.#alone === "asks") this.#alone = "reads";
      this.#startOwn();
      this.#noteUpdate();
    } catch (thrown) {
      if (!signal.aborted) await this.#afterFailure(asked, toHeadpondError(thrown));
      throw thrown;
    }
  }

  /** All workers wait for this worker's claims, so they must not queue behind other blocks. */
  #startOwn(): void {
    if (this.#leaving) return;
    const { isStarted } = this.#deps;
    const wanted = [...this.#own()].filter((block) => !this.#failed.has(block) && !isStarted(block));
    for (const run of this.view.runs(wanted)) this.#deps.start(run as readonly BlockIndex[]);
  }

  /** Our claims that are not here yet. */
  #own(): Iterable<BlockIndex> {
    return this.view.own((block) => this.#deps.file.has(block as BlockIndex)) as Iterable<BlockIndex>;
  }

  async #afterFailure(asked: WorkerId, error: HeadpondError): Promise<void> {
    const { members, file, liveness, logger, clock, limits } = this.#deps;
    if (this.#deps.asks === true && error.code === "not-found") return this.#closing.abort(error);
    const answer = { id: file.id, worker: asked, error: error.message };
    if (clock.monotonicMs() - this.#answeredMs > limits.giveUpMs) {
      if (this.#deps.asks !== true)
        logger.warn("no coordinator gives a usable answer: the file is loaded without claims", answer);
      this.#closing.abort(new HeadpondError("unavailable", "no coordinator gives a usable answer"));
      return;
    }
    logger.debug("a coordinator did not answer", answer);
    const living = error.details?.["coordinator"];
    if (typeof living === "string") members.trust(living as WorkerId);
    // A worker that denies being the coordinator may have got the coordinator's address.
    else if (isHeadpondError(error, "unavailable", "timeout", "already-exists") && asked !== members.self) {
      if ((await liveness.probe(asked)) === "gone") members.suspect(asked);
    }
  }

  #request(skipped: readonly WorkerId[], waitMs: number): ClaimRequest {
    const { file, members, inFlight } = this.#deps;
    const inFlightNow = inFlight();
    // The list may be cut short, so the blocks that the coordinator does not know of come first.
    const taken = this.#leaving ? [] : ([...this.view.taken] as BlockIndex[]).filter((block) => !file.has(block));
    const reading = new Set([
      ...taken,
      ...inFlightNow.filter(({ fromOrigin }) => fromOrigin).map(({ block }) => block),
    ]);
    // This worker may start reading its claimed blocks at any moment from now on. If it leaves, only those with a fill.
    for (const block of this.#own())
      if (!this.#leaving || inFlightNow.some((fill) => fill.block === block)) reading.add(block);
    for (const block of this.#failed) reading.delete(block);
    const lost = [...this.#lost, ...[...this.#failed].map((block) => [block, members.self] as const)];
    return {
      by: members.self,
      workers: members.version,
      skipped: [...skipped].slice(0, 64),
      table: this.view.table ?? "",
      claimsVersion: this.view.claimsVersion,
      version: this.#version,
      session: this.#deps.name,
      sequence: ++this.#sequence,
      madeMs: this.#deps.clock.monotonicMs(),
      have: Buffer.from(file.bitmap()).toString("base64"),
      reading: [...reading].slice(0, listedMax),
      // The current coordinator has not responded yet, and may differ from the previous one.
      ...(this.#knownCoordinator === this.#coordinators ? {} : { peers: [...this.view.participants] }),
      arriving: inFlightNow
        .filter(({ bytes }) => bytes > 0)
        .slice(0, listedMax)
        .map(({ block, bytes }) => [block, bytes]),
      lost: lost.slice(0, listedMax).map(([block, claimant]) => [block, claimant]),
      wanted: [...this.#wanted].slice(0, listedMax),
      ...(this.#wantedElsewhere.size > 0 ? { wantedElsewhere: [...this.#wantedElsewhere].slice(0, listedMax) } : {}),
      done: file.isFull,
      ...(this.#deps.asks === true ? { asks: true } : {}),
      ...(this.#leaving && !file.isFull ? { leaves: true } : {}),
      ...(this.#leaving ? {} : this.#deps.schedule?.()),
      ...(this.#leaving || this.#alone === undefined ? {} : { alone: this.#alone }),
      keepsRing: true,
      waitMs,
    };
  }

  #noteUpdate(): void {
    const { resolve } = this.#change;
    this.#change = Promise.withResolvers();
    resolve();
    if (!this.#leaving) this.#deps.onUpdate?.();
  }
}
