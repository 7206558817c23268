/**
 * Divides one under store's rate limit among the workers. Each gets a short lease according to its demand, and the
 * leases in force never add up to more than the limit. Pure; time is an argument.
 *
 * A lease counts in full until it expires here or its worker acknowledges a newer one, and the worker times it from
 * before its request. Part of the limit is set aside as floors: long-lived fallback quotas for workers that cannot
 * reach a leader. A new leader does not know its predecessor's leases, so until those must have expired it lets workers
 * keep what they have and grants nothing more. Only the floors of workers unknown to it can exceed the limit, by at
 * most `floorFraction` in total.
 *
 * Running requests are not aborted when a lease shrinks; they count against their worker until they end.
 */

import { defined } from "../../base/defined.ts";
import type { WorkerId } from "../../base/ids.ts";
import {
  type OriginDemand,
  type OriginLease,
  type OriginRateName,
  type OriginRates,
  originRateNames,
} from "../../base/origin-lease.ts";
import { prefetchShare } from "../../base/urgency.ts";
import { atLeastOne, fairShares, wholeShares } from "./fair-division.ts";
import { OriginThrottle } from "./throttle.ts";

export type OriginBudgetLimits = {
  /** Fraction of the limit reserved for workers that cannot reach a leader. */
  readonly floorFraction: number;
  readonly floorMs: number;
  /** Lease duration, in renewal intervals. */
  readonly renewalsPerLease: number;
  readonly renewMinMs: number;
  readonly renewMaxMs: number;
  /** Renewal interval while the shares are converging. */
  readonly renewSoonMs: number;
  /** The interval grows by this much per worker, which bounds the rate of renewals. */
  readonly renewMsPerWorker: number;
  /** With fewer request slots than workers, each worker has a slot for this long. */
  readonly turnMs: number;
  /** With more workers, shares are recomputed only every `divideMs`. Expired leases count until then, which is safe. */
  readonly workersAtOnceMax: number;
  readonly divideMs: number;
};

export const originBudgetLimits: OriginBudgetLimits = {
  floorFraction: 0.1,
  floorMs: 3_600_000,
  renewalsPerLease: 4,
  renewMinMs: 500,
  renewMaxMs: 2000,
  renewSoonMs: 100,
  renewMsPerWorker: 1,
  turnMs: 1000,
  workersAtOnceMax: 64,
  divideMs: 100,
};

/** `given` is in addition to the floor. */
type Grant = { readonly sequence: number; readonly given: OriginRates; readonly untilMs: number };

type Totals = { [K in OriginRateName]: number };

type Holder = {
  readonly id: WorkerId;
  demand: OriginDemand;
  demandedMs: number;
  grants: Grant[];
  floor: OriginRates;
  floorUntilMs: number;
  /** Since when it has had a request slot without interruption. Undefined if it has none. */
  turnSinceMs: number | undefined;
  /** When it last had a request slot. */
  lastTurnMs: number;
  /** Its contributions to the totals. */
  readonly leased: Totals;
  readonly floors: Totals;
};

/** The workers with demand, and their target shares of each rate. */
type Division = {
  readonly atMs: number;
  readonly demanding: readonly Holder[];
  readonly indexOf: ReadonlyMap<Holder, number>;
  /** Those that read for readers or starts, and the sum of those rates. */
  readonly awaited: { readonly rates: ReadonlyMap<Holder, number>; readonly bytesPerSecond: number };
  readonly targets: Map<
    OriginRateName,
    { readonly pool: number; readonly floor: number; readonly shares: readonly number[] }
  >;
};

export class OriginRateLimit {
  readonly #limits: OriginBudgetLimits;
  readonly #configured: OriginRates;
  readonly #throttle = new OriginThrottle();
  readonly #grantor: string;
  /** Until this time, unknown leases of the previous leader may be in force. */
  readonly #inheritsUntilMs: number;
  readonly #holders = new Map<WorkerId, Holder>();
  readonly #leased: Totals = { bytesPerSecond: 0, requests: 0, requestsPerSecond: 0 };
  readonly #floors: Totals = { bytesPerSecond: 0, requests: 0, requestsPerSecond: 0 };
  #division: Division | undefined;
  #sequence = 0;

  /** `grantor` identifies this leader and term. `workerCount` is the current number of workers. */
  constructor(options: {
    readonly configured: OriginRates;
    readonly grantor: string;
    readonly nowMs: number;
    readonly workerCount: number;
    readonly limits?: Partial<OriginBudgetLimits>;
  }) {
    this.#limits = { ...originBudgetLimits, ...options.limits };
    this.#configured = options.configured;
    this.#grantor = options.grantor;
    this.#inheritsUntilMs = options.nowMs + this.#renewMs(options.workerCount) * this.#limits.renewalsPerLease;
  }

  get throttleEpisodes(): number {
    return this.#throttle.episodeCount;
  }

  /** Whether the limit is still lowered because the store throttled. */
  isThrottled(nowMs: number): boolean {
    return this.#throttle.rates(nowMs).requests !== undefined;
  }

  /** The current cluster-wide limits. */
  rates(nowMs: number): OriginRates {
    return lowerOf(this.#configured, this.#throttle.rates(nowMs));
  }

  /** `workerCount` includes workers without demand. */
  demand(worker: WorkerId, demand: OriginDemand, nowMs: number, workerCount: number): OriginLease {
    const holder = this.#note(worker, demand, nowMs);
    const division = this.#divided(nowMs);
    if (demand.throttledMs !== undefined) this.#throttle.complained(nowMs, demand.throttledMs, this.#used(nowMs));
    const total = this.rates(nowMs);
    const limits: { [K in OriginRateName]?: number } = {};
    const floor: { [K in OriginRateName]?: number } = {};
    const given: { [K in OriginRateName]?: number } = {};
    let isSettled = true;
    for (const name of originRateNames) {
      const all = total[name];
      if (all === undefined) continue;
      const least = this.#floorOf(holder, name, all, workerCount);
      const pool = all - this.#floorPool(name, all, workerCount);
      const target = this.#targetOf(holder, name, { pool, floor: least }, division, nowMs);
      const extra = this.#give(holder, name, pool, { target, least }, nowMs);
      floor[name] = least;
      given[name] = extra;
      limits[name] = least + extra;
      if (extra < target * 0.9 || extra > target * 1.1) isSettled = false;
    }
    const renewMs = this.#renewMs(workerCount);
    const awaitedElsewhere = awaitedBeside(holder, division);
    // A start has no rate yet when it begins.
    if (awaitedElsewhere === 0 || demand.awaitedBytesPerSecond === 0) isSettled = false;
    const soon = !isSettled && demand.active + demand.waiting > 0;
    const leaseMs = renewMs * this.#limits.renewalsPerLease;
    const lease: OriginLease = {
      mountId: demand.mountId,
      sequence: ++this.#sequence,
      grantor: this.#grantor,
      leaseMs,
      renewMs: soon ? Math.max(this.#limits.renewSoonMs, renewMs / 5) : renewMs,
      limits,
      floor,
      floorMs: this.#limits.floorMs,
      pauseMs: this.#throttle.pauseMs(nowMs),
      ...defined({ awaitedElsewhere }),
    };
    holder.grants.push({ sequence: lease.sequence, given, untilMs: nowMs + leaseMs });
    holder.floor = floor;
    holder.floorUntilMs = nowMs + this.#limits.floorMs;
    this.#recount(holder, nowMs);
    this.#noteTurn(holder, limits.requests, nowMs);
    return lease;
  }

  #note(worker: WorkerId, demand: OriginDemand, nowMs: number): Holder {
    let holder = this.#holders.get(worker);
    if (holder === undefined) {
      holder = {
        id: worker,
        demand,
        demandedMs: nowMs,
        grants: [],
        floor: {},
        floorUntilMs: 0,
        turnSinceMs: undefined,
        lastTurnMs: 0,
        leased: { bytesPerSecond: 0, requests: 0, requestsPerSecond: 0 },
        floors: { bytesPerSecond: 0, requests: 0, requestsPerSecond: 0 },
      };
      this.#holders.set(worker, holder);
      if (demand.grantor !== this.#grantor && demand.leftMs > 0) {
        // The previous leader granted this lease. It counts as older than all leases of this one.
        holder.grants.push({ sequence: 0, given: demand.held, untilMs: nowMs + demand.leftMs });
      }
    }
    holder.demand = demand;
    holder.demandedMs = nowMs;
    const goesBy = demand.grantor === this.#grantor ? demand.sequence : 0;
    holder.grants = holder.grants.filter(({ sequence, untilMs }) => sequence >= goesBy && untilMs > nowMs);
    this.#recount(holder, nowMs);
    return holder;
  }

  /** Updates the totals with this holder's current leases. */
  #recount(holder: Holder, nowMs: number): void {
    const hasFloor = holder.floorUntilMs > nowMs;
    for (const name of originRateNames) {
      const leased = leasedBy(holder, name, nowMs);
      const floor = hasFloor ? (holder.floor[name] ?? 0) : 0;
      this.#leased[name] += leased - holder.leased[name];
      this.#floors[name] += floor - holder.floors[name];
      holder.leased[name] = leased;
      holder.floors[name] = floor;
    }
  }

  #divided(nowMs: number): Division {
    const { workersAtOnceMax, divideMs } = this.#limits;
    const known = this.#division;
    if (known !== undefined && this.#holders.size > workersAtOnceMax && nowMs - known.atMs < divideMs) return known;
    this.#forgetOld(nowMs);
    for (const name of originRateNames) {
      this.#leased[name] = 0;
      this.#floors[name] = 0;
    }
    for (const holder of this.#holders.values()) {
      for (const name of originRateNames) {
        holder.leased[name] = 0;
        holder.floors[name] = 0;
      }
      this.#recount(holder, nowMs);
    }
    const demanding = [...this.#holders.values()].filter((holder) => this.#isDemanding(holder, nowMs));
    const indexOf = new Map(demanding.map((holder, index) => [holder, index]));
    const rates = new Map<Holder, number>();
    for (const holder of demanding) {
      const rate = holder.demand.awaitedBytesPerSecond;
      if (rate !== undefined) rates.set(holder, rate);
    }
    const awaited = { rates, bytesPerSecond: [...rates.values()].reduce((sum, rate) => sum + rate, 0) };
    this.#division = { atMs: nowMs, demanding, indexOf, awaited, targets: new Map() };
    return this.#division;
  }

  #forgetOld(nowMs: number): void {
    for (const [worker, holder] of this.#holders) {
      const isOver = holder.grants.every(({ untilMs }) => untilMs <= nowMs) && holder.floorUntilMs <= nowMs;
      // The caller recomputes the totals.
      if (isOver && holder.demandedMs < nowMs) this.#holders.delete(worker);
    }
  }

  #isDemanding(holder: Holder, nowMs: number): boolean {
    const staleMs = this.#renewMs(this.#holders.size) * this.#limits.renewalsPerLease;
    return nowMs - holder.demandedMs <= staleMs && holder.demand.active + holder.demand.waiting > 0;
  }

  #used(nowMs: number): OriginRates {
    const used = { bytesPerSecond: 0, requests: 0, requestsPerSecond: 0 };
    for (const holder of this.#holders.values()) {
      if (!this.#isDemanding(holder, nowMs)) continue;
      for (const name of originRateNames) used[name] += holder.demand.used[name] ?? 0;
    }
    return used;
  }

  /** The amount reserved for floors. Requests are integers: one per worker if half the limit covers that, else none. */
  #floorPool(name: OriginRateName, all: number, workerCount: number): number {
    const pool = all * this.#limits.floorFraction;
    if (name !== "requests") return pool;
    const count = Math.max(1, workerCount);
    const each = Math.floor(Math.max(pool, count <= all / 2 ? count : 0) / count);
    return each * count;
  }

  /** An equal share per worker, as far as the other floors and leases allow. */
  #floorOf(holder: Holder, name: OriginRateName, all: number, workerCount: number): number {
    const pool = this.#floorPool(name, all, workerCount);
    const floors = this.#floors[name] - holder.floors[name];
    const leases = this.#leased[name];
    const each = pool / Math.max(1, workerCount);
    const floor = Math.max(0, Math.min(each, Math.max(pool, all - leases) - floors));
    return name === "requests" ? Math.floor(floor) : floor;
  }

  /** The holder's target share in addition to its floor. */
  #targetOf(
    holder: Holder,
    name: OriginRateName,
    { pool, floor }: { readonly pool: number; readonly floor: number },
    division: Division,
    nowMs: number,
  ): number {
    if (!this.#isDemanding(holder, nowMs)) return 0;
    const { demanding, targets, indexOf } = division;
    const index = indexOf.get(holder);
    // It arrived after the last division; the next one includes it.
    if (index === undefined) return name === "requests" ? 1 : pool / (demanding.length + 1);
    let target = targets.get(name);
    const isExact = demanding.length <= this.#limits.workersAtOnceMax;
    if (target === undefined || (isExact && (target.pool !== pool || target.floor !== floor))) {
      target = { pool, floor, shares: this.#sharesOf(name, pool, floor, demanding, nowMs) };
      targets.set(name, target);
    }
    return target.shares[index] as number;
  }

  #sharesOf(
    name: OriginRateName,
    pool: number,
    floor: number,
    demanding: readonly Holder[],
    nowMs: number,
  ): readonly number[] {
    const wants = demanding.map(({ demand }) => Math.max(0, wanted(demand, name, pool) - floor));
    const awaitedCount = demanding.filter(isAwaited).length;
    // All prefetches together have their share, however many workers run them.
    const weight = (prefetchShare * awaitedCount) / (demanding.length - awaitedCount) || 1;
    const shares = fairShares(
      pool,
      wants,
      demanding.map((holder) => (isAwaited(holder) ? 1 : Math.min(1, weight))),
    );
    if (name !== "requests") return shares;
    // With a floor of no requests, a worker whose share rounds to none would make no progress.
    if (pool >= demanding.length) return floor >= 1 ? wholeShares(pool, shares) : atLeastOne(wholeShares(pool, shares));
    const slots = Math.max(1, Math.floor(pool));
    const inTurn = new Set(this.#byTurn(demanding, nowMs).slice(0, slots));
    return demanding.map((holder) => (inTurn.has(holder) ? 1 : 0));
  }

  /** Round robin for scarce request slots: the worker that has waited longest comes first. */
  #byTurn(demanding: readonly Holder[], nowMs: number): readonly Holder[] {
    const isMidTurn = ({ turnSinceMs }: Holder): boolean =>
      turnSinceMs !== undefined && nowMs - turnSinceMs < this.#limits.turnMs;
    return demanding.toSorted((a, b) => Number(isMidTurn(b)) - Number(isMidTurn(a)) || a.lastTurnMs - b.lastTurnMs);
  }

  /** Grants as much of the target as no other worker can be using. */
  #give(
    holder: Holder,
    name: OriginRateName,
    pool: number,
    { target, least }: { readonly target: number; readonly least: number },
    nowMs: number,
  ): number {
    const others = this.#leased[name] - holder.leased[name];
    let free = Math.max(0, pool - others);
    if (nowMs < this.#inheritsUntilMs) {
      // A worker that has not reported yet may still have a lease from the previous leader.
      let own = 0;
      for (const { given, untilMs } of holder.grants) if (untilMs > nowMs) own = Math.max(own, given[name] ?? 0);
      free = Math.min(free, Math.max(0, own - least));
    }
    const given = Math.min(target, free);
    return name === "requests" ? Math.floor(given) : given;
  }

  #noteTurn(holder: Holder, requests: number | undefined, nowMs: number): void {
    if (requests === undefined || requests < 1) {
      holder.turnSinceMs = undefined;
      return;
    }
    holder.turnSinceMs ??= nowMs;
    holder.lastTurnMs = nowMs;
  }

  #renewMs(workerCount: number): number {
    const { renewMinMs, renewMaxMs, renewMsPerWorker } = this.#limits;
    return Math.min(renewMaxMs, Math.max(renewMinMs, workerCount * renewMsPerWorker));
  }
}

function isAwaited({ demand }: Holder): boolean {
  return demand.awaitedBytesPerSecond !== undefined;
}

/** See `OriginLease.awaitedElsewhere`. */
function awaitedBeside(holder: Holder, { demanding, awaited }: Division): number | undefined {
  const own = awaited.rates.get(holder);
  if (awaited.rates.size === (own === undefined ? 0 : 1)) return undefined;
  return Math.max(0, awaited.bytesPerSecond - (own ?? 0)) / Math.max(1, demanding.length - 1);
}

/** The most that a worker can be using beyond its floor, by its leases and its running requests. */
function leasedBy({ grants, demand, floor }: Holder, name: OriginRateName, nowMs: number): number {
  let most = 0;
  for (const { given, untilMs } of grants) if (untilMs > nowMs) most = Math.max(most, given[name] ?? 0);
  return name === "requests" ? Math.max(most, demand.active - (floor.requests ?? 0)) : most;
}

/** A worker's demand: somewhat more than it uses, so that it can grow. */
function wanted({ active, waiting, used, isHeldBack }: OriginDemand, name: OriginRateName, pool: number): number {
  if (name === "requests") return active + waiting;
  if (isHeldBack) return Number.POSITIVE_INFINITY;
  return (used[name] ?? 0) * 1.5 + pool / 100;
}

function lowerOf(a: OriginRates, b: OriginRates): OriginRates {
  const result: { [K in OriginRateName]?: number } = {};
  for (const name of originRateNames) {
    const one = a[name];
    const other = b[name];
    const low = one === undefined ? other : other === undefined ? one : Math.min(one, other);
    if (low !== undefined) result[name] = low;
  }
  return result;
}
