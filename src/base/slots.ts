/**
 * A concurrency limit that several under stores share, with a bounded priority queue.
 *
 * One store may use the whole limit. Work for a store that hangs never returns its slots, and a load returns them late,
 * so waiting for a slot would make other stores and readers depend on them. Instead each store, and the readers of each
 * store, may always have a few slots, even if the limit is then exceeded.
 */

import { HeadpondError } from "./errors.ts";
import { getOrCreate } from "./maps.ts";

/** A smaller number goes first. */
export type Priority = number;
/** A client waits for the work. */
export const readerPriority: Priority = 0;

/** Slots beyond the limit. Neither `perStore` nor `forReaders` counts for more than the limit itself. */
export type Reserve = {
  /** A store that has fewer slots gets one, whatever the other stores have. */
  readonly perStore?: number;
  /** A reader gets a slot if the readers of its store have fewer, whatever background work has. */
  readonly forReaders?: number;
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

export type SlotRequest = {
  /** Identifies the under store, usually by its mount's id. */
  readonly store?: unknown;
  /** Evaluated whenever a slot frees up, since it may rise during the wait. Default: that of a reader. */
  readonly priority?: (() => Priority) | undefined;
  readonly signal?: AbortSignal | undefined;
};

/** Returns a slot. Further calls do nothing. */
export type Release = () => void;

type Waiter = {
  readonly priority: () => Priority;
  readonly resolve: (release: Release) => void;
  /** Also leaves the queue. */
  readonly reject: (error: Error) => void;
};

/** A store that has slots or waiters. */
type Store = { readonly key: unknown; readonly waiters: Set<Waiter>; takenCount: number; readerCount: number };

const asReader = (): Priority => readerPriority;

export class Slots {
  readonly #name: string;
  readonly #storeMax: number;
  readonly #waitersMax: number;
  readonly #stores = new Map<unknown, Store>();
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
    return this.#admits(this.#stores.get(store) ?? { takenCount: 0, readerCount: 0 }, true);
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
  tryTake({ store: key, priority = asReader }: SlotRequest): Release | undefined {
    const store = this.#store(key);
    const isReader = priority() === readerPriority;
    if (this.#admits(store, isReader)) return this.#occupy(store, isReader);
    this.#forgetIfIdle(store);
    return undefined;
  }

  /** Waits for a slot. Rejects with the signal's reason, or with `overloaded` if the store's queue is full. */
  take(request: SlotRequest): Promise<Release> {
    const { signal, priority = asReader } = request;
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
        priority,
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
   * Gives slots to the waiters that may have one: by priority, then to the store with the fewest slots, then in order of
   * arrival. Call when the priority of a waiter has risen to that of a reader.
   */
  admitWaiters(): void {
    while (this.#waiterCount > 0) {
      let next: { readonly store: Store; readonly waiter: Waiter; readonly priority: Priority } | undefined;
      for (const store of this.#stores.values()) {
        const waiter = this.#admits(store, true) ? mostUrgent(store.waiters) : undefined;
        if (waiter === undefined) continue;
        const priority = waiter.priority();
        if (!this.#admits(store, priority === readerPriority)) continue;
        if (next === undefined || (priority - next.priority || store.takenCount - next.store.takenCount) < 0) {
          next = { store, waiter, priority };
        }
      }
      if (next === undefined) return;
      this.#dequeue(next.store, next.waiter);
      next.waiter.resolve(this.#occupy(next.store, next.priority === readerPriority));
    }
  }

  #admits({ takenCount, readerCount }: Pick<Store, "takenCount" | "readerCount">, isReader: boolean): boolean {
    if (takenCount >= this.#storeMax) return false;
    if (this.#takenCount < this.#limit) return true;
    const { perStore = 0, forReaders = 0, total = Number.POSITIVE_INFINITY } = this.#reserve;
    if (this.#takenCount >= this.#limit + total) return false;
    if (takenCount < Math.min(perStore, this.#limit)) return true;
    return isReader && readerCount < Math.min(forReaders, this.#limit);
  }

  #occupy(store: Store, isReader: boolean): Release {
    const count = (change: number): void => {
      this.#takenCount += change;
      store.takenCount += change;
      if (isReader) store.readerCount += change;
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
    return getOrCreate(this.#stores, key, () => ({ key, waiters: new Set(), takenCount: 0, readerCount: 0 }));
  }

  #dequeue(store: Store, waiter: Waiter): void {
    store.waiters.delete(waiter);
    this.#waiterCount--;
  }

  #forgetIfIdle({ key, takenCount, waiters }: Store): void {
    if (takenCount + waiters.size === 0) this.#stores.delete(key);
  }
}

/** The first of those with the best priority. */
function mostUrgent(waiters: Iterable<Waiter>): Waiter | undefined {
  let best: Waiter | undefined;
  let bestPriority = Number.POSITIVE_INFINITY;
  for (const waiter of waiters) {
    const priority = waiter.priority();
    if (priority === readerPriority) return waiter;
    if (priority < bestPriority) [best, bestPriority] = [waiter, priority];
  }
  return best;
}
