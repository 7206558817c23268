/**
 * Decides which metadata a client may use while no master is reachable. Such a client cannot learn of changes, so it
 * repeats only replies that cannot have become stale, and every other read fails. Open files are not affected: a file
 * version never changes.
 */

import { HeadpondError, isOutage } from "../base/errors.ts";
import type { Clock } from "../io/clock.ts";
import { MetadataCache } from "./metadata-cache.ts";

/** `immutable`: only what cannot change. `stale`: every last reply, for a program that has asked for that. */
export type OutageMode = "immutable" | "stale";

export type MetadataRead<T> = {
  readonly key: string;
  /** What is read, for the error message. */
  readonly subject: string;
  readonly ask: (last: T | undefined) => Promise<T>;
  /** Whether the reply stays usable: it cannot change, or decides nothing about names and contents. */
  readonly staysValid: (reply: T) => boolean;
  /** Keep every reply, because `ask` uses the last one. */
  readonly needsLast?: boolean;
  readonly weigh?: (reply: T) => number;
};

export class OutageCache {
  readonly #mode: OutageMode;
  readonly #cache: MetadataCache;

  constructor(parts: {
    readonly mode: OutageMode;
    readonly clock: Clock;
    readonly reachesMasters: () => Promise<boolean>;
  }) {
    this.#mode = parts.mode;
    this.#cache = new MetadataCache(parts);
  }

  forget(key: string): void {
    this.#cache.forget(key);
  }

  /** Throws `unavailable` if no master is reachable and no usable reply is cached. */
  read<T>({ key, subject, ask, staysValid, needsLast, weigh }: MetadataRead<T>): Promise<T> {
    if (this.#mode === "stale") return this.#cache.answer(key, ask, { weigh });
    return this.#cache.answer(key, ask, { weigh, mayRepeat: staysValid, needsLast }).catch((error: unknown) => {
      if (!isOutage(error) || !this.#cache.isDown) throw error;
      const remedy = "start the masters, or restore this machine's connection to them";
      const message = `${subject} may have changed, and no master is reachable to confirm it (${error.message}): ${remedy}`;
      throw new HeadpondError("unavailable", message, {
        cause: error,
        details: error.details,
      });
    });
  }
}
