/**
 * A simulated, unreliable election: sessions expire, notifications are delayed, the service has outages, and sometimes
 * the wrong master is told to lead.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { Candidate, Election, ElectionView } from "../../journal/election/election.ts";
import type { SimProcess, SimWorld } from "./sim-world.ts";

export class SimElections {
  readonly #world: SimWorld;
  #line: { readonly candidate: Candidate; readonly member: SimElection }[] = [];
  #leader: ElectionView["leader"];
  readonly #members = new Set<SimElection>();
  /** Maximum notification delay. */
  delayMs = 5;
  sessionMs = 500;
  /** Until then no notifications are delivered and no session expires. */
  downUntilMs = 0;

  constructor(world: SimWorld) {
    this.#world = world;
    const tend = (): void => {
      this.#expire();
      world.events.after(50, tend);
    };
    world.events.after(50, tend);
  }

  joined(member: SimElection): void {
    this.#members.add(member);
  }

  get isDown(): boolean {
    return this.downUntilMs > this.#world.nowMs;
  }

  get world(): SimWorld {
    return this.#world;
  }

  enter(member: SimElection): void {
    if (this.#line.some((one) => one.member === member)) return;
    // A returning candidate replaces its former entry.
    this.#line = this.#line.filter(({ candidate }) => candidate.id !== member.id);
    this.#line.push({ candidate: member.candidate, member });
    this.notifyAll();
  }

  leave(member: SimElection): void {
    const before = this.#line.length;
    this.#line = this.#line.filter((one) => one.member !== member);
    if (this.#line.length === before) return;
    if (this.#leader?.id === member.id) this.#leader = undefined;
    this.notifyAll();
  }

  announce(member: SimElection, epoch: number): void {
    if (this.isDown) return;
    this.#leader = { id: member.id, epoch };
    this.notifyAll();
  }

  yieldTo(member: SimElection, id: string | undefined): void {
    const wanted = id ?? member.id;
    const found = this.#line.find(({ candidate }) => candidate.id === wanted);
    if (found === undefined) {
      if (id !== undefined) throw new HeadpondError("not-found", `${wanted} does not take part`);
      return;
    }
    const others = this.#line.filter((one) => one !== found);
    this.#line = id === undefined ? [...others, found] : [found, ...others];
    if (this.#leader?.id === member.id) this.#leader = undefined;
    this.notifyAll();
  }

  /** Tells a random master that it should lead. */
  mislead(): void {
    if (this.#line.length === 0 || this.isDown) return;
    const { member } = this.#world.random.pick(this.#line);
    member.notifyLater({ ...this.#viewOf(member), shouldLead: true }, this.delayMs);
    this.#world.events.after(200, () => this.notifyAll());
  }

  notifyAll(): void {
    if (this.isDown) return;
    for (const { member } of this.#line) member.notifyLater(this.#viewOf(member), this.delayMs);
  }

  #viewOf(member: SimElection): ElectionView {
    return {
      shouldLead: this.#line[0]?.member === member,
      leader: this.#leader,
      candidates: this.#line.map(({ candidate }) => candidate),
      connected: true,
    };
  }

  #expire(): void {
    if (this.isDown) return;
    const { nowMs } = this.#world;
    for (const { member } of [...this.#line]) {
      if (!member.isSilent) member.seenAtMs = nowMs;
      else if (nowMs - member.seenAtMs > this.sessionMs) this.leave(member);
    }
    for (const member of this.#members) if (!member.isSilent && member.isIn) this.enter(member);
    for (const member of this.#members) if (!member.isThere) this.#members.delete(member);
    // Missed notifications are sent again.
    if (this.#world.random.chance(0.2)) this.notifyAll();
  }
}

export class SimElection implements Election {
  readonly candidate: Candidate;
  seenAtMs = 0;
  /** Has entered and not left. */
  isIn = false;
  readonly #elections: SimElections;
  readonly #process: SimProcess;
  readonly #listeners: ((view: ElectionView) => void)[] = [];
  #view: ElectionView = { shouldLead: false, leader: undefined, candidates: [], connected: false };
  #notified = 0;
  #received = 0;

  constructor(elections: SimElections, process: SimProcess, candidate: Candidate) {
    this.#elections = elections;
    this.#process = process;
    this.candidate = candidate;
  }

  get id(): string {
    return this.candidate.id;
  }

  get isThere(): boolean {
    return this.#process.isAlive;
  }

  get isSilent(): boolean {
    return !this.#process.isAlive || this.#process.isPaused;
  }

  get view(): ElectionView {
    return this.#view;
  }

  onChange(listener: (view: ElectionView) => void): void {
    this.#listeners.push(listener);
  }

  async start(): Promise<void> {
    this.isIn = true;
    this.seenAtMs = this.#elections.world.nowMs;
    this.#elections.joined(this);
    if (!this.#elections.isDown) this.#elections.enter(this);
  }

  announce(epoch: number): void {
    this.#elections.announce(this, epoch);
  }

  async yieldTo(id: string | undefined): Promise<void> {
    this.#view = { ...this.#view, shouldLead: false };
    if (!this.#elections.isDown) {
      this.#elections.yieldTo(this, id);
      return;
    }
    if (id !== undefined) throw new HeadpondError("unavailable", "the election does not answer");
  }

  async close(): Promise<void> {
    this.isIn = false;
    this.#elections.leave(this);
  }

  notifyLater(view: ElectionView, delayMs: number): void {
    const number = ++this.#notified;
    this.#process.after(this.#process.world.random.float() * delayMs, () => {
      if (number < this.#received) return;
      this.#received = number;
      this.#view = view;
      for (const listener of this.#listeners) listener(view);
    });
  }
}
