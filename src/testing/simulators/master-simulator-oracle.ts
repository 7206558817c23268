/**
 * Invariants of a simulated master cluster: equal indexes have equal states, applied entries were durable, only one
 * master at a time reads by lease, and a former leader leaves no proposal pending. The linearizability checker verifies
 * the clients' history at the end.
 */

import type { Machine, MasterProcess } from "./master-simulator-machine.ts";
import type { SimWorld } from "./sim-world.ts";

/** A promise that was broken. */
export class Violation extends Error {
  override readonly name = "Violation";
}

/** Maximum wait of a proposal at a running master that no longer leads and has nothing left to apply. */
const promptMs = 1000;

type Applied = { readonly term: number; readonly digest: string; readonly by: string };
type Waiting = { readonly sinceMs: number };

export class MasterOracle {
  readonly #world: SimWorld;
  /** By index: the state of the first master that stopped there. */
  readonly #applied = new Map<number, Applied>();
  /** By machine: the last entry that it applied on this disk. */
  readonly #reached = new Map<Machine, number>();
  readonly #waiting = new Map<MasterProcess, Set<Waiting>>();
  /** The first broken promise; code under simulation may have swallowed the throw. */
  violation: Violation | undefined;
  comparedStates = 0;
  leaseReads = 0;

  constructor(world: SimWorld) {
    this.#world = world;
  }

  get highestIndex(): number {
    return Math.max(0, ...this.#applied.keys());
  }

  applied(machine: Machine, life: MasterProcess): void {
    const { index, term } = life.namespace.applied;
    const digest = life.namespace.digest();
    const known = this.#applied.get(index);
    this.#reached.set(machine, index);
    if (known === undefined) {
      this.#applied.set(index, { term, digest, by: life.process.name });
      return;
    }
    this.comparedStates++;
    if (known.term === term && known.digest === digest) return;
    this.fail(
      `${life.process.name} has term ${term} and digest ${digest} at index ${index}, ${known.by} had ${known.term} and ${known.digest}`,
    );
  }

  /** After a restart on the same disk, checks that all entries applied before were in the log. */
  recovered(machine: Machine, life: MasterProcess): void {
    const before = this.#reached.get(machine) ?? 0;
    const { lastIndex } = life.journal.status();
    if (lastIndex < before) {
      this.fail(`${life.process.name} had applied ${before} entries, and has only ${lastIndex} in its log`);
    }
    this.applied(machine, life);
  }

  wiped(machine: Machine): void {
    this.#reached.delete(machine);
  }

  /** Follows each proposal to its answer. */
  watch(life: MasterProcess): void {
    const waiting = new Set<Waiting>();
    this.#waiting.set(life, waiting);
    const { journal, process } = life;
    const propose = journal.propose.bind(journal);
    journal.propose = (payload) => {
      const one: Waiting = { sinceMs: this.#world.nowMs };
      waiting.add(one);
      const end = (): void => void waiting.delete(one);
      const proposed = propose(payload);
      proposed.then(end, end);
      return proposed;
    };
    process.onDeath(() => this.#waiting.delete(life));
  }

  /** After every event. */
  check(machines: readonly Machine[]): void {
    if (this.violation !== undefined) throw this.violation;
    let reader: Machine | undefined;
    for (const machine of machines) {
      if (machine.journal?.mayRead !== true) continue;
      this.leaseReads++;
      if (reader !== undefined) {
        this.fail(`${reader.id} and ${machine.id} may both read without asking: two leases at once`);
        throw this.violation as unknown as Violation;
      }
      reader = machine;
    }
  }

  /** Periodic check. Paused machines, and those with a hung disk, are exempt. */
  checkPromptness(machines: readonly Machine[]): void {
    for (const machine of machines) {
      const { life, journal } = machine;
      if (life === undefined || journal === undefined || life.process.isPaused) continue;
      if (machine.lastTroubleMs + promptMs > this.#world.nowMs || journal.role === "leader") continue;
      const { appliedIndex, commitIndex } = journal.status();
      if (appliedIndex < commitIndex) continue;
      for (const { sinceMs } of this.#waiting.get(life) ?? []) {
        const waitedMs = this.#world.nowMs - sinceMs;
        if (waitedMs > 2 * promptMs)
          this.fail(`${life.process.name} leads no more and has left a proposal without an answer for ${waitedMs} ms`);
      }
    }
  }

  fail(message: string): void {
    this.#world.note(`violation: ${message}`);
    this.violation ??= new Violation(message);
  }
}
