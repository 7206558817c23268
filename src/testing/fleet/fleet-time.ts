/**
 * Simulated time for many processes: events run in order, and a starved process runs its events later. The caller must
 * let promises settle between steps.
 */

import { type Clock, sleepBy, type Timer } from "../../io/clock.ts";

type Entry = { readonly atMs: number; readonly sequence: number; run: (() => void) | undefined };

export class FleetTime {
  readonly #heap: Entry[] = [];
  #sequence = 0;
  #nowMs = 0;

  get nowMs(): number {
    return this.#nowMs;
  }

  /** Rounds to whole milliseconds, so that nearly simultaneous events run together. */
  at(atMs: number, run: () => void): Timer {
    const entry: Entry = { atMs: Math.ceil(Math.max(atMs, this.#nowMs)), sequence: this.#sequence++, run };
    const heap = this.#heap;
    let at = heap.length;
    heap.push(entry);
    while (at > 0) {
      const parent = (at - 1) >> 1;
      const other = heap[parent] as Entry;
      if (isBefore(other, entry)) break;
      heap[at] = other;
      at = parent;
    }
    heap[at] = entry;
    return {
      clear: () => {
        entry.run = undefined;
      },
    };
  }

  /** Runs all that is due at the next moment, if that is not after `untilMs`. False: nothing is; the time is `untilMs` now. */
  runNext(untilMs: number): boolean {
    const first = this.#heap[0];
    if (first === undefined || first.atMs > untilMs) {
      this.#nowMs = Math.max(this.#nowMs, untilMs);
      return false;
    }
    const { atMs } = first;
    const last = this.#sequence;
    this.#nowMs = Math.max(this.#nowMs, atMs);
    let ran = false;
    for (;;) {
      const next = this.#heap[0];
      // A timer that is set now, for now, runs after this one's promises.
      if (next === undefined || next.atMs > atMs || next.sequence >= last) break;
      this.#removeFirst();
      const { run } = next;
      next.run = undefined;
      if (run === undefined) continue;
      ran = true;
      run();
    }
    return ran || this.runNext(untilMs);
  }

  #removeFirst(): void {
    const heap = this.#heap;
    const entry = heap.pop() as Entry;
    if (heap.length === 0) return;
    let at = 0;
    for (;;) {
      let child = 2 * at + 1;
      if (child >= heap.length) break;
      if (child + 1 < heap.length && isBefore(heap[child + 1] as Entry, heap[child] as Entry)) child++;
      if (isBefore(entry, heap[child] as Entry)) break;
      heap[at] = heap[child] as Entry;
      at = child;
    }
    heap[at] = entry;
  }
}

function isBefore(a: Entry, b: Entry): boolean {
  return a.atMs < b.atMs || (a.atMs === b.atMs && a.sequence < b.sequence);
}

/** The clock of one process: its timers fire late while it is paused, and never again once it is dead. */
export class ProcessClock implements Clock {
  readonly #time: FleetTime;
  #isDead = false;
  #pausedUntilMs = 0;

  constructor(time: FleetTime) {
    this.#time = time;
  }

  get isPaused(): boolean {
    return this.#time.nowMs < this.#pausedUntilMs;
  }

  pause(forMs: number): void {
    this.#pausedUntilMs = Math.max(this.#pausedUntilMs, this.#time.nowMs + forMs);
  }

  kill(): void {
    this.#isDead = true;
  }

  wallMs(): number {
    return this.#time.nowMs;
  }

  monotonicMs(): number {
    return this.#time.nowMs;
  }

  sleep(durationMs: number, signal?: AbortSignal): Promise<void> {
    return sleepBy((callback) => this.timer(durationMs, callback), signal);
  }

  nextTurn(): Promise<void> {
    return Promise.resolve();
  }

  timer(durationMs: number, callback: () => void): Timer {
    let entry: Timer;
    const fire = (): void => {
      if (this.#isDead) return;
      if (this.isPaused) entry = this.#time.at(this.#pausedUntilMs, fire);
      else callback();
    };
    entry = this.#time.at(this.#time.nowMs + Math.max(0, durationMs), fire);
    return { clear: () => entry.clear() };
  }
}
