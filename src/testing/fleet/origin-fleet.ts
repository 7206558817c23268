/**
 * Simulates workers that share one origin rate limit, with the real quota code of the leader
 * (`master/origin/rate-limit.ts`) and the workers. Messages are delayed or lost, workers are partitioned, leaders
 * change, and the store counts requests.
 */

import type { MountId, WorkerId } from "../../base/ids.ts";
import type { OriginDemand, OriginLease, OriginRates } from "../../base/origin-lease.ts";
import type { Random } from "../../base/random.ts";
import { readerPriority } from "../../base/urgency.ts";
import { silentLogger } from "../../io/logger.ts";
import { OriginRateLimit, originBudgetLimits } from "../../master/origin/rate-limit.ts";
import { OriginShares } from "../../worker/origin/shares.ts";
import { ManualClock } from "../memory/manual-clock.ts";

const mountId = 1 as MountId;
export const chunkBytes = 64 * 1024;
const readsMax = 8;

export type FleetOptions = {
  readonly random: Random;
  readonly workers: number;
  readonly budget: OriginRates;
  readonly readBytes: number;
  /** The store's throughput per read, in bytes per second. */
  readonly readRate: number;
  readonly lossRate?: number;
};

type FleetWorker = {
  readonly id: WorkerId;
  readonly shares: OriginShares;
  /** Reads that it wants to have in flight or waiting. */
  wanted: number;
  running: number;
  isCutOff: boolean;
  bytes: number;
  readonly active: Set<{ readonly leaseUntilMs: number }>;
};

export class OriginFleet {
  readonly clock = new ManualClock();
  readonly workers: FleetWorker[] = [];
  readonly #options: FleetOptions;
  /** Undefined while there is no leader. */
  #leader: OriginRateLimit | undefined;
  #term = 0;
  readonly #stop = new AbortController();
  /** Bytes and requests that arrived ahead of their rates, as in a leaky bucket. */
  readonly #excess = { bytes: 0, requests: 0 };
  #excessAtMs = 0;
  excessBytesMax = 0;
  excessRequestsMax = 0;
  activeMax = 0;
  /** The most that all workers together were allowed at a moment. */
  allowedMax = { bytesPerSecond: 0, requests: 0 };
  requests = 0;
  requestsAtMs: number[] = [];
  /** The store throttles while more than this many requests are in flight. */
  bearsRequests = Number.POSITIVE_INFINITY;
  throttled = 0;

  constructor(options: FleetOptions) {
    this.#options = options;
    for (let i = 0; i < options.workers; i++) this.#addWorker(`w${i}` as WorkerId);
    this.lead();
  }

  get leader(): OriginRateLimit | undefined {
    return this.#leader;
  }

  get active(): number {
    return this.workers.reduce((sum, { active }) => sum + active.size, 0);
  }

  get bytes(): number {
    return this.workers.reduce((sum, { bytes }) => sum + bytes, 0);
  }

  /** A new leader, which knows nothing. */
  lead(): void {
    this.#leader = new OriginRateLimit({
      configured: this.#options.budget,
      grantor: `leader-${++this.#term}`,
      nowMs: this.clock.monotonicMs(),
      workerCount: this.workers.length,
    });
  }

  loseLeader(): void {
    this.#leader = undefined;
  }

  async run(durationMs: number): Promise<void> {
    const endMs = this.clock.monotonicMs() + durationMs;
    while (this.clock.monotonicMs() < endMs) {
      for (const worker of this.workers) while (worker.running < worker.wanted) this.#read(worker);
      await this.clock.advance(5);
      this.activeMax = Math.max(this.activeMax, this.#countedReads());
      for (const name of ["bytesPerSecond", "requests"] as const) {
        const allowed = this.workers.reduce((sum, { shares }) => sum + (shares.of(mountId).limits[name] ?? 0), 0);
        this.allowedMax[name] = Math.max(this.allowedMax[name], allowed);
      }
    }
  }

  /** Restarts the counts from now. */
  resetCounts(): void {
    this.activeMax = 0;
    this.allowedMax = { bytesPerSecond: 0, requests: 0 };
    this.excessBytesMax = 0;
    this.excessRequestsMax = 0;
    this.requestsAtMs = [];
    this.throttled = 0;
    for (const worker of this.workers) worker.bytes = 0;
  }

  async close(): Promise<void> {
    this.#stop.abort(new Error("the test is over"));
    const closed = Promise.all(this.workers.map(({ shares }) => shares.close()));
    await this.clock.advance(1000);
    await closed;
  }

  /** Reads that began under a lease which has run out since are bound by nothing but their end. */
  #countedReads(): number {
    const nowMs = this.clock.monotonicMs();
    let count = 0;
    for (const { active } of this.workers) for (const { leaseUntilMs } of active) if (leaseUntilMs > nowMs) count++;
    return count;
  }

  #addWorker(id: WorkerId): void {
    const { clock } = this;
    const worker: FleetWorker = {
      id,
      wanted: 0,
      running: 0,
      isCutOff: false,
      bytes: 0,
      active: new Set(),
      shares: new OriginShares({
        clock,
        logger: silentLogger,
        limits: { retryMs: 200, timeoutMs: 60_000 },
        readsMax,
        lease: (demands) => this.#lease(worker, demands),
      }),
    };
    if (Object.keys(this.#options.budget).length > 0) worker.shares.setBudgeted([mountId]);
    this.workers.push(worker);
  }

  async #lease(worker: FleetWorker, demands: readonly OriginDemand[]): Promise<readonly OriginLease[]> {
    const { random, lossRate = 0 } = this.#options;
    const travel = (): Promise<void> => this.clock.sleep(1 + random.float() * 30, this.#stop.signal);
    await travel();
    const isLost = worker.isCutOff || random.float() < lossRate || this.#leader === undefined;
    if (isLost) throw new Error("no answer");
    const nowMs = this.clock.monotonicMs();
    const leases = demands.map((demand) => this.#leader?.demand(worker.id, demand, nowMs, this.workers.length));
    await travel();
    if (worker.isCutOff || random.float() < lossRate) throw new Error("the answer was lost");
    return leases.filter((lease) => lease !== undefined);
  }

  #read(worker: FleetWorker): void {
    worker.running++;
    const read = async (): Promise<void> => {
      const { signal } = this.#stop;
      const share = worker.shares.of(mountId);
      share.want();
      await share.slots.run({ priority: () => readerPriority, signal: signal }, async () => {
        const { readBytes, readRate } = this.#options;
        const budget = share.budget(() => readerPriority, signal);
        await budget.beforeRequest(signal);
        this.#count("requests", 1);
        this.requestsAtMs.push(this.clock.monotonicMs());
        this.requests++;
        const entry = { leaseUntilMs: this.clock.monotonicMs() + share.leaseLeftMs };
        worker.active.add(entry);
        try {
          if (this.active > this.bearsRequests) {
            this.throttled++;
            await this.clock.sleep(20, signal);
            share.throttled(500);
            return;
          }
          for (let done = 0; done < readBytes; done += chunkBytes) {
            await this.clock.sleep((chunkBytes / readRate) * 1000, signal);
            await budget.limitRate(chunkBytes);
            worker.bytes += chunkBytes;
            this.#count("bytes", chunkBytes);
          }
        } finally {
          worker.active.delete(entry);
        }
      });
    };
    read()
      .catch(() => {})
      .finally(() => worker.running--);
  }

  #count(what: "bytes" | "requests", amount: number): void {
    const nowMs = this.clock.monotonicMs();
    const seconds = (nowMs - this.#excessAtMs) / 1000;
    this.#excessAtMs = nowMs;
    const { bytesPerSecond = Number.POSITIVE_INFINITY, requestsPerSecond = Number.POSITIVE_INFINITY } =
      this.#options.budget;
    // The fallback quota of workers that reach no leader may be added once.
    const allowed = 1 + originBudgetLimits.floorFraction;
    this.#excess.bytes = Math.max(0, this.#excess.bytes - bytesPerSecond * allowed * seconds);
    this.#excess.requests = Math.max(0, this.#excess.requests - requestsPerSecond * allowed * seconds);
    this.#excess[what] += amount;
    if (bytesPerSecond < Number.POSITIVE_INFINITY)
      this.excessBytesMax = Math.max(this.excessBytesMax, this.#excess.bytes);
    if (requestsPerSecond < Number.POSITIVE_INFINITY)
      this.excessRequestsMax = Math.max(this.excessRequestsMax, this.#excess.requests);
  }
}
