/**
 * The default journal: a single master with a write-ahead log (`log/wal.ts`) and no replication.
 *
 * Group commit is pipelined: one batch accumulates while the previous one is flushed and the one before is applied. A
 * proposal is acknowledged only when it is durable and applied. Its index is fixed when its batch is written; until
 * then it can be refused without effect.
 *
 * The state on disk never runs ahead of the log, and `state/trust.ts` decides whether it can be used. A trusted state
 * that is ahead of the log proves that the log lost entries, which is reported as damage (docs/formats/wal.md).
 */

import { assert } from "../base/assert.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../base/errors.ts";
import type { ClusterId } from "../base/ids.ts";
import type { MasterHealth } from "../base/status/master-health.ts";
import { GiB, MiB } from "../base/units.ts";
import type { Clock, Timer } from "../io/clock.ts";
import type { Disk } from "../io/disk/disk.ts";
import type { Logger } from "../io/logger.ts";
import type { Metrics } from "../io/metrics.ts";
import { walDirectory } from "./directory.ts";
import { HealthMonitor } from "./health/monitor.ts";
import type { Entry, Journal, JournalStatus, Proposed, Role, SavedCheckpoint, StateMachine } from "./journal.ts";
import { recordType, type WalRecord } from "./log/record.ts";
import { defaultWalLimits, Wal, type WalLimits } from "./log/wal.ts";
import { checkNoMember } from "./raft/identity.ts";
import { Applier } from "./state/applier.ts";
import { Checkpointer, type Made } from "./state/checkpointer.ts";
import { CommittedFeed, defaultFeedLimits, type FeedLimits } from "./state/feed.ts";
import { type JournalCounts, journalMetrics } from "./state/metrics.ts";
import { clusterOf, type JournalPlace, lockPlace } from "./state/place.ts";
import { type Pending, Proposals } from "./state/proposals.ts";
import { recoverState } from "./state/recovery.ts";
import { closed, overloadedProposals, wrongSize } from "./state/refusals.ts";

export type LocalJournalLimits = {
  readonly maxPayloadBytes: number;
  /** Maximum proposals waiting for a flush. More are refused with `overloaded`. */
  readonly maxQueuedEntries: number;
  readonly maxQueuedBytes: number;
  /** Maximum size of one flush. */
  readonly maxBatchEntries: number;
  /**
   * Maximum entries per `apply` call before yielding. Slices let early responses and new proposals overlap with the
   * rest of the batch. Without them clients, disk and state run in lockstep (measured: 62,000 creates/s).
   */
  readonly applySliceEntries: number;
  /** A checkpoint is made after this many payload bytes or entries, whichever comes first. */
  readonly checkpointEveryBytes: number;
  readonly checkpointEveryEntries: number;
  /** Idle time before the log gets a witness record (`Wal.witness`). */
  readonly restMs: number;
  readonly feed: FeedLimits;
  readonly wal: WalLimits;
};

export const defaultLocalJournalLimits: LocalJournalLimits = {
  maxPayloadBytes: MiB,
  maxQueuedEntries: 65_536,
  maxQueuedBytes: 64 * MiB,
  maxBatchEntries: 4096,
  applySliceEntries: 64,
  checkpointEveryBytes: GiB,
  checkpointEveryEntries: 10_000_000,
  restMs: 20,
  feed: defaultFeedLimits,
  wal: defaultWalLimits,
};

export type LocalJournalOptions<Result> = {
  readonly disk: Disk;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly metrics: Metrics;
  /** A directory that `formatJournal` has created. */
  readonly directory: string;
  /** If given, the journal must be this cluster's. */
  readonly clusterId?: ClusterId;
  readonly machine: StateMachine<Result>;
  readonly limits?: Partial<LocalJournalLimits>;
  /** The interval of test writes while the journal is idle. Absent: none are made. */
  readonly probeEveryMs?: number;
  /** The id of this boot of the computer; by default the kernel is asked. */
  readonly bootId?: string;
  /** Called once, when the log or the state can no longer be trusted: the process should end, and not by `close`. */
  readonly onFatal: (error: HeadpondError) => void;
};

type Batch = {
  readonly records: readonly WalRecord[];
  /** How many of them are durable. */
  readonly flushed: Promise<number>;
};

/** The components that exist between `start` and `close`. */
type Parts = JournalPlace & { readonly wal: Wal; readonly checkpointer: Checkpointer };

type State = "new" | "starting" | "open" | "closing" | "closed";

const lossMeans =
  "durable entries are missing. Restore the log; or, to accept their loss, remove the state and that checkpoint";

export class LocalJournal<Result> implements Journal<Result> {
  readonly leaderAddress: string | undefined = undefined;
  readonly cluster: undefined = undefined;
  readonly #options: LocalJournalOptions<Result>;
  readonly #limits: LocalJournalLimits;
  readonly #machine: StateMachine<Result>;
  readonly #logger: Logger;
  readonly #feed: CommittedFeed;
  readonly #proposals = new Proposals<Result>();
  readonly #applier: Applier<Result>;
  readonly #roleListeners: ((role: Role) => void)[] = [];
  readonly #counts: JournalCounts;
  readonly #health: HealthMonitor;
  #parts: Parts | undefined;
  #state: State = "new";
  #role: Role = "standby";
  #term = 0;
  #failure: HeadpondError | undefined;
  /** The flush loop, while it runs. */
  #running: Promise<void> | undefined;
  /** Being flushed while the batch before it is applied. */
  #next: Batch | undefined;
  #restTimer: Timer | undefined;

  constructor(options: LocalJournalOptions<Result>) {
    this.#options = options;
    this.#limits = { ...defaultLocalJournalLimits, ...options.limits };
    this.#machine = options.machine;
    this.#logger = options.logger.child({ part: "journal" });
    this.#feed = new CommittedFeed(this.#limits.feed, {
      committedIndex: () => this.#machine.applied.index,
      read: (fromIndex) => this.#opened().wal.read(fromIndex),
    });
    this.#applier = new Applier({
      machine: options.machine,
      clock: options.clock,
      sliceEntries: this.#limits.applySliceEntries,
      onTurn: () => {
        this.#next ??= this.#begin();
      },
      onApplied: (...done) => this.#onApplied(...done),
      onFatal: (error) => this.#fail(error),
    });
    this.#health = new HealthMonitor({
      ...options,
      progress: () => {
        const { lastIndex } = this.status();
        return { receivedIndex: lastIndex + this.#proposals.queued, durableIndex: lastIndex, awaitedIndex: lastIndex };
      },
    });
    this.#counts = journalMetrics(options.metrics, {
      queuedBytes: () => this.#proposals.bytes,
      status: () => this.status(),
    });
  }

  get role(): Role {
    return this.#role;
  }

  onRoleChange(listener: (role: Role) => void): void {
    this.#roleListeners.push(listener);
  }

  async start(): Promise<void> {
    assert(this.#state === "new", "a journal is started once");
    this.#state = "starting";
    try {
      this.#parts = await this.#open();
      this.#state = "open";
      this.#health.probeDisk(this.#options, "log");
    } catch (error) {
      this.#state = "closed";
      throw error;
    }
    this.#setRole("leader");
  }

  propose(payload: Uint8Array): Promise<Proposed<Result>> {
    const refusal = this.#refusal(payload.length);
    if (refusal !== undefined) return Promise.reject(refusal);
    this.#running ??= this.#run();
    return this.#proposals.add(payload);
  }

  /** No other master can have committed anything. */
  get mayRead(): boolean {
    return this.#role === "leader";
  }

  async readBarrier(): Promise<void> {
    this.#requireOpen();
  }

  committed(fromIndex: number, signal: AbortSignal): AsyncIterable<Entry> {
    return this.#feed.stream(fromIndex, signal);
  }

  get checkpoints(): readonly SavedCheckpoint[] {
    return this.#parts?.checkpoints.known ?? [];
  }

  async checkpoint(): Promise<Made> {
    this.#requireOpen();
    return this.#opened().checkpointer.make();
  }

  health(): MasterHealth {
    return this.#health.report();
  }

  status(): JournalStatus {
    const { index } = this.#machine.applied;
    const wal = this.#parts?.wal;
    const lastIndex = wal?.lastIndex ?? index;
    return {
      type: "local",
      role: this.#role,
      term: this.#term,
      firstIndex: wal?.firstIndex ?? index + 1,
      lastIndex,
      commitIndex: lastIndex,
      appliedIndex: index,
      checkpointIndex: this.#parts?.checkpoints.newest?.index ?? 0,
      bytes: wal?.bytes ?? 0,
    };
  }

  async close(): Promise<void> {
    const parts = this.#parts;
    if (this.#state !== "open" || parts === undefined) return;
    this.#state = "closing";
    await this.#health.close();
    while (this.#running !== undefined) await this.#running;
    await parts.checkpointer.close();
    this.#restTimer?.clear();
    this.#feed.close();
    this.#setRole("standby");
    try {
      if (this.#failure === undefined && this.#machine.flush !== undefined) {
        await this.#machine.flush();
        await parts.trust.markClean();
      }
      await parts.wal.close();
    } finally {
      this.#state = "closed";
      await parts.lock.release();
    }
  }

  /** Recovers log and state. Closes what it has opened if it throws. */
  async #open(): Promise<Parts> {
    const { disk, clock, directory } = this.#options;
    const machine = this.#machine;
    const logger = this.#logger;
    const limits = this.#limits;
    const clusterId = await clusterOf(disk, directory, this.#options.clusterId);
    const place = await lockPlace({ disk, directory, bootId: this.#options.bootId, logger });
    let wal: Wal | undefined;
    try {
      wal = await Wal.open({
        disk,
        clock,
        logger,
        directory: walDirectory(directory),
        clusterId,
        limits: limits.wal,
        onFatal: (error) => this.#fail(error),
      });
      checkNoMember(directory, wal, place.checkpoints.known);
      await recoverState({ ...place, wal, machine, logger, lossMeans });
      await this.#replay(wal);
      this.#term = wal.hardState.term + 1;
      await this.#recordTerm(wal).catch((error: unknown) => {
        // A full disk must not block reads.
        if (!isHeadpondError(error, "no-space")) throw error;
        logger.warn("the disk is full: nothing can be changed", { error: error.message });
      });
      const checkpointer = new Checkpointer({
        ...place,
        wal,
        machine,
        clock,
        logger,
        everyBytes: limits.checkpointEveryBytes,
        everyEntries: limits.checkpointEveryEntries,
        logKeepBytes: 0,
        logMaxBytes: Number.POSITIVE_INFINITY,
      });
      return { ...place, wal, checkpointer };
    } catch (error) {
      await wal?.close();
      await place.lock.release();
      throw error;
    }
  }

  /** Before any entry of it. */
  async #recordTerm(wal: Wal): Promise<void> {
    const payload = new Uint8Array(0);
    await wal.append([{ type: recordType.hardState, index: wal.lastIndex + 1, term: this.#term, payload }]);
  }

  /** With a single master, every durable entry is committed. */
  async #replay(wal: Wal): Promise<void> {
    const machine = this.#machine;
    for (let next = machine.applied.index + 1; next <= wal.lastIndex; next = machine.applied.index + 1) {
      machine.apply(await wal.read(next));
      // The master reports an unwritable state later.
      await machine.backPressure?.()?.catch(() => {});
    }
  }

  #refusal(payloadBytes: number): HeadpondError | undefined {
    if (this.#state !== "open" || this.#failure !== undefined) return this.#unavailable();
    const { maxQueuedEntries, maxQueuedBytes } = this.#limits;
    const maxPayloadBytes = Math.min(this.#limits.maxPayloadBytes, this.#opened().wal.maxPayloadBytes);
    const unfit = wrongSize(payloadBytes, maxPayloadBytes);
    if (unfit !== undefined) return unfit;
    const { queued, bytes } = this.#proposals;
    const isOver = queued >= maxQueuedEntries || bytes + payloadBytes > maxQueuedBytes;
    return isOver ? overloadedProposals(queued, bytes, "waiting for the disk") : undefined;
  }

  #unavailable(): HeadpondError {
    return closed(this.#failure, this.#state === "new" || this.#state === "starting");
  }

  #requireOpen(): void {
    if (this.#state !== "open" || this.#failure !== undefined) throw this.#unavailable();
  }

  #opened(): Parts {
    if (this.#parts === undefined) throw this.#unavailable();
    return this.#parts;
  }

  /** Flushes and applies until nothing is waiting. Never throws. */
  async #run(): Promise<void> {
    // All proposals of the same tick go into the first batch.
    await Promise.resolve();
    const { clock } = this.#options;
    for (let batch = this.#begin(); batch !== undefined; batch = this.#next ?? this.#begin()) {
      this.#next = undefined;
      const { records, flushed } = batch;
      const firstIndex = (records[0] as WalRecord).index;
      const startMs = clock.monotonicMs();
      try {
        const count = await flushed;
        this.#counts.durable(count, clock.monotonicMs() - startMs);
        if (count < records.length) this.#proposals.takeBack(firstIndex + count);
        this.#next = this.#begin();
        this.#applier.add(count === records.length ? records : records.slice(0, count));
        await this.#applier.drained();
      } catch (error) {
        this.#proposals.endAppended(toHeadpondError(error), firstIndex);
      }
    }
    this.#running = undefined;
    this.#rest();
  }

  /** Takes a batch of queued proposals and starts flushing it, in this tick. */
  #begin(): Batch | undefined {
    if (this.#proposals.queued === 0) return undefined;
    const { wal } = this.#opened();
    const pending = this.#proposals.take(this.#limits.maxBatchEntries, Number.POSITIVE_INFINITY);
    const records = new Array<WalRecord>(pending.length);
    const firstIndex = wal.lastIndex + 1;
    for (let at = 0; at < pending.length; at++) {
      const { payload } = pending[at] as Pending<Result>;
      records[at] = { type: recordType.entry, index: firstIndex + at, term: this.#term, payload };
    }
    this.#proposals.appended(pending, this.#term, firstIndex);
    const isTermRecorded = wal.hardState.term === this.#term;
    const flushed = isTermRecorded ? wal.append(records) : this.#recordTerm(wal).then(() => wal.append(records));
    // The loop awaits this after applying the previous batch. Until then a failure must not be an unhandled rejection.
    this.#health.log.track(flushed).catch(() => {});
    return { records, flushed };
  }

  #onApplied(entries: readonly Entry[], results: readonly Result[]): void {
    this.#proposals.applied(entries, results);
    let bytes = 0;
    for (const { payload } of entries) bytes += payload.length;
    this.#feed.add(entries, bytes);
    this.#counts.applied(bytes);
    if (this.#opened().checkpointer.applied(entries.length, bytes) && this.#state === "open") this.#checkpointLater();
  }

  #fail(error: HeadpondError): void {
    if (this.#failure !== undefined) return;
    this.#failure = error;
    this.#logger.error("the journal failed", { error: error.message });
    this.#setRole("standby");
    this.#applier.close().catch(() => {});
    void this.#health.close();
    this.#proposals.endAll(this.#unavailable(), new HeadpondError("unknown-outcome", error.message, { cause: error }));
    this.#options.onFatal(error);
  }

  /** The log is idle: schedules a witness record for the last batch. */
  #rest(): void {
    this.#restTimer ??= this.#options.clock.timer(this.#limits.restMs, () => {
      this.#restTimer = undefined;
      if (this.#running === undefined && this.#state === "open") this.#parts?.wal.witness();
    });
  }

  #checkpointLater(): void {
    this.checkpoint().catch((error: unknown) => {
      // The log keeps growing and the next threshold retries, so nothing is lost.
      if (this.#state === "open") this.#logger.error("checkpoint failed", { error: toHeadpondError(error).message });
    });
  }

  #setRole(role: Role): void {
    if (this.#role === role) return;
    this.#role = role;
    for (const listener of this.#roleListeners) listener(role);
  }
}
