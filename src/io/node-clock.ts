/**
 * The real clock. A `timer` does not keep the process alive, so heartbeats and leases never delay an exit. A `sleep`
 * does; a background loop must abort its sleep on close.
 */

import { type Clock, sleepBy, type Timer } from "./clock.ts";

/** Node's timers fire immediately beyond this delay, so longer waits are chained. */
const timeoutMaxMs = 2 ** 31 - 1;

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
    return startTimer(durationMs, false, callback);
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
