/**
 * The Raft protocol of one member, as a deterministic, synchronous state machine without clock or I/O (docs/internals/raft.md).
 * Inputs are messages, ticks and completed work; `ready` returns what to send, write, apply and respond.
 *
 * Guarantees: at most one leader per term; committed entries are never lost or changed while a majority keeps its
 * disks; a read index covers everything committed before the read; a refused proposal never takes effect. Transport,
 * storage, disk identity and the meaning of entries are left to the journal.
 */

import { assert, unreachable } from "../base/assert.ts";
import { HoldOff } from "../base/hold-off.ts";
import type { LeaderFault } from "./commit-watch.ts";
import { describeMessage, describeStatus } from "./describe.ts";
import { Election } from "./election.ts";
import { Following } from "./following.ts";
import { Leadership } from "./leadership.ts";
import { RaftLog } from "./log.ts";
import { isJoint, isVoter, Membership, type MembershipChange } from "./membership.ts";
import { Outbox } from "./outbox.ts";
import { Reads } from "./reads.ts";
import { bestSuccessor, mostAdvanced, successorOfStalled } from "./succession.ts";
import {
  type ChangeOutcome,
  type Configuration,
  checkPosition,
  checkRaftConfig,
  type Handover,
  type LoggedConfiguration,
  type LogStorage,
  type Message,
  type NodeId,
  type PeerHealth,
  type Proposal,
  type RaftConfig,
  type RaftLimits,
  type RaftOptions,
  type RaftStatus,
  type Ready,
  type Role,
  type RoleChange,
  type TransferOutcome,
  type UnknownRange,
} from "./types.ts";

export class Raft {
  readonly id: NodeId;
  readonly #config: RaftConfig;
  readonly #limits: RaftLimits;
  readonly #storage: LogStorage;
  readonly #log: RaftLog;
  readonly #membership: Membership;
  readonly #election: Election;
  readonly #outbox: Outbox;
  readonly #following: Following;
  readonly #reads: Reads;
  readonly #healthOf: (id: NodeId) => PeerHealth;
  readonly #handovers = new HoldOff();
  #handover: Handover | undefined;
  #stalledAtMs: number | undefined;
  /** Exactly while this member leads. */
  #leadership: Leadership | undefined;
  /** The latest time that any call passed in. */
  #nowMs: number;
  #lastTickMs: number;
  #wasLate = false;
  /** Sum of all ticks. It does not advance while the process is paused. */
  #uptimeMs = 0;
  #unknown: UnknownRange | undefined;
  #shownRole: RoleChange;

  constructor(options: RaftOptions) {
    checkRaftConfig(options.config);
    checkPosition(options.hardState.term, "term");
    this.id = options.id;
    this.#config = options.config;
    this.#limits = options.limits;
    this.#storage = options.storage;
    this.#healthOf = options.healthOf ?? (() => ({ isHealthy: true, isIdle: false }));
    this.#log = new RaftLog(options.storage, options.appliedIndex);
    this.#membership = new Membership(options.configurations);
    const { id, hardState, random, restartedAtMs, admitted = true } = options;
    const parts = { id, log: this.#log, membership: this.#membership };
    this.#outbox = new Outbox({ id, log: this.#log, hardState });
    this.#following = new Following({ ...parts, outbox: this.#outbox });
    this.#reads = new Reads({ id, outbox: this.#outbox, random });
    const { electionTimeoutMs } = options.config;
    const waits = { electionTimeoutMs, random, restartedAtMs, admitted };
    this.#election = new Election({ ...parts, ...waits, outbox: this.#outbox, hardState });
    this.#nowMs = restartedAtMs;
    this.#lastTickMs = restartedAtMs;
    this.#shownRole = { role: "follower", term: this.term, leader: undefined };
    const { lastTerm, lastIndex } = this.#log;
    assert(lastTerm <= this.term, `the log ends in term ${lastTerm}, but the term is ${this.term}`);
    assert(this.#membership.index <= lastIndex, "configurations come from the log");
  }

  // Inputs.

  /** Handles one message that arrived before `nowMs` was read. An impossible message fails an assertion. */
  step(message: Message, nowMs: number): void {
    this.#observe(nowMs);
    assert(message.to === this.id, () => `${this.id} was given ${describeMessage(message)}`);
    if (!this.#admit(message)) return;
    this.#handle(message);
  }

  /** Called every `tickMs`, after all pending messages have been passed to `step`. */
  tick(nowMs: number): void {
    const gapMs = Math.max(0, nowMs - this.#lastTickMs);
    const elapsedMs = Math.min(gapMs, this.#config.tickMs);
    this.#observe(nowMs);
    this.#lastTickMs = this.#nowMs;
    this.#uptimeMs += elapsedMs;
    // The first tick after a pause detects no failures, because messages may still be waiting to be read.
    const isLate = gapMs > this.#config.heartbeatMs;
    const judge = !isLate || this.#wasLate;
    this.#wasLate = isLate;
    this.#reads.expire(this.#uptimeMs, this.#config.electionTimeoutMs);
    if (this.#leadership !== undefined) this.#tickLeader(this.#leadership, elapsedMs, judge);
    else this.#tickFollower(elapsedMs, judge);
  }

  /** Appends commands to the leader's log, in order, without gaps. The payloads must not be modified afterwards. */
  propose(payloads: readonly Uint8Array[], nowMs: number): Proposal {
    this.#observe(nowMs);
    assert(payloads.length > 0 && payloads.every(({ length }) => length > 0), "a proposal is not empty");
    return this.#leadership?.propose(payloads) ?? { accepted: false, reason: "not-leader", leader: this.leader };
  }

  /** Changes the membership. Takes effect when the entry is appended; done when it is applied and no longer joint. */
  changeMembership(changes: readonly MembershipChange[], nowMs: number): ChangeOutcome {
    this.#observe(nowMs);
    return this.#leadership?.change(changes) ?? this.#notLeading();
  }

  /** Hands leadership to `target`, which must vote. Proposals are refused until it leads or one election timeout is over. */
  transfer(target: NodeId, nowMs: number): TransferOutcome {
    this.#observe(nowMs);
    return this.#leadership?.transfer(target) ?? this.#notLeading();
  }

  /**
   * Asks for a read index; `ready` grants or refuses it under `context`. The read must have arrived before `nowMs` was
   * read.
   */
  readIndex(context: number, nowMs: number): void {
    this.#observe(nowMs);
    if (this.#reads.pendingCount >= this.#limits.pendingReads) return this.#reads.refuse(context, "overloaded");
    if (this.#leadership !== undefined) return this.#read(this.#leadership, this.id, context);
    if (this.leader === undefined) return this.#reads.refuse(context, "not-leader");
    this.#reads.forward(context, this.leader, this.term, this.#uptimeMs);
  }

  /** The index that `readIndex` would grant at once, without a `ready` round; otherwise `undefined`. */
  leaseIndex(nowMs: number): number | undefined {
    this.#observe(nowMs);
    return this.#leadership?.mayRead(this.#nowMs) === true ? this.#log.commit : undefined;
  }

  /** The write `token`, and all before it, are durable, and the storage shows them. */
  appended(token: number, nowMs: number): void {
    this.#observe(nowMs);
    this.#outbox.ended(token);
    this.#release();
    if (this.#leadership !== undefined) this.#advance(this.#leadership);
  }

  /** The entries handed out up to `index` are in the state. */
  applied(index: number): void {
    this.#log.appliedTo(index);
    this.#membership.forgetBefore(this.#log.firstIndex - 1);
  }

  /** State and log are those of the snapshot that `ready` gave to install; durably. */
  snapshotInstalled(index: number, nowMs: number): void {
    this.#observe(nowMs);
    assert(this.role !== "leader", "a leader has all that is committed");
    this.#following.installed(index);
  }

  /** Part of the snapshot for `peer` has arrived there. */
  snapshotProgressed(peer: NodeId): void {
    this.#leadership?.peers.get(peer)?.snapshotProgressed(this.#uptimeMs);
  }

  /** The whole snapshot has arrived at `peer`. */
  snapshotSent(peer: NodeId): void {
    this.#leadership?.peers.get(peer)?.snapshotSent(this.#uptimeMs);
  }

  snapshotFailed(peer: NodeId): void {
    this.#leadership?.peers.get(peer)?.snapshotFailed();
  }

  /** The connection to `peer` broke, so sent messages may be lost. */
  unreachable(peer: NodeId): void {
    this.#leadership?.peers.get(peer)?.unreachable();
    if (peer === this.#election.leader) this.#election.lostLeader();
  }

  /**
   * `peer` has no connection left and accepts no new one. This may be false, and safety does not depend on it. It does
   * depend on `leaseMs`, which must be the lease of the process that sent the peer's last message.
   */
  suspect(peer: NodeId, leaseMs: number, nowMs: number): void {
    this.#observe(nowMs);
    if (peer === this.leader && this.role === "follower") this.#election.suspectLeader(leaseMs, this.#nowMs);
  }

  /** When to call `wake`, for work that cannot wait for a tick. */
  get wakeAtMs(): number | undefined {
    return this.#election.suspicionDueMs;
  }

  wake(nowMs: number): void {
    this.#observe(nowMs);
    if (this.#election.actOnSuspicion(this.#nowMs)) this.campaign(nowMs);
  }

  /** Campaigns before the election timeout, unless a leader's lease depends on this member. */
  campaign(nowMs: number): void {
    this.#observe(nowMs);
    if (this.#mayCampaign() && !this.#election.isPromised(this.#nowMs)) this.#campaign("pre");
  }

  /** The journal has established that this disk has lost no vote or acknowledgement, so it may vote and campaign. */
  admit(): void {
    this.#election.admit();
  }

  /** Whether this member may campaign. It still votes and follows, and a current leader stays leader. */
  set mayStand(mayStand: boolean) {
    this.#election.mayStand = mayStand;
  }

  // Outputs.

  /** Returns the pending work. Call it after every input, or after a few. */
  ready(): Ready {
    const leadership = this.#leadership;
    if (leadership !== undefined) {
      if (this.#reads.needsRound) {
        this.#reads.beginRound(leadership.beginRound(this.#nowMs));
        this.#reads.confirm(leadership.confirmedRound, this.term);
      }
      if (leadership.wantsRenewal) leadership.beginRound(this.#nowMs);
      leadership.replicate(this.#nowMs);
    }
    const append = this.#outbox.takeWork(this.#election.hardState, this.#uptimeMs);
    this.#release();
    const unknown = this.#unknown;
    this.#unknown = undefined;
    const handover = this.#handover;
    this.#handover = undefined;
    const { reads, refusedReads } = this.#reads.take();
    // No spread: V8 defines each field after a spread separately, in slow native code.
    return {
      append,
      install: this.#following.takeInstall(),
      committed: this.#following.isInstalling ? [] : this.#log.takeCommitted(this.#limits.applyBytes),
      reads,
      refusedReads,
      roleChange: this.#takeRoleChange(),
      unknown,
      snapshotWanted: leadership?.takeSnapshotWanted() ?? false,
      handover,
      messages: this.#outbox.takeMessages(),
    };
  }

  /** Whether `leaseIndex` has left work for `ready`. */
  get wantsRenewal(): boolean {
    return this.#leadership?.wantsRenewal === true;
  }

  /** Time since this member last stepped down because it could commit nothing. */
  get stalledAgoMs(): number | undefined {
    return this.#stalledAtMs === undefined ? undefined : this.#nowMs - this.#stalledAtMs;
  }

  /** For a leader: the healthy voter that is best placed to take over. */
  get successor(): NodeId | undefined {
    const { voters } = this.#membership.current;
    return bestSuccessor(this.#leadership?.contenders.filter(({ id }) => voters.includes(id)) ?? []);
  }

  get role(): Role {
    return this.#election.role;
  }

  get term(): number {
    return this.#election.term;
  }

  get leader(): NodeId | undefined {
    return this.#election.leader;
  }

  /** A quorum has all entries up to here. A leader's value is current once it has committed in its term. */
  get commitIndex(): number {
    return this.#log.commit;
  }

  get lastIndex(): number {
    return this.#log.lastIndex;
  }

  /** The last entry that is durable here. */
  get stableIndex(): number {
    return this.#log.stableIndex;
  }

  /** Whether an entry of the leader's own term is committed. From then on it knows all committed entries. */
  get hasCommitted(): boolean {
    return this.#leadership?.hasCommitted ?? false;
  }

  /** The current configuration, committed or not, and the index of its entry. */
  get configuration(): LoggedConfiguration {
    return { index: this.#membership.index, configuration: this.#membership.current };
  }

  /** The configuration at an entry that is still in the log, or at the snapshot before it. */
  configurationAt(index: number): Configuration | undefined {
    return this.#membership.at(index);
  }

  get status(): RaftStatus {
    return {
      id: this.id,
      role: this.role,
      term: this.term,
      leader: this.leader,
      hasCommitted: this.#leadership?.hasCommitted ?? false,
      commitIndex: this.#log.commit,
      appliedIndex: this.#log.applied,
      stableIndex: this.#log.stableIndex,
      lastIndex: this.#log.lastIndex,
      lastTerm: this.#log.lastTerm,
      configuration: this.#membership.current,
      configurationIndex: this.#membership.index,
      peers: this.#leadership?.peerStatus ?? [],
    };
  }

  /** The term of an entry in the log, durable or not. */
  termAt(index: number): number | undefined {
    return this.#log.term(index);
  }

  describe(): string {
    return describeStatus(this.status);
  }

  // Term rules.

  #observe(nowMs: number): void {
    this.#nowMs = Math.max(this.#nowMs, nowMs);
  }

  /** Applies the rules of terms. Returns whether to handle the message. */
  #admit(message: Message): boolean {
    const { type, from, term } = message;
    if (term < this.term) {
      this.#answerPast(message);
      return false;
    }
    const asksForVote = type === "vote" || type === "pre-vote";
    // The leader may be serving reads under a lease that relies on this. It drops the lease before it requests a
    // transfer.
    const isTransfer = type === "vote" && message.transfer;
    if (asksForVote && !isTransfer && this.#election.isPromised(this.#nowMs)) {
      if (type === "pre-vote") this.#election.defer(message);
      return false;
    }
    // Pre-vote messages carry a prospective term.
    if (type === "pre-vote" || (type === "pre-vote-reply" && message.granted)) return true;
    if (term > this.term) this.#follow(term, undefined);
    if (type === "append" || type === "heartbeat" || type === "commit" || type === "snapshot") {
      this.#acceptLeader(from, message);
    }
    return true;
  }

  /** Sends the current term to a lagging member or a deposed leader. */
  #answerPast({ type, from }: Message): void {
    if (type === "pre-vote" || type === "vote") {
      this.#outbox.send({ type: `${type}-reply`, ...this.#envelope(from), granted: false });
    } else if (type === "append" || type === "heartbeat" || type === "snapshot") {
      this.#outbox.send({ type: "stale-term", ...this.#envelope(from) });
    }
  }

  /** A message that only the leader of this term sends. */
  #acceptLeader(from: NodeId, message: Message): void {
    assert(this.role !== "leader", () => `${this.id} leads, but there is ${describeMessage(message)}`);
    if (this.role !== "follower" || this.leader !== from) this.#follow(this.term, from);
    this.#election.noteLeaderContact(this.#nowMs);
  }

  #follow(term: number, leader: NodeId | undefined): void {
    if (this.#leadership !== undefined) {
      const { commit, lastIndex } = this.#log;
      if (lastIndex > commit) this.#unknown = { term: this.term, firstIndex: commit + 1, lastIndex };
      this.#leadership = undefined;
    }
    // Requests to the previous leader will get no response.
    if (leader !== this.leader) this.#reads.refuseAll();
    this.#election.follow(term, leader);
  }

  // Elections.

  #tickFollower(elapsedMs: number, judge: boolean): void {
    this.#election.elapse(elapsedMs);
    if (judge && this.#election.isDue && this.#mayCampaign()) this.#campaign("pre");
  }

  #mayCampaign(): boolean {
    return this.#election.isEligible && !this.#following.isInstalling && !this.#isDiskHung();
  }

  #isDiskHung(): boolean {
    return this.#outbox.isHung(this.#uptimeMs, this.#config.electionTimeoutMs);
  }

  #campaign(kind: "pre" | "transfer"): void {
    this.#reads.refuseAll();
    this.#election.campaign(kind);
  }

  // Leading.

  #lead(): void {
    this.#election.lead();
    this.#leadership = new Leadership({
      id: this.id,
      term: this.term,
      log: this.#log,
      membership: this.#membership,
      outbox: this.#outbox,
      storage: this.#storage,
      config: this.#config,
      limits: this.#limits,
      uptimeMs: this.#uptimeMs,
      moment: () => ({ nowMs: this.#nowMs, uptimeMs: this.#uptimeMs }),
      healthOf: this.#healthOf,
    });
  }

  #tickLeader(leadership: Leadership, elapsedMs: number, judge: boolean): void {
    const lostQuorum = leadership.tick(elapsedMs, this.#uptimeMs, this.#nowMs, judge);
    if (lostQuorum) this.#follow(this.term, undefined);
    else if (judge) this.#handOverIfWorse(leadership);
  }

  /** A leader stays, however slow, unless another voter would do clearly better. */
  #handOverIfWorse(leadership: Leadership): void {
    const fault = leadership.fault(this.#handovers.factor(this.#uptimeMs));
    if (fault === undefined) return;
    const to = this.#successorFor(fault, leadership);
    if (to === undefined) return;
    // A transfer fails no proposal, but waits until the successor has them all.
    if (fault !== "disk-slow") this.#stepDownFor(to);
    else if (!leadership.transfer(to).accepted) return;
    if (fault === "disk-slow") this.#handovers.acted(this.#uptimeMs);
    if (fault === "stalled") this.#stalledAtMs = this.#nowMs;
    this.#handover = { to, fault };
  }

  #successorFor(fault: LeaderFault, { contenders }: Leadership): NodeId | undefined {
    switch (fault) {
      case "disk-slow":
        return this.successor;
      // Without a transfer, a voter that lacks entries could lose the election.
      case "disk-hung":
        return mostAdvanced(contenders.filter(({ isHealthy }) => isHealthy));
      case "stalled":
        return successorOfStalled(contenders, this.#membership.current);
      default:
        return unreachable(fault);
    }
  }

  /** Steps down, and asks `successor` to take over at once. */
  #stepDownFor(successor: NodeId | undefined): void {
    this.#follow(this.term, undefined);
    if (successor !== undefined) this.#outbox.send({ type: "timeout-now", ...this.#envelope(successor) });
  }

  /** After an acknowledgement: advances the commit index, and runs what waited for it. */
  #advance(leadership: Leadership): void {
    const hadCommitted = leadership.hasCommitted;
    if (leadership.advanceCommit()) {
      if (!hadCommitted) this.#reads.firstCommit(this.#log.commit);
      const { current } = this.#membership;
      if (leadership.isChangeDone && isJoint(current)) {
        leadership.leaveJoint();
        // The quorum has changed.
        return this.#advance(leadership);
      }
      if (leadership.isChangeDone && !isVoter(current, this.id)) {
        return this.#stepDownFor(this.successor ?? mostAdvanced(leadership.contenders));
      }
    }
    leadership.advanceTransfer();
  }

  #read(leadership: Leadership, from: NodeId, context: number): void {
    if (!leadership.hasCommitted) this.#reads.wait({ from, context });
    else if (!leadership.mayRead(this.#nowMs)) this.#reads.ask({ from, context }, this.#log.commit);
    else this.#reads.reply({ from, context }, this.term, this.#log.commit, "lease");
  }

  // Dispatch.

  #handle(message: Message): void {
    const leadership = this.#leadership;
    switch (message.type) {
      case "pre-vote":
      case "vote":
        return this.#election.onVoteRequest(message);
      case "pre-vote-reply":
      case "vote-reply":
        if (this.#election.onVoteReply(message)) this.#lead();
        return;
      case "append":
        return this.#following.onAppend(message);
      case "snapshot":
        return this.#following.onSnapshot(message);
      case "heartbeat": {
        const { from: to, round, sentAtMs } = message;
        this.#log.commitTo(message.commit);
        return this.#outbox.send({ type: "heartbeat-ok", from: this.id, to, term: this.term, round, sentAtMs });
      }
      case "commit":
        return this.#log.commitTo(message.commit);
      case "append-ok":
        if (leadership === undefined) return;
        leadership.onAppendOk(message);
        return this.#advance(leadership);
      case "append-reject":
        return leadership?.onAppendReject(message);
      case "heartbeat-ok":
        if (leadership === undefined) return;
        leadership.onHeartbeatOk(message);
        return this.#reads.confirm(leadership.confirmedRound, this.term);
      case "timeout-now":
        if (message.from === this.leader && this.role === "follower" && this.#mayCampaign()) this.#campaign("transfer");
        return;
      case "read":
        if (leadership !== undefined && this.#reads.pendingCount < this.#limits.pendingReads) {
          return this.#read(leadership, message.from, message.request);
        }
        return this.#reads.reply({ from: message.from, context: message.request }, this.term, 0, "quorum");
      case "read-reply":
        return this.#reads.answer(message.request, message.index);
      case "stale-term":
        return;
      default:
        return unreachable(message);
    }
  }

  #envelope(to: NodeId): { readonly from: NodeId; readonly to: NodeId; readonly term: number } {
    return { from: this.id, to, term: this.term };
  }

  #release(): void {
    for (const message of this.#outbox.release(this.term)) this.#handle(message);
  }

  #notLeading(): { readonly accepted: false; readonly reason: "not-leader"; readonly message: string } {
    const message = `${this.id} does not lead: ask ${this.leader ?? "again when there is a leader"}`;
    return { accepted: false, reason: "not-leader", message };
  }

  #takeRoleChange(): RoleChange | undefined {
    const { role, term, leader } = this;
    const shown = this.#shownRole;
    if (shown.role === role && shown.term === term && shown.leader === leader) return undefined;
    this.#shownRole = { role, term, leader };
    return this.#shownRole;
  }
}
