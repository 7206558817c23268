/**
 * Parks the load tasks whose egress budget is spent. They hold no slot, because the budget may only reset next month.
 * One file per budget is retried periodically; when it succeeds, all others are retried.
 */

import type { Clock, Timer } from "../../io/clock.ts";

type Held<T> = { readonly tasks: Set<T>; timer: Timer };

export class HeldTasks<T extends object> {
  readonly #clock: Clock;
  readonly #retryMs: number;
  readonly #tryAgain: (task: T) => boolean;
  readonly #byBudget = new Map<string, Held<T>>();
  /** The budget that a task waited for before it was tried again. */
  readonly #waitedFor = new WeakMap<T, string>();

  constructor(options: {
    readonly clock: Clock;
    readonly retryMs: number;
    /** Returns false if the file is no longer wanted. */
    readonly tryAgain: (task: T) => boolean;
  }) {
    this.#clock = options.clock;
    this.#retryMs = options.retryMs;
    this.#tryAgain = options.tryAgain;
  }

  hold(task: T, budget: string): void {
    const held = this.#byBudget.get(budget);
    if (held === undefined) this.#byBudget.set(budget, { tasks: new Set([task]), timer: this.#later(budget) });
    else held.tasks.add(task);
  }

  /** The file is complete. */
  onComplete(task: T): void {
    const budget = this.#waitedFor.get(task);
    const held = budget === undefined ? undefined : this.#byBudget.get(budget);
    if (budget === undefined || held === undefined) return;
    held.timer.clear();
    this.#byBudget.delete(budget);
    for (const other of held.tasks) this.#try(other, budget);
  }

  close(): void {
    for (const { timer } of this.#byBudget.values()) timer.clear();
    this.#byBudget.clear();
  }

  #later(budget: string): Timer {
    return this.#clock.timer(this.#retryMs, () => this.#tryOne(budget));
  }

  #tryOne(budget: string): void {
    const held = this.#byBudget.get(budget);
    if (held === undefined) return;
    for (const task of held.tasks) {
      held.tasks.delete(task);
      if (this.#try(task, budget)) break;
    }
    if (held.tasks.size > 0) held.timer = this.#later(budget);
    else this.#byBudget.delete(budget);
  }

  #try(task: T, budget: string): boolean {
    this.#waitedFor.set(task, budget);
    return this.#tryAgain(task);
  }
}
