/**
 * Watches several masters for the member list and the leader, with one stream each that is reopened whenever it ends. A
 * client thus learns of a new leader from whichever master knows first, without a reply from the old one.
 */

import { backoffMs } from "../base/backoff.ts";
import type { MasterList } from "../base/masters.ts";
import type { Random } from "../base/random.ts";
import type { Clock } from "../io/clock.ts";

export type MastersWatchLimits = {
  /** Only the first this many addresses are watched. */
  readonly watchedMax: number;
  /** Backoff before reopening a stream, doubling from min to max with jitter. */
  readonly reopenMinMs: number;
  readonly reopenMaxMs: number;
};

export const mastersWatchLimits: MastersWatchLimits = { watchedMax: 7, reopenMinMs: 20, reopenMaxMs: 2000 };

export type MastersWatchOptions = {
  readonly open: (address: string, signal: AbortSignal) => AsyncIterable<MasterList>;
  readonly onList: (from: string, list: MasterList) => void;
  /** The stream ended or could not be opened. */
  readonly onLost: (from: string) => void;
  readonly clock: Clock;
  readonly random: Random;
  readonly limits?: Partial<MastersWatchLimits>;
};

type Watched = { readonly ending: AbortController; readonly done: Promise<void> };

export class MastersWatch {
  readonly #options: MastersWatchOptions;
  readonly #limits: MastersWatchLimits;
  readonly #watched = new Map<string, Watched>();
  /** Aborted streams that have not finished yet. */
  readonly #ending = new Set<Promise<void>>();
  #closed = false;

  constructor(options: MastersWatchOptions) {
    this.#options = options;
    this.#limits = { ...mastersWatchLimits, ...options.limits };
  }

  /** Watches exactly these addresses. */
  watch(addresses: readonly string[]): void {
    if (this.#closed) return;
    const wanted = new Set(addresses.slice(0, this.#limits.watchedMax));
    for (const address of this.#watched.keys()) if (!wanted.has(address)) this.#end(address);
    for (const address of wanted) {
      if (this.#watched.has(address)) continue;
      const ending = new AbortController();
      this.#watched.set(address, { ending, done: this.#listen(address, ending.signal) });
    }
  }

  async close(): Promise<void> {
    this.#closed = true;
    for (const address of [...this.#watched.keys()]) this.#end(address);
    await Promise.all(this.#ending);
  }

  #end(address: string): void {
    const watched = this.#watched.get(address);
    if (watched === undefined) return;
    this.#watched.delete(address);
    this.#ending.add(watched.done);
    void watched.done.finally(() => this.#ending.delete(watched.done));
    watched.ending.abort();
  }

  async #listen(address: string, signal: AbortSignal): Promise<void> {
    const { open, onList, onLost, clock, random } = this.#options;
    const { reopenMinMs, reopenMaxMs } = this.#limits;
    let failures = 0;
    // Yield first: the caller is still updating `#watched`.
    await Promise.resolve();
    while (!signal.aborted) {
      try {
        for await (const list of open(address, signal)) {
          if (signal.aborted) return;
          failures = 0;
          onList(address, list);
        }
      } catch {
        // Reported as lost below, and opened again.
      }
      if (signal.aborted) return;
      onLost(address);
      await clock.sleep(backoffMs(failures++, reopenMinMs, reopenMaxMs, random), signal).catch(() => {});
    }
  }
}
