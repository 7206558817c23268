/**
 * This worker's quota for one under store: the leader's lease while it lasts, then the fallback quota (the floor) that
 * came with it. Workers without a master thus make progress without exceeding the cluster's limit together. Holds the
 * read slots and the request and byte rate limiters. A store that has no limit and has not throttled is unlimited.
 */

import type { MountId } from "../../base/ids.ts";
import type { OriginDemand, OriginLease, OriginRates } from "../../base/origin-lease.ts";
import { Slots } from "../../base/slots.ts";
import type { Priority } from "../../base/urgency.ts";
import type { Clock } from "../../io/clock.ts";
import type { ReadBudget } from "../../under-store/under-store.ts";
import { RateLimiter } from "../rate-limiter.ts";
import { RateMeter } from "./rate-meter.ts";

/** Reads that readers may have from one under store while loads have all its slots. */
const readerReads = 8;
/** Burst size of the rate limiters. */
const burstMs = 200;
const burstBytesMin = 64 * 1024;
/** A store counts as throttling for this long after the pause that it demanded. */
const throttledAfterPauseMs = 3000;
/** Reads for readers and starts are measured over this long, and still count this long after their last bytes. */
const awaitedWindowMs = 1000;
const awaitedLingerMs = 100;

type Lease = {
  readonly sequence: number;
  readonly grantor: string;
  readonly limits: OriginRates;
  readonly untilMs: number;
  readonly floor: OriginRates;
  readonly floorUntilMs: number;
  readonly awaitedElsewhere: number | undefined;
};

export class OriginShare {
  readonly mountId: MountId;
  /** Reads at once. */
  readonly slots: Slots;
  /** Requests for layers. They take no slots, because the reads that wait for a layer may have all of them. */
  layerReads = 0;
  #readsLimit = 1;
  readonly #clock: Clock;
  readonly #readsMax: number;
  readonly #bytes: RateLimiter;
  readonly #requests: RateLimiter;
  readonly #usedBytes: RateMeter;
  readonly #usedRequests: RateMeter;
  readonly #awaitedBytes: RateMeter;
  readonly #onUpdate: () => void;
  readonly #onWaited: (ms: number) => void;
  readonly #onThrottled: (() => void) | undefined;
  /** Its mount has a rate limit, so nothing is allowed without a lease. */
  isBudgeted = false;
  #lease: Lease | undefined;
  #renewAtMs = 0;
  #pausedUntilMs = 0;
  #throttledMs: number | undefined;
  #wasHeldBack = false;
  /** The leader believes that this worker has or wants reads. */
  #isKnownToWant = false;
  /** It also knows that a reader or a start waits for some of them. */
  #isKnownAwaited = false;
  #awaitedMs = Number.NEGATIVE_INFINITY;

  constructor(options: {
    readonly mountId: MountId;
    readonly clock: Clock;
    readonly readsMax: number;
    /** Called when there is an update for the leader. */
    readonly onUpdate: () => void;
    /** Called with the time for which a read was held back. */
    readonly onWaited?: (ms: number) => void;
    readonly onThrottled?: () => void;
  }) {
    const { clock, mountId } = options;
    this.mountId = mountId;
    this.#clock = clock;
    this.#readsMax = options.readsMax;
    this.#onUpdate = options.onUpdate;
    this.#onWaited = options.onWaited ?? (() => {});
    this.#onThrottled = options.onThrottled;
    this.slots = new Slots({
      name: `origin reads of mount ${mountId}`,
      limit: options.readsMax,
      reserve: { forReaders: readerReads, forStarts: options.readsMax },
    });
    this.#bytes = new RateLimiter({ clock, burstMs, burstMin: burstBytesMin });
    this.#requests = new RateLimiter({ clock, burstMs, burstMin: 1 });
    this.#usedBytes = new RateMeter(clock);
    this.#usedRequests = new RateMeter(clock);
    this.#awaitedBytes = new RateMeter(clock, awaitedWindowMs);
  }

  get isWanted(): boolean {
    return this.slots.takenCount + this.slots.waiterCount + this.layerReads > 0;
  }

  /** Whether the concurrency limit allows another of the `layerReads`. */
  get takesLayerRead(): boolean {
    return this.layerReads < this.#readsLimit;
  }

  /** When the lease is next renewed; undefined if there is no demand to report. */
  get renewAtMs(): number | undefined {
    if (this.#throttledMs !== undefined) return 0;
    return this.isWanted || this.#isKnownToWant ? this.#renewAtMs : undefined;
  }

  get limits(): OriginRates {
    return this.#limitsAt(this.#clock.monotonicMs());
  }

  get isLimited(): boolean {
    const { bytesPerSecond, requests, requestsPerSecond } = this.limits;
    return bytesPerSecond !== undefined || requests !== undefined || requestsPerSecond !== undefined;
  }

  get bytesPerSecond(): number {
    return this.#usedBytes.rate();
  }

  get isThrottled(): boolean {
    return this.#pausedUntilMs > 0 && this.#clock.monotonicMs() < this.#pausedUntilMs + throttledAfterPauseMs;
  }

  /** How long its lease lasts; 0: it has none. */
  get leaseLeftMs(): number {
    return Math.max(0, (this.#lease?.untilMs ?? 0) - this.#clock.monotonicMs());
  }

  /** See `OriginLease.awaitedElsewhere`. */
  get awaitedElsewhere(): number | undefined {
    return this.leaseLeftMs > 0 ? this.#lease?.awaitedElsewhere : undefined;
  }

  /** Bytes have arrived for a reader or a start. */
  noteAwaited(bytes: number): void {
    this.#awaitedBytes.add(bytes);
    this.#awaitedMs = this.#clock.monotonicMs();
  }

  /** A read is about to wait for a slot. `isAwaited`: it is for a reader or a start. */
  want(isAwaited = false): void {
    if (this.#isKnownToWant && (this.#isKnownAwaited || !isAwaited)) return;
    this.#isKnownAwaited ||= isAwaited;
    this.#isKnownToWant = true;
    this.#renewAtMs = 0;
    this.apply();
    this.#onUpdate();
  }

  /** The rate limits that one read applies to its requests and bytes. */
  budget(
    priority: () => Priority,
    stopped: AbortSignal,
    team?: string,
  ): ReadBudget & {
    readonly limitRate: (bytes: number) => Promise<void> | undefined;
    readonly stepBytes: number | undefined;
  } {
    return {
      stepBytes: this.#bytes.stepBytes,
      beforeRequest: async (signal) => {
        const sinceMs = this.#clock.monotonicMs();
        const either = signal ?? stopped;
        for (;;) {
          const pauseMs = this.#pausedUntilMs - this.#clock.monotonicMs();
          if (pauseMs <= 0) break;
          await this.#clock.sleep(pauseMs, either);
        }
        const turn = this.#requests.take(1, priority, either, team);
        if (turn !== undefined) await this.#heldBack(turn, sinceMs);
        this.#usedRequests.add(1);
      },
      throttled: (pauseMs) => this.throttled(pauseMs),
      limitRate: (bytes) => {
        this.#usedBytes.add(bytes);
        const turn = this.#bytes.take(bytes, priority, stopped, team);
        return turn === undefined ? undefined : this.#heldBack(turn, this.#clock.monotonicMs());
      },
    };
  }

  /** The store throttled this worker; the leader passes that on to all workers. */
  throttled(pauseMs: number): void {
    this.#throttledMs = Math.max(this.#throttledMs ?? 0, pauseMs);
    this.#pausedUntilMs = Math.max(this.#pausedUntilMs, this.#clock.monotonicMs() + pauseMs);
    this.#onThrottled?.();
    this.#onUpdate();
  }

  demand(): OriginDemand {
    const nowMs = this.#clock.monotonicMs();
    const lease = this.#lease;
    const throttledMs = this.#throttledMs;
    this.#throttledMs = undefined;
    const isHeldBack = this.#wasHeldBack || this.#bytes.waiterCount + this.#requests.waiterCount > 0;
    this.#wasHeldBack = false;
    this.#isKnownToWant = this.isWanted;
    this.#isKnownAwaited = this.slots.isAwaited || nowMs - this.#awaitedMs < awaitedLingerMs;
    const active = Math.max(this.slots.takenCount, this.layerReads);
    const waiting = this.slots.waiterCount + (this.takesLayerRead ? 0 : this.layerReads);
    const used = {
      bytesPerSecond: this.#usedBytes.rate(),
      requests: active,
      requestsPerSecond: this.#usedRequests.rate(),
    };
    return {
      mountId: this.mountId,
      sequence: lease?.sequence ?? 0,
      grantor: lease?.grantor ?? "",
      leftMs: this.leaseLeftMs,
      held: lease === undefined || lease.untilMs <= nowMs ? {} : lease.limits,
      active,
      waiting,
      used,
      isHeldBack,
      ...(throttledMs === undefined ? {} : { throttledMs }),
      ...(this.#isKnownAwaited ? { awaitedBytesPerSecond: this.#awaitedBytes.rate() } : {}),
    };
  }

  /** The demand did not reach the leader and must be repeated. */
  noteNoReply(demand: OriginDemand, retryMs: number): void {
    this.#isKnownToWant = true;
    this.#renewAtMs = this.#clock.monotonicMs() + retryMs;
    if (demand.throttledMs !== undefined) this.#throttledMs = Math.max(this.#throttledMs ?? 0, demand.throttledMs);
  }

  /** Applies the leader's response to a demand sent at `sentMs`; the lease runs from that time. */
  grant(lease: OriginLease, sentMs: number): void {
    const { sequence, grantor, limits, floor, awaitedElsewhere } = lease;
    if (this.#lease?.grantor === grantor && this.#lease.sequence >= sequence) return;
    const untilMs = sentMs + lease.leaseMs;
    this.#lease = { sequence, grantor, limits, untilMs, floor, floorUntilMs: sentMs + lease.floorMs, awaitedElsewhere };
    this.#renewAtMs = sentMs + lease.renewMs;
    if (lease.pauseMs > 0) {
      this.#pausedUntilMs = Math.max(this.#pausedUntilMs, this.#clock.monotonicMs() + lease.pauseMs);
    }
    this.apply();
  }

  /** Applies the current quota to slots and rate limiters. Returns when it next changes by itself. */
  apply(): number | undefined {
    const nowMs = this.#clock.monotonicMs();
    const { bytesPerSecond, requests, requestsPerSecond } = this.#limitsAt(nowMs);
    // The leased quota is a hard bound, which readers must keep too.
    const quota = requests ?? Number.POSITIVE_INFINITY;
    const limit = Math.min(this.#readsMax, quota);
    this.#readsLimit = limit;
    this.slots.setLimit(limit, { forReaders: readerReads, forStarts: limit, total: quota - limit });
    this.#bytes.setRate(bytesPerSecond);
    this.#requests.setRate(requestsPerSecond);
    const lease = this.#lease;
    if (lease === undefined) return undefined;
    return [lease.untilMs, lease.floorUntilMs].find((atMs) => atMs > nowMs);
  }

  close(): void {
    this.#bytes.close();
    this.#requests.close();
  }

  #limitsAt(nowMs: number): OriginRates {
    const lease = this.#lease;
    const isLimited = this.isBudgeted || (lease !== undefined && Object.keys(lease.limits).length > 0);
    if (!isLimited) return {};
    if (lease === undefined) return nothing;
    if (nowMs < lease.untilMs) return lease.limits;
    if (nowMs < lease.floorUntilMs) return lease.floor;
    // A store that only throttled is unlimited again by then.
    return this.isBudgeted ? nothing : {};
  }

  async #heldBack(turn: Promise<void>, sinceMs: number): Promise<void> {
    this.#wasHeldBack = true;
    try {
      await turn;
    } finally {
      this.#onWaited(this.#clock.monotonicMs() - sinceMs);
    }
  }
}

const nothing: OriginRates = { bytesPerSecond: 0, requests: 0, requestsPerSecond: 0 };
