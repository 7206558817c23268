/**
 * The claim table: assigns each block of a file version to the one worker of a region that reads it from the origin;
 * pure. The file's coordinator keeps it during a load. Workers report what they have and what is arriving, and receive
 * all claims. A bounded number of claims goes to the workers that are ahead. A block that a participant has is not
 * claimed again while that worker lives. The window of open claims is shared with the files before this one in the
 * workers' queues (window.ts), so a table that is joined in advance hands out nothing until its turn. A worker that
 * is alone in the table chooses its blocks by itself (head-start.ts).
 *
 * A dead worker's claim goes to the worker with most of the block's bytes. A claim taken from a live worker waits until
 * that worker confirms that it has stopped reading. A worker that is only silent keeps its claims: waiting for a dead
 * worker costs time, but replacing a live one doubles the origin traffic.
 * A worker that leaves remains the claimant of what only it has or is reading, until it fails to deliver.
 *
 * The table is lost with its coordinator. The next one starts empty and waits for the workers' reports.
 */

import { assert } from "../../base/assert.ts";
import type { BlockBitmap } from "../../base/blocks.ts";
import { compareRanks } from "../../base/compare.ts";
import type { BlockIndex, WorkerId } from "../../base/ids.ts";
import { HeadStart } from "./head-start.ts";
import { ClaimLateness } from "./lateness.ts";
import { ClaimLead } from "./lead.ts";
import { Leavers } from "./leavers.ts";
import { newParticipant, noteProgress, type Participant } from "./participant.ts";
import type { ClaimReport, ClaimUpdate, WindowSize } from "./report.ts";
import { judge, type LagLimits, leaveLateOnesApart, ringOf, tailedMax } from "./ring.ts";
import type { RingPlan } from "./route.ts";
import { ClaimWaits } from "./waits.ts";
import { longRing, type WindowLimits } from "./window.ts";

export type ClaimLimits = LagLimits &
  WindowLimits & {
    /** Concurrent claims of one worker, or its share of the window if that is more. */
    readonly claimsPerWorkerMax: number;
    /** A worker that is silent for this long, beyond the current report delay, leaves the ring and gets no claims. */
    readonly quietMs: number;
    /** Silence after which a worker counts as gone. `excusedMs` applies instead if its kernel accepts connections. */
    readonly silentMs: number;
    readonly excusedMs: number;
    /** How long a claim that was taken from an unresponsive worker waits. */
    readonly handoverMs: number;
    /**
     * A new table claims nothing for this long, or until all expected workers have joined. The workers of a load start
     * at about the same time.
     */
    readonly settleMs: number;
    /** The same when the worker list has just changed. */
    readonly unsettledMs: number;
    /** The same after a coordinator failover: all earlier participants must report what they have and are reading. */
    readonly succeedMs: number;
    /** If a worker cannot get a block from its live claimant for this long, the block is reassigned. */
    readonly unreachableClaimantMs: number;
  };

export const claimLimits: ClaimLimits = {
  claimsMax: 9,
  claimsInLongRingMax: 8,
  claimsMin: 3,
  claimsPerWorkerMax: 4,
  readsPerWorkerMax: 32,
  runMs: 1800,
  runBlocksMax: 16,
  coveredMs: 250,
  filesMax: 8,
  quietMs: 1500,
  silentMs: 6000,
  excusedMs: 15_000,
  handoverMs: 6000,
  settleMs: 250,
  unsettledMs: 1500,
  succeedMs: 6000,
  unreachableClaimantMs: 3000,
  lagMs: 300,
  lagBlocks: 2,
  apartMs: 1500,
};

/** A worker that is not starved reports more often than this. */
const reportGapMs = 600;
const scanGapMs = 50;
/** In a large load, a worker that joins this soon after the first claims enters the ring. */
const lateMs = 1000;
/**
 * The table of a queued file waits this much longer for each worker that shared the previous file. In a large load they
 * report seldom and join late, and each that enters running rows changes the neighbours of all behind it.
 */
const joinMsPerWorker = 1;
/** Claims are uneven: a worker may exceed its share by this factor. */
const unevenness = 1.25;
/** A slow worker keeps a claim that will finish within this time. */
const worthMovingMs = 700;
/** After this long without progress, a worker's claims move even if they are nearly finished. */
const stuckMs = 600;
const silenceMsMax = 30_000;
const noTurn = { share: 0, before: Number.POSITIVE_INFINITY };

export class ClaimTable {
  readonly blockCount: number;
  readonly #blockSizeBytes: number;
  #expected: number;
  readonly #rankOf: (worker: WorkerId) => string;
  readonly #limits: ClaimLimits;
  #settledMs: number;
  #isSettled = false;
  /** When the first block got a claimant after settling. */
  #begunMs = Number.POSITIVE_INFINITY;
  readonly #participants = new Map<WorkerId, Participant>();
  readonly #claimants: (WorkerId | undefined)[];
  /** Blocks in the order in which their claims changed. */
  readonly #log: number[] = [];
  #version = 0;
  #plan: RingPlan = { ring: [], rings: 1 };
  #planVersion = 0;
  #feeders: ReadonlySet<WorkerId> | undefined;
  #outside: readonly WorkerId[] = [];
  /** Everything before it has a claimant, or is in `#again`. */
  #next = 0;
  /** Blocks that had a claimant and lost it. */
  readonly #again = new Set<number>();
  readonly #wanted = new Set<number>();
  /** Blocks that other regions have waited for, and the unclaimed ones among them. */
  readonly #wantedElsewhere = new Set<number>();
  readonly #urgent = new Set<number>();
  readonly #waits = new ClaimWaits();
  readonly #leavers = new Leavers();
  readonly #headStart = new HeadStart();
  /** Blocks that a worker could not get from their claimant, and since when. */
  readonly #unreachableClaims = new Map<number, number>();
  #claimed = 0;
  /** Blocks that have a claimant. */
  #begun = 0;
  readonly #lead = new ClaimLead();
  /** The participant whose window applies. */
  #pacer: Participant | undefined;
  /** The queue position of the participant that is nearest to this file's turn. */
  #queue: Participant["queue"] = { before: Number.POSITIVE_INFINITY, after: 0 };
  /** The largest `share` of the participants that spread the window, and the smallest `before` of the others. */
  #turn = noTurn;
  /** Participants of the previous table that have not reported yet; undefined if there was no such table. */
  #awaited: Set<WorkerId> | undefined;
  #scannedMs: number;
  readonly #lateness = new ClaimLateness();

  constructor(options: {
    readonly blockCount: number;
    readonly blockSizeBytes: number;
    readonly limits: ClaimLimits;
    readonly nowMs: number;
    /** Number of workers that may participate. */
    readonly expected: number;
    /** The worker list just changed: the file may have had another coordinator, whose participants may report late. */
    readonly isUnsettled?: boolean;
    /** Neighbours in this order feed each other: by place first, then at random. */
    readonly rankOf: (worker: WorkerId) => string;
  }) {
    assert(options.blockCount > 0, "a file without blocks needs no claims");
    this.blockCount = options.blockCount;
    this.#blockSizeBytes = options.blockSizeBytes;
    this.#rankOf = options.rankOf;
    this.#expected = options.expected;
    this.#limits = options.limits;
    this.#scannedMs = options.nowMs;
    const { settleMs, unsettledMs } = options.limits;
    this.#settledMs = options.nowMs + (options.isUnsettled === true ? unsettledMs : settleMs);
    this.#claimants = new Array<WorkerId | undefined>(options.blockCount).fill(undefined);
  }

  /** Grows with every change. */
  get version(): number {
    return this.#version;
  }

  get plan(): RingPlan {
    return this.#plan;
  }

  /** The version at which the plan last changed. */
  get planVersion(): number {
    return this.#planVersion;
  }

  /** Number of claimed blocks that have not arrived yet. */
  get claimedCount(): number {
    return this.#claimed;
  }

  /** Blocks in the next claim. The last runs of the last queued file are shorter, so that they end together. */
  get runBlocks(): number {
    const { claims, run } = this.#window();
    const left = this.blockCount - this.#begun + this.#queue.after;
    return Math.max(Math.ceil(run / 4), Math.min(run, Math.floor(left / claims)));
  }

  /**
   * A large load still waits for participants. They need no update until then, and one that is answered earlier would
   * pause just when the first claims come.
   */
  get isGathering(): boolean {
    const { size } = this.#participants;
    return this.#log.length === 0 && size > longRing && size < this.#expected;
  }

  get participantCount(): number {
    return this.#participants.size;
  }

  claimant(block: number): WorkerId | undefined {
    return this.#claimants[block];
  }

  participants(): Iterable<Readonly<Participant>> {
    return this.#participants.values();
  }

  /** Workers to probe: the silent ones, and those that still owe a new table their report. */
  workersToProbe(): WorkerId[] {
    const silent = [...this.#participants.values()].filter(({ quiet, done }) => quiet && !done);
    return [...silent.map(({ worker }) => worker), ...(this.#awaited ?? [])];
  }

  report(report: ClaimReport, nowMs: number): void {
    this.#passTime(nowMs);
    // First: the same worker may load the file by now.
    if (report.asks) {
      this.#want(report);
      return this.tick(nowMs);
    }
    if (this.#leavers.hasLeft(report)) return this.tick(nowMs);
    if (report.leaves) {
      this.#leavers.add(report, this.#participants.has(report.worker));
      this.#remove(report.worker);
      return this.tick(nowMs);
    }
    if (report.succeeds) this.#succeed(report, nowMs);
    this.#expected = Math.min(this.#expected, report.expects ?? this.#expected);
    if (this.#participants.size === 0 && (report.queue?.before ?? 0) > 0)
      this.#settledMs += joinMsPerWorker * (report.expects ?? 0);
    const participant = this.#join(report, nowMs);
    this.#awaited?.delete(report.worker);
    const isOld = participant.session === report.session && report.sequence < participant.sequence;
    if (!isOld) this.#take(report, participant, nowMs);
    for (const [block, claimant] of report.lost) {
      this.#lost(block, claimant, participant, nowMs);
      // Nothing is granted during a head start, and a worker does not choose a block for which it knows a claimant.
      const isStuck = participant === this.#headStart.chooser && claimant !== participant.worker;
      if (isStuck && this.#again.has(block)) this.#wanted.add(block);
    }
    this.tick(nowMs);
  }

  /** Call periodically: detects silent workers and hands out claims. */
  tick(nowMs: number): void {
    this.#passTime(nowMs);
    if (this.#awaited !== undefined ? this.#awaited.size === 0 : this.#participants.size >= this.#expected) {
      this.#settledMs = Math.min(this.#settledMs, nowMs);
    }
    if (this.#waits.expire(nowMs)) this.#version++;
    const { chooser } = this.#headStart;
    if (chooser !== undefined)
      for (const block of [...this.#urgent, ...this.#wanted])
        if (this.#claimants[block] === undefined) this.#claim(block, chooser, nowMs);
    if (nowMs >= this.#settledMs) {
      this.#awaited?.clear();
      if (!this.#isSettled && leaveLateOnesApart(this.#participants.values(), this.#limits.claimsPerWorkerMax))
        this.#replan();
      if (!this.#isSettled && this.#headStart.isRunning) this.#version++;
      this.#isSettled = true;
      if (chooser === undefined) this.#grant();
      if (this.#begun > 0) this.#begunMs = Math.min(this.#begunMs, nowMs);
    }
  }

  /** Removes a dead worker: frees its claims and links its neighbours. */
  drop(worker: WorkerId): void {
    this.#reassign(this.#leavers.forget(worker), worker);
    this.#remove(worker);
  }

  #remove(worker: WorkerId): void {
    this.#awaited?.delete(worker);
    if (this.#waits.forget(worker)) this.#version++;
    const participant = this.#participants.get(worker);
    if (participant === undefined) return;
    this.#participants.delete(worker);
    this.#headStart.forget(participant);
    this.#claimed -= participant.claims.size;
    this.#reassign(this.#claimants.keys(), worker);
    this.#replan();
  }

  /** Finds another source for those of the blocks whose claimant is `worker`. */
  #reassign(blocks: Iterable<number>, worker: WorkerId): void {
    for (const block of blocks) {
      if (this.#claimants[block] !== worker) continue;
      const holder = this.#holder(block);
      if (holder !== undefined) this.#setClaimant(block, holder.worker);
      else if (!this.#leavers.offers(worker, block)) this.#release(block);
    }
  }

  /** The worker did not answer a liveness probe, but its kernel accepts connections. */
  excuse(worker: WorkerId): void {
    const participant = this.#participants.get(worker);
    if (participant !== undefined) participant.excused = true;
  }

  /** The claims after the requester's version; 0: all. */
  update(since: number): ClaimUpdate {
    const runs: [number, number, WorkerId][] = [];
    const seen = new Set<number>();
    // Transfers keep their source, so workers that start together must know the ring before they follow a head start.
    const end = this.#isSettled || !this.#headStart.isRunning ? this.#log.length : since;
    for (let at = since; at < end; at++) {
      const block = this.#log[at] as number;
      const claimant = this.#claimants[block];
      if (claimant === undefined || seen.has(block)) continue;
      seen.add(block);
      const last = runs.at(-1);
      if (last !== undefined && last[2] === claimant && last[0] + last[1] === block) last[1]++;
      else runs.push([block, 1, claimant]);
    }
    const window = this.#headStart.widen(this.#window());
    return {
      version: this.#version,
      claimsVersion: end,
      claims: runs,
      waits: this.#waits.blocks(),
      plan: this.#plan,
      outside: this.#outside,
      runBlocks: window.run,
      ...(this.#headStart.isRunning ? { hasHeadStart: true } : {}),
      ...(this.#participants.size === 1 && this.#headStart.chooser !== undefined ? { isAlone: true } : {}),
      ...(this.#isSettled && !this.isGathering && this.#plan.rings > 1 ? { isSettled: true } : {}),
      pacer: this.#pacer === undefined ? undefined : { worker: this.#pacer.worker, ...window },
    };
  }

  /** The pacer's window; the initial one if no participant reports any. */
  #window(): WindowSize {
    return this.#pacer?.window ?? { claims: this.#limits.claimsMax, run: 1 };
  }

  /** The pacer is the first unfinished worker of the ring, which is the same for all files while it keeps up. */
  #survey(): void {
    const canPace = (participant?: Participant): boolean => participant?.window !== undefined && !participant.done;
    const first = this.#plan.ring.find((worker) => canPace(this.#participants.get(worker)));
    const all = [...this.#participants.values()];
    this.#pacer = first === undefined ? all.find(canPace) : this.#participants.get(first);
    this.#queue = { before: Number.POSITIVE_INFINITY, after: 0 };
    this.#turn = noTurn;
    for (const participant of all) this.#noteQueue(participant);
    const feeding = all.filter(({ done, apart, quiet }) => !done && !apart && !quiet);
    this.#lead.sample(feeding, this.#begun - this.#claimed - this.#queue.before, this.#scannedMs);
  }

  #noteQueue({ queue, done, quiet }: Participant): void {
    if (done || quiet) return;
    if (queue.before <= this.#queue.before) this.#queue = queue;
    const { share, before } = this.#turn;
    this.#turn =
      queue.share === undefined
        ? { share, before: Math.min(before, queue.before) }
        : { share: Math.max(share, queue.share), before };
  }

  /** A gap between calls means that this process was starved; it counts against no worker. */
  #passTime(nowMs: number): void {
    const sinceMs = nowMs - this.#scannedMs;
    if (sinceMs < scanGapMs) return;
    this.#scannedMs = nowMs;
    this.#survey();
    const lostMs = sinceMs - reportGapMs;
    if (lostMs > 0) this.#lateness.note(lostMs, nowMs);
    for (const participant of this.#participants.values()) {
      if (lostMs > 0) participant.reportedMs += lostMs;
      if (!participant.done) this.#judgeSilence(participant, nowMs);
    }
  }

  #judgeSilence(participant: Participant, nowMs: number): void {
    const { quietMs, silentMs, excusedMs } = this.#limits;
    const lateMs = this.#lateness.at(nowMs);
    const silenceMs = nowMs - participant.reportedMs;
    const timeoutMs = Math.max(participant.excused ? excusedMs : silentMs, 4 * lateMs);
    if (silenceMs > Math.min(silenceMsMax, timeoutMs)) return this.drop(participant.worker);
    const isQuiet = silenceMs > Math.max(quietMs, 2 * lateMs);
    if (isQuiet === participant.quiet) return;
    participant.quiet = isQuiet;
    participant.fedBy = undefined;
    this.#replan();
  }

  #succeed({ peers }: ClaimReport, nowMs: number): void {
    if (this.#awaited === undefined) {
      if (nowMs >= this.#settledMs) return;
      this.#settledMs = nowMs + this.#limits.succeedMs;
      this.#awaited = new Set();
    }
    if (nowMs >= this.#settledMs) return;
    for (const peer of peers) if (!this.#participants.has(peer)) this.#awaited.add(peer);
  }

  #join({ worker, have }: ClaimReport, nowMs: number): Participant {
    const known = this.#participants.get(worker);
    if (known !== undefined) return known;
    this.#reassign(this.#leavers.forget(worker), worker);
    const participant = newParticipant(worker, this.#rankOf(worker), this.blockCount, nowMs);
    // A late worker would delay its successors until it has caught up.
    participant.apart = nowMs > this.#begunMs + (this.#participants.size < tailedMax ? 0 : lateMs);
    // One that returns with many blocks would be held up by the workers before it in the tail.
    if (participant.apart && have.count <= this.blockCount / 8) participant.tailedMs = nowMs;
    this.#participants.set(worker, participant);
    this.#replan();
    return participant;
  }

  #take(report: ClaimReport, participant: Participant, nowMs: number): void {
    const reading = new Set(report.reading);
    if (participant.session === report.session) {
      this.#lateness.note(nowMs - participant.reportedMs - reportGapMs, nowMs);
    } else if (participant.session !== "") {
      // Its process or its load restarted, so its partial blocks are lost.
      for (const block of [...participant.claims.keys()]) {
        if (!reading.has(block) && !report.have.has(block as BlockIndex)) this.#giveBack(block, participant);
      }
    }
    const isNewSession = participant.session !== report.session;
    participant.session = report.session;
    participant.sequence = report.sequence;
    participant.reportedMs = nowMs;
    participant.excused = false;
    participant.done = report.done;
    if (participant.quiet) {
      participant.quiet = false;
      participant.fedBy = undefined;
      this.#replan();
    }
    participant.queue = report.queue ?? { before: 0, after: 0 };
    participant.window = report.window;
    if (this.#pacer === undefined && report.window !== undefined) this.#pacer = participant;
    this.#noteQueue(participant);
    participant.arriving = new Map(report.arriving);
    this.#takeHoldings(participant, report.have);
    if (this.#waits.noteReport(participant.worker, isNewSession ? this.#log.length : report.knows, reading))
      this.#version++;
    let arrivingBytes = 0;
    for (const [block, bytes] of report.arriving) if (!report.have.has(block as BlockIndex)) arrivingBytes += bytes;
    // The session's fastest report estimates the clock offset; any excess in others is network delay.
    const offsetMs = nowMs - report.madeMs;
    participant.clockOffsetMs = isNewSession ? offsetMs : Math.min(participant.clockOffsetMs, offsetMs);
    const progress = report.have.count + arrivingBytes / this.#blockSizeBytes - participant.queue.before;
    noteProgress(participant, progress, report.madeMs + participant.clockOffsetMs);
    if (progress <= (participant.start?.progress ?? progress))
      participant.start = { progress, atMs: participant.progressMs };
    if (judge(this.#participants, this.#plan, participant, this.#limits, this.#lateness.at(nowMs), nowMs))
      this.#replan();
    this.#relieve(participant, nowMs);
    for (const block of reading) {
      if (block < this.blockCount && this.#claimants[block] === undefined) this.#claim(block, participant, nowMs);
    }
    if (this.#headStart.note(report, participant, this.#participants.size === 1)) this.#version++;
    this.#want(report);
  }

  #want({ wanted, wantedElsewhere }: Pick<ClaimReport, "wanted" | "wantedElsewhere">): void {
    for (const block of wanted) {
      if (block < this.blockCount && this.#claimants[block] === undefined) this.#wanted.add(block);
    }
    for (const block of wantedElsewhere) {
      if (block >= this.blockCount) continue;
      this.#wantedElsewhere.add(block);
      if (this.#claimants[block] === undefined) this.#urgent.add(block);
    }
  }

  #takeHoldings(participant: Participant, have: BlockBitmap): void {
    for (const block of participant.have.differences(have)) {
      if (have.has(block)) {
        participant.have.add(block);
        if (participant.claims.delete(block)) this.#claimed--;
        const claimant = this.#claimants[block];
        // A claimant that waited for the previous one need not read the block at all.
        const isMissing = claimant === undefined || (claimant !== participant.worker && this.#waits.has(block));
        if (isMissing) this.#setClaimant(block, participant.worker);
        else if (claimant === participant.worker) this.#waits.delete(block);
      } else {
        // The block was damaged or freed, and must be fetched again.
        participant.have.delete(block);
        this.#reassign([block], participant.worker);
      }
    }
  }

  #lost(block: number, named: WorkerId, requester: Participant, nowMs: number): void {
    if (block >= this.blockCount || this.#claimants[block] !== named) return;
    const claimant = this.#participants.get(named);
    const { run } = this.#headStart.widen(this.#window());
    if (claimant === undefined) return this.#reassign(this.#leavers.lose(named, block, run), named);
    if (claimant === requester) return this.#giveBack(block, claimant);
    // Silent workers are handled elsewhere, so this claimant is alive. A short failure may be transient.
    const sinceMs = this.#unreachableClaims.get(block) ?? nowMs;
    this.#unreachableClaims.set(block, sinceMs);
    if (claimant.quiet || nowMs - sinceMs < this.#limits.unreachableClaimantMs + 2 * this.#lateness.at(nowMs)) return;
    // A finished worker reports no more, and may have freed the file. What it still has is found outside the table.
    if (claimant.done) return this.drop(named);
    const isClaimed = claimant.claims.has(block);
    claimant.have.delete(block as BlockIndex);
    const holder = this.#holder(block);
    if (holder !== undefined) this.#setClaimant(block, holder.worker);
    else this.#claim(block, requester, nowMs, isClaimed ? claimant : undefined);
  }

  #holder(block: number): Participant | undefined {
    for (const participant of this.#participants.values()) {
      if (participant.have.has(block as BlockIndex)) return participant;
    }
    return undefined;
  }

  #giveBack(block: number, claimant: Participant): void {
    if (claimant.claims.delete(block)) this.#claimed--;
    if (this.#claimants[block] === claimant.worker) this.#release(block);
  }

  #release(block: number): void {
    if (this.#claimants[block] !== undefined) this.#begun--;
    this.#claimants[block] = undefined;
    this.#again.add(block);
    if (this.#wantedElsewhere.has(block)) this.#urgent.add(block);
  }

  #setClaimant(block: number, worker: WorkerId): void {
    const before = this.#claimants[block];
    if (before === undefined) this.#begun++;
    else if (before !== worker) {
      if (this.#participants.get(before)?.claims.delete(block) === true) this.#claimed--;
    }
    this.#claimants[block] = worker;
    this.#again.delete(block);
    this.#wanted.delete(block);
    this.#urgent.delete(block);
    this.#unreachableClaims.delete(block);
    this.#waits.delete(block);
    this.#log.push(block);
    this.#version++;
  }

  /** `from`: the previous claimant, which may still be reading it. */
  #claim(block: number, participant: Participant, nowMs: number, from?: Participant): void {
    const readers = from === undefined ? [] : [from.worker, ...this.#waits.readers(block)];
    this.#setClaimant(block, participant.worker);
    if (readers.length > 0) {
      this.#waits.add(block, readers, this.#log.length, nowMs + this.#limits.handoverMs);
    }
    participant.claims.set(block, nowMs);
    participant.granted++;
    this.#claimed++;
  }

  #grant(): void {
    // Regions may wait for each other's blocks, so these claims ignore the window.
    for (const block of this.#urgent) {
      const participant = this.#claimantFor(block, 1, Number.POSITIVE_INFINITY);
      if (participant === undefined) break;
      this.#claim(block, participant, this.#scannedMs);
    }
    for (;;) {
      const { runBlocks } = this;
      const windowBlocks = this.#window().claims * runBlocks;
      const block = this.#nextBlock();
      if (block === undefined || this.#claimed + runBlocks > windowBlocks) return;
      // Awaited blocks do not queue behind earlier files.
      const isNext = !this.#isWaitedFor(block);
      if (isNext && this.#claimed + runBlocks > Math.max(this.#turn.share, windowBlocks - this.#turn.before)) return;
      if (isNext && this.#lead.isFar(this.#begun - this.#queue.before, windowBlocks)) return;
      const participant = this.#claimantFor(block, runBlocks);
      if (participant === undefined) return;
      this.#claim(block, participant, this.#scannedMs);
      if (!isNext) continue;
      for (let next = block + 1; next < Math.min(block + runBlocks, this.blockCount); next++) {
        if (this.#claimants[next] !== undefined || this.#isWaitedFor(next)) break;
        this.#claim(next, participant, this.#scannedMs);
      }
    }
  }

  #isWaitedFor(block: number): boolean {
    return this.#wanted.has(block) || this.#again.has(block);
  }

  /** Awaited blocks first, then lost ones, then the first unclaimed one. */
  #nextBlock(): number | undefined {
    for (const block of this.#wanted) return block;
    for (const block of this.#again) return block;
    while (this.#next < this.blockCount && this.#claimants[this.#next] !== undefined) this.#next++;
    return this.#next < this.blockCount ? this.#next : undefined;
  }

  #claimsPerWorker(): number {
    const { claimsPerWorkerMax, readsPerWorkerMax } = this.#limits;
    const { feeders, ring } = this.#plan;
    const share = Math.ceil((unevenness * this.#window().claims) / (feeders ?? ring).length);
    return Math.max(claimsPerWorkerMax, Math.min(readsPerWorkerMax, share));
  }

  /** Prefers the worker that has most of the block's bytes, even if it is busy; else the least busy one. */
  #claimantFor(block: number, runBlocks = 1, most = this.#claimsPerWorker() * runBlocks): Participant | undefined {
    const feeders = this.#feeders;
    let best: Participant | undefined;
    let bestRank: readonly number[] = [];
    for (const participant of this.#participants.values()) {
      const { done, quiet, apart, claims, granted, arriving } = participant;
      const bytes = arriving.get(block) ?? 0;
      const claimsMax = most * (bytes > 0 ? 2 : 1);
      if (done || quiet || claims.size + runBlocks > claimsMax) continue;
      const isFeeder = feeders === undefined || feeders.has(participant.worker);
      const rank = [apart ? 1 : 0, -bytes, isFeeder ? 0 : 1, claims.size, granted];
      if (best === undefined || compareRanks(rank, bestRank) < 0) [best, bestRank] = [participant, rank];
    }
    return best;
  }

  /** Moves the claims of a worker that was set apart to others, which resume from the bytes that they have. */
  #relieve(slow: Participant, nowMs: number): void {
    if (!slow.apart || slow.tailedMs !== undefined || slow.claims.size === 0) return;
    const isStuck = slow.progressMs - (slow.marks.at(-1)?.atMs ?? 0) > stuckMs + 3 * this.#lateness.at(nowMs);
    let run: { readonly to: Participant; readonly first: number; end: number } | undefined;
    for (const [block, sinceMs] of slow.claims) {
      // A transfer that has just started or is nearly done finishes sooner if it is left alone.
      const bytes = slow.arriving.get(block) ?? 0;
      const ageMs = nowMs - sinceMs;
      const leftMs = bytes === 0 ? Number.POSITIVE_INFINITY : (ageMs * (this.#blockSizeBytes - bytes)) / bytes;
      if (ageMs < this.#limits.lagMs || (leftMs < worthMovingMs && !isStuck)) continue;
      // The rest of a run moves as one, so that it still takes one request.
      if (run?.end !== block || block - run.first >= this.#window().run) {
        const better = this.#claimantFor(block, this.runBlocks);
        if (better === undefined || better.apart) continue;
        run = { to: better, first: block, end: block };
      }
      run.end++;
      this.#claim(block, run.to, nowMs, slow);
    }
  }

  #replan(): void {
    this.#plan = ringOf(this.#participants.values());
    const { feeders } = this.#plan;
    this.#feeders = feeders === undefined ? undefined : new Set(feeders);
    const ring = new Set([...this.#plan.ring, ...(feeders ?? [])]);
    this.#outside = [...this.#participants.values()]
      .filter(({ worker, done }) => !done && !ring.has(worker))
      .map(({ worker }) => worker);
    this.#planVersion = ++this.#version;
  }
}
