/** The members of a shared journal, as seen by the election. Masters join and leave without a membership change. */

import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import { faultOf } from "../../base/status/master-health.ts";
import type { Clock } from "../../io/clock.ts";
import type { Candidate, Election } from "../election/election.ts";
import type { JournalMember, JournalStatus, MemberChange } from "../journal.ts";
import { bestStandby } from "./succession.ts";

export type SharedMembersOptions = {
  readonly id: string;
  readonly election: Election;
  readonly clock: Clock;
  /** Timeout for a successor to take over. */
  readonly timeoutMs: number;
  readonly isLeading: () => boolean;
  /** The newest epoch that this master knows. */
  readonly epoch: () => number;
  readonly own: () => { readonly appliedIndex: number; readonly digestIndex?: number; readonly digest?: string };
  readonly askMember?: AskMember;
};

/** Queries a master, by its RPC address, for its progress and wall-clock time. */
export type AskMember = (rpc: string) => Promise<Reported & { readonly wallMs: number }>;

type Reported = Pick<JournalMember, "software" | "health" | "declaredDigest"> & { readonly appliedIndex: number };
type Answer = Reported & { readonly clockEpochMs: number; readonly atMs: number };

/** Minimum interval between status requests to the members, and how long a response is shown. */
const askEveryMs = 500;
const answerKeptMs = 5000;

export class SharedMembers {
  readonly #options: SharedMembersOptions;
  readonly #listeners: (() => void)[] = [];
  #waiting: (() => void)[] = [];
  readonly #answers = new Map<string, Answer>();
  readonly #askedAtMs = new Map<string, number>();

  constructor(options: SharedMembersOptions) {
    this.#options = options;
  }

  get candidates(): readonly Candidate[] {
    return this.#options.election.view.candidates;
  }

  get election(): NonNullable<JournalStatus["election"]> {
    const { connected, candidates, problem } = this.#options.election.view;
    return { connected, candidates: candidates.length, ...defined({ problem }) };
  }

  /** The leader's RPC address, `host:port`. */
  get leaderAddress(): string | undefined {
    const { leaderId } = this;
    const rpc = this.candidates.find(({ id }) => id === leaderId)?.rpc;
    return rpc === "" ? undefined : rpc;
  }

  /** The leader of the newest known epoch. */
  get leaderId(): string | undefined {
    const { id, election, isLeading, epoch } = this.#options;
    if (isLeading()) return id;
    const { leader } = election.view;
    // This master's own announcement is outdated, and another's may be: clients would be redirected in circles.
    return leader === undefined || leader.id === id || leader.epoch < epoch() ? undefined : leader.id;
  }

  members(): readonly JournalMember[] {
    const { id: ownId, own, election } = this.#options;
    const { leaderId } = this;
    const { connected, candidates, absent = [] } = election.view;
    const describe = ({ id, rpc, http, featureLevel }: Candidate, isThere: boolean): JournalMember => {
      const self = id === ownId ? own() : undefined;
      if (self === undefined && isThere) this.#ask(id, rpc);
      const answer = this.#answerOf(id);
      return {
        id,
        address: "",
        rpc: rpc === "" ? undefined : rpc,
        http: http === "" ? undefined : http,
        voter: true,
        leader: id === leaderId,
        appliedIndex: self?.appliedIndex ?? answer?.appliedIndex,
        digestIndex: self?.digestIndex,
        digest: self?.digest,
        featureLevel,
        software: answer?.software,
        health: answer?.health,
        declaredDigest: answer?.declaredDigest,
        clockEpochMs: answer?.clockEpochMs,
        reachable: id === ownId || (connected && isThere),
      };
    };
    const known = [
      ...candidates.map((candidate) => describe(candidate, true)),
      ...absent.map((candidate) => describe(candidate, false)),
    ];
    if (known.some(({ id }) => id === ownId)) return known;
    // The election's service has not answered yet.
    const self = describe({ id: ownId, rpc: "", http: "", featureLevel: 0 }, true);
    return [{ ...self, featureLevel: undefined }, ...known];
  }

  /** The other masters that are in the election. */
  others(): readonly JournalMember[] {
    return this.members().filter(({ id, reachable }) => id !== this.#options.id && reachable);
  }

  /** The master to hand over to. Undefined: the next in the election's queue will do. */
  get successor(): string | undefined {
    const others = this.others();
    return others.some(({ health }) => faultOf(health, false) !== undefined) ? bestStandby(others)?.id : undefined;
  }

  /** As of the leader's last answer; 0 if there is none. */
  get leaderAppliedIndex(): number {
    const { leaderId } = this;
    return (leaderId === undefined ? undefined : this.#answerOf(leaderId)?.appliedIndex) ?? 0;
  }

  #answerOf(id: string): Answer | undefined {
    const answer = this.#answers.get(id);
    const isRecent = answer !== undefined && this.#options.clock.monotonicMs() - answer.atMs < answerKeptMs;
    return isRecent ? answer : undefined;
  }

  #ask(id: string, rpc: string): void {
    const { askMember, clock } = this.#options;
    const nowMs = clock.monotonicMs();
    if (askMember === undefined || rpc === "" || nowMs - (this.#askedAtMs.get(id) ?? -askEveryMs) < askEveryMs) return;
    this.#askedAtMs.set(id, nowMs);
    askMember(rpc).then(
      ({ wallMs, ...reported }) => {
        const atMs = clock.monotonicMs();
        this.#answers.set(id, { ...reported, clockEpochMs: wallMs - atMs, atMs });
      },
      // Then it is not known.
      () => {},
    );
  }

  /** How many masters rank before this one for the next checkpoint: standbys in candidate order, then the leader. */
  get checkpointRank(): number {
    const { leaderId } = this;
    const order = this.candidates.map(({ id }) => id).filter((id) => id !== leaderId);
    const at = order.indexOf(this.#options.id);
    return at < 0 ? order.length : at;
  }

  onChange(listener: () => void): void {
    this.#listeners.push(listener);
  }

  changed(): void {
    for (const listener of this.#listeners) listener();
    for (const wake of this.#waiting.splice(0)) wake();
  }

  notLeader(): HeadpondError {
    // A master that is handing over does not redirect clients to itself.
    const leader = this.#options.isLeading() ? undefined : this.leaderAddress;
    const where = leader === undefined ? "no master leads at the moment: ask again" : `ask ${leader}`;
    return new HeadpondError(
      "not-leader",
      `this master does not lead: ${where}`,
      leader === undefined ? {} : { details: { leader } },
    );
  }

  /** Only an absent master can be removed. */
  async change(change: MemberChange): Promise<void> {
    const { election } = this.#options;
    if (change.kind === "remove" && election.forget !== undefined) return election.forget(change.id);
    throw new HeadpondError(
      "unsupported",
      "masters of a shared journal join and leave automatically: start one with this store and cluster id, or stop one",
    );
  }

  /** Throws `not-found` if `wanted` is not a candidate, and `unavailable` if there is no other candidate. */
  checkSuccessor(wanted: string | undefined): void {
    if (!this.#options.election.view.connected) {
      throw new HeadpondError("unavailable", "ZooKeeper does not answer: no other master could take over now", {
        retryable: false,
      });
    }
    const others = this.candidates.filter(({ id }) => id !== this.#options.id).map(({ id }) => id);
    if (others.length === 0) throw new HeadpondError("unavailable", "there is no other master to lead: start one");
    if (wanted === undefined || others.includes(wanted)) return;
    throw new HeadpondError(
      "not-found",
      `${wanted} is not a master of this cluster; the others are ${others.join(", ")}`,
    );
  }

  /** Resolves when another master announces that it leads. Throws `timeout`, `cancelled`. */
  async otherLeads(signal: AbortSignal | undefined): Promise<void> {
    const { clock, timeoutMs } = this.#options;
    const endMs = clock.monotonicMs() + timeoutMs;
    while (this.leaderId === undefined || this.leaderId === this.#options.id) {
      signal?.throwIfAborted();
      const leftMs = endMs - clock.monotonicMs();
      if (leftMs <= 0) {
        throw new HeadpondError(
          "timeout",
          `this master stepped down, but no other master took over within ${timeoutMs} ms`,
        );
      }
      await new Promise<void>((resolve) => {
        const timer = clock.timer(Math.min(leftMs, pollMs), resolve);
        this.#waiting.push(() => {
          timer.clear();
          resolve();
        });
      });
    }
  }
}

/** Polling interval for the signal. */
const pollMs = 50;
