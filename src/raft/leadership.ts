/**
 * The leader's state for one term: follower progress, replication, commit index, lease and quorum check. Created when
 * an election is won and discarded when the term ends, so no state leaks between terms.
 */

import { present } from "../base/assert.ts";
import { HeadpondError } from "../base/errors.ts";
import { CommitWatch, type LeaderFault, type Moment } from "./commit-watch.ts";
import type { RaftLog } from "./log.ts";
import {
  changed,
  describeConfiguration,
  encodeConfiguration,
  isJoint,
  isVoter,
  type Membership,
  type MembershipChange,
  membersOf,
  withoutOutgoing,
} from "./membership.ts";
import type { Outbox } from "./outbox.ts";
import { Progress } from "./progress.ts";
import { quorumValue } from "./quorum.ts";
import type { Contender } from "./succession.ts";
import {
  type ChangeOutcome,
  type Configuration,
  type Entry,
  entryBytes,
  type LogStorage,
  type Message,
  type NodeId,
  type PeerHealth,
  type Proposal,
  type RaftConfig,
  type RaftLimits,
  type RaftStatus,
  type TransferOutcome,
} from "./types.ts";

type Of<Type extends Message["type"]> = Extract<Message, { readonly type: Type }>;

export type LeadershipOptions = {
  readonly id: NodeId;
  readonly term: number;
  readonly log: RaftLog;
  readonly membership: Membership;
  readonly outbox: Outbox;
  readonly storage: LogStorage;
  readonly config: RaftConfig;
  readonly limits: RaftLimits;
  /** Sum of all ticks so far. */
  readonly uptimeMs: number;
  readonly moment: () => Moment;
  readonly healthOf: (id: NodeId) => PeerHealth;
};

/** Reads renew a lease once this share of it has passed. */
const renewalShare = 1 / 3;

export class Leadership {
  readonly #options: LeadershipOptions;
  readonly #peers = new Map<NodeId, Progress>();
  #uptimeMs: number;
  #sinceHeartbeatMs = 0;
  #round = 0;
  #roundAtMs = Number.NEGATIVE_INFINITY;
  #wantsRenewal = false;
  #hasCommitted = false;
  /** Set with the first TimeoutNow, for the rest of the term: it may arrive late, and voters then break their promise. */
  #leaseEnded = false;
  /** The send time of the newest message that a quorum has answered; undefined if it must be recomputed. */
  #leasedAtMs: number | undefined;
  #transfer: { readonly target: NodeId; readonly sinceMs: number; sent: boolean } | undefined;
  readonly #watch: CommitWatch;
  #snapshotWanted = false;
  /** Members that lack the same entries get the same array, so that it is encoded once. */
  #slice: { readonly first: number; readonly entries: readonly Entry[] } | undefined;

  constructor(options: LeadershipOptions) {
    this.#options = options;
    this.#uptimeMs = options.uptimeMs;
    this.#watch = new CommitWatch(options.config.electionTimeoutMs);
    this.#membersChanged();
    // Committing this entry also commits the entries of earlier terms.
    const { log, term } = options;
    this.#append([{ index: log.lastIndex + 1, term, kind: "command", payload: new Uint8Array(0) }]);
  }

  /**
   * Whether an entry of this term is committed. From then on the commit index is current, and reads and changes may
   * proceed.
   */
  get hasCommitted(): boolean {
    return this.#hasCommitted;
  }

  get peerStatus(): RaftStatus["peers"] {
    return [...this.#peers].map(([id, peer]) => {
      return { id, matchIndex: peer.match, leasedAtMs: peer.leasedAtMs, progress: peer.describe() };
    });
  }

  get peers(): ReadonlyMap<NodeId, Progress> {
    return this.#peers;
  }

  /** Appends commands, or returns the reason for refusing them. A single proposal is never too large. */
  propose(payloads: readonly Uint8Array[]): Proposal {
    const { id, log, term, limits } = this.#options;
    if (this.#transfer !== undefined) return { accepted: false, reason: "transferring", leader: id };
    const firstIndex = log.lastIndex + 1;
    const entries = payloads.map((payload, i): Entry => ({ index: firstIndex + i, term, kind: "command", payload }));
    if (this.#watch.bytes > 0 && this.#watch.bytes + totalBytes(entries) > limits.uncommittedBytes) {
      return { accepted: false, reason: "overloaded", leader: id };
    }
    this.#append(entries);
    return { accepted: true, term, firstIndex, lastIndex: log.lastIndex };
  }

  change(changes: readonly MembershipChange[]): ChangeOutcome {
    const { log, term, membership } = this.#options;
    const { current } = membership;
    const refused = (reason: Extract<ChangeOutcome, { accepted: false }>["reason"], message: string): ChangeOutcome => {
      return { accepted: false, reason, message };
    };
    if (this.#transfer !== undefined) {
      return refused("transferring", `leadership goes to ${this.#transfer.target}: ask there`);
    }
    if (isJoint(current) || membership.index > log.commit) {
      return refused(
        "pending-change",
        `the change to ${describeConfiguration(current)} is not finished: try again then`,
      );
    }
    // A former leader's change may still be in some log: two concurrent changes could be decided by disjoint
    // majorities.
    if (!this.#hasCommitted) return refused("not-ready", `term ${term} has committed nothing yet: try again`);
    try {
      return { accepted: true, term, index: this.#appendConfiguration(changed(current, changes)) };
    } catch (error) {
      if (error instanceof HeadpondError && error.code === "invalid") return refused("invalid", error.message);
      throw error;
    }
  }

  /** Whether the last change of members is committed. */
  get isChangeDone(): boolean {
    return this.#options.membership.index <= this.#options.log.commit;
  }

  /** The second step of a change, also of one that a former leader began. */
  leaveJoint(): void {
    this.#appendConfiguration(withoutOutgoing(this.#options.membership.current));
  }

  /** Commits what a quorum has stored. Returns whether the commit index advanced. */
  advanceCommit(): boolean {
    const { log, term } = this.#options;
    const index = this.#quorum(log.stableIndex, ({ match }) => match);
    // An older term's entry may still be overwritten even if a quorum has it, so only a later entry of this term
    // commits it.
    const isNew = index > log.commit && log.term(index) === term;
    if (isNew) {
      log.commitTo(index);
      this.#hasCommitted = true;
    }
    this.#watch.advanced(log.commit, log.stableIndex, this.#options.moment());
    return isNew;
  }

  onAppendOk({ from, index, sentAtMs }: Of<"append-ok">): void {
    const peer = this.#noteResponse(from, sentAtMs);
    peer?.acknowledged(index, this.#options.log.firstIndex);
  }

  onAppendReject({ from, prevIndex, hintIndex, hintTerm, sentAtMs }: Of<"append-reject">): void {
    const peer = this.#noteResponse(from, sentAtMs);
    if (peer === undefined) return;
    peer.rejected(prevIndex, this.#options.log.lastOfTerm(hintIndex, hintTerm).index);
  }

  onHeartbeatOk({ from, round, sentAtMs }: Of<"heartbeat-ok">): void {
    const peer = this.#noteResponse(from, sentAtMs);
    if (peer === undefined) return;
    peer.round = Math.max(peer.round, round);
    peer.answeredHeartbeat(this.#options.log.lastIndex);
  }

  /** Whether the leader may answer reads alone: a quorum has answered a message sent less than a lease ago. */
  mayRead(nowMs: number): boolean {
    if (!this.#hasCommitted || this.#leaseEnded) return false;
    // Cached, because every read needs it and only responses and memberships change it. This member always counts as
    // current.
    this.#leasedAtMs ??= this.#quorum(Number.POSITIVE_INFINITY, ({ leasedAtMs }) => leasedAtMs);
    const { leaseMs } = this.#options.config;
    if (nowMs >= this.#leasedAtMs + leaseMs) return false;
    this.#wantsRenewal ||= nowMs - Math.max(this.#leasedAtMs, this.#roundAtMs) >= renewalShare * leaseMs;
    return true;
  }

  /** A read has used a lease that ends soon. The lease may be shorter than the heartbeat interval. */
  get wantsRenewal(): boolean {
    return this.#wantsRenewal;
  }

  /** The latest round of heartbeats that a quorum answered. */
  get confirmedRound(): number {
    return this.#quorum(this.#round, ({ round }) => round);
  }

  /** Sends heartbeats; their answers also confirm that this is still the leader. */
  beginRound(nowMs: number): number {
    const { id, term, log, outbox } = this.#options;
    this.#round++;
    this.#roundAtMs = nowMs;
    this.#wantsRenewal = false;
    this.#sinceHeartbeatMs = 0;
    for (const [to, peer] of this.#peers) {
      const commit = Math.min(log.commit, peer.match);
      peer.sentCommit = Math.max(peer.sentCommit, commit);
      outbox.send({ type: "heartbeat", from: id, to, term, round: this.#round, commit, sentAtMs: nowMs });
    }
    return this.#round;
  }

  /** Sends every member its missing entries, as far as its window allows. */
  replicate(nowMs: number): void {
    for (const [to, peer] of this.#peers) this.#replicateTo(to, peer, nowMs);
    this.#slice = undefined;
  }

  /** Runs one tick. `judge`: whether silence counts as failure. Returns whether the leader has lost its quorum. */
  tick(elapsedMs: number, uptimeMs: number, nowMs: number, judge: boolean): boolean {
    const { heartbeatMs, electionTimeoutMs, snapshotTimeoutMs } = this.#options.config;
    this.#uptimeMs = uptimeMs;
    this.#sinceHeartbeatMs += elapsedMs;
    if (this.#sinceHeartbeatMs >= heartbeatMs) this.beginRound(nowMs);
    if (!judge) return false;
    for (const peer of this.#peers.values()) {
      if (peer.isSnapshotOverdue(uptimeMs, snapshotTimeoutMs)) peer.snapshotFailed();
    }
    if (this.#transfer !== undefined && uptimeMs - this.#transfer.sinceMs >= electionTimeoutMs) {
      this.#transfer = undefined;
    }
    return uptimeMs - this.#quorum(uptimeMs, ({ activeAtMs }) => activeAtMs) >= electionTimeoutMs;
  }

  transfer(target: NodeId): TransferOutcome {
    const { id, membership } = this.#options;
    const refused = (reason: "transferring" | "invalid", message: string): TransferOutcome => {
      return { accepted: false, reason, message };
    };
    if (target === id) return refused("invalid", `${target} leads already`);
    if (!membership.current.voters.includes(target)) {
      return refused("invalid", `${target} is no voter of ${describeConfiguration(membership.current)}`);
    }
    if (this.#transfer !== undefined) {
      return refused("transferring", `leadership is on its way to ${this.#transfer.target}`);
    }
    this.#transfer = { target, sinceMs: this.#uptimeMs, sent: false };
    this.advanceTransfer();
    return { accepted: true };
  }

  /** Asks the target to take over once it has all entries and all are committed. */
  advanceTransfer(): void {
    const { id, term, log, outbox } = this.#options;
    const transfer = this.#transfer;
    if (transfer === undefined || transfer.sent || log.commit < log.lastIndex) return;
    if ((this.#peers.get(transfer.target)?.match ?? 0) < log.lastIndex) return;
    // The lease ends before the message is sent, because the new leader commits without waiting for it to expire.
    this.#leaseEnded = true;
    transfer.sent = true;
    outbox.send({ type: "timeout-now", from: id, to: transfer.target, term });
  }

  /** The other voters that have responded within an election timeout. */
  get contenders(): Contender[] {
    const { config, membership, healthOf } = this.#options;
    return [...this.#peers]
      .filter(([id]) => isVoter(membership.current, id))
      .filter(([, { activeAtMs }]) => this.#uptimeMs - activeAtMs < config.electionTimeoutMs)
      .map(([id, { match }]) => ({ id, matchIndex: match, ...healthOf(id) }));
  }

  /** How this leader holds up the cluster, if it does. */
  fault(factor: number): LeaderFault | undefined {
    return this.#watch.fault(this.#uptimeMs, factor);
  }

  /** Whether a snapshot was needed but missing since the last call. */
  takeSnapshotWanted(): boolean {
    const wanted = this.#snapshotWanted;
    this.#snapshotWanted = false;
    return wanted;
  }

  #append(entries: readonly Entry[]): void {
    this.#options.log.append(entries);
    this.#watch.appended(this.#options.log.lastIndex, totalBytes(entries), this.#options.moment());
  }

  #appendConfiguration(configuration: Configuration): number {
    const { log, term, membership } = this.#options;
    const index = log.lastIndex + 1;
    this.#append([{ index, term, kind: "configuration", payload: encodeConfiguration(configuration) }]);
    membership.append(index, configuration);
    this.#membersChanged();
    return index;
  }

  #membersChanged(): void {
    const { id, membership, log, limits } = this.#options;
    const members = membersOf(membership.current);
    this.#leasedAtMs = undefined;
    for (const peer of this.#peers.keys()) if (!members.includes(peer)) this.#peers.delete(peer);
    for (const peer of members) {
      if (peer !== id && !this.#peers.has(peer)) {
        this.#peers.set(peer, new Progress(log.lastIndex + 1, this.#uptimeMs, limits));
      }
    }
  }

  #noteResponse(from: NodeId, sentAtMs: number): Progress | undefined {
    const peer = this.#peers.get(from);
    if (peer === undefined) return undefined;
    peer.activeAtMs = this.#uptimeMs;
    peer.leasedAtMs = Math.max(peer.leasedAtMs, sentAtMs);
    this.#leasedAtMs = undefined;
    return peer;
  }

  /**
   * The value that a quorum has reached. This member counts only if it is a voter, because a leader may be removing
   * itself.
   */
  #quorum(own: number, valueOf: (peer: Progress) => number): number {
    const { id, membership } = this.#options;
    return quorumValue(membership.current, (voter) =>
      voter === id ? own : valueOf(present(this.#peers.get(voter), "every voter has a progress")),
    );
  }

  #replicateTo(to: NodeId, peer: Progress, nowMs: number): void {
    const { id, term, log, outbox, limits } = this.#options;
    while (!peer.isPaused && (peer.next <= log.lastIndex || peer.wantsContact)) {
      const prevIndex = peer.next - 1;
      const prevTerm = log.term(prevIndex);
      const entries = prevTerm === undefined ? "compacted" : this.#sliceFrom(peer.next, limits.messageBytes);
      if (entries === "loading") return;
      if (prevTerm === undefined || entries === "compacted") return this.#sendSnapshot(to, peer, nowMs);
      const lastIndex = prevIndex + entries.length;
      const bytes = totalBytes(entries);
      const { commit } = log;
      outbox.send({ type: "append", from: id, to, term, prevIndex, prevTerm, entries, commit, sentAtMs: nowMs });
      peer.sentCommit = Math.max(peer.sentCommit, Math.min(commit, lastIndex));
      peer.sent(lastIndex, bytes);
    }
    const commit = Math.min(log.commit, peer.match);
    if (peer.state !== "replicate" || commit <= peer.sentCommit) return;
    peer.sentCommit = commit;
    outbox.send({ type: "commit", from: id, to, term, commit });
  }

  #sliceFrom(first: number, maxBytes: number): readonly Entry[] | "compacted" | "loading" {
    if (this.#slice?.first === first) return this.#slice.entries;
    const entries = this.#options.log.slice(first, maxBytes);
    if (typeof entries !== "string") this.#slice = { first, entries };
    return entries;
  }

  #sendSnapshot(to: NodeId, peer: Progress, nowMs: number): void {
    const { id, term, log, outbox, config } = this.#options;
    // No snapshot for a dead member: the transfer is expensive, and would have to fail before it is retried.
    if (this.#uptimeMs - peer.activeAtMs >= config.electionTimeoutMs) return;
    const snapshot = this.#options.storage.snapshot;
    if (snapshot === undefined || snapshot.index < log.firstIndex - 1) {
      this.#snapshotWanted = true;
      return;
    }
    peer.snapshotStarted(snapshot.index, this.#uptimeMs);
    outbox.send({ type: "snapshot", from: id, to, term, snapshot, sentAtMs: nowMs });
  }
}

function totalBytes(entries: readonly Entry[]): number {
  let bytes = 0;
  for (const entry of entries) bytes += entryBytes(entry);
  return bytes;
}
