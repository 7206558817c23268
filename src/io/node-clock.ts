/**
 * The real clock. A `timer` does not keep the process alive, so heartbeats and leases never delay an exit. A `sleep`
 * does; a background loop must abort its sleep on close.
 */

import { AsyncResource } from "node:async_hooks";
import { type Clock, sleepBy, type Timer } from "./clock.ts";

/** Node's timers fire immediately beyond this delay, so longer waits are chained. */
const timeoutMaxMs = 2 ** 31 - 1;
/** A timer of this length can afford to start one turn of the event loop late. */
const lazyMsMin = 250;

export class NodeClock implements Clock {
  wallMs(): number {
    return Date.now();
  }

  monotonicMs(): number {
    return performance.now();
  }

  sleep(durationMs: number, signal?: AbortSignal): Promise<void> {
    return sleepBy((callback) => startTimer(durationMs, true, callback), signal);
  }

  nextTurn(): Promise<void> {
    return new Promise((resolve) => setImmediate(resolve));
  }

  timer(durationMs: number, callback: () => void): Timer {
    return durationMs < lazyMsMin ? startTimer(durationMs, false, callback) : new LazyTimer(durationMs, callback);
  }
}

/**
 * Starts at the end of the event loop's turn. Most long timers are timeouts that are cleared before that, and Node's
 * own take microseconds to set and clear.
 */
class LazyTimer implements Timer {
  static readonly #unstarted: LazyTimer[] = [];
  /** The callback runs in the asynchronous context of the caller, as with `setTimeout`. */
  readonly #context = new AsyncResource("LazyTimer");
  readonly #durationMs: number;
  #callback: (() => void) | undefined;
  #started: Timer | undefined;

  constructor(durationMs: number, callback: () => void) {
    this.#durationMs = durationMs;
    this.#callback = callback;
    if (LazyTimer.#unstarted.push(this) === 1) setImmediate(() => LazyTimer.#startAll());
  }

  clear(): void {
    this.#callback = undefined;
    this.#started?.clear();
  }

  static #startAll(): void {
    for (const timer of LazyTimer.#unstarted.splice(0)) {
      if (timer.#callback === undefined) continue;
      timer.#started = timer.#context.runInAsyncScope(startTimer, undefined, timer.#durationMs, false, timer.#callback);
    }
  }
}

function startTimer(durationMs: number, keepsProcessAlive: boolean, callback: () => void): Timer {
  let remainingMs = Math.max(0, durationMs);
  let handle: NodeJS.Timeout;
  const arm = (): void => {
    const stepMs = Math.min(remainingMs, timeoutMaxMs);
    remainingMs -= stepMs;
    handle = setTimeout(() => (remainingMs > 0 ? arm() : callback()), stepMs);
    if (!keepsProcessAlive) handle.unref();
  };
  arm();
  return { clear: () => clearTimeout(handle) };
}
