/**
 * The budget of one under store, divided among the workers of the cluster: each gets a lease for a short time, by what it wants, and
 * the sum of what may be held at any moment never exceeds the budget. Pure; time is an argument.
 *
 * Why the sum holds: a lease counts in full until it has run out here, or until its worker has said that it goes by a newer one; the
 * worker counts its time from before it asked. A part of the budget, the floors, is set aside for workers that reach no
 * leader; floors last long, and count as long. A new leader does not know what the one before it gave: for as long as such leases can
 * last it lets workers keep what they hold, and gives out nothing more. Only the floors of workers that it has not heard of
 * may come on top: together at most `floorFraction` of the budget.
 *
 * Left out: requests that have begun are not broken off when a lease shrinks; they count in what their worker has until they end.
 */

import type { WorkerId } from "../../base/ids.ts";
import {
  type OriginDemand,
  type OriginLease,
  type OriginRateName,
  type OriginRates,
  originRateNames,
} from "../../base/origin-lease.ts";
import { fairShares, wholeShares } from "./fair-division.ts";
import { OriginThrottle, type ThrottleLimits } from "./throttle.ts";

export type OriginBudgetLimits = {
  /** Of the budget, for workers that reach no leader. */
  readonly floorFraction: number;
  readonly floorMs: number;
  /** A lease lasts for so many intervals of renewal. */
  readonly renewalsPerLease: number;
  readonly renewMinMs: number;
  readonly renewMaxMs: number;
  /** While the shares are still being moved, they are renewed so often. */
  readonly renewSoonMs: number;
  /** Workers for each of which the interval grows by a millisecond: so many demands a second come at most. */
  readonly renewMsPerWorker: number;
  /** Of requests that are too few for all: so long does one worker have its turn. */
  readonly turnMs: number;
  /** With more workers than this the division is made anew only so often: what has run out since still counts, which is safe. */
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

/** `given`: on top of the floor. */
type Grant = { readonly sequence: number; readonly given: OriginRates; readonly untilMs: number };

type Sums = { [K in OriginRateName]: number };

type Holder = {
  readonly id: WorkerId;
  demand: OriginDemand;
  demandedMs: number;
  grants: Grant[];
  floor: OriginRates;
  floorUntilMs: number;
  /** Since when it may send requests without a pause; undefined: it may not. */
  turnSinceMs: number | undefined;
  /** When it last had its turn. */
  lastTurnMs: number;
  /** What it has in the sums. */
  readonly leased: Sums;
  readonly floors: Sums;
};

/** Who wants something, and who gets how much of what by that. */
type Division = {
  readonly atMs: number;
  readonly demanding: readonly Holder[];
  readonly placeOf: ReadonlyMap<Holder, number>;
  readonly targets: Map<
    OriginRateName,
    { readonly pool: number; readonly floor: number; readonly shares: readonly number[] }
  >;
};

export class OriginRateLimit {
  readonly #limits: OriginBudgetLimits;
  readonly #configured: OriginRates;
  readonly #throttle: OriginThrottle;
  readonly #grantor: string;
  /** Until then the one before may have given more than is known here. */
  readonly #inheritsUntilMs: number;
  readonly #holders = new Map<WorkerId, Holder>();
  readonly #leased: Sums = { bytesPerSecond: 0, requests: 0, requestsPerSecond: 0 };
  readonly #floors: Sums = { bytesPerSecond: 0, requests: 0, requestsPerSecond: 0 };
  #division: Division | undefined;
  #sequence = 0;

  /** `grantor`: this leader in this term. `workerCount`: that there are now. `inherits`: another one may have led before. */
  constructor(options: {
    readonly configured: OriginRates;
    readonly grantor: string;
    readonly nowMs: number;
    readonly workerCount: number;
    readonly limits?: Partial<OriginBudgetLimits>;
    readonly throttleLimits?: Partial<ThrottleLimits>;
  }) {
    this.#limits = { ...originBudgetLimits, ...options.limits };
    this.#configured = options.configured;
    this.#grantor = options.grantor;
    this.#throttle = new OriginThrottle(options.throttleLimits);
    this.#inheritsUntilMs = options.nowMs + this.#renewMs(options.workerCount) * this.#limits.renewalsPerLease;
  }

  get throttleEpisodes(): number {
    return this.#throttle.episodeCount;
  }

  /** What all may do together now. */
  rates(nowMs: number): OriginRates {
    return lowerOf(this.#configured, this.#throttle.rates(nowMs));
  }

  /** `workerCount`: how many there are, whether they want anything or not. */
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
        // What it holds was given by the leader before. It counts as a lease that is older than all of ours.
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

  /** Brings the sums in line with what this one has. */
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
    const placeOf = new Map(demanding.map((holder, place) => [holder, place]));
    this.#division = { atMs: nowMs, demanding, placeOf, targets: new Map() };
    return this.#division;
  }

  #forgetOld(nowMs: number): void {
    for (const [worker, holder] of this.#holders) {
      const isOver = holder.grants.every(({ untilMs }) => untilMs <= nowMs) && holder.floorUntilMs <= nowMs;
      // The sums are made anew right after.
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

  /** What is set aside for floors. Of requests, whole ones: one for each worker if half of them are enough for that, else none. */
  #floorPool(name: OriginRateName, all: number, workerCount: number): number {
    const pool = all * this.#limits.floorFraction;
    if (name !== "requests") return pool;
    const count = Math.max(1, workerCount);
    const each = Math.floor(Math.max(pool, count <= all / 2 ? count : 0) / count);
    return each * count;
  }

  /** Equal parts for all workers there are, as far as others' floors and leases leave them. */
  #floorOf(holder: Holder, name: OriginRateName, all: number, workerCount: number): number {
    const pool = this.#floorPool(name, all, workerCount);
    const floors = this.#floors[name] - holder.floors[name];
    const leases = this.#leased[name];
    const each = pool / Math.max(1, workerCount);
    const floor = Math.max(0, Math.min(each, Math.max(pool, all - leases) - floors));
    return name === "requests" ? Math.floor(floor) : floor;
  }

  /** What it should have on top of its floor. */
  #targetOf(
    holder: Holder,
    name: OriginRateName,
    { pool, floor }: { readonly pool: number; readonly floor: number },
    division: Division,
    nowMs: number,
  ): number {
    if (!this.#isDemanding(holder, nowMs)) return 0;
    const { demanding, targets, placeOf } = division;
    const place = placeOf.get(holder);
    // It has come since: the next division has a part for it.
    if (place === undefined) return name === "requests" ? 1 : pool / (demanding.length + 1);
    let target = targets.get(name);
    const isExact = demanding.length <= this.#limits.workersAtOnceMax;
    if (target === undefined || (isExact && (target.pool !== pool || target.floor !== floor))) {
      target = { pool, floor, shares: this.#sharesOf(name, pool, floor, demanding, nowMs) };
      targets.set(name, target);
    }
    return target.shares[place] as number;
  }

  #sharesOf(
    name: OriginRateName,
    pool: number,
    floor: number,
    demanding: readonly Holder[],
    nowMs: number,
  ): readonly number[] {
    const wants = demanding.map(({ demand }) => Math.max(0, wanted(demand, name, pool) - floor));
    const shares = fairShares(pool, wants);
    if (name !== "requests") return shares;
    if (pool >= demanding.length) return wholeShares(pool, shares);
    const places = Math.max(1, Math.floor(pool));
    const inTurn = new Set(this.#byTurn(demanding, nowMs).slice(0, places));
    return demanding.map((holder) => (inTurn.has(holder) ? 1 : 0));
  }

  /** There are fewer requests than workers that want one: they take turns. Who has waited longest comes first. */
  #byTurn(demanding: readonly Holder[], nowMs: number): readonly Holder[] {
    const isMidTurn = ({ turnSinceMs }: Holder): boolean =>
      turnSinceMs !== undefined && nowMs - turnSinceMs < this.#limits.turnMs;
    return demanding.toSorted((a, b) => Number(isMidTurn(b)) - Number(isMidTurn(a)) || a.lastTurnMs - b.lastTurnMs);
  }

  /** As much of the target as nobody else may be using. */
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
      // Somebody may hold a lease of the leader before, and has not been heard of here yet.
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

/** What a worker's leases may allow it now on top of its floor, and requests that it has begun. */
function leasedBy({ grants, demand, floor }: Holder, name: OriginRateName, nowMs: number): number {
  let most = 0;
  for (const { given, untilMs } of grants) if (untilMs > nowMs) most = Math.max(most, given[name] ?? 0);
  return name === "requests" ? Math.max(most, demand.active - (floor.requests ?? 0)) : most;
}

/** How much a worker can make use of; somewhat more than it uses, so that it can grow. */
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
