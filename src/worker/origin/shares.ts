/**
 * Leases this worker's quotas for all under stores from the leader, for as long as there is demand. Without a leader,
 * reads continue within the fallback quotas; reads that get no quota for a while fail with `unavailable`.
 */

import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { MountId } from "../../base/ids.ts";
import type { OriginDemand, OriginLease } from "../../base/origin-lease.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import { OriginShare } from "./share.ts";

export type OriginSharesLimits = {
  /** Delay after an unanswered demand. */
  readonly retryMs: number;
  /** Reads without any quota fail after this long. */
  readonly timeoutMs: number;
};

export const originSharesLimits: OriginSharesLimits = { retryMs: 500, timeoutMs: 60_000 };

export type OriginSharesDependencies = {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits: OriginSharesLimits;
  /** Blocks read from one under store at once, at most. */
  readonly readsMax: number;
  /** Asks the leader. Throws when there is none, or it does not know of leases (`unsupported`). */
  readonly lease: (demands: OriginDemand[]) => Promise<readonly OriginLease[]>;
  readonly onWaited?: (mountId: MountId, ms: number) => void;
  readonly onThrottled?: (mountId: MountId) => void;
  /** Other workers read a store for readers or starts. */
  readonly onAwaitedElsewhere?: () => void;
};

export class OriginShares {
  readonly #deps: OriginSharesDependencies;
  readonly #shares = new Map<MountId, OriginShare>();
  readonly #budgeted = new Set<MountId>();
  readonly #closing = new AbortController();
  #wake = new AbortController();
  readonly #loop: Promise<void>;
  /** Since when reads have been waiting without any quota. */
  readonly #stuckSinceMs = new Map<MountId, number>();

  constructor(dependencies: OriginSharesDependencies) {
    this.#deps = dependencies;
    this.#loop = this.#run(this.#closing.signal);
  }

  /** Mounts that have a budget: nothing is read from them before there is a lease. */
  setBudgeted(mounts: Iterable<MountId>): void {
    this.#budgeted.clear();
    for (const id of mounts) this.#budgeted.add(id);
    for (const share of this.#shares.values()) {
      share.isBudgeted = this.#budgeted.has(share.mountId);
      share.apply();
    }
    this.#wake.abort();
  }

  of(mountId: MountId): OriginShare {
    let share = this.#shares.get(mountId);
    if (share === undefined) {
      const { clock, readsMax, onWaited } = this.#deps;
      share = new OriginShare({
        mountId,
        clock,
        readsMax,
        onUpdate: () => this.#wake.abort(),
        onWaited: (ms) => onWaited?.(mountId, ms),
        onThrottled: () => this.#deps.onThrottled?.(mountId),
      });
      share.isBudgeted = this.#budgeted.has(mountId);
      share.apply();
      this.#shares.set(mountId, share);
    }
    return share;
  }

  all(): IterableIterator<OriginShare> {
    return this.#shares.values();
  }

  async close(): Promise<void> {
    this.#closing.abort(new HeadpondError("unavailable", "the worker is stopping"));
    await this.#loop;
    for (const share of this.#shares.values()) share.close();
  }

  async #run(signal: AbortSignal): Promise<void> {
    const { clock } = this.#deps;
    while (!signal.aborted) {
      if (this.#wake.signal.aborted) this.#wake = new AbortController();
      const nextMs = await this.#step();
      if (signal.aborted) return;
      const waitMs = Math.max(0, Math.min(waitMaxMs, nextMs - clock.monotonicMs()));
      await clock.sleep(waitMs, AbortSignal.any([signal, this.#wake.signal])).catch(() => {});
    }
  }

  /** Returns when the next step is due. */
  async #step(): Promise<number> {
    const { clock } = this.#deps;
    const nowMs = clock.monotonicMs();
    const due = [...this.#shares.values()].filter((share) => (share.renewAtMs ?? Number.POSITIVE_INFINITY) <= nowMs);
    if (due.length > 0) await this.#ask(due);
    let nextMs = Number.POSITIVE_INFINITY;
    for (const share of this.#shares.values()) {
      this.#endHopeless(share);
      nextMs = Math.min(nextMs, share.apply() ?? nextMs, share.renewAtMs ?? nextMs);
    }
    return nextMs;
  }

  async #ask(due: readonly OriginShare[]): Promise<void> {
    const { clock, lease, limits, logger } = this.#deps;
    const sentMs = clock.monotonicMs();
    const demands = due.map((share) => share.demand());
    try {
      const leases = new Map((await lease(demands)).map((each) => [each.mountId, each]));
      for (const [at, share] of due.entries()) {
        const given = leases.get(share.mountId);
        if (given === undefined) share.noteNoReply(demands[at] as OriginDemand, limits.retryMs);
        else share.grant(given, sentMs);
        if (given?.awaitedElsewhere !== undefined) this.#deps.onAwaitedElsewhere?.();
      }
    } catch (error) {
      logger.debug("no leader gave a share of an under store", { error: toHeadpondError(error).message });
      for (const [at, share] of due.entries()) share.noteNoReply(demands[at] as OriginDemand, limits.retryMs);
    }
  }

  #endHopeless({ mountId, slots, limits }: OriginShare): void {
    const nowMs = this.#deps.clock.monotonicMs();
    const isStuck =
      slots.waiterCount > 0 && limits.requests !== undefined && limits.requests < 1 && slots.takenCount === 0;
    if (!isStuck) {
      this.#stuckSinceMs.delete(mountId);
      return;
    }
    const sinceMs = this.#stuckSinceMs.get(mountId) ?? nowMs;
    this.#stuckSinceMs.set(mountId, sinceMs);
    if (nowMs - sinceMs < this.#deps.limits.timeoutMs) return;
    this.#stuckSinceMs.delete(mountId);
    slots.rejectWaiters(
      new HeadpondError(
        "unavailable",
        `mount ${mountId} has a budget, and no master gave this worker a share of it for ${Math.round((nowMs - sinceMs) / 1000)} s: ` +
          "check that the cluster has a leader, and that the mount option originRequests is large enough for this many workers",
      ),
    );
  }
}

/** All shares are checked at least this often. */
const waitMaxMs = 5000;
