/**
 * The journal on shared storage (docs/internals/shared-journal.md). An election picks the master that tries to lead, and the
 * store decides whose writes commit. One loop alternates between following the log and leading.
 *
 * When `propose` resolves, the command is in the store, and all masters apply it in the same order. A deposed primary
 * can neither acknowledge writes nor serve reads, regardless of clocks, sessions and watches. The store is in
 * stores/shared-store.ts, the election in election/election.ts, and the meaning of commands in the state machine.
 */

import { assert } from "../../base/assert.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { MasterHealth } from "../../base/status/master-health.ts";
import type { Logger } from "../../io/logger.ts";
import type { Entry, Journal, JournalCluster, JournalStatus, Proposed, Role, SavedCheckpoint } from "../journal.ts";
import type { Made } from "../state/checkpointer.ts";
import { CommittedFeed } from "../state/feed.ts";
import { type JournalCounts, journalMetrics } from "../state/metrics.ts";
import { Proposals } from "../state/proposals.ts";
import { closed, leadershipLost, overloadedProposals, overloadedReads, wrongSize } from "../state/refusals.ts";
import { SharedHealth } from "./health.ts";
import { type LeaderEpochEnd, SharedLeaderEpoch } from "./leader-epoch.ts";
import { defaultSharedJournalLimits, type SharedJournalLimits } from "./limits.ts";
import { SharedMembers } from "./members.ts";
import { SharedReads } from "./reads.ts";
import { WakeUp } from "./wake-up.ts";
import { openSharedParts, type SharedJournalOptions, type SharedParts } from "./wiring.ts";
import { WriteRefusals } from "./write-refusals.ts";

type State = "new" | "starting" | "open" | "closing" | "closed";

export class SharedJournal<Result> implements Journal<Result> {
  readonly #options: SharedJournalOptions<Result>;
  readonly #limits: SharedJournalLimits;
  readonly #logger: Logger;
  readonly #proposals = new Proposals<Result>();
  readonly #reads: SharedReads;
  readonly #writeRefusals: WriteRefusals;
  readonly #feed: CommittedFeed;
  readonly #counts: JournalCounts;
  readonly #countSlot: () => void;
  readonly #members: SharedMembers;
  readonly #health: SharedHealth;
  readonly #wakeUp: WakeUp;
  readonly #abort = new AbortController();
  readonly #roleListeners: ((role: Role) => void)[] = [];
  #parts: SharedParts<Result> | undefined;
  #leaderEpoch: SharedLeaderEpoch | undefined;
  #loop: Promise<void> | undefined;
  #state: State = "new";
  #role: Role = "standby";
  #failure: HeadpondError | undefined;
  #isAwake = false;
  /** The last epoch in which something was read or written. */
  #epoch = 0;
  /** No attempt to lead before. */
  #notBeforeMs = Number.NEGATIVE_INFINITY;

  constructor(options: SharedJournalOptions<Result>) {
    this.#options = options;
    this.#limits = { ...defaultSharedJournalLimits, ...options.limits };
    this.#logger = options.logger.child({ part: "journal" });
    this.#wakeUp = new WakeUp(options.clock);
    this.#members = new SharedMembers({
      ...options,
      timeoutMs: this.#limits.storeTimeoutMs,
      isLeading: () => this.#role === "leader",
      epoch: () => this.#epoch,
      own: () => ({ appliedIndex: options.machine.applied.index, ...this.#parts?.digests.newest }),
    });
    this.#health = new SharedHealth({
      ...options,
      logger: this.#logger,
      others: () => this.#members.others(),
      isLeading: () => this.#role === "leader",
      progress: () => {
        const { lastIndex, commitIndex } = this.status();
        const awaitedIndex = Math.max(lastIndex, commitIndex, this.#members.leaderAppliedIndex);
        return { receivedIndex: Math.max(lastIndex, commitIndex), durableIndex: commitIndex, awaitedIndex };
      },
      diverged: () => this.diverged,
      transfer: (id) => this.#transfer(id, this.#abort.signal),
    });
    this.#abort.signal.addEventListener("abort", () => void this.#health.close(), { once: true });
    this.#writeRefusals = new WriteRefusals({ clock: options.clock, limits: this.#limits });
    this.#reads = new SharedReads({
      clock: options.clock,
      logger: this.#logger,
      timeoutMs: this.#limits.readTimeoutMs,
      appliedIndex: () => options.machine.applied.index,
      notLeader: () => this.#members.notLeader(),
    });
    this.#feed = new CommittedFeed(this.#limits.feed, {
      committedIndex: () => options.machine.applied.index,
      read: (fromIndex) => this.#open().history.read(fromIndex),
    });
    this.#countSlot = options.metrics.counter("headpond_journal_slots_total", "Slots of the shared log made durable.");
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

  get leaderAddress(): string | undefined {
    return this.#members.leaderAddress;
  }
  get diverged(): string | undefined {
    return this.#parts?.divergence.details;
  }

  readonly cluster: JournalCluster = {
    members: () => this.#members.members(),
    onMembersChange: (listener) => this.#members.onChange(listener),
    changeMembers: (change) => this.#members.change(change),
    transferLeadership: (id, signal) => this.#transfer(id, signal),
    freshnessMs: () => this.#reads.freshnessMs,
  };

  async start(): Promise<void> {
    assert(this.#state === "new", "a journal is started once");
    this.#state = "starting";
    const { election, isCaughtUp } = this.#options;
    election.onChange(({ leader }) => {
      this.#epoch = Math.max(this.#epoch, leader?.epoch ?? 0);
      this.#members.changed();
      this.#wakeUp.signal();
    });
    const entering = isCaughtUp ? election.start() : undefined;
    entering?.catch(() => {});
    try {
      const parts = await openSharedParts<Result>({
        options: this.#options,
        limits: this.#limits,
        logger: this.#logger,
        signal: this.#abort.signal,
        members: this.#members,
        onApplied: (...done) => this.#onApplied(...done),
        isStandby: () => this.#leaderEpoch === undefined && !this.#wantsToLead,
        onJump: () => this.#onJump(),
        onDiverged: (details) => this.#onDiverged(details),
        onStoreError: (error) => {
          if (isHeadpondError(error?.cause, "no-space")) this.#writeRefusals.foundFull(error.cause);
          this.#reads.onStoreError(error);
        },
        onFatal: (error) => this.#fail(error),
      });
      this.#parts = parts;
      await parts.follower.open(this.#abort.signal);
      if (this.#failure !== undefined) throw this.#failure;
      this.#abort.signal.throwIfAborted();
      if (parts.place.diverged !== undefined) parts.divergence.raise(parts.place.diverged, true);
      this.#state = "open";
      await (entering ?? election.start());
    } catch (error) {
      if (entering !== undefined) await election.close();
      this.#state = "closed";
      this.#abort.abort(error);
      await this.#parts?.place.release();
      throw error;
    }
    this.#parts.positions.begin();
    if (!this.#abort.signal.aborted) this.#health.start();
    this.#loop = this.#run();
  }

  propose(payload: Uint8Array): Promise<Proposed<Result>> {
    const refusal = this.#refusal(payload.length);
    if (refusal !== undefined) return Promise.reject(refusal);
    this.#wake();
    return this.#proposals.add(payload);
  }

  /** Only storage knows whether another master has been acknowledging since a moment ago. */
  readonly mayRead = false;

  readBarrier(): Promise<void> {
    const refusal = this.#readRefusal();
    if (refusal !== undefined) return Promise.reject(refusal);
    if (this.#leaderEpoch === undefined) this.#wakeUp.signal();
    else this.#wake();
    return this.#reads.add();
  }

  committed(fromIndex: number, signal: AbortSignal): AsyncIterable<Entry> {
    return this.#feed.stream(fromIndex, signal);
  }

  get checkpoints(): readonly SavedCheckpoint[] {
    const { place, records } = this.#parts ?? {};
    // A checkpoint that ends before the log starts is unusable.
    return place?.checkpoints.known.filter(({ index }) => index >= (records?.before?.index ?? 0)) ?? [];
  }

  async checkpoint(): Promise<Made> {
    const { checkpointer, divergence } = this.#open();
    if (divergence.details !== undefined) throw new HeadpondError("unavailable", divergence.details);
    return checkpointer.make();
  }

  health(): MasterHealth {
    return this.#health.report();
  }

  status(): JournalStatus {
    const { index } = this.#options.machine.applied;
    const parts = this.#parts;
    const { noSpace } = this.#writeRefusals;
    return {
      type: "zookeeper",
      role: this.#role,
      term: this.#epoch,
      firstIndex: ((parts?.records.before ?? parts?.records.beginning)?.index ?? 0) + 1,
      lastIndex: Math.max(this.#leaderEpoch?.writer.lastIndex ?? 0, index),
      commitIndex: Math.max(parts?.follower.cursor.index ?? 0, index),
      appliedIndex: index,
      checkpointIndex: parts?.records.newest?.index ?? 0,
      bytes: parts?.history.bytes ?? 0,
      election: { ...defined({ problem: noSpace }), ...this.#members.election },
    };
  }

  async close(): Promise<void> {
    const parts = this.#parts;
    // `start` may be waiting for the store; it then rejects.
    if (this.#state === "starting") this.#abort.abort(new HeadpondError("cancelled", "the journal was closed"));
    if (this.#state !== "open" || parts === undefined) return;
    this.#state = "closing";
    const { machine, election } = this.#options;
    const leaderEpoch = this.#leaderEpoch;
    if (leaderEpoch !== undefined && this.#failure === undefined) {
      // Proposals that are not written in time have an unknown outcome, and the next primary searches for the tail.
      await leaderEpoch
        .handOver(undefined, () => election.close())
        .catch((error: unknown) => this.#logger.warn("not ended cleanly", { error: String(error) }));
      // Written proposals are answered when they are applied.
      await parts.applier.drained();
    }
    await election.close();
    await this.#stop();
    await parts.applier.close();
    await parts.checkpointer.close();
    await parts.digests.close();
    await parts.divergence.drained();
    try {
      if (this.#failure === undefined) {
        await parts.positions.save();
        if (machine.flush !== undefined) {
          await machine.flush();
          await parts.place.trust.markClean();
        }
      }
      await parts.positions.close();
    } finally {
      await parts.place.release();
    }
  }

  /** Stops at once without settling proposals, like a process exit. Used after `onFatal` and in tests. */
  abandon(): void {
    this.#state = "closed";
    this.#abort.abort(new HeadpondError("cancelled", "the journal was abandoned"));
    this.#wakeUp.signal();
    this.#feed.close();
    this.#parts?.positions.close().catch(() => {});
  }

  async #stop(): Promise<void> {
    this.#state = "closed";
    const ended = new HeadpondError("unavailable", "the journal was closed");
    this.#abort.abort(new HeadpondError("cancelled", ended.message));
    this.#wakeUp.signal();
    await this.#loop;
    this.#proposals.endAll(ended, new HeadpondError("unknown-outcome", ended.message));
    this.#reads.end(ended);
    this.#feed.close();
    this.#setRole("standby");
  }

  // The loop.

  async #run(): Promise<void> {
    const { signal } = this.#abort;
    let waitMs = this.#limits.pollMinMs;
    while (!signal.aborted) {
      try {
        if (this.#wantsToLead) {
          await this.#lead(signal);
          waitMs = this.#limits.pollMinMs;
          continue;
        }
        const before = this.#options.machine.applied.index;
        const askedMs = await this.#follow(signal);
        const hasMoved = this.#options.machine.applied.index > before;
        const { pollMinMs, pollMaxMs, pollShare, pollSlowMs } = this.#limits;
        waitMs = hasMoved ? pollMinMs : Math.min(pollMaxMs, waitMs * 1.5);
        await this.#wakeUp.wait(Math.max(waitMs, Math.min(pollSlowMs, askedMs * pollShare)));
      } catch (error) {
        if (signal.aborted) break;
        this.#fail(toHeadpondError(error));
        break;
      }
    }
  }

  get #wantsToLead(): boolean {
    const { election, clock } = this.#options;
    if (this.#state !== "open" || this.#parts?.divergence.details !== undefined) return false;
    return election.view.shouldLead && clock.monotonicMs() >= this.#notBeforeMs;
  }

  /** Reads to the end of the log. Returns the duration of the last request. */
  async #follow(signal: AbortSignal): Promise<number> {
    const { follower } = this.#open();
    const { clock, machine } = this.#options;
    let askedMs = 0;
    for (let isAll = false; !isAll && !this.#wantsToLead;) {
      const startMs = clock.monotonicMs();
      isAll = await this.#reads.during(() => follower.step(signal));
      askedMs = clock.monotonicMs() - startMs;
      this.#epoch = Math.max(this.#epoch, machine.applied.term);
    }
    return askedMs;
  }

  async #lead(signal: AbortSignal): Promise<void> {
    const parts = this.#open();
    const { objects, follower, marks } = parts;
    const { clock, election, id } = this.#options;
    const begun = SharedLeaderEpoch.begin(
      {
        objects,
        follower,
        proposals: this.#proposals as Proposals<unknown>,
        clock,
        meter: this.#health.meter,
        isSlowForAll: (waitedMs) => this.#health.isSlowForAll(waitedMs),
        limits: this.#limits,
        mark: marks.next(),
        about: { id, createdMs: clock.wallMs() },
        signal,
        onProgress: () => election.progressed?.(),
        onCommitted: (slots) => {
          for (const slot of slots) follower.committed(slot);
        },
        onDurable: (entries, durationMs) => {
          this.#writeRefusals.clear();
          this.#countSlot();
          this.#counts.durable(entries, durationMs);
        },
        onNoSpace: (error) => {
          this.#reads.askAgain();
          this.#wake();
          if (this.#writeRefusals.refused(error))
            this.#leaderEpoch?.end({ why: "unreachable", message: error.message });
        },
        onFatal: (error) => this.#fail(error),
      },
      () => this.#wantsToLead,
    );
    let leaderEpoch: SharedLeaderEpoch | undefined;
    try {
      leaderEpoch = await begun;
    } catch (error) {
      if (signal.aborted || !isHeadpondError(error, "denied")) throw error;
      this.#logger.error("this master may not lead: storage does not let it write", { error: error.message });
      return this.#stepBack("unreachable");
    }
    if (leaderEpoch === undefined) return this.#pause();
    this.#epoch = leaderEpoch.epoch;
    this.#leaderEpoch = leaderEpoch;
    this.#writeRefusals.clear();
    this.#logger.info("leads", { epoch: leaderEpoch.epoch, index: follower.cursor.index });
    election.announce(leaderEpoch.epoch);
    this.#setRole("leader");
    this.#wake();
    const end = await leaderEpoch.ended;
    this.#leaderEpoch = undefined;
    this.#endLeaderEpoch(leaderEpoch, end);
    await parts.applier.drained();
    if (end.why !== "closed") await this.#stepBack(end.why);
  }

  #endLeaderEpoch(leaderEpoch: SharedLeaderEpoch, end: LeaderEpochEnd): void {
    this.#setRole("standby");
    this.#proposals.refuseQueued(this.#members.notLeader());
    this.#proposals.endAppended(leadershipLost());
    // These reads may still be answered as a standby.
    this.#reads.askAgain();
    this.#wakeUp.signal();
    this.#logger.info("leads no more", { epoch: leaderEpoch.epoch, ...end });
    this.#writeRefusals.clear();
  }

  /** Storage has decided against this master, or it cannot reach storage: let another one try. */
  async #stepBack(why: LeaderEpochEnd["why"]): Promise<void> {
    this.#pause();
    const { election } = this.#options;
    if (why === "handed-over" || !election.view.shouldLead) return;
    // While the election service is down, no other master could take over.
    if (why === "unreachable" && !election.view.connected) return;
    await election.yieldTo(undefined, this.#abort.signal).catch((error: unknown) => {
      this.#logger.warn("cannot yield in the election", { error: toHeadpondError(error).message });
    });
  }

  #pause(): void {
    const { clock, random } = this.#options;
    this.#notBeforeMs = clock.monotonicMs() + this.#limits.reclaimDelayMs * (1 + random.float());
  }

  async #transfer(id: string | undefined, signal: AbortSignal | undefined): Promise<void> {
    const leaderEpoch = this.#leaderEpoch;
    if (leaderEpoch === undefined || this.#role !== "leader") throw this.#members.notLeader();
    if (id === this.#options.id) return;
    this.#members.checkSuccessor(id);
    const to = id ?? this.#members.successor;
    try {
      await leaderEpoch.handOver(signal, () => {
        this.#pause();
        return this.#options.election.yieldTo(to, signal);
      });
    } finally {
      // A primary that merely could not write in time continues.
      if (leaderEpoch.isHandingOver) leaderEpoch.end({ why: "handed-over" });
    }
    await this.#members.otherLeads(signal);
  }

  // Turns of a primary.

  #wake(): void {
    if (this.#isAwake) return;
    this.#isAwake = true;
    this.#options.clock.nextTurn().then(
      () => {
        this.#isAwake = false;
        const leaderEpoch = this.#leaderEpoch;
        if (leaderEpoch === undefined || leaderEpoch.isOver || this.#failure !== undefined) return;
        leaderEpoch.writer.pump();
        this.#reads.answer(leaderEpoch);
      },
      (error: unknown) => this.#fail(toHeadpondError(error)),
    );
  }

  #onApplied(entries: readonly Entry[], results: readonly Result[]): void {
    this.#proposals.applied(entries, results);
    this.#reads.applied(this.#options.machine.applied.index);
    let bytes = 0;
    for (const { payload } of entries) bytes += payload.length;
    this.#feed.add(entries, bytes);
    this.#counts.applied(bytes);
    if (this.#state === "open") this.#parts?.checkpointer.applied(entries.length, bytes);
  }

  #onJump(): void {
    this.#reads.forgetFreshness();
    this.#feed.jumped();
    this.#parts?.digests.reset();
    this.#parts?.divergence.heal();
  }

  #onDiverged(details: string): void {
    this.#reads.end(new HeadpondError("unavailable", details));
    this.#leaderEpoch?.end({ why: "unreachable", message: details });
    this.#options.onDiverged?.(details);
    this.#wakeUp.signal();
  }

  #setRole(role: Role): void {
    if (this.#role === role) return;
    this.#role = role;
    for (const listener of this.#roleListeners) listener(role);
    this.#members.changed();
  }

  // Refusals.

  #refusal(payloadBytes: number): HeadpondError | undefined {
    const { maxPayloadBytes, maxQueuedEntries, maxQueuedBytes } = this.#limits;
    const unfit = this.#unfit() ?? wrongSize(payloadBytes, maxPayloadBytes);
    if (unfit !== undefined) return unfit;
    const leaderEpoch = this.#leaderEpoch;
    if (leaderEpoch === undefined || leaderEpoch.isOver || leaderEpoch.isHandingOver) return this.#members.notLeader();
    if (this.#writeRefusals.refusal !== undefined) return this.#writeRefusals.refusal;
    const { count, bytes } = this.#proposals;
    if (count >= maxQueuedEntries || bytes + payloadBytes > maxQueuedBytes) return overloadedProposals(count, bytes);
    return undefined;
  }

  #readRefusal(): HeadpondError | undefined {
    const unfit = this.#unfit();
    if (unfit !== undefined || this.#reads.count < this.#limits.maxQueuedReads) return unfit;
    return overloadedReads(this.#reads.count);
  }

  #unfit(): HeadpondError | undefined {
    if (this.#state !== "open" || this.#failure !== undefined) return this.#unavailable();
    return this.diverged === undefined ? undefined : new HeadpondError("unavailable", this.diverged);
  }

  #unavailable(): HeadpondError {
    return closed(this.#failure, this.#state === "new" || this.#state === "starting");
  }

  #open(): SharedParts<Result> {
    if (this.#parts === undefined || this.#state === "closed") throw this.#unavailable();
    return this.#parts;
  }

  #fail(error: HeadpondError): void {
    if (this.#failure !== undefined || this.#abort.signal.aborted) return;
    this.#failure = error;
    this.#logger.error("the journal failed", { error: error.message });
    this.#abort.abort(error);
    this.#wakeUp.signal();
    this.#setRole("standby");
    this.#proposals.endAll(this.#unavailable(), new HeadpondError("unknown-outcome", error.message));
    this.#reads.end(this.#unavailable());
    this.#options.onFatal(error);
  }
}
