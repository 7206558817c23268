/** Credentials that are read again while a store is open, so that a secret in a file can be rotated. */

import type { Clock } from "../io/clock.ts";

/** A request uses a value that was read at most this long before. */
export const secretAgeMaxMs = 5000;

/**
 * Throws if the first read fails. A later failure keeps the previous value, because a file may be missing or half
 * written while it is replaced. Values that belong together, such as a key and its id, are read in one `read`.
 */
export async function rereading<T>(clock: Clock, read: () => Promise<T>): Promise<() => Promise<T>> {
  let latest: Promise<T> = Promise.resolve(await read());
  let readMs = clock.monotonicMs();
  return () => {
    if (clock.monotonicMs() - readMs < secretAgeMaxMs) return latest;
    readMs = clock.monotonicMs();
    const previous = latest;
    latest = read().catch(() => previous);
    return latest;
  };
}
