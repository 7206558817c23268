/** Limits the total throughput of a server's connections. */

import { setTimeout as sleep } from "node:timers/promises";

/** How much of a pause may be made up for, because timers fire late. */
const creditMs = 5;

/** Returns a function that waits until the rate allows `bytes` more. The rate may be `Infinity`. */
export function pace(bytesPerSecond: number): (bytes: number) => Promise<void> {
  let paidUntilMs = performance.now();
  return async (bytes) => {
    const nowMs = performance.now();
    paidUntilMs = Math.max(paidUntilMs, nowMs - creditMs) + (bytes / bytesPerSecond) * 1000;
    if (paidUntilMs - nowMs > 1) await sleep(paidUntilMs - nowMs);
  };
}
