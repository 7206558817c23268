/**
 * Elects the shared journal's primary through ZooKeeper (docs/internals/shared-journal.md, docs/formats/zookeeper.md). This
 * provides liveness only: the elected master tries to lead, and the store decides whose writes commit.
 *
 * Each candidate watches its predecessor, so a failure wakes only one. The list is reread, after a `sync`, on every
 * event and reconnection. A candidacy survives a lost connection. After a session expires, a new one starts at once
 * with the same mark. While ZooKeeper is down, the leader stays leader and no other master is elected.
 */

import { parseAddress } from "../../base/address.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { Random } from "../../base/random.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Metrics } from "../../io/metrics.ts";
import type { Network } from "../../io/network.ts";
import type { Acl } from "../../zookeeper/protocol.ts";
import type { SessionState } from "../../zookeeper/session.ts";
import type { ZooKeeper } from "../../zookeeper/zookeeper.ts";
import type { Candidate, Election, ElectionView } from "./election.ts";
import { LeaderProbe, type LeaderProbeLimits } from "./leader-probe.ts";
import {
  type CandidateData,
  type CandidateNode,
  electionPaths,
  isNextInLine,
  type LeaderData,
  nodeBefore,
  type Ranking,
  rank,
} from "./nodes.ts";
import { ElectionRecords } from "./records.ts";

export type ZooKeeperElectionLimits = {
  /** Polling interval for the list, which notices changes to nodes that this master does not watch. */
  readonly pollEveryMs: number;
  /** How long `start` waits for a first response, to report misconfiguration early. */
  readonly startWaitMs: number;
  /** An elected master whose takeover makes no progress for this long yields. Doubles each time. */
  readonly takeoverTimeoutMs: number;
  readonly takeoverTimeoutMsMax: number;
  /** Retry delay after an error that is probably permanent. */
  readonly problemRetryMs: number;
  /** Retry delay after a lost request. */
  readonly retryMs: number;
  /** Maximum time that `yieldTo` without a successor waits for ZooKeeper. */
  readonly yieldWaitMs: number;
  readonly probe: LeaderProbeLimits;
};

export const defaultZooKeeperElectionLimits: ZooKeeperElectionLimits = {
  pollEveryMs: 2000,
  startWaitMs: 1000,
  takeoverTimeoutMs: 5000,
  takeoverTimeoutMsMax: 300_000,
  problemRetryMs: 3000,
  retryMs: 50,
  yieldWaitMs: 1000,
  probe: { pingEveryMs: 100, silenceMs: 700 },
};

export type ZooKeeperElectionOptions = {
  /** Opens a session. There is never more than one at a time. */
  readonly connect: () => ZooKeeper;
  /** The way to the leader's RPC port. */
  readonly network: Network;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly random: Random;
  readonly metrics?: Metrics | undefined;
  /** A node's path: of this cluster alone. */
  readonly root: string;
  readonly acl: readonly Acl[];
  readonly clusterId: string;
  readonly software: string;
  /** This master, as the others should see it. */
  readonly candidate: () => Candidate;
  /** The incarnation of this master's directory, which no other process uses. */
  readonly incarnation: string;
  /** 32 random hexadecimal digits. */
  readonly newMark: () => string;
  readonly limits?: Partial<ZooKeeperElectionLimits>;
};

type Yield = { readonly id: string | undefined; readonly settle: (error?: HeadpondError) => void };

const roundsMax = 20;

export class ZooKeeperElection implements Election {
  readonly #options: ZooKeeperElectionOptions;
  readonly #limits: ZooKeeperElectionLimits;
  readonly #logger: Logger;
  readonly #listeners: ((view: ElectionView) => void)[] = [];
  readonly #closing = new AbortController();
  #view: ElectionView = { shouldLead: false, leader: undefined, candidates: [], absent: [], connected: false };
  #viewText = "";
  #loop: Promise<void> | undefined;
  #zookeeper: ZooKeeper | undefined;
  #records: ElectionRecords | undefined;
  #mark: string;
  #ranking: Ranking | undefined;
  /** The ranking was read on the current connection, so watches cover all later changes. */
  #isFresh = false;
  /** The list must be read again, at once or when it is due. */
  #mustList = true;
  #listDueMs = 0;
  /** The probe suspects the leader, and the list does not contradict it. */
  #isHinted = false;
  #knownDueMs = 0;
  #known: readonly CandidateData[] = [];
  #problem: HeadpondError | undefined;
  /** The epoch that this master claimed in the store and announced. */
  #announced: number | undefined;
  #yield: Yield | undefined;
  #probe: { readonly mark: string; readonly rpc: string; readonly probe: LeaderProbe } | undefined;
  #shouldSinceMs: number | undefined;
  #takeoverTimeoutMs: number;
  #wake: () => void = () => {};
  #isDirty = false;
  #onRoundEnd: () => void = () => {};
  #countHint: () => void = () => {};
  #countSession: () => void = () => {};

  constructor(options: ZooKeeperElectionOptions) {
    this.#options = options;
    this.#limits = { ...defaultZooKeeperElectionLimits, ...options.limits };
    this.#logger = options.logger.child({ part: "election" });
    this.#takeoverTimeoutMs = this.#limits.takeoverTimeoutMs;
    this.#mark = options.newMark();
    if (options.metrics !== undefined) this.#count(options.metrics);
  }

  get view(): ElectionView {
    return this.#view;
  }

  onChange(listener: (view: ElectionView) => void): void {
    this.#listeners.push(listener);
  }

  /** Rejects with `invalid` if the root is found at once to belong to another cluster, and with `denied`. */
  async start(): Promise<void> {
    const firstRound = new Promise<void>((resolve) => (this.#onRoundEnd = resolve));
    this.#loop = this.#run();
    await Promise.race([firstRound, this.#options.clock.sleep(this.#limits.startWaitMs, this.#closing.signal)]);
    if (this.#problem === undefined) return;
    const problem = this.#problem;
    await this.close();
    throw problem;
  }

  progressed(): void {
    if (this.#shouldSinceMs !== undefined) this.#shouldSinceMs = this.#options.clock.monotonicMs();
  }

  announce(epoch: number): void {
    this.#announced = epoch;
    this.#mustList = true;
    this.#takeoverTimeoutMs = this.#limits.takeoverTimeoutMs;
    this.#wakeLoop();
  }

  async yieldTo(id: string | undefined, signal?: AbortSignal): Promise<void> {
    if (id !== undefined) {
      if (!this.#view.connected) {
        throw new HeadpondError("unavailable", `ZooKeeper does not answer: ${id} cannot be made the next leader now`, {
          retryable: false,
        });
      }
      const target = this.#ranking?.order.find((node) => node.id === id);
      if (target === undefined) throw new HeadpondError("not-found", `${id} does not take part in the election now`);
      if (target.mark === this.#mark) return;
    }
    this.#yield?.settle();
    const { clock } = this.#options;
    const waiting = new AbortController();
    const done = new Promise<void>((resolve, reject) => {
      this.#yield = { id, settle: (error) => (error === undefined ? resolve() : reject(error)) };
    });
    this.#announced = undefined;
    this.#publish();
    this.#wakeLoop();
    const stop = AbortSignal.any([waiting.signal, this.#closing.signal, ...(signal === undefined ? [] : [signal])]);
    const late = clock.sleep(id === undefined ? this.#limits.yieldWaitMs : Number(2 ** 31 - 1), stop);
    try {
      await Promise.race([done, late]);
    } finally {
      waiting.abort(new Error("answered"));
      late.catch(() => {});
      done.catch(() => {});
    }
  }

  async forget(id: string): Promise<void> {
    const records = this.#records;
    if (records === undefined || !this.#view.connected) {
      throw new HeadpondError("unavailable", `ZooKeeper does not answer: ${id} cannot be removed now`);
    }
    if (this.#view.candidates.some((candidate) => candidate.id === id)) {
      throw new HeadpondError("invalid", `${id} is still in the election: stop it first`);
    }
    if (!this.#known.some((candidate) => candidate.id === id)) {
      throw new HeadpondError("not-found", `${id} is not a master of this cluster`);
    }
    await records.forget(id);
    this.#known = this.#known.filter((candidate) => candidate.id !== id);
    this.#publish();
  }

  async close(): Promise<void> {
    this.#closing.abort(new Error("the election was closed"));
    this.#announced = undefined;
    this.#yield?.settle();
    this.#probe?.probe.close();
    this.#wake();
    // Closing the session deletes its node at once.
    await this.#zookeeper?.close();
    await this.#loop;
  }

  async #run(): Promise<void> {
    const { connect, clock } = this.#options;
    const { signal } = this.#closing;
    while (!signal.aborted) {
      const zookeeper = connect();
      this.#countSession();
      this.#zookeeper = zookeeper;
      const { root, acl } = this.#options;
      const records = new ElectionRecords({
        zookeeper,
        acl,
        paths: electionPaths(root),
        onStale: (what) => this.#stale(what),
      });
      this.#records = records;
      this.#mustList = true;
      const forgetState = zookeeper.onState(() => {
        // The list may have changed while the connection was down.
        this.#mustList = true;
        this.#isFresh = false;
        this.#publish();
        this.#wakeLoop();
      });
      await this.#takePart(zookeeper, records);
      forgetState();
      await zookeeper.close();
      this.#records = undefined;
      this.#isFresh = false;
      this.#publish();
      if (zookeeper.state !== "auth-failed" || signal.aborted) continue;
      this.#problem = new HeadpondError("denied", "ZooKeeper rejected this master's credentials");
      this.#endRound();
      this.#publish();
      await clock.sleep(this.#limits.problemRetryMs, signal).catch(() => {});
    }
  }

  /** Participates in the election for as long as the session lasts. */
  async #takePart(zookeeper: ZooKeeper, records: ElectionRecords): Promise<void> {
    const { clusterId } = this.#options;
    const { problemRetryMs, retryMs } = this.#limits;
    let isPrepared = false;
    while (!this.#closing.signal.aborted && !isOver(zookeeper.state)) {
      this.#isDirty = false;
      let waitMs = this.#limits.pollEveryMs;
      if (zookeeper.state === "connected") {
        try {
          if (!isPrepared) await records.prepare(clusterId);
          isPrepared = true;
          await this.#round(records);
          this.#endRound();
          waitMs = Math.max(1, this.#listDueMs - this.#options.clock.monotonicMs());
        } catch (error) {
          waitMs = this.#failed(toHeadpondError(error), zookeeper) ? problemRetryMs : retryMs;
        }
      }
      await this.#stirred(waitMs);
    }
  }

  /** Whether it is more than a request that was lost. */
  #failed(error: HeadpondError, zookeeper: ZooKeeper): boolean {
    this.#mustList = true;
    const isProblem = !error.retryable && !isOver(zookeeper.state);
    if (isProblem) {
      this.#isFresh = false;
      this.#logger.error("this master cannot take part in the election", { error });
      this.#problem = error;
      this.#endRound();
    } else {
      this.#logger.debug("cannot read the election state", { error });
    }
    this.#publish();
    return isProblem;
  }

  /** Updates this master's nodes, reads the others', and updates the view. */
  async #round(records: ElectionRecords): Promise<void> {
    const { clock } = this.#options;
    for (let rounds = 0; rounds < roundsMax; rounds++) {
      if (this.#yield !== undefined) await this.#stepBack(records, this.#yield);
      await records.enter(this.#mark, this.#candidateData());
      const isListed = this.#mustList || clock.monotonicMs() >= this.#listDueMs;
      if (isListed) {
        this.#mustList = false;
        // The leader watches the whole list; the other masters poll it.
        await records.list(this.#announced !== undefined);
        this.#listWithin(this.#limits.pollEveryMs, true);
      }
      const { nodes } = records;
      const own = nodes.find(({ name }) => name === records.own);
      if (own === undefined) {
        // The node is newer than the list, or was deleted to send this master to the end of the queue.
        if (isListed && records.own === undefined) this.#mark = this.#options.newMark();
        this.#mustList = true;
        continue;
      }
      if (!(await this.#clear(records, nodes, own))) continue;
      const leader = await records.leader();
      if (await this.#publishLeadership(records, leader)) continue;
      const ranking = rank(records.nodes, leader);
      const before = nodeBefore(ranking.order, this.#mark);
      if (before !== undefined && !(await records.watch(before.name))) {
        this.#mustList = true;
        continue;
      }
      const isHinted = this.#probe?.probe.isGone === true && isNextInLine(ranking, this.#mark);
      const isNewLeader = (isHinted || before === undefined) && !this.#view.shouldLead;
      // A possibly stale ranking never elects this master.
      if (isNewLeader && !isListed) {
        this.#mustList = true;
        continue;
      }
      await this.#readKnown(records);
      this.#ranking = ranking;
      this.#isFresh = true;
      this.#isHinted = isHinted;
      this.#problem = undefined;
      this.#watchLeader(ranking);
      this.#publish();
      this.#checkTakeoverTimeout(ranking);
      if (this.#yield === undefined) return;
    }
    throw new HeadpondError("unavailable", `ZooKeeper: the candidate list kept changing for ${roundsMax} rounds`);
  }

  #stale(what: "list" | "leader"): void {
    if (what === "list") this.#mustList = true;
    // The old leader may be gone. All masters get this event at once, so their reads are spread out.
    else this.#listWithin(this.#limits.pollEveryMs / 2);
    this.#wakeLoop();
  }

  /** Schedules the next listing. An earlier due time stays, unless the list has just been read. */
  #listWithin(durationMs: number, isRead = false): void {
    const { clock, random } = this.#options;
    const dueMs = clock.monotonicMs() + durationMs * (0.5 + random.float() / 2);
    this.#listDueMs = isRead ? dueMs : Math.min(dueMs, this.#listDueMs);
  }

  async #readKnown(records: ElectionRecords): Promise<void> {
    const nowMs = this.#options.clock.monotonicMs();
    if (nowMs < this.#knownDueMs) return;
    this.#known = await records.known();
    this.#knownDueMs = nowMs + this.#limits.pollEveryMs;
  }

  /** Removes this master's nodes from earlier sessions or processes. False: its current node is outdated. */
  async #clear(records: ElectionRecords, nodes: readonly CandidateNode[], own: CandidateNode): Promise<boolean> {
    const { id, rpc, http, featureLevel, incarnation } = this.#candidateData();
    for (const node of nodes) {
      if (node.name === own.name) continue;
      if (node.incarnation === incarnation) await records.removeNode(node.name);
      else if (node.id === id) this.#logger.warn("another master has the same id", { id, rpc: node.rpc });
    }
    const isSame = own.id === id && own.rpc === rpc && own.http === http && own.featureLevel === featureLevel;
    if (isSame) return true;
    records.renew();
    this.#mustList = true;
    return false;
  }

  /** Publishes this master's leadership, if not yet written. True: read the nodes again. */
  async #publishLeadership(records: ElectionRecords, leader: LeaderData | undefined): Promise<boolean> {
    const epoch = this.#announced;
    if (epoch === undefined || (leader?.epoch === epoch && leader.mark === this.#mark)) return false;
    if (leader !== undefined && leader.epoch > epoch) {
      this.#logger.info("another master has claimed a later epoch", { id: leader.id, epoch: leader.epoch });
      this.#announced = undefined;
      return false;
    }
    const { id } = this.#candidateData();
    await records.setLeader({ id, mark: this.#mark, epoch, successor: undefined });
    this.#isHinted = false;
    return true;
  }

  async #stepBack(records: ElectionRecords, request: Yield): Promise<void> {
    const { id } = request;
    const nodes = id === undefined ? [] : await records.list(false);
    const leader = id === undefined ? undefined : await records.leader();
    const target = nodes.find((node) => node.id === id);
    if (id !== undefined && target === undefined) {
      this.#settleYield(request, new HeadpondError("not-found", `${id} does not take part in the election now`));
      return;
    }
    this.#mark = this.#options.newMark();
    this.#mustList = true;
    const self = this.#candidateData();
    const before = leader ?? { id: self.id, mark: "", epoch: 0 };
    const data = target === undefined ? undefined : { ...before, successor: target.mark };
    try {
      await records.stepBack(this.#mark, self, data);
      this.#settleYield(request);
    } catch (error) {
      // A yield without a successor stays pending until done. With a successor, the caller must retry.
      if (id !== undefined) this.#settleYield(request, toHeadpondError(error));
      else if (isHeadpondError(error, "not-found")) return;
      throw error;
    }
  }

  #settleYield(request: Yield, error?: HeadpondError): void {
    if (this.#yield === request) this.#yield = undefined;
    request.settle(error);
  }

  /** The next candidate probes the leader. */
  #watchLeader(ranking: Ranking): void {
    const { network, clock, software, clusterId } = this.#options;
    const { leader } = ranking;
    const wanted = isNextInLine(ranking, this.#mark) && leader !== undefined && leader.rpc !== "" ? leader : undefined;
    const current = this.#probe;
    if (current?.mark === wanted?.mark && current?.rpc === wanted?.rpc) return;
    current?.probe.close();
    this.#probe = undefined;
    if (wanted === undefined) return;
    const { mark, rpc } = wanted;
    const probe = new LeaderProbe({
      network,
      clock,
      logger: this.#logger,
      address: parseAddress(rpc),
      self: { software, role: "master", name: this.#candidateData().id, clusterId },
      limits: this.#limits.probe,
      onHint: (isGone) => {
        if (isGone) this.#countHint();
        else this.#isHinted = false;
        // A suspicion takes effect only after the list is reread, and is withdrawn at once.
        this.#mustList = true;
        this.#publish();
        this.#wakeLoop();
      },
    });
    this.#probe = { mark, rpc, probe };
  }

  /** An elected master that fails to take over must not block the others. */
  #checkTakeoverTimeout({ order }: Ranking): void {
    const nowMs = this.#options.clock.monotonicMs();
    const isAlone = order.every(({ mark }) => mark === this.#mark);
    if (isAlone || this.#announced !== undefined || order[0]?.mark !== this.#mark) {
      this.#shouldSinceMs = undefined;
      return;
    }
    this.#shouldSinceMs ??= nowMs;
    if (nowMs - this.#shouldSinceMs < this.#takeoverTimeoutMs) return;
    this.#logger.warn("this master was elected but did not take over in time: yielding to the others", {
      afterMs: this.#takeoverTimeoutMs,
    });
    this.#shouldSinceMs = undefined;
    this.#takeoverTimeoutMs = Math.min(this.#limits.takeoverTimeoutMsMax, this.#takeoverTimeoutMs * 2);
    this.#yield = { id: undefined, settle: () => {} };
  }

  #publish(): void {
    const connected = this.#zookeeper?.state === "connected" && this.#isFresh;
    const order = this.#ranking?.order ?? [];
    const shouldLead = this.#shouldLead(connected);
    const newest = new Map<string, CandidateNode>();
    for (const node of order) if ((newest.get(node.id)?.number ?? -1) < node.number) newest.set(node.id, node);
    const candidates = [...newest.values()].map(asCandidate);
    const absent = this.#known.filter(({ id }) => !newest.has(id)).map(asCandidate);
    const own = this.#announced === undefined ? undefined : { id: this.#candidateData().id, epoch: this.#announced };
    const leader = own ?? this.#ranking?.leads;
    this.#view = { shouldLead, leader, candidates, absent, connected, problem: this.#problem?.message };
    const text = JSON.stringify(this.#view);
    if (text === this.#viewText) return;
    this.#viewText = text;
    for (const listener of this.#listeners) listener(this.#view);
  }

  #shouldLead(connected: boolean): boolean {
    if (this.#closing.signal.aborted || this.#yield !== undefined) return false;
    if (this.#announced !== undefined) return true;
    const ranking = this.#ranking;
    if (!connected || ranking === undefined) return false;
    if (ranking.order[0]?.mark === this.#mark) return true;
    return this.#isHinted;
  }

  #candidateData(): CandidateData {
    const { candidate, incarnation } = this.#options;
    return { ...candidate(), incarnation };
  }

  #endRound(): void {
    this.#onRoundEnd();
  }

  /** Wakes the election loop. */
  #wakeLoop(): void {
    this.#isDirty = true;
    this.#wake();
  }

  async #stirred(timeoutMs: number): Promise<void> {
    if (this.#isDirty || this.#closing.signal.aborted) return;
    await new Promise<void>((resolve) => {
      const timer = this.#options.clock.timer(timeoutMs, resolve);
      this.#wake = () => {
        timer.clear();
        resolve();
      };
    });
    this.#wake = () => {};
  }

  #count(metrics: Metrics): void {
    const isConnected = (): number => (this.#view.connected ? 1 : 0);
    metrics.gauge("headpond_election_connected", "1 while ZooKeeper is connected.", isConnected);
    metrics.gauge(
      "headpond_election_candidates",
      "Masters that are candidates in the election.",
      () => this.#view.candidates.length,
    );
    const countHint = metrics.counter(
      "headpond_election_hints_total",
      "Times that the next candidate suspected the leader of being down.",
    );
    const countSession = metrics.counter("headpond_election_sessions_total", "ZooKeeper sessions started.");
    this.#countHint = () => countHint();
    this.#countSession = () => countSession();
  }
}

function asCandidate({ id, rpc, http, featureLevel }: CandidateData): Candidate {
  return { id, rpc, http, featureLevel };
}

function isOver(state: SessionState): boolean {
  return state !== "connecting" && state !== "connected";
}
