/**
 * Limits the requests that wait long for under stores. A waiting request occupies a slot of its connection, which a
 * gateway uses for all mounts, so those of a hanging store would in the end keep out all others.
 *
 * Any request may wait briefly. To wait longer it needs a slot here. Without one it is refused and its client asks
 * again, while the call to the store continues.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { MountId } from "../../base/ids.ts";
import { type Release, Slots } from "../../base/slots.ts";
import type { Clock } from "../../io/clock.ts";

export const storeWaitLimits = {
  /** Requests that wait long for lookups and listings. */
  readsMax: 128,
  /** Requests that wait long for their changes. */
  changesMax: 512,
  /** Requests of each kind that a mount may always have, even if other mounts have reached the limit. */
  perMount: 8,
  /** A longer wait needs a slot. */
  briefMs: 3000,
  /** The same while the mount has all the slots that it may have. */
  crowdedMs: 100,
  retryAfterMs: 1000,
} as const;

export class StoreWaits {
  readonly #clock: Clock;
  readonly #slots: Slots;

  constructor(clock: Clock, limit: number) {
    this.#clock = clock;
    this.#slots = new Slots({ name: "waits", limit, reserve: { perStore: storeWaitLimits.perMount } });
  }

  /** Settles like `work`, or rejects earlier with `overloaded`. `path` is for the message. */
  wait<T>(store: MountId, path: string, work: Promise<T>): Promise<T> {
    const { briefMs, crowdedMs, retryAfterMs } = storeWaitLimits;
    return new Promise((resolve, reject) => {
      let release: Release | undefined;
      const timer = this.#clock.timer(this.#slots.hasSlotFor(store) ? briefMs : crowdedMs, () => {
        release = this.#slots.tryTake({ store });
        if (release !== undefined) return;
        const message = `${path}: too many requests are waiting for its under store: check that the store responds`;
        reject(new HeadpondError("overloaded", message, { details: { retryAfterMs } }));
      });
      const end = (): void => {
        timer.clear();
        release?.();
      };
      work.then(resolve, reject);
      work.then(end, end);
    });
  }
}
