/**
 * A clock that only a test advances. Timers fire by due time, and in creation order on ties, so runs are repeatable.
 */

import { type Clock, sleepBy, type Timer } from "../../io/clock.ts";

type Entry = { readonly dueMs: number; readonly callback: () => void };

/** A shorter delay could be lost in rounding, and code that waits for the rest of a period would then never see its end. */
const tickMs = 1e-3;

export class ManualClock implements Clock {
  #wallMs: number;
  #monotonicMs = 0;
  /** In the order in which they were set. */
  readonly #entries = new Set<Entry>();

  constructor(options: { readonly wallMs?: number } = {}) {
    this.#wallMs = options.wallMs ?? Date.UTC(2026, 0, 1);
  }

  wallMs(): number {
    return Math.floor(this.#wallMs);
  }

  monotonicMs(): number {
    return this.#monotonicMs;
  }

  timer(durationMs: number, callback: () => void): Timer {
    const entry: Entry = { dueMs: this.#monotonicMs + (durationMs > 0 ? Math.max(tickMs, durationMs) : 0), callback };
    this.#entries.add(entry);
    return { clear: () => void this.#entries.delete(entry) };
  }

  nextTurn(): Promise<void> {
    return Promise.resolve();
  }

  sleep(durationMs: number, signal?: AbortSignal): Promise<void> {
    return sleepBy((callback) => this.timer(durationMs, callback), signal);
  }

  /** Pending timers and sleeps. */
  get pendingCount(): number {
    return this.#entries.size;
  }

  /** The time until the next timer fires; infinite without one. */
  get untilNextMs(): number {
    return (this.#next()?.dueMs ?? Number.POSITIVE_INFINITY) - this.#monotonicMs;
  }

  /** Advances both clocks. Pending promises settle between timers. */
  async advance(durationMs: number): Promise<void> {
    const endMs = this.#monotonicMs + durationMs;
    await settle();
    while (this.#fireNext(endMs)) await settle();
    this.#moveTo(endMs);
  }

  /** Like `advance`, but promises do not run between timers. */
  advanceSync(durationMs: number): void {
    const endMs = this.#monotonicMs + durationMs;
    while (this.#fireNext(endMs)) {}
    this.#moveTo(endMs);
  }

  /** Steps the wall clock forwards or back without affecting the monotonic clock. */
  jumpWall(byMs: number): void {
    this.#wallMs += byMs;
  }

  #next(): Entry | undefined {
    let next: Entry | undefined;
    for (const entry of this.#entries) if (next === undefined || entry.dueMs < next.dueMs) next = entry;
    return next;
  }

  #fireNext(endMs: number): boolean {
    const next = this.#next();
    if (next === undefined || next.dueMs > endMs) return false;
    this.#entries.delete(next);
    this.#moveTo(next.dueMs);
    next.callback();
    return true;
  }

  /** Never moves back: a concurrent `advance` may already be further. */
  #moveTo(monotonicMs: number): void {
    if (monotonicMs <= this.#monotonicMs) return;
    this.#wallMs += monotonicMs - this.#monotonicMs;
    this.#monotonicMs = monotonicMs;
  }
}

/** Lets pending promise callbacks run. */
function settle(): Promise<void> {
  return new Promise((resolve) => setImmediate(resolve));
}
