/**
 * A concurrency limit that several under stores share, with a bounded priority queue.
 *
 * One store may use the whole limit. Work for a store that hangs never returns its slots, and a load returns them late,
 * so waiting for a slot would make other stores and readers depend on them. Instead each store, and the readers of each
 * store, may always have a few slots, even if the limit is then exceeded. So may starts, because the prefetches that
 * they overtake keep their slots.
 */

import { HeadpondError } from "./errors.ts";
import { isAwaited, type Priority, readerPriority, Turns, urgencyOf, type Work } from "./urgency.ts";

/** Slots beyond the limit. No reserve counts for more than the limit itself. */
export type Reserve = {
  /** A store that has fewer slots gets one, whatever the other stores have. */
  readonly perStore?: number;
  /** A reader gets a slot if the readers of its store have fewer, whatever background work has. */
  readonly forReaders?: number;
  /**
   * The teams that start from a store divide this many slots, whatever its prefetches have. They use at most half of
   * `total`, so that starts from a hanging store leave the reserves of others. A team's starts divide its part, and get
   * that even if an earlier one still has it, within a quarter of `total`.
   */
  readonly forStarts?: number;
  /** Most slots beyond the limit, for a resource that has a hard bound. Default: the sum over all stores. */
  readonly total?: number;
};

export type SlotsOptions = {
  /** A plural, for messages. */
  readonly name: string;
  /** 0 admits nothing. */
  readonly limit: number;
  readonly reserve?: Reserve;
  /** Most slots of one store. */
  readonly storeMax?: number;
  /** Maximum waiters per store. */
  readonly waitersMax?: number;
};

export type SlotRequest = Omit<Work, "priority"> & {
  /** Identifies the under store, usually by its mount's id. */
  readonly store?: unknown;
  /** Evaluated whenever a slot frees up, since it may rise during the wait. Default: that of a reader. */
  readonly priority?: (() => Priority) | undefined;
  readonly signal?: AbortSignal | undefined;
};

/** Returns a slot. Further calls do nothing. */
export type Release = () => void;

type Waiter = {
  readonly work: () => Work;
  readonly resolve: (release: Release) => void;
  /** Also leaves the queue. */
  readonly reject: (error: Error) => void;
};

/** A store that has slots or waiters. */
type Store = {
  readonly key: unknown;
  readonly waiters: Set<Waiter>;
  takenCount: number;
  readerCount: number;
  /** The slots of starts, by team and by job. */
  readonly starts: Map<Work["team"], { count: number; readonly byJob: Map<Work["start"], number> }>;
};

const asReader = (): Priority => readerPriority;

export class Slots {
  readonly #name: string;
  readonly #storeMax: number;
  readonly #waitersMax: number;
  readonly #stores = new Map<unknown, Store>();
  readonly #turns = new Turns();
  #limit: number;
  #reserve: Reserve;
  #takenCount = 0;
  #waiterCount = 0;

  constructor({ name, limit, reserve = {}, storeMax = Number.POSITIVE_INFINITY, waitersMax = 10_000 }: SlotsOptions) {
    this.#name = name;
    this.#limit = limit;
    this.#reserve = reserve;
    this.#storeMax = storeMax;
    this.#waitersMax = waitersMax;
  }

  get takenCount(): number {
    return this.#takenCount;
  }

  get waiterCount(): number {
    return this.#waiterCount;
  }

  /** Whether a reader of the store would get a slot now. */
  hasSlotFor(store: unknown): boolean {
    return this.#admits(this.#stores.get(store) ?? newStore(store), { priority: readerPriority });
  }

  /** Whether a reader or a start has a slot, or waits for one. */
  get isAwaited(): boolean {
    return [...this.#stores.values()].some(
      ({ readerCount, starts, waiters }) =>
        readerCount + starts.size > 0 || [...waiters].some(({ work }) => isAwaited(work().priority)),
    );
  }

  waitersOf(store: unknown): number {
    return this.#stores.get(store)?.waiters.size ?? 0;
  }

  /** Work that is already running continues. */
  setLimit(limit: number, reserve: Reserve = this.#reserve): void {
    this.#limit = limit;
    this.#reserve = reserve;
    this.admitWaiters();
  }

  rejectWaiters(error: Error): void {
    for (const { waiters } of this.#stores.values()) for (const waiter of waiters) waiter.reject(error);
  }

  /** Runs `work` in a slot. Rejects like `take`. */
  async run<T>(request: SlotRequest, work: () => Promise<T>): Promise<T> {
    const release = await this.take(request);
    try {
      return await work();
    } finally {
      release();
    }
  }

  /** A slot, if one can be had without waiting. */
  tryTake({ store: key, priority = asReader, team, start }: SlotRequest): Release | undefined {
    const store = this.#store(key);
    const work = { priority: priority(), team, start };
    if (this.#admits(store, work)) return this.#occupy(store, work);
    this.#forgetIfIdle(store);
    return undefined;
  }

  /** Waits for a slot. Rejects with the signal's reason, or with `overloaded` if the store's queue is full. */
  take(request: SlotRequest): Promise<Release> {
    const { signal, priority = asReader, team, start } = request;
    if (signal?.aborted === true) return Promise.reject(signal.reason as Error);
    const release = this.tryTake(request);
    if (release !== undefined) return Promise.resolve(release);
    const store = this.#store(request.store);
    if (store.waiters.size >= this.#waitersMax) {
      const message = `all ${Math.min(this.#limit, this.#storeMax)} ${this.#name} are in use and ${this.#waitersMax} wait`;
      return Promise.reject(new HeadpondError("overloaded", message, { details: { retryAfterMs: 1000 } }));
    }
    return new Promise((resolve, reject) => {
      const onAbort = (): void => waiter.reject(signal?.reason as Error);
      const waiter: Waiter = {
        work: () => ({ priority: priority(), team, start }),
        resolve: (given) => {
          signal?.removeEventListener("abort", onAbort);
          resolve(given);
        },
        reject: (error) => {
          signal?.removeEventListener("abort", onAbort);
          this.#dequeue(store, waiter);
          this.#forgetIfIdle(store);
          reject(error);
        },
      };
      store.waiters.add(waiter);
      this.#waiterCount++;
      signal?.addEventListener("abort", onAbort, { once: true });
    });
  }

  /**
   * Gives slots to the waiters that may have one: in the order of `urgency.ts`, then to the store with the fewest slots,
   * then in order of arrival. Call when the priority of a waiter has risen to that of a reader or a start.
   */
  admitWaiters(): void {
    while (this.#waiterCount > 0) {
      let next: { readonly store: Store; readonly waiter: Waiter; readonly work: Work } | undefined;
      for (const store of this.#stores.values()) {
        const first = this.#firstOf(store);
        if (first === undefined) continue;
        const order = next && (this.#turns.compare(first.work, next.work) || store.takenCount - next.store.takenCount);
        if (order === undefined || order < 0) next = { store, ...first };
      }
      if (next === undefined) return;
      this.#dequeue(next.store, next.waiter);
      this.#turns.granted(next.work);
      next.waiter.resolve(this.#occupy(next.store, next.work));
    }
  }

  #firstOf(store: Store): { readonly waiter: Waiter; readonly work: Work } | undefined {
    const mayAdmit = this.#reserve.forStarts !== undefined || this.#admits(store, { priority: readerPriority });
    if (!mayAdmit) return undefined;
    return this.#turns.next(store.waiters, (waiter) => {
      const work = waiter.work();
      return this.#admits(store, work) ? work : undefined;
    });
  }

  #admits({ takenCount, readerCount, starts }: Store, { priority, team, start }: Work): boolean {
    if (takenCount >= this.#storeMax) return false;
    if (this.#takenCount < this.#limit) return true;
    const { perStore = 0, forReaders = 0, forStarts = 0, total = Number.POSITIVE_INFINITY } = this.#reserve;
    if (this.#takenCount >= this.#limit + total) return false;
    if (takenCount < Math.min(perStore, this.#limit)) return true;
    if (priority === readerPriority) return readerCount < Math.min(forReaders, this.#limit);
    if (!isAwaited(priority) || this.#takenCount >= this.#limit + total / 2) return false;
    const ofTeam = starts.get(team);
    const part = Math.min(forStarts, this.#limit) / (starts.size + (ofTeam === undefined ? 1 : 0));
    // Blocks that are fetched ahead of readers have no team, and count together with those of the readers.
    if ((ofTeam?.count ?? 0) + (team === undefined ? readerCount : 0) < part) return true;
    if (start === undefined || ofTeam === undefined || this.#takenCount >= this.#limit + total / 4) return false;
    const { byJob } = ofTeam;
    return (byJob.get(start) ?? 0) < part / (byJob.size + (byJob.has(start) ? 0 : 1));
  }

  #occupy(store: Store, { priority, team, start }: Work): Release {
    const urgency = urgencyOf(priority);
    const count = (change: number): void => {
      this.#takenCount += change;
      store.takenCount += change;
      if (urgency === "reader") store.readerCount += change;
      if (urgency !== "start") return;
      const ofTeam = store.starts.getOrInsertComputed(team, () => ({ count: 0, byJob: new Map() }));
      ofTeam.count += change;
      ofTeam.byJob.set(start, (ofTeam.byJob.get(start) ?? 0) + change);
      if (ofTeam.byJob.get(start) === 0) ofTeam.byJob.delete(start);
      if (ofTeam.count === 0) store.starts.delete(team);
    };
    count(1);
    let isReleased = false;
    return () => {
      if (isReleased) return;
      isReleased = true;
      count(-1);
      this.admitWaiters();
      this.#forgetIfIdle(store);
    };
  }

  #store(key: unknown): Store {
    return this.#stores.getOrInsertComputed(key, () => newStore(key));
  }

  #dequeue(store: Store, waiter: Waiter): void {
    store.waiters.delete(waiter);
    this.#waiterCount--;
  }

  #forgetIfIdle({ key, takenCount, waiters }: Store): void {
    if (takenCount + waiters.size === 0) this.#stores.delete(key);
  }
}

function newStore(key: unknown): Store {
  return { key, waiters: new Set(), takenCount: 0, readerCount: 0, starts: new Map() };
}
