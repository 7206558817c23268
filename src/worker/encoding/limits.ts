/** Limits of encoding and decoding blocks. */

import { frameBytesMax } from "../../base/codec/frames.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import type { IoThreads } from "../../io/io-threads.ts";
import { BufferPool } from "../../io/system/aligned-buffer.ts";

export type EncodingLimits = {
  /** Encoded pieces of at most 256 KiB that are kept for other regions which request the same block. */
  readonly cachedPiecesMax: number;
  /** How long either end waits for the bytes of a base, or a sender for headers, before it continues without the base. */
  readonly baseWaitMs: number;
  /** How long a sender remembers headers, matches, encoded pieces and bases that it could not read. */
  readonly rememberMs: number;
  /** Interval of the frames by which a waiting sender shows that it is making progress. */
  readonly waitFrameMs: number;
};

export const encodingLimits: EncodingLimits = {
  cachedPiecesMax: 256,
  baseWaitMs: 20_000,
  rememberMs: 60_000,
  waitFrameMs: 1000,
};

export type Deadlines = { readonly clock: Clock; readonly limits: EncodingLimits };

/** Runs `work` with a signal that fires after `baseWaitMs`. */
export async function withDeadline<T>(
  { clock, limits }: Deadlines,
  work: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const late = new AbortController();
  const timer = clock.timer(limits.baseWaitMs, () =>
    late.abort(
      new HeadpondError("timeout", `the bytes to encode or decode did not arrive within ${limits.baseWaitMs} ms`),
    ),
  );
  try {
    return await work(late.signal);
  } finally {
    timer.clear();
  }
}

/** Buffers for two frames each: one buffer per thread to work on, and one to fill meanwhile. Allocated on demand. */
export function frameBuffers({ countMax }: IoThreads): BufferPool {
  return new BufferPool({ bufferBytes: 2 * frameBytesMax, countMax: 2 * countMax + 2, isShared: countMax > 0 });
}
