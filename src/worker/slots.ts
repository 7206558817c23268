/** A counting semaphore with a bounded priority queue, in which readers go before load jobs. */

import { assert } from "../base/assert.ts";
import { HeadpondError } from "../base/errors.ts";

/** A smaller number goes first. A waiting reader is 0; load jobs are 1 (priority 9) to 10 (priority 0). */
export type Priority = number;
export const readerPriority: Priority = 0;

export function loadPriority(priority: number): Priority {
  return 10 - Math.min(9, Math.max(0, priority));
}

type Waiter = {
  readonly priority: () => Priority;
  readonly resolve: () => void;
  readonly reject: (error: Error) => void;
};

export class Slots {
  readonly #name: string;
  #limit: number;
  readonly #waitersMax: number;
  readonly #waiters = new Set<Waiter>();
  #taken = 0;

  constructor(options: { readonly name: string; readonly limit: number; readonly waitersMax?: number }) {
    assert(options.limit > 0, `${options.name}: a limit of ${options.limit} lets nothing through`);
    this.#name = options.name;
    this.#limit = options.limit;
    this.#waitersMax = options.waitersMax ?? 10_000;
  }

  get takenCount(): number {
    return this.#taken;
  }

  get waiterCount(): number {
    return this.#waiters.size;
  }

  /** 0 admits nothing. Work that is already running continues. */
  setLimit(limit: number): void {
    this.#limit = limit;
    while (this.#taken < this.#limit && this.#waiters.size > 0) {
      this.#taken++;
      this.#admitNext();
    }
  }

  rejectWaiters(error: Error): void {
    for (const waiter of [...this.#waiters]) waiter.reject(error);
  }

  /**
   * Runs `work` when a slot is free. `priority` is evaluated each time a slot frees up, since it may rise during the
   * wait. Rejects with the signal's reason, or `overloaded` if the queue is full.
   */
  async run<T>(priority: () => Priority, signal: AbortSignal | undefined, work: () => Promise<T>): Promise<T> {
    const give = await this.take(priority, signal);
    try {
      return await work();
    } finally {
      give();
    }
  }

  /** Like `run`, but resolves with an idempotent function that releases the slot. */
  async take(priority: () => Priority, signal: AbortSignal | undefined): Promise<() => void> {
    await this.#take(priority, signal);
    let given = false;
    return () => {
      if (!given) this.#give();
      given = true;
    };
  }

  #take(priority: () => Priority, signal: AbortSignal | undefined): Promise<void> {
    return new Promise((resolve, reject) => {
      if (signal?.aborted) return reject(signal.reason as Error);
      if (this.#taken < this.#limit) {
        this.#taken++;
        return resolve();
      }
      if (this.#waiters.size >= this.#waitersMax) {
        const message = `all ${this.#limit} ${this.#name} are in use and ${this.#waitersMax} wait`;
        return reject(new HeadpondError("overloaded", message, { details: { retryAfterMs: 1000 } }));
      }
      const onAbort = (): void => {
        this.#waiters.delete(waiter);
        reject(signal?.reason as Error);
      };
      const waiter: Waiter = {
        priority,
        resolve: () => {
          signal?.removeEventListener("abort", onAbort);
          resolve();
        },
        reject: (error) => {
          signal?.removeEventListener("abort", onAbort);
          this.#waiters.delete(waiter);
          reject(error);
        },
      };
      this.#waiters.add(waiter);
      signal?.addEventListener("abort", onAbort, { once: true });
      return undefined;
    });
  }

  #give(): void {
    if (this.#waiters.size === 0 || this.#taken > this.#limit) this.#taken--;
    else this.#admitNext();
  }

  #admitNext(): void {
    let next: Waiter | undefined;
    for (const waiter of this.#waiters) {
      if (next === undefined || waiter.priority() < next.priority()) next = waiter;
    }
    if (next === undefined) return;
    this.#waiters.delete(next);
    next.resolve();
  }
}
