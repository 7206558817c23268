/**
 * The clock of tests that use real sockets, threads or disks, which a virtual clock would outrun. Its monotonic time is
 * real time that pauses while the process is stalled, so a busy machine does not make a short timeout fire: one turn of
 * the event loop counts for `tickMs` at most, and a stall of the file system for almost nothing. Wall time is real.
 *
 * All instances show the same time. A test of the product's reaction to a stall needs `NodeClock`.
 */

import { performance } from "node:perf_hooks";
import type { Clock, Timer } from "../../io/clock.ts";
import { NodeClock } from "../../io/node-clock.ts";

const tickMs = 10;
/** Above 0, so that timeouts still fire if a call never returns. */
const diskStallRate = 1 / 20;

const real = new NodeClock();
/** Timers and sleeps. Without any, the clock does not tick and follows real time. */
let pendingCount = 0;
let isTicking = false;
let lastTick = { realMs: 0, monotonicMs: 0, rate: 1, eventCount: 0 };

export class PausingClock implements Clock {
  wallMs(): number {
    return real.wallMs();
  }

  monotonicMs(): number {
    return nowMs();
  }

  nextTurn(): Promise<void> {
    return real.nextTurn();
  }

  async sleep(durationMs: number, signal?: AbortSignal): Promise<void> {
    const remainingMs = beginWait(durationMs);
    try {
      do await real.sleep(remainingMs(), signal);
      while (remainingMs() > 0);
    } finally {
      pendingCount--;
    }
  }

  timer(durationMs: number, callback: () => void): Timer {
    const remainingMs = beginWait(durationMs);
    let timer: Timer | undefined = real.timer(durationMs, fire);
    function clear(): void {
      if (timer !== undefined) pendingCount--;
      timer?.clear();
      timer = undefined;
    }
    function fire(): void {
      if (remainingMs() > 0) timer = real.timer(remainingMs(), fire);
      else {
        clear();
        callback();
      }
    }
    return { clear };
  }
}

function nowMs(): number {
  const elapsedMs = real.monotonicMs() - lastTick.realMs;
  return lastTick.monotonicMs + (isTicking ? lastTick.rate * Math.min(elapsedMs, tickMs) : elapsedMs);
}

/** Returns a function that gives the wait's remaining time, in the whole milliseconds of Node's timers. */
function beginWait(durationMs: number): () => number {
  pendingCount++;
  if (!isTicking) tick();
  const dueMs = nowMs() + durationMs;
  return () => Math.round(dueMs - nowMs());
}

function tick(): void {
  const eventCount = performance.nodeTiming.uvMetricsInfo.events;
  const isDiskStalled =
    eventCount === lastTick.eventCount && process.getActiveResourcesInfo().some((name) => name.startsWith("FSReq"));
  lastTick = { monotonicMs: nowMs(), realMs: real.monotonicMs(), rate: isDiskStalled ? diskStallRate : 1, eventCount };
  isTicking = pendingCount > 0;
  if (isTicking) real.timer(tickMs, tick);
}
