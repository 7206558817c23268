/**
 * An in-memory election for tests and simulations: the first candidate in line should lead. A test may give any master
 * any view, because the journal's safety must not depend on the election.
 */

import { HeadpondError } from "../../base/errors.ts";
import { newestFeatureLevel } from "../../base/releases.ts";
import type { Candidate, Election, ElectionView } from "../../journal/election/election.ts";

export class MemoryElections {
  /** In order of their coming. */
  #line: Candidate[] = [];
  readonly #members = new Map<string, MemoryElection>();
  /** The epoch that each master announced last. */
  readonly announced = new Map<string, number>();
  leader: ElectionView["leader"];

  /** `isReachable: false`: no master gets updates. */
  isReachable = true;

  join(id: string): MemoryElection {
    const member = new MemoryElection(this, {
      id,
      rpc: `${id}:7070`,
      http: `${id}:7071`,
      featureLevel: newestFeatureLevel,
    });
    this.#members.set(id, member);
    return member;
  }

  get line(): readonly string[] {
    return this.#line.map(({ id }) => id);
  }

  /** As when a session expires. */
  expire(id: string): void {
    this.#line = this.#line.filter((candidate) => candidate.id !== id);
    if (this.leader?.id === id) this.leader = undefined;
    this.notifyAll();
  }

  enter(candidate: Candidate): void {
    if (this.#line.some(({ id }) => id === candidate.id)) return;
    this.#line = [...this.#line, candidate];
    this.notifyAll();
  }

  announce(id: string, epoch: number): void {
    this.announced.set(id, epoch);
    this.leader = { id, epoch };
    this.notifyAll();
  }

  /** `first` comes to the head of the line; without it `id` goes to the end. */
  reorder(id: string, first: string | undefined): void {
    const wanted = first ?? id;
    const found = this.#line.find((candidate) => candidate.id === wanted);
    if (found === undefined) throw new HeadpondError("not-found", `${wanted} does not take part`);
    const others = this.#line.filter((candidate) => candidate !== found);
    this.#line = first === undefined ? [...others, found] : [found, ...others];
    this.notifyAll();
  }

  notifyAll(): void {
    if (!this.isReachable) {
      for (const member of this.#members.values()) member.lose();
      return;
    }
    const candidates = this.#line;
    for (const member of this.#members.values()) {
      member.learn({
        shouldLead: candidates[0]?.id === member.id,
        leader: this.leader,
        candidates,
        connected: true,
      });
    }
  }

  leave(member: MemoryElection): void {
    if (this.#members.get(member.id) !== member) return;
    this.#members.delete(member.id);
    this.expire(member.id);
  }
}

export class MemoryElection implements Election {
  readonly id: string;
  readonly #elections: MemoryElections;
  readonly #candidate: Candidate;
  readonly #listeners: ((view: ElectionView) => void)[] = [];
  #view: ElectionView = { shouldLead: false, leader: undefined, candidates: [], connected: false };
  /** The process is paused or partitioned, and receives nothing. */
  isDeaf = false;

  constructor(elections: MemoryElections, candidate: Candidate) {
    this.#elections = elections;
    this.#candidate = candidate;
    this.id = candidate.id;
  }

  get view(): ElectionView {
    return this.#view;
  }

  onChange(listener: (view: ElectionView) => void): void {
    this.#listeners.push(listener);
  }

  async start(): Promise<void> {
    this.#elections.enter(this.#candidate);
  }

  announce(epoch: number): void {
    if (!this.isDeaf) this.#elections.announce(this.id, epoch);
  }

  async yieldTo(id: string | undefined): Promise<void> {
    if (this.isDeaf) throw new HeadpondError("unavailable", "the election does not answer");
    this.#elections.reorder(this.id, id);
  }

  async close(): Promise<void> {
    this.#elections.leave(this);
  }

  learn(view: ElectionView): void {
    if (this.isDeaf) return;
    this.#view = view;
    for (const listener of this.#listeners) listener(view);
  }

  lose(): void {
    this.learn({ ...this.#view, connected: false });
  }

  /** Overrides this member's view, regardless of what the others see. */
  pretend(shouldLead: boolean): void {
    this.#view = { ...this.#view, shouldLead };
    for (const listener of this.#listeners) listener(this.#view);
  }
}
