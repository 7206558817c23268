/**
 * Repeats a read whose file was replaced before any of it was passed on. The version that `open` returns can be gone by
 * the time a worker fetches it, and a reader that has got nothing yet may just as well have the new one.
 */

import { exponentialMs } from "../base/backoff.ts";
import { defined } from "../base/defined.ts";
import { isHeadpondError } from "../base/errors.ts";
import type { Clock } from "../io/clock.ts";
import type { HeadpondFile } from "./file.ts";
import { within } from "./within.ts";

export const reopenLimits = {
  /** Attempts to read a file that is replaced again and again. */
  attemptsMax: 30,
  /** No further attempt starts after this time. */
  timeoutMs: 8000,
  /** Longest pause between attempts, in which a write that has reached the store reaches the namespace. */
  pauseMaxMs: 100,
  /** How long an open in a FUSE mount waits for a small uncached file, to see that it is still there. */
  probeMs: 2000,
} as const;

export type ReadCurrentOptions = {
  /** Whether part of the result has been passed on and cannot be taken back. Default: never. */
  readonly hasSent?: () => boolean;
  readonly signal?: AbortSignal | undefined;
};

type Reopening = ReadCurrentOptions & {
  readonly clock: Clock;
  /** Default: the code `compacted`. */
  readonly isReplaced?: (error: unknown) => boolean;
};

/** `read` must open the path itself, and derive everything from that version: conditions, ranges and sizes. */
export async function readCurrent<T>(read: (isRepeat: boolean) => Promise<T>, options: Reopening): Promise<T> {
  const { clock, hasSent, signal, isReplaced = isCompacted } = options;
  const { attemptsMax, timeoutMs, pauseMaxMs } = reopenLimits;
  let untilMs: number | undefined;
  for (let attempt = 1; ; attempt++) {
    try {
      return await read(attempt > 1);
    } catch (error) {
      if (!isReplaced(error) || hasSent?.() === true) throw error;
      untilMs ??= clock.monotonicMs() + timeoutMs;
      if (attempt === attemptsMax || clock.monotonicMs() >= untilMs) throw error;
    }
    if (attempt > 1) await clock.sleep(exponentialMs(attempt, 1, pauseMaxMs), signal);
  }
}

/** Throws `compacted` if the version is gone. Other failures and slow stores are left to the first real read. */
export async function probe(file: HeadpondFile, clock: Clock, signal: AbortSignal | undefined): Promise<void> {
  const reading = file.sendTo({ write: async () => {} }, { length: 1 });
  // It continues after the timeout, because the reader is about to need the same block.
  reading.catch(() => {});
  const limit = { timeoutMs: reopenLimits.probeMs, ...defined({ signal }) };
  await within(reading, clock, limit, `first byte of ${file.descriptor.path}`).catch((error: unknown) => {
    if (isCompacted(error)) throw error;
  });
}

function isCompacted(error: unknown): boolean {
  return isHeadpondError(error, "compacted");
}
