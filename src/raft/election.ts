/**
 * Election state: term, vote, election timer, current campaign, and the promise that makes leases safe. A member that
 * heard from a leader, or restarted and so cannot know, grants no vote for one election timeout. The timer counts
 * ticks, so a process pause does not expire it; the promise uses the clock, as the leader's lease does.
 *
 * If the leader seems to have crashed, the promise shrinks to what that leader's lease needs, and no further: the
 * suspicion may be false (docs/internals/raft.md#failover-after-a-crash).
 */

import { assert } from "../base/assert.ts";
import type { Random } from "../base/random.ts";
import type { RaftLog } from "./log.ts";
import { type Membership, membersOf } from "./membership.ts";
import type { Outbox } from "./outbox.ts";
import { voteResult } from "./quorum.ts";
import { type HardState, leaseShare, type Message, type NodeId, type Role } from "./types.ts";

type Of<Type extends Message["type"]> = Extract<Message, { readonly type: Type }>;

export type ElectionOptions = {
  readonly id: NodeId;
  readonly electionTimeoutMs: number;
  readonly random: Random;
  readonly log: RaftLog;
  readonly membership: Membership;
  readonly outbox: Outbox;
  readonly hardState: HardState;
  readonly restartedAtMs: number;
  readonly admitted: boolean;
};

/** The share of the timeout's random part that remains after the connection to the leader breaks. */
const jitterShareWithoutConnection = 0.4;
/** After granting a pre-vote, this member waits this share of an election timeout before it campaigns itself. */
const yieldShare = 0.25;
/** Voters that suspect the leader campaign in the order of their ids, this far apart. */
const staggerMs = 15;
/** The timeout doubles with each further election that produces no leader, at most this often. */
const doublingsMax = 3;

export class Election {
  readonly #options: ElectionOptions;
  #term: number;
  #vote: NodeId | undefined;
  #role: Role = "follower";
  #leader: NodeId | undefined;
  #leaderContactMs = Number.NEGATIVE_INFINITY;
  #silentMs = 0;
  /** Randomized for each wait, so that two members rarely campaign together. */
  #randomTimeoutMs = 0;
  /** The connection to the leader has broken since its last message. */
  #isLeaderLost = false;
  /** How long the promise lasts after the last contact. Always longer than the lease of the leader that was heard. */
  #promiseMs: number;
  /** While the leader is suspected: when this member campaigns, unless it has supported another by then. */
  #earlyCampaignAtMs: number | undefined;
  /** Pre-votes that arrived during the promise. Their senders may have noticed a crash sooner than this member. */
  readonly #deferred = new Map<NodeId, Of<"pre-vote">>();
  /** The terms in which this member has voted since it last had a leader. */
  #ballots = 0;
  /** Added to the timeout while this member waits for the outcome of its vote. */
  #extensionMs = 0;
  /** The first response of each voter. */
  readonly #votes = new Map<NodeId, boolean>();
  /** Until then it neither votes nor campaigns, because its disk may have lost earlier votes. */
  #admitted: boolean;
  /** False while the member's state is unreliable: it votes but does not campaign. */
  mayStand = true;

  constructor(options: ElectionOptions) {
    this.#options = options;
    this.#term = options.hardState.term;
    this.#vote = options.hardState.vote;
    this.#admitted = options.admitted;
    this.#promiseMs = options.electionTimeoutMs;
    this.#wait();
  }

  get term(): number {
    return this.#term;
  }

  get role(): Role {
    return this.#role;
  }

  get leader(): NodeId | undefined {
    return this.#leader;
  }

  get hardState(): HardState {
    return { term: this.#term, vote: this.#vote };
  }

  /** Adopts a term, and its leader if that is known. */
  follow(term: number, leader: NodeId | undefined): void {
    assert(term >= this.#term, `term ${term} is over, this is ${this.#term}`);
    if (term > this.#term) {
      this.#vote = undefined;
      this.#endSuspicion();
    }
    this.#term = term;
    this.#role = "follower";
    this.#leader = leader;
    this.#wait();
  }

  lead(): void {
    assert(this.#role === "candidate", "only a candidate can win");
    this.#role = "leader";
    this.#leader = this.#options.id;
    this.#ballots = 0;
  }

  /** Records contact from the leader of this term. */
  noteLeaderContact(nowMs: number): void {
    this.#silentMs = 0;
    this.#leaderContactMs = nowMs;
    this.#isLeaderLost = false;
    this.#promiseMs = this.#options.electionTimeoutMs;
    this.#ballots = 0;
    this.#extensionMs = 0;
    this.#endSuspicion();
  }

  /** The leader seems to have crashed. `leaseMs`: the lease that it announced with its last message. */
  suspectLeader(leaseMs: number, nowMs: number): void {
    const { id, membership, electionTimeoutMs } = this.#options;
    const promiseMs = leaseMs / leaseShare;
    if (this.#promiseMs < electionTimeoutMs || promiseMs >= electionTimeoutMs) return;
    this.#promiseMs = promiseMs;
    const rank = membership.current.voters.filter((voter) => voter !== this.#leader && voter < id).length;
    this.#earlyCampaignAtMs = Math.max(nowMs, this.#promisedUntilMs) + rank * staggerMs;
  }

  /** Keeps a pre-vote that the promise forbids to answer now. */
  defer(message: Of<"pre-vote">): void {
    const isVoter = membersOf(this.#options.membership.current).includes(message.from);
    if (this.#role !== "leader" && isVoter) this.#deferred.set(message.from, message);
  }

  /** When a suspicion next needs `actOnSuspicion`. */
  get suspicionDueMs(): number | undefined {
    if (this.#earlyCampaignAtMs === undefined) return undefined;
    return this.#deferred.size > 0 ? this.#promisedUntilMs : this.#earlyCampaignAtMs;
  }

  /** Answers the deferred pre-votes once the promise has ended. Returns whether this member should campaign now. */
  actOnSuspicion(nowMs: number): boolean {
    if (nowMs < (this.suspicionDueMs ?? Number.POSITIVE_INFINITY)) return false;
    const deferred = [...this.#deferred.values()];
    this.#deferred.clear();
    for (const message of deferred) this.onVoteRequest(message);
    if (nowMs < (this.#earlyCampaignAtMs ?? Number.POSITIVE_INFINITY)) return false;
    this.#endSuspicion();
    return true;
  }

  /**
   * The connection to the leader broke, which suggests but does not prove that it died. The wait is shortened, but
   * never below one election timeout, because the leader's lease still holds.
   */
  lostLeader(): void {
    this.#isLeaderLost = true;
  }

  /** Whether some leader may count on this member not to vote. */
  isPromised(nowMs: number): boolean {
    return this.#role === "leader" || nowMs < this.#promisedUntilMs;
  }

  /** A restarted member does not know what lease depends on it, so no suspicion shortens that wait. */
  get #promisedUntilMs(): number {
    const { restartedAtMs, electionTimeoutMs } = this.#options;
    return Math.max(this.#leaderContactMs + this.#promiseMs, restartedAtMs + electionTimeoutMs);
  }

  elapse(elapsedMs: number): void {
    // The timer stops while a vote is flushed, and then allows as long again for the other voters' flushes.
    if (this.#ballots > 0 && this.#options.outbox.isWriting) this.#extensionMs += elapsedMs;
    else this.#silentMs += elapsedMs;
  }

  /** Whether the election timeout has passed, so that this member should campaign. */
  get isDue(): boolean {
    const { current, index } = this.#options.membership;
    // No other member could lead. An outgoing leader counts on this member until its removal is committed.
    const isAlone = membersOf(current).length === 1 && index <= this.#options.log.commit;
    return this.#silentMs >= this.#timeoutMs() || (isAlone && this.#role === "follower");
  }

  admit(): void {
    this.#admitted = true;
  }

  get isEligible(): boolean {
    const { id, log, membership } = this.#options;
    return this.#admitted && this.mayStand && membership.isVoterSince(log.commit, id);
  }

  /** With `pre`, first checks that an election could be won, so that a hopeless one does not raise the term. */
  campaign(kind: "pre" | "real" | "transfer"): void {
    const { id, membership, outbox } = this.#options;
    this.#leader = undefined;
    this.#role = kind === "pre" ? "pre-candidate" : "candidate";
    this.#votes.clear();
    this.#endSuspicion();
    this.#wait();
    const last = this.#last;
    const others = membersOf({ ...membership.current, learners: [] }).filter((to) => to !== id);
    const term = this.#term + 1;
    if (kind === "pre") {
      for (const to of others) outbox.send({ type: "pre-vote", from: id, to, term, ...last });
      this.#count(id, true);
      return;
    }
    this.#term = term;
    this.#castVote(id);
    // The vote must be durable first, or a crash could repeat the candidacy in the same term with another log.
    for (const to of others) {
      outbox.hold({ type: "vote", from: id, to, term, ...last, transfer: kind === "transfer" });
    }
    outbox.hold({ type: "vote-reply", from: id, to: id, term, granted: true });
  }

  onVoteRequest(message: Of<"vote"> | Of<"pre-vote">): void {
    const { id, log, outbox } = this.#options;
    const { from, term, type } = message;
    const isFree = this.#vote === undefined && this.#leader === undefined;
    const mayVote = this.#vote === from || isFree || (type === "pre-vote" && term > this.#term);
    // The candidate decides who counts as a voter, because its log may be ahead of this one.
    const granted = this.#admitted && mayVote && log.isUpToDate(message.lastIndex, message.lastTerm);
    const reply = { from: id, to: from, granted };
    if (type === "pre-vote") {
      if (granted) this.#yieldTo(from);
      outbox.send({ type: "pre-vote-reply", ...reply, term: granted ? term : this.#term });
      // The sender cannot win, and evidently has no promise left. It may have ignored this member's request earlier.
      if (this.#role === "pre-candidate" && this.#admitted && term > this.#term && !granted && !this.#votes.has(from)) {
        outbox.send({ type: "pre-vote", from: id, to: from, term: this.#term + 1, ...this.#last });
      }
      return;
    }
    if (!granted) return outbox.send({ type: "vote-reply", ...reply, term: this.#term });
    this.#role = "follower";
    this.#wait();
    this.#castVote(from);
    outbox.hold({ type: "vote-reply", ...reply, term: this.#term });
  }

  get #last(): { readonly lastIndex: number; readonly lastTerm: number } {
    const { lastIndex, lastTerm } = this.#options.log;
    return { lastIndex, lastTerm };
  }

  #castVote(candidate: NodeId): void {
    if (this.#vote === undefined || candidate === this.#options.id) this.#ballots++;
    this.#vote = candidate;
    // A voter's disk may be slower than any timeout so far has allowed for.
    const doublings = Math.min(doublingsMax, Math.max(0, this.#ballots - 1));
    this.#extensionMs = (2 ** doublings - 1) * this.#options.electionTimeoutMs;
  }

  #endSuspicion(): void {
    this.#earlyCampaignAtMs = undefined;
    if (this.#deferred.size > 0) this.#deferred.clear();
  }

  /** Two simultaneous candidates would split the vote, and both lose a whole timeout. */
  #yieldTo(candidate: NodeId): void {
    const { id, electionTimeoutMs } = this.#options;
    this.#earlyCampaignAtMs = undefined;
    if (this.#role === "pre-candidate" && candidate < id) this.follow(this.#term, undefined);
    this.#silentMs = Math.min(this.#silentMs, this.#timeoutMs() - yieldShare * electionTimeoutMs);
  }

  /** Whether the election is won. */
  onVoteReply({ type, from, term, granted }: Of<"vote-reply"> | Of<"pre-vote-reply">): boolean {
    if (this.#role !== (type === "vote-reply" ? "candidate" : "pre-candidate")) return false;
    if (type === "pre-vote-reply" && granted && term !== this.#term + 1) return false;
    return this.#count(from, granted);
  }

  #count(from: NodeId, granted: boolean): boolean {
    if (!this.#votes.has(from)) this.#votes.set(from, granted);
    const result = voteResult(this.#options.membership.current, this.#votes);
    if (result === "lost") this.follow(this.#term, undefined);
    if (result !== "won") return false;
    if (this.#role === "candidate") return true;
    this.campaign("real");
    return false;
  }

  #timeoutMs(): number {
    const { electionTimeoutMs } = this.#options;
    const share = this.#isLeaderLost ? jitterShareWithoutConnection : 1;
    return electionTimeoutMs + this.#extensionMs + share * (this.#randomTimeoutMs - electionTimeoutMs);
  }

  /** Restarts the election timer. */
  #wait(): void {
    this.#silentMs = 0;
    this.#extensionMs = 0;
    this.#isLeaderLost = false;
    this.#randomTimeoutMs = this.#options.electionTimeoutMs * (1 + this.#options.random.float());
  }
}
