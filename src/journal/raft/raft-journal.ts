/**
 * The replicated journal (docs/internals/raft-journal.md): connects the Raft core to the log, state, clock and peers. Input goes
 * to the core immediately. Output is collected once per event-loop turn: one disk write, one message per peer.
 *
 * When `propose` resolves, the command is durable on a majority, and all masters apply it in the same order. The
 * protocol is in raft/, the transport in peers/peers.ts, and the meaning of commands in the state machine.
 */

import { assert } from "../../base/assert.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { MasterHealth } from "../../base/status/master-health.ts";
import type { Timer } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import { membersOf } from "../../raft/membership.ts";
import { quorumValue } from "../../raft/quorum.ts";
import type { Raft } from "../../raft/raft.ts";
import {
  type AppendWork,
  type Configuration,
  leaseShare,
  type NodeId,
  type Ready,
  type RefusalReason,
} from "../../raft/types.ts";
import type { Entry, Journal, JournalCluster, JournalStatus, Proposed, Role, SavedCheckpoint } from "../journal.ts";
import type { PeerEvents } from "../peers/peers.ts";
import { Barriers } from "../state/barriers.ts";
import type { Made } from "../state/checkpointer.ts";
import { CommittedFeed } from "../state/feed.ts";
import { Gathering } from "../state/gathering.ts";
import { type JournalCounts, journalMetrics } from "../state/metrics.ts";
import { Proposals } from "../state/proposals.ts";
import * as refusals from "../state/refusals.ts";
import { defaultRaftJournalLimits, type RaftJournalLimits } from "./limits.ts";
import { toCommands, toEntry } from "./log.ts";
import { MessageSender } from "./message-sender.ts";
import { openRaftPlace, type RaftPlace } from "./recovery.ts";
import { assembleRaft, type RaftJournalOptions, type RaftParts } from "./wiring.ts";

type State = "new" | "starting" | "open" | "closing" | "closed";

export class RaftJournal<Result> implements Journal<Result> {
  readonly #options: RaftJournalOptions<Result>;
  readonly #limits: RaftJournalLimits;
  readonly #raftConfig: typeof defaultRaftJournalLimits.raft;
  readonly #logger: Logger;
  readonly #proposals = new Proposals<Result>();
  readonly #gathering: Gathering;
  readonly #sender: MessageSender;
  readonly #barriers = new Barriers();
  readonly #feed: CommittedFeed;
  readonly #counts: JournalCounts;
  readonly #roleListeners: ((role: Role) => void)[] = [];
  readonly #memberListeners: (() => void)[] = [];
  /** The lease of the process that sent each peer's last message. */
  readonly #peerLeasesMs = new Map<NodeId, number | undefined>();
  #parts: RaftParts<Result> | undefined;
  #state: State = "new";
  #role: Role = "standby";
  /** For a leader: once this entry is applied, the state has everything that was committed before its term. */
  #leadsFromIndex = 0;
  #failure: HeadpondError | undefined;
  #isAwake = false;
  #founding = false;
  /** Since when this master has had unanswered proposals without leading. */
  #followsSinceMs: number | undefined;
  #tickTimer: Timer | undefined;
  #restTimer: Timer | undefined;
  #coreTimer: { readonly atMs: number; readonly timer: Timer } | undefined;

  constructor(options: RaftJournalOptions<Result>) {
    this.#options = options;
    this.#limits = { ...defaultRaftJournalLimits, ...options.limits };
    this.#raftConfig = { ...defaultRaftJournalLimits.raft, ...options.limits?.raft };
    this.#logger = options.logger.child({ part: "journal" });
    this.#gathering = new Gathering(this.#limits.gathering);
    this.#sender = new MessageSender(options.peers);
    this.#feed = new CommittedFeed(this.#limits.feed, {
      committedIndex: () => options.machine.applied.index,
      read: async (fromIndex) => toCommands((await this.#open().wal.read(fromIndex)).map(toEntry)),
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

  health(): MasterHealth | undefined {
    return this.#parts?.health.report();
  }

  get leaderAddress(): string | undefined {
    return this.#parts?.members.rpcOf(this.#parts.core.leader);
  }

  readonly cluster: JournalCluster = {
    members: () => this.#parts?.members.members() ?? [],
    removed: () => this.#parts?.members.removed() ?? [],
    onMembersChange: (listener) => void this.#memberListeners.push(listener),
    changeMembers: async (change, signal) => this.#open().members.changeMembers(change, signal),
    transferLeadership: async (id, signal) => this.#open().members.transferLeadership(id, signal),
    freshnessMs: () => (this.mayRead ? 0 : this.#barriers.freshnessMs(this.#options.clock.monotonicMs())),
  };

  /** The current membership, committed or not. */
  get configuration(): Configuration {
    return this.#open().core.configuration.configuration;
  }

  async start(): Promise<void> {
    assert(this.#state === "new", "a journal is started once");
    this.#state = "starting";
    let place: RaftPlace | undefined;
    try {
      place = await openRaftPlace({
        ...this.#options,
        logger: this.#logger,
        clusterId: this.#options.clusterId,
        bootId: this.#options.bootId,
        wal: this.#limits.wal,
        onFatal: (error) => this.#fail(error),
      });
      this.#parts = this.#assemble(place);
      const self = { ...place.identity.self, leaseMs: this.#raftConfig.leaseMs };
      await this.#options.peers.start(self, this.#peerEvents(this.#parts));
      this.#state = "open";
    } catch (error) {
      this.#state = "closed";
      if (this.#parts !== undefined) await this.#options.peers.close();
      await place?.wal.close();
      await place?.lock.release();
      throw error;
    }
    if (place.diverged !== undefined) this.#parts.divergence.raise(place.diverged, true);
    this.#parts.health.probeDisk(this.#options, "log");
    this.#parts.members.turn();
    if (place.identity.hasMetAll) this.#found(this.#parts);
    this.#tickLater();
  }

  propose(payload: Uint8Array): Promise<Proposed<Result>> {
    const refusal = this.#refusal(payload.length);
    if (refusal !== undefined) return Promise.reject(refusal);
    this.#wake();
    return this.#proposals.add(payload);
  }

  get mayRead(): boolean {
    const core = this.#parts?.core;
    if (core === undefined || this.#state !== "open" || this.diverged !== undefined || this.#failure !== undefined) {
      return false;
    }
    const { clock, machine } = this.#options;
    const hasLease = core.leaseIndex(clock.monotonicMs()) !== undefined;
    if (core.wantsRenewal) this.#wake();
    return hasLease && machine.applied.index >= core.commitIndex;
  }

  readBarrier(): Promise<void> {
    if (this.mayRead) return Promise.resolve();
    const refusal = this.#readRefusal();
    if (refusal !== undefined) return Promise.reject(refusal);
    this.#wake();
    return this.#barriers.add(this.#options.clock.monotonicMs());
  }

  committed(fromIndex: number, signal: AbortSignal): AsyncIterable<Entry> {
    return this.#feed.stream(fromIndex, signal);
  }

  get checkpoints(): readonly SavedCheckpoint[] {
    return this.#parts?.checkpoints.known ?? [];
  }

  async checkpoint(): Promise<Made> {
    if (this.diverged !== undefined) throw new HeadpondError("unavailable", this.diverged);
    return this.#open().checkpointer.make();
  }

  status(): JournalStatus {
    const { index } = this.#options.machine.applied;
    const parts = this.#parts;
    return {
      type: "raft",
      role: this.#role,
      term: parts?.core.term ?? 0,
      firstIndex: parts?.wal.firstIndex ?? index + 1,
      lastIndex: parts?.core.lastIndex ?? index,
      commitIndex: parts?.core.commitIndex ?? index,
      appliedIndex: index,
      checkpointIndex: parts?.checkpoints.newest?.index ?? 0,
      bytes: parts?.wal.bytes ?? 0,
    };
  }

  async close(): Promise<void> {
    const parts = this.#parts;
    if (this.#state !== "open" || parts === undefined) return;
    this.#state = "closing";
    const { members, core, writer, applier, checkpointer, wal, lock, trust } = parts;
    const { machine, peers } = this.#options;
    if (this.#failure === undefined) {
      const timeoutMs = this.#raftConfig.electionTimeoutMs * 2;
      await members.until(() => this.#proposals.count === 0 || this.#failure !== undefined, timeoutMs);
      // A leader transfers leadership before it stops.
      if (core.role === "leader") await members.handOver(this.#raftConfig.electionTimeoutMs);
    }
    this.#state = "closed";
    this.#tickTimer?.clear();
    this.#restTimer?.clear();
    this.#coreTimer?.timer.clear();
    const closed = new HeadpondError("unavailable", "the journal was closed");
    this.#proposals.endAll(closed, new HeadpondError("unknown-outcome", closed.message));
    this.#barriers.endAll(closed);
    members.close();
    this.#feed.close();
    this.#setRole("standby");
    await peers.close();
    await parts.health.close();
    await applier.close();
    await writer.close();
    await checkpointer.close();
    await parts.divergence.drained();
    try {
      if (this.#failure === undefined && machine.flush !== undefined) {
        await machine.flush();
        await trust.markClean();
      }
      await wal.close();
    } finally {
      await lock.release();
    }
  }

  /** Stops at once without settling proposals, like a process exit. Used after `onFatal` and in tests. */
  abandon(): void {
    this.#state = "closed";
    this.#tickTimer?.clear();
    this.#restTimer?.clear();
    this.#coreTimer?.timer.clear();
    this.#feed.close();
    void this.#parts?.health.close();
    this.#parts?.members.close();
    this.#parts?.applier.close().catch(() => {});
    this.#parts?.writer.close().catch(() => {});
  }

  #assemble(place: RaftPlace): RaftParts<Result> {
    const parts = assembleRaft<Result>({
      options: this.#options,
      limits: this.#limits,
      config: this.#raftConfig,
      logger: this.#logger,
      place,
      wake: () => this.#wake(),
      onWritten: (...done) => this.#onWritten(...done),
      onNoSpace: () => this.#giveUpFullDisk(),
      onApplied: (...done) => this.#onApplied(...done),
      onInstalled: (index) => {
        this.#proposals.endAppended(refusals.leadershipLost(), 0, index);
        this.#feed.jumped();
        this.#barriers.applied(index);
      },
      onDiverged: (details) => this.#onDiverged(details),
      onFatal: (error) => this.#fail(error),
    });
    parts.members.onMembersChange(() => this.#memberListeners.forEach((listener) => listener()));
    return parts;
  }

  // Handlers for events from peers.

  #peerEvents(parts: RaftParts<Result>): PeerEvents {
    const { core, identity, members, installer, digests } = parts;
    const { clock, onRefused } = this.#options;
    return {
      refuses: (peer) => {
        const reason =
          identity.refuses(peer, core.configuration.configuration) ?? removal(parts, peer.id, clock.monotonicMs());
        // A dialing peer reports before it is dialed back, so its incarnation must be recorded now.
        if (reason === undefined) identity.connected(peer);
        else members.refused(peer.id, reason);
        return reason;
      },
      onConnected: (peer, movedTo) => members.connected(peer, movedTo),
      onMessages: (messages, sender) =>
        this.#callCore(() => {
          this.#peerLeasesMs.set(sender.id, sender.leaseMs);
          const nowMs = clock.monotonicMs();
          for (const message of messages) core.step(message, nowMs);
        }),
      onReport: (id, report) => {
        members.reported(id, report);
        digests.reported(id, report.digestIndex, report.digest);
        digests.judge();
        if (identity.reported(id, report)) this.#found(parts);
      },
      onUnreachable: (id) => {
        members.disconnected(id);
        this.#callCore(() => core.unreachable(id));
      },
      onGone: (id) => {
        const leaseMs = this.#peerLeasesMs.get(id);
        if (leaseMs !== undefined) this.#callCore(() => core.suspect(id, leaseMs, clock.monotonicMs()));
      },
      onRefused: (id, reason) => {
        this.#logger.error("refused by another master", { id, reason });
        onRefused?.(id, reason);
      },
      onSnapshotProgress: (to) => this.#callCore(() => core.snapshotProgressed(to)),
      onSnapshotSent: (to) => this.#callCore(() => core.snapshotSent(to)),
      onSnapshotFailed: (to, reason) => {
        this.#logger.warn("a checkpoint was not taken over", { to, reason });
        this.#callCore(() => core.snapshotFailed(to));
      },
      onSnapshotReceived: (message, file) => this.#callCore(() => installer.received(message, file)),
    };
  }

  /** Calls the core unless the journal has ended, and schedules a turn. */
  #callCore(run: () => void): void {
    if (this.#state !== "open" && this.#state !== "closing") return;
    this.#guard(run);
    this.#wake();
  }

  /** Records that bootstrap is complete. Only then may this disk vote or acknowledge. */
  #found({ identity }: RaftParts<Result>): void {
    if (this.#founding || identity.isFounded) return;
    this.#founding = true;
    identity.found().then(
      () => {
        this.#logger.info("bootstrap complete: all initial members have connected", { id: this.#options.id });
        this.#wake();
      },
      (error: unknown) => this.#fail(toHeadpondError(error)),
    );
  }

  #onWritten(works: readonly AppendWork[], durationMs: number): void {
    // A last write may complete while the journal closes, after its call was abandoned.
    if (this.#parts === undefined || this.#state === "closed") return;
    const { core, storage } = this.#parts;
    this.#guard(() => {
      const entries = works.reduce((sum, work) => sum + work.entries.length, 0);
      this.#counts.durable(entries, durationMs);
      storage.wrote(works);
      core.appended((works.at(-1) as AppendWork).token, this.#options.clock.monotonicMs());
    });
    this.#wake();
    this.#rest();
  }

  /** Fails waiting proposals at once, so that clients retry them at a master with free space. */
  #giveUpFullDisk(): void {
    this.#proposals.endAll(refusals.fullDisk("no-space"), refusals.fullDisk("unknown-outcome"));
    this.#parts?.members.giveUpLeading();
    this.#wake();
  }

  #onApplied(entries: readonly Entry[], results: readonly Result[]): void {
    this.#proposals.applied(entries, results);
    // Others may have waited for these.
    if (this.#proposals.queued > 0) this.#wake();
    this.#barriers.applied((entries.at(-1) as Entry).index);
    let bytes = 0;
    for (const { payload } of entries) bytes += payload.length;
    this.#feed.add(entries, bytes);
    this.#counts.applied(bytes);
    const isDue = this.#parts?.checkpointer.applied(entries.length, bytes) === true;
    if (isDue && this.#state === "open" && this.diverged === undefined) this.#checkpointLater();
  }

  #checkpointLater(): void {
    // The log keeps growing and the next threshold retries, so nothing is lost.
    this.checkpoint().catch((error: unknown) => {
      if (this.#state === "open") this.#logger.error("checkpoint failed", { error: toHeadpondError(error).message });
    });
  }

  #tickLater(): void {
    this.#tickTimer = this.#options.clock.timer(this.#raftConfig.tickMs, () => {
      // Input that arrived during a process pause is delivered first.
      this.#nextTurn(() => {
        const parts = this.#parts;
        if (parts === undefined || this.#state === "closed" || this.#failure !== undefined) return;
        const nowMs = this.#options.clock.monotonicMs();
        this.#guard(() => {
          parts.core.tick(nowMs);
          parts.members.tick();
          parts.compareStates();
          if (parts.health.error !== undefined) parts.members.giveUpLeading();
          this.#endStale(parts.core, nowMs);
          this.#turn(parts);
          this.#sender.tick();
        });
        this.#tickLater();
      });
    });
  }

  #wake(): void {
    if (this.#isAwake) return;
    this.#isAwake = true;
    this.#nextTurn(() => {
      this.#isAwake = false;
      const parts = this.#parts;
      if (parts === undefined || this.#state === "closed" || this.#failure !== undefined) return;
      this.#guard(() => this.#turn(parts));
    });
  }

  #nextTurn(run: () => void): void {
    this.#options.clock.nextTurn().then(run, (error: unknown) => this.#fail(toHeadpondError(error)));
  }

  /** A failed assertion in the core ends the process, so that the damage does not spread. */
  #guard(run: () => void): void {
    if (this.#failure !== undefined) return;
    try {
      run();
    } catch (cause) {
      this.#fail(
        new HeadpondError("internal", `the journal violated an invariant: ${toHeadpondError(cause).message}`, {
          cause,
        }),
      );
    }
  }

  #turn(parts: RaftParts<Result>): void {
    const { core, identity, writer, applier, installer, members, checkpointer } = parts;
    const nowMs = this.#options.clock.monotonicMs();
    if (identity.mayVote(core.configuration.configuration)) core.admit();
    core.wake(nowMs);
    this.#offer(core, nowMs);
    const context = this.#barriers.takeRequest() ?? this.#barriers.takeRefresh(nowMs, core.leader !== undefined);
    if (context !== undefined) core.readIndex(context, nowMs);
    const ready = core.ready();
    if (ready.roleChange !== undefined) this.#logger.info("role", ready.roleChange);
    if (ready.roleChange?.role === "leader") this.#leadsFromIndex = core.lastIndex;
    if (ready.handover !== undefined) this.#logger.warn("handing over to a master that does better", ready.handover);
    const { unknown } = ready;
    if (unknown !== undefined) {
      this.#proposals.endAppended(refusals.leadershipLost(), unknown.firstIndex, unknown.lastIndex);
    }
    // Send before the local write, so that all disks work in parallel.
    this.#sender.send(parts, ready.messages);
    if (ready.append !== undefined) writer.write(ready.append);
    if (ready.install !== undefined) this.#barriers.forgetFreshness();
    installer.turn(ready.install);
    if (ready.committed.length > 0) applier.add(toCommands(ready.committed));
    this.#answerReads(ready);
    if (ready.snapshotWanted && this.#state === "open" && checkpointer.canHelp) this.#checkpointLater();
    this.#updateRole(core);
    members.turn();
    this.#wakeAt(core.wakeAtMs, nowMs);
  }

  #wakeAt(atMs: number | undefined, nowMs: number): void {
    if (atMs === this.#coreTimer?.atMs) return;
    this.#coreTimer?.timer.clear();
    this.#coreTimer = undefined;
    if (atMs === undefined) return;
    const timer = this.#options.clock.timer(Math.max(1, Math.ceil(atMs - nowMs)), () => {
      this.#coreTimer = undefined;
      this.#wake();
    });
    this.#coreTimer = { atMs, timer };
  }

  /** Passes queued proposals to the core in batches, so that a refusal affects only one batch. */
  #offer(core: Raft, nowMs: number): void {
    if (this.#gathering.holdMs(this.#proposals, nowMs) > 0) return;
    while (this.#proposals.queued > 0) {
      const pending = this.#proposals.take(Number.POSITIVE_INFINITY, this.#limits.portionBytes);
      const payloads = pending.map(({ payload }) => payload);
      const proposal = core.propose(payloads, nowMs);
      if (proposal.accepted) this.#proposals.appended(pending, proposal.term, proposal.firstIndex);
      else {
        const error = this.#refusalFor(proposal.reason);
        this.#proposals.refuse(pending, error);
        this.#proposals.refuseQueued(error);
      }
    }
  }

  /**
   * A committed proposal resolves only after it is durable locally and applied. If the local disk hangs, a former
   * leader fails its pending proposals after one election timeout.
   */
  #endStale(core: Raft, nowMs: number): void {
    if (core.role === "leader" || this.#proposals.count === 0) this.#followsSinceMs = undefined;
    else if (nowMs - (this.#followsSinceMs ??= nowMs) >= this.#raftConfig.electionTimeoutMs) {
      this.#proposals.endAppended(refusals.leadershipLost());
    }
  }

  #answerReads({ reads, refusedReads }: Ready): void {
    const { index: appliedIndex } = this.#options.machine.applied;
    for (const { context, index } of reads) this.#barriers.granted(context, index, appliedIndex);
    for (const refusal of refusedReads) {
      const overloaded = refusal.reason === "overloaded";
      const error = overloaded ? refusals.overloadedReads(this.#barriers.count) : this.#refusalFor(refusal.reason);
      this.#barriers.refused(refusal.context, error);
    }
  }

  // Roles.

  /** A leader serves only when its state has everything that was committed before its term. */
  #updateRole(core: Raft): void {
    const { index } = this.#options.machine.applied;
    const leads = core.role === "leader" && core.hasCommitted && this.diverged === undefined;
    this.#setRole(leads && (this.#role === "leader" || index >= this.#leadsFromIndex) ? "leader" : "standby");
  }

  #setRole(role: Role): void {
    if (this.#role === role) return;
    this.#role = role;
    for (const listener of this.#roleListeners) listener(role);
  }

  #onDiverged(details: string): void {
    this.#barriers.endAll(new HeadpondError("unavailable", details));
    this.#options.onDiverged?.(details);
    this.#wake();
  }

  get diverged(): string | undefined {
    return this.#parts?.divergence.details;
  }

  #refusal(payloadBytes: number): HeadpondError | undefined {
    const parts = this.#parts;
    if (parts === undefined || this.#state !== "open" || this.#failure !== undefined) return this.#unavailable();
    if (this.diverged !== undefined) return new HeadpondError("unavailable", this.diverged);
    const { maxQueuedEntries, maxQueuedBytes } = this.#limits;
    const maxPayloadBytes = Math.min(this.#limits.maxPayloadBytes, parts.wal.maxPayloadBytes);
    const unfit = refusals.wrongSize(payloadBytes, maxPayloadBytes);
    if (unfit !== undefined) return unfit;
    if (parts.writer.noSpace !== undefined) return new HeadpondError("no-space", parts.writer.noSpace.message);
    if (parts.core.role !== "leader") return parts.members.notLeader();
    if (parts.members.isShortOfSpace) return refusals.fullMajority();
    const { count, bytes } = this.#proposals;
    const isOver = count >= maxQueuedEntries || bytes + payloadBytes > maxQueuedBytes;
    return isOver ? refusals.overloadedProposals(count, bytes) : undefined;
  }

  #refusalFor(reason: RefusalReason): HeadpondError {
    if (reason === "overloaded") return refusals.overloadedProposals(this.#proposals.count, this.#proposals.bytes);
    if (reason === "transferring") return refusals.handingOver();
    return reason === "timeout" ? refusals.slowLeader() : this.#open().members.notLeader();
  }

  #readRefusal(): HeadpondError | undefined {
    if (this.#state !== "open" || this.#failure !== undefined) return this.#unavailable();
    if (this.diverged !== undefined) return new HeadpondError("unavailable", this.diverged);
    const { count } = this.#barriers;
    return count < this.#limits.maxQueuedReads ? undefined : refusals.overloadedReads(count);
  }

  #unavailable(): HeadpondError {
    return refusals.closed(this.#failure, this.#state === "new" || this.#state === "starting");
  }

  #open(): RaftParts<Result> {
    if (this.#parts === undefined || this.#state === "closed") throw this.#unavailable();
    return this.#parts;
  }

  #fail(error: HeadpondError): void {
    if (this.#failure !== undefined) return;
    this.#failure = error;
    this.#logger.error("the journal failed", { error: error.message });
    this.#setRole("standby");
    this.#proposals.endAll(this.#unavailable(), new HeadpondError("unknown-outcome", error.message));
    this.#barriers.endAll(this.#unavailable());
    this.#options.onFatal(error);
  }

  /** The log is idle: schedules a witness record for the last batch. */
  #rest(): void {
    this.#restTimer ??= this.#options.clock.timer(this.#limits.restMs, () => {
      this.#restTimer = undefined;
      const parts = this.#parts;
      if (parts?.writer.isIdle === true && this.#state === "open" && parts.installer.isIdle) parts.wal.witness();
    });
  }
}

/**
 * Tells a peer that it was removed; otherwise a member removed while offline would wait for a leader forever. Only a
 * confirmed leader may say so, because another master's configuration may be stale. The lease is not used here: a
 * transfer ends it for the rest of the term, and the target of a failed transfer is often removed next.
 */
function removal(
  { core, config }: Pick<RaftParts<unknown>, "core" | "config">,
  id: NodeId,
  nowMs: number,
): string | undefined {
  const { role, hasCommitted, configuration, configurationIndex, commitIndex, peers } = core.status;
  if (role !== "leader" || !hasCommitted || configurationIndex > commitIndex) return undefined;
  if (membersOf(configuration).includes(id)) return undefined;
  const answeredAtMs = quorumValue(configuration, (voter) =>
    voter === core.id ? nowMs : (peers.find((peer) => peer.id === voter)?.leasedAtMs ?? Number.NEGATIVE_INFINITY),
  );
  if (nowMs - answeredAtMs >= leaseShare * config.electionTimeoutMs) return undefined;
  return `${id} is no member of this cluster any more, it was removed: stop it, and erase its directory`;
}
