/** Limits of encoding and decoding blocks. */

import type { Clock } from "../../io/clock.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";

export type EncodingLimits = {
  /** Blocks that are encoded or hashed at once, and likewise received from their owners. */
  readonly blocksMax: number;
  /** How long encoded blocks stay on disk for other sites and regions. */
  readonly keptMs: number;
  /** How long a sender waits for the bytes of a block. */
  readonly blockWaitMs: number;
  /** How long either end waits for the bytes of a base, or a sender for headers, before it continues without the base. */
  readonly baseWaitMs: number;
  /** How long a sender remembers headers, matches and bases that it could not read. */
  readonly rememberMs: number;
  /** Interval of the frames by which a waiting sender shows that it is making progress. */
  readonly waitFrameMs: number;
};

export const encodingLimits: EncodingLimits = {
  blocksMax: 8,
  keptMs: 30 * 60_000,
  blockWaitMs: 120_000,
  baseWaitMs: 20_000,
  rememberMs: 60_000,
  waitFrameMs: 1000,
};

export type Deadlines = { readonly clock: Clock; readonly limits: EncodingLimits };

/** Runs `work` with a signal that fires after `timeoutMs`. */
export async function withDeadline<T>(
  { clock, limits }: Deadlines,
  work: (signal: AbortSignal) => Promise<T>,
  timeoutMs = limits.baseWaitMs,
): Promise<T> {
  using deadline = timeoutSignal(clock, timeoutMs, {
    message: `the bytes to encode or decode did not arrive within ${timeoutMs} ms`,
  });
  return await work(deadline.signal);
}
