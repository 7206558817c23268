/**
 * Tracks the other masters (identity, addresses, reports) and carries out membership changes on the leader. The leader
 * also keeps the member descriptions in the log (incarnation, addresses) up to date.
 */

import { type Address, parseAddress } from "../../base/address.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import { faultOf, type MasterHealth, masterHealthLimits } from "../../base/status/master-health.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import { isJoint, isVoter, type MembershipChange, membersOf } from "../../raft/membership.ts";
import type { Raft } from "../../raft/raft.ts";
import type { Configuration, MemberDescription, NodeId, PeerHealth } from "../../raft/types.ts";
import type { JournalCluster, JournalMember, MemberChange } from "../journal.ts";
import type { PeerIdentity, PeerReport, Peers } from "../peers/peers.ts";
import type { RaftIdentity } from "./identity.ts";

export type RaftMembersOptions = {
  readonly core: Raft;
  readonly peers: Peers;
  readonly identity: RaftIdentity;
  readonly clock: Clock;
  readonly logger: Logger;
  /** Timeout of a leadership transfer. */
  readonly transferTimeoutMs: number;
  /** Stands for election as soon as a majority is connected. */
  readonly succeeds: boolean;
  readonly software: string;
  readonly featureLevel: number;
  readonly limits: RaftMembersLimits;
  readonly addresses: () => { readonly rpc: string; readonly http: string };
  /** This master's report about its state. */
  readonly state: () => Pick<
    PeerReport,
    "appliedIndex" | "digestIndex" | "digest" | "sees" | "full" | "health" | "declaredDigest"
  >;
  /** The core has something to do. */
  readonly wake: () => void;
};

export type RaftMembersLimits = {
  /** Interval between reports. A change other than the applied index is reported at once. */
  readonly reportEveryMs: number;
  /** Interval for checking whether there is something to report or record. */
  readonly pollEveryMs: number;
  /** A member is unreachable after this long without contact. */
  readonly silentMs: number;
  /** A learner counts as caught up within this many entries. */
  readonly caughtUpEntries: number;
  /** Timeout of a membership change: it fails if it has not started, and has an unknown outcome if it has. */
  readonly changeTimeoutMs: number;
  /** Before a removal, time for the remaining voters to respond. */
  readonly answerTimeoutMs: number;
};

export const defaultRaftMembersLimits: RaftMembersLimits = {
  reportEveryMs: 1000,
  pollEveryMs: 50,
  silentMs: 3000,
  caughtUpEntries: 1000,
  changeTimeoutMs: 10_000,
  answerTimeoutMs: 1000,
};

/** A refused peer retries well within this time. */
const refusalKeptMs = 60_000;

type Reported = { readonly report: PeerReport; readonly atMs: number };

export class RaftMembers implements Omit<JournalCluster, "freshnessMs"> {
  readonly #options: RaftMembersOptions;
  readonly #reports = new Map<NodeId, Reported>();
  readonly #connected = new Set<NodeId>();
  readonly #refused = new Map<NodeId, { readonly reason: string; readonly atMs: number }>();
  /** The actual addresses of members that are not at their configured ones. */
  #moved: Readonly<Record<NodeId, string>> = {};
  readonly #listeners: (() => void)[] = [];
  /** Conditions that are rechecked after every turn of the core. */
  readonly #watchers = new Set<() => void>();
  #configuration: Configuration | undefined;
  #leader: NodeId | undefined;
  #reported: PeerReport | undefined;
  #reportedAtMs = Number.NEGATIVE_INFINITY;
  #polledAtMs = Number.NEGATIVE_INFINITY;
  #isShortOfSpace = false;
  #closed = false;
  #succeeds: boolean;

  constructor(options: RaftMembersOptions) {
    this.#options = options;
    this.#succeeds = options.succeeds;
  }

  members(): readonly JournalMember[] {
    const { core, identity, clock, limits } = this.#options;
    const { configuration } = core.configuration;
    const nowMs = clock.monotonicMs();
    const self = this.#ownReport();
    return membersOf(configuration).map((id) => {
      const described = configuration.members[id];
      const isSelf = id === identity.self.id;
      const received = this.#reports.get(id);
      const report = isSelf ? self : received?.report;
      const hasDigest = report !== undefined && report.digestIndex > 0;
      return {
        id,
        address: described?.address ?? "",
        rpc: known(report?.rpc) ?? described?.rpc,
        http: known(report?.http) ?? described?.http,
        voter: isVoter(configuration, id),
        leader: id === core.leader,
        appliedIndex: report?.appliedIndex,
        digestIndex: hasDigest ? report.digestIndex : undefined,
        digest: hasDigest ? report.digest : undefined,
        featureLevel: report?.featureLevel,
        software: known(report?.software),
        clockEpochMs: received?.report.wallMs === undefined ? undefined : received.report.wallMs - received.atMs,
        health: isSelf ? self.health : this.#reportedHealth(id),
        declaredDigest: report?.declaredDigest,
        refused: this.#refusalOf(id, nowMs),
        awaited: !isSelf && described?.incarnation === "" && !this.#connected.has(id),
        reachable: isSelf || (this.#connected.has(id) && nowMs - (received?.atMs ?? 0) < limits.silentMs),
      };
    });
  }

  /** Omits members whose disk never joined: their ids can be reused. */
  removed(): readonly NodeId[] {
    const { configuration } = this.#options.core.configuration;
    const present = membersOf(configuration);
    const described = Object.entries(configuration.members);
    return described.flatMap(([id, { incarnation }]) => (incarnation === "" || present.includes(id) ? [] : [id]));
  }

  onMembersChange(listener: () => void): void {
    this.#listeners.push(listener);
  }

  /** A member's RPC address. */
  rpcOf(id: NodeId | undefined): string | undefined {
    const { core, identity, addresses } = this.#options;
    if (id === undefined) return undefined;
    if (id === identity.self.id) return known(addresses().rpc);
    return known(this.#reports.get(id)?.report.rpc) ?? core.configuration.configuration.members[id]?.rpc;
  }

  /** As of the leader's last report; 0 if there is no leader. */
  get leaderAppliedIndex(): number {
    const { leader } = this.#options.core;
    return (leader === undefined ? undefined : this.#reports.get(leader)?.report.appliedIndex) ?? 0;
  }

  healthOf(id: NodeId): PeerHealth {
    if (!this.#connected.has(id) || this.#reports.get(id)?.report.full === true) {
      return { isHealthy: false, isIdle: false };
    }
    const health = this.#reportedHealth(id);
    if (health === undefined) return { isHealthy: true, isIdle: false };
    const { receivedIndex, durableIndex, flushMs, pendingMs, error, stalledAgoMs } = health;
    // A shorter wait may be any write that happened to be under way.
    const isLate = pendingMs >= this.#options.limits.reportEveryMs;
    return {
      isHealthy: faultOf(health, false) === undefined,
      isIdle: error === undefined && !isLate && receivedIndex === durableIndex,
      flushMs: isLate ? Math.max(flushMs, pendingMs) : flushMs,
      hasStalled: stalledAgoMs !== undefined && stalledAgoMs < masterHealthLimits.stalledRetryMs,
    };
  }

  #reportedHealth(id: NodeId): MasterHealth | undefined {
    const { clock, limits } = this.#options;
    const received = this.#reports.get(id);
    const isRecent = received !== undefined && clock.monotonicMs() - received.atMs < limits.silentMs;
    return isRecent ? received.report.health : undefined;
  }

  /** Whether too many voters have full disks for anything to commit. */
  get isShortOfSpace(): boolean {
    return this.#isShortOfSpace;
  }

  /** Records a refused peer. It keeps retrying for as long as it runs. */
  refused(id: NodeId, reason: string): void {
    if (membersOf(this.#options.core.configuration.configuration).includes(id))
      this.#refused.set(id, { reason, atMs: this.#options.clock.monotonicMs() });
  }

  #refusalOf(id: NodeId, nowMs: number): string | undefined {
    const refused = this.#refused.get(id);
    return refused !== undefined && nowMs - refused.atMs < refusalKeptMs ? refused.reason : undefined;
  }

  connected({ id }: PeerIdentity, movedTo?: string): void {
    this.#connected.add(id);
    if (this.#moved[id] === movedTo) return;
    const { [id]: _, ...others } = this.#moved;
    this.#moved = movedTo === undefined ? others : { ...others, [id]: movedTo };
  }

  disconnected(id: NodeId): void {
    this.#connected.delete(id);
  }

  reported(id: NodeId, report: PeerReport): void {
    const before = this.#reports.get(id)?.report;
    this.#reports.set(id, { report, atMs: this.#options.clock.monotonicMs() });
    if (before?.full !== report.full) this.#countFull();
    const { rpc, http, featureLevel } = report;
    if (before?.rpc !== rpc || before.http !== http || before.featureLevel !== featureLevel) this.#notify();
  }

  /** After every turn of the core: connects to the current members, and checks whether pending changes are done. */
  turn(): void {
    const { core } = this.#options;
    const { configuration } = core.configuration;
    const isNew = configuration !== this.#configuration;
    if (isNew) {
      this.#configuration = configuration;
      this.#connect(configuration);
      this.#countFull();
    }
    if (isNew || core.leader !== this.#leader) {
      this.#leader = core.leader;
      this.#notify();
    }
    for (const watcher of this.#watchers) watcher();
  }

  /** On every tick: reports to the peers and, on the leader, updates the member descriptions in the log. */
  tick(): void {
    const { clock, limits } = this.#options;
    const nowMs = clock.monotonicMs();
    for (const watcher of this.#watchers) watcher();
    if (this.#succeeds) this.#succeed(nowMs);
    if (nowMs - this.#polledAtMs < limits.pollEveryMs) return;
    this.#polledAtMs = nowMs;
    this.#reportIfDue(nowMs);
    this.#describe();
  }

  async changeMembers(change: MemberChange, signal?: AbortSignal): Promise<void> {
    const { id } = change;
    switch (change.kind) {
      case "add": {
        const { address } = change;
        parseAddress(address);
        // A removed member may return only with its original disk.
        const { incarnation = "" } = this.#options.core.configuration.configuration.members[id] ?? {};
        return this.#change({ type: "add-learner", id, member: { address, incarnation } }, signal);
      }
      case "promote":
        await this.#caughtUp(id, signal);
        // Another caller may have requested the same change.
        if (isVoter(this.#options.core.configuration.configuration, id)) return;
        return this.#change({ type: "promote", id }, signal);
      case "remove":
        return this.#remove(id, signal);
      default:
        return change satisfies never;
    }
  }

  /**
   * Removes a member after a majority of the remaining voters has responded to a message sent after this call; an open
   * connection can outlive its peer by a second. A removal that they cannot commit would be permanent: the leader can
   * neither finish it nor be reelected, and the others lack its log. Throws `unavailable`, naming the missing voters.
   */
  async #remove(removed: NodeId, signal: AbortSignal | undefined): Promise<void> {
    const { core, clock, identity, limits } = this.#options;
    const isSettled = (): boolean => core.role !== "leader" || !this.#isChanging();
    await this.until(isSettled, limits.changeTimeoutMs, signal);
    const sinceMs = clock.monotonicMs();
    let missing: readonly NodeId[] = [];
    const isSafe = (): boolean => {
      const { voters } = core.configuration.configuration;
      const left = voters.filter((id) => id !== removed);
      const answered = core.status.peers.filter(({ leasedAtMs }) => leasedAtMs >= sinceMs).map(({ id }) => id);
      missing = left.filter((id) => id !== identity.self.id && !answered.includes(id));
      return left.length === voters.length || left.length === 0 || (left.length - missing.length) * 2 > left.length;
    };
    await this.until(() => core.role !== "leader" || isSafe(), limits.answerTimeoutMs, signal);
    if (core.role !== "leader") throw this.notLeader();
    if (!isSafe()) {
      throw new HeadpondError(
        "unavailable",
        `without ${removed} no majority of the voters would be left: ${missing.join(", ")} cannot be reached. Replace or remove what is dead first`,
      );
    }
    return this.#change({ type: "remove", id: removed }, signal);
  }

  /** Tries to transfer leadership before this master stops. */
  async handOver(timeoutMs: number): Promise<void> {
    const { core, clock, wake } = this.#options;
    const target = core.successor;
    if (target === undefined || !core.transfer(target, clock.monotonicMs()).accepted) return;
    wake();
    await this.until(() => core.role !== "leader", timeoutMs);
  }

  /** Transfers leadership to a healthy voter, unless this master does not lead or is already transferring. */
  giveUpLeading(): void {
    const { core, clock, wake } = this.#options;
    const target = core.successor;
    if (target === undefined) return;
    // A successor with the same fault would otherwise hand leadership straight back.
    this.#reportIfDue(clock.monotonicMs());
    if (core.transfer(target, clock.monotonicMs()).accepted) wake();
  }

  async transferLeadership(id: string | undefined, signal?: AbortSignal): Promise<void> {
    const { core, clock, identity, wake, transferTimeoutMs } = this.#options;
    const self = identity.self.id;
    const target = id ?? core.successor;
    if (target === undefined) {
      if (core.role !== "leader") throw this.notLeader();
      throw new HeadpondError("unavailable", `${self} cannot hand over: no other voter is connected and healthy`);
    }
    const outcome = core.transfer(target, clock.monotonicMs());
    wake();
    if (!outcome.accepted) {
      if (outcome.reason === "not-leader") throw this.notLeader();
      throw new HeadpondError(outcome.reason === "invalid" ? "invalid" : "overloaded", outcome.message);
    }
    const done = (): boolean => core.role !== "leader" && core.leader !== undefined && core.leader !== self;
    if (await this.until(done, transferTimeoutMs, signal)) return;
    // Asked for again and again, it would hold up all changes each time.
    throw new HeadpondError("timeout", `${target} did not take over leadership: see that it runs, and ask again`, {
      retryable: false,
    });
  }

  notLeader(): HeadpondError {
    const { core, identity } = this.#options;
    const leader = this.rpcOf(core.leader);
    const where = core.leader === undefined ? "there is no leader at the moment" : `${core.leader} does`;
    return new HeadpondError("not-leader", `${identity.self.id} does not lead, ${where}`, {
      details: leader === undefined || core.leader === identity.self.id ? {} : { leader },
    });
  }

  /** Ends all waits. */
  close(): void {
    this.#closed = true;
    for (const watcher of this.#watchers) watcher();
  }

  async #change(change: MembershipChange, signal: AbortSignal | undefined): Promise<void> {
    const { core, clock, limits } = this.#options;
    let outcome = core.changeMembership([change], clock.monotonicMs());
    this.#options.wake();
    // Wait briefly: the leader may be updating member descriptions, and a new leader must commit an entry first.
    const began = await this.until(
      () => {
        if (!outcome.accepted && (outcome.reason === "pending-change" || outcome.reason === "not-ready")) {
          outcome = core.changeMembership([change], clock.monotonicMs());
          if (outcome.accepted) this.#options.wake();
        }
        return outcome.accepted || (outcome.reason !== "pending-change" && outcome.reason !== "not-ready");
      },
      limits.changeTimeoutMs,
      signal,
    );
    if (!outcome.accepted) {
      if (outcome.reason === "not-leader") throw this.notLeader();
      if (outcome.reason === "invalid") throw new HeadpondError("invalid", outcome.message);
      if (outcome.reason === "timeout" || !began) throw new HeadpondError("overloaded", outcome.message);
      throw new HeadpondError("overloaded", outcome.message);
    }
    const { index, term } = outcome;
    // Latched, because the leader may append the new member's description right afterwards, which is not committed yet.
    let isDone = false;
    const isOver = (): boolean => {
      const { index: at, configuration } = core.configuration;
      isDone ||= at >= index && core.commitIndex >= at && !isJoint(configuration);
      return isDone || core.term !== term || core.role !== "leader";
    };
    await this.until(isOver, limits.changeTimeoutMs, signal);
    if (isDone) return;
    throw new HeadpondError(
      "unknown-outcome",
      `the change of ${change.id} was started, but its outcome is unknown: check the members before you retry`,
    );
  }

  /** Whether a membership change is in progress. */
  #isChanging(): boolean {
    const { index, configuration } = this.#options.core.configuration;
    return isJoint(configuration) || index > this.#options.core.commitIndex;
  }

  async #caughtUp(id: NodeId, signal: AbortSignal | undefined): Promise<void> {
    const { core, limits, logger } = this.#options;
    const lag = (): number | undefined => {
      const peer = core.status.peers.find((other) => other.id === id);
      if (peer === undefined) return undefined;
      // A member votes only once it has the membership entry that names its disk, however short the log is.
      const { index, configuration } = core.configuration;
      const knowsItself = peer.matchIndex >= index && configuration.members[id]?.incarnation !== "";
      return knowsItself ? core.lastIndex - peer.matchIndex : Number.POSITIVE_INFINITY;
    };
    if (core.role !== "leader") throw this.notLeader();
    if (lag() === undefined) throw new HeadpondError("invalid", `${id} is not a member: add it first`);
    logger.info("a learner catches up", { id, entries: lag() });
    // Waits until the caller cancels.
    await this.until(
      () => core.role !== "leader" || (lag() ?? 0) <= limits.caughtUpEntries,
      Number.POSITIVE_INFINITY,
      signal,
    );
    if (core.role !== "leader") throw this.notLeader();
  }

  /** Resolves when the condition holds, true, or the time is over, false. Rejects when the signal fires. */
  until(condition: () => boolean, timeoutMs: number, signal?: AbortSignal): Promise<boolean> {
    const { clock } = this.#options;
    const endMs = clock.monotonicMs() + timeoutMs;
    return new Promise((resolve, reject) => {
      const checkCondition = (): void => {
        const holds = condition();
        const isOver = holds || this.#closed || signal?.aborted === true || clock.monotonicMs() >= endMs;
        if (!isOver) return;
        this.#watchers.delete(checkCondition);
        if (holds) resolve(true);
        else if (this.#closed) reject(new HeadpondError("unavailable", "the journal was closed"));
        else if (signal?.aborted === true) reject(signal.reason as Error);
        else resolve(false);
      };
      this.#watchers.add(checkCondition);
      checkCondition();
    });
  }

  /** Updates the members' incarnations and addresses in the log. */
  #describe(): void {
    const { core, identity, clock, wake } = this.#options;
    if (core.role !== "leader" || !core.hasCommitted) return;
    const { configuration } = core.configuration;
    if (this.#isChanging()) return;
    const changes: MembershipChange[] = [];
    for (const id of membersOf(configuration)) {
      const before = configuration.members[id] ?? { address: "", incarnation: "" };
      const isSelf = id === identity.self.id;
      const report = isSelf ? this.#options.addresses() : this.#reports.get(id)?.report;
      const rpc = known(report?.rpc) ?? before.rpc;
      const http = known(report?.http) ?? before.http;
      const member: MemberDescription = {
        address: this.#foundAt(id) ?? before.address,
        incarnation: isSelf ? identity.self.incarnation : identity.incarnationOf(id, configuration),
        ...defined({ rpc, http }),
      };
      const isSame =
        member.address === before.address &&
        member.incarnation === before.incarnation &&
        member.rpc === before.rpc &&
        member.http === before.http;
      if (!isSame) changes.push({ type: "describe", id, member });
    }
    if (changes.length > 0 && core.changeMembership(changes, clock.monotonicMs()).accepted) wake();
  }

  /** The new address of a member that moved, from this master's connections or the others' reports. */
  #foundAt(id: NodeId): string | undefined {
    if (this.#connected.has(id)) return this.#moved[id];
    const finders = [...this.#reports].filter(([finder]) => this.#connected.has(finder));
    return finders.map(([, { report }]) => report.moved?.[id]).find((address) => address !== undefined);
  }

  #succeed(nowMs: number): void {
    const { core, identity, wake } = this.#options;
    const { voters } = core.configuration.configuration;
    const there = voters.filter((id) => id === identity.self.id || this.#connected.has(id));
    if (core.leader !== undefined) this.#succeeds = false;
    if (!this.#succeeds || core.role !== "follower" || there.length * 2 <= voters.length) return;
    core.campaign(nowMs);
    wake();
  }

  #countFull(): void {
    const { voters } = this.#options.core.configuration.configuration;
    const full = voters.filter((id) => this.#reports.get(id)?.report.full === true).length;
    this.#isShortOfSpace = (voters.length - full) * 2 <= voters.length && full > 0;
  }

  #connect(configuration: Configuration): void {
    const { peers, identity, logger } = this.#options;
    const others = new Map<NodeId, Address>();
    for (const id of membersOf(configuration)) {
      const address = configuration.members[id]?.address;
      if (id === identity.self.id || address === undefined) continue;
      try {
        others.set(id, parseAddress(address));
      } catch {
        logger.warn("cannot reach a member: its address is invalid", { id, address });
      }
    }
    peers.setMembers(others);
  }

  #reportIfDue(nowMs: number): void {
    const { peers, limits } = this.#options;
    const report = this.#ownReport();
    if (nowMs - this.#reportedAtMs < limits.reportEveryMs && sameReport(report, this.#reported)) return;
    this.#reportedAtMs = nowMs;
    this.#reported = report;
    peers.report(report);
  }

  #ownReport(): PeerReport {
    const { addresses, software, featureLevel, state, identity, clock } = this.#options;
    const { founded } = identity;
    return { ...addresses(), ...state(), software, featureLevel, founded, moved: this.#moved, wallMs: clock.wallMs() };
  }

  #notify(): void {
    for (const listener of this.#listeners) listener();
  }
}

function known(text: string | undefined): string | undefined {
  return text === "" ? undefined : text;
}

/** All but the indexes and the times, which change all the time. */
function sameReport(a: PeerReport, b: PeerReport | undefined): boolean {
  return (
    a.rpc === b?.rpc &&
    a.http === b.http &&
    a.digestIndex === b.digestIndex &&
    a.digest === b.digest &&
    a.sees === b.sees &&
    a.founded === b.founded &&
    a.full === b.full &&
    a.declaredDigest === b.declaredDigest &&
    (faultOf(a.health, false) === undefined) === (faultOf(b.health, false) === undefined) &&
    a.moved === b.moved
  );
}
