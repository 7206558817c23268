/**
 * Fencing between primaries. Each epoch is claimed by an exclusive create, and the holder of epoch E is deposed as soon
 * as `epochs/E+1` exists. It therefore checks before any response that depends on being the primary. A check uses only
 * a read that started after it, and waiting checks share one read.
 */

import { epochName } from "./names.ts";
import { objectKind } from "./object.ts";
import type { SharedObjects } from "./objects.ts";

export type Claim = {
  readonly mark: string;
  /** Describes the claimant in the epoch object, for operators. */
  readonly about: Readonly<Record<string, string | number>>;
};

/** Claims the first free epoch after `known`. Later ones are still free, or belong to later primaries. */
export async function claimEpoch(
  objects: SharedObjects,
  known: number,
  { mark, about }: Claim,
  signal: AbortSignal,
): Promise<number> {
  for (let epoch = known + 1; ; epoch++) {
    const name = epochName(epoch);
    const bytes = objects.encode(objectKind.epoch, name, mark, { epoch, ...about });
    if ((await objects.create(name, bytes, mark, signal)).own) return epoch;
  }
}

type Waiter = { readonly resolve: (isStill: boolean) => void; readonly reject: (error: unknown) => void };

export type SharedFenceOptions = {
  readonly objects: SharedObjects;
  /** The own. */
  readonly epoch: number;
  /** Maximum concurrent reads. */
  readonly readsMax: number;
  readonly signal: AbortSignal;
  readonly onDeposed: (by: string) => void;
};

export class SharedFence {
  readonly #options: SharedFenceOptions;
  #waiting: Waiter[] = [];
  #inFlight = 0;
  #isDeposed = false;

  constructor(options: SharedFenceOptions) {
    this.#options = options;
  }

  /** Whether this master's epoch is still the newest at some moment after this call. Rejects when the signal fires. */
  check(): Promise<boolean> {
    if (this.#isDeposed) return Promise.resolve(false);
    return new Promise((resolve, reject) => {
      this.#waiting.push({ resolve, reject });
      this.#begin();
    });
  }

  #begin(): void {
    const { readsMax } = this.#options;
    if (this.#waiting.length === 0 || this.#inFlight >= readsMax) return;
    const waiters = this.#waiting;
    this.#waiting = [];
    this.#inFlight++;
    void this.#read(waiters);
  }

  async #read(waiters: readonly Waiter[]): Promise<void> {
    const { objects, epoch, signal, onDeposed } = this.#options;
    try {
      const next = await objects.read(epochName(epoch + 1), signal);
      if (next !== undefined && !this.#isDeposed) {
        this.#isDeposed = true;
        onDeposed(String(next.head["id"] ?? next.head.mark));
      }
      for (const { resolve } of waiters) resolve(!this.#isDeposed);
    } catch (error) {
      for (const { reject } of waiters) reject(error);
    }
    this.#inFlight--;
    this.#begin();
  }
}
