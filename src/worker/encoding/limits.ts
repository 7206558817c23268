/** Limits of encoding and decoding blocks. */

import { frameBytesMax } from "../../base/codec/frames.ts";
import type { IoThreads } from "../../io/io-threads.ts";
import { BufferPool } from "../../io/system/aligned-buffer.ts";

export type EncodingLimits = {
  /** Encoded pieces of at most 256 KiB that are kept for other regions which request the same block. */
  readonly cachedPiecesMax: number;
  /** How long a sender waits for headers and base blocks before it sends a block without a base. */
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

/** Buffers for two frames each: one buffer per thread to work on, and one to fill meanwhile. Allocated on demand. */
export function frameBuffers({ countMax }: IoThreads): BufferPool {
  return new BufferPool({ bufferBytes: 2 * frameBytesMax, countMax: 2 * countMax + 2, isShared: countMax > 0 });
}
