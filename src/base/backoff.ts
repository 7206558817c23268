/** Exponential backoff, with and without jitter. */

import type { Random } from "./random.ts";

/** Doubles from `minMs` to `maxMs` with each consecutive failure. */
export function exponentialMs(failures: number, minMs: number, maxMs: number): number {
  return Math.min(maxMs, minMs * 2 ** Math.min(failures, 30));
}

/** `exponentialMs` less a jitter of up to half, to spread out the retries of many processes. */
export function backoffMs(failures: number, minMs: number, maxMs: number, random: Random): number {
  return exponentialMs(failures, minMs, maxMs) * (0.5 + random.float() / 2);
}
