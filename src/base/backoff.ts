/** Exponential backoff with jitter. */

import type { Random } from "./random.ts";

/**
 * Doubles from `minMs` to `maxMs` with each consecutive failure. Jitter subtracts up to half, to spread out retries.
 */
export function backoffMs(failures: number, minMs: number, maxMs: number, random: Random): number {
  return Math.min(maxMs, minMs * 2 ** Math.min(failures, 30)) * (0.5 + random.float() / 2);
}
