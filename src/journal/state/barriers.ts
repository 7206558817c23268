/**
 * Queues reads until the local state may serve them, and tracks its freshness. Reads from one event-loop turn share one
 * read-index request, then wait until the state reaches that index.
 */

import type { HeadpondError } from "../../base/errors.ts";

/** Interval for refreshing the state's freshness without waiting reads, so that it is known if the leader is lost. */
const refreshEveryMs = 1000;

type Waiter = { readonly resolve: () => void; readonly reject: (error: HeadpondError) => void };
type Group = { readonly waiters: readonly Waiter[]; readonly calledAtMs: number };

export class Barriers {
  #queue: Waiter[] = [];
  #queuedAtMs = 0;
  #lastContext = 0;
  /** Asked for, by context. */
  readonly #asked = new Map<number, Group>();
  /** Granted, for the state to reach an index. */
  #granted: (Group & { readonly index: number })[] = [];
  #count = 0;
  /** The state is known to hold all that was acknowledged then. */
  #freshAtMs: number | undefined;
  #refreshedAtMs = Number.NEGATIVE_INFINITY;

  /** Waiting reads. */
  get count(): number {
    return this.#count;
  }

  /** Milliseconds since the state was last known to be current; `undefined`: never. */
  freshnessMs(nowMs: number): number | undefined {
    return this.#freshAtMs === undefined ? undefined : nowMs - this.#freshAtMs;
  }

  /** The state is about to be replaced: until then it is nothing to read. */
  forgetFreshness(): void {
    this.#freshAtMs = undefined;
  }

  /** The state holds all that was acknowledged at `atMs`. */
  freshAsOf(atMs: number): void {
    this.#freshAtMs = Math.max(this.#freshAtMs ?? atMs, atMs);
  }

  add(nowMs: number): Promise<void> {
    if (this.#queue.length === 0) this.#queuedAtMs = nowMs;
    this.#count++;
    return new Promise((resolve, reject) => this.#queue.push({ resolve, reject }));
  }

  /** A context for one read-index request on behalf of all waiting reads; `undefined` if there are none. */
  takeRequest(): number | undefined {
    if (this.#queue.length === 0) return undefined;
    const context = ++this.#lastContext;
    this.#asked.set(context, { waiters: this.#queue, calledAtMs: this.#queuedAtMs });
    this.#queue = [];
    return context;
  }

  /** Like `takeQuestion`, when no read waits, the last response is old, and there is a leader. */
  takeRefresh(nowMs: number, hasLeader: boolean): number | undefined {
    const lastMs = Math.max(this.#refreshedAtMs, this.#freshAtMs ?? Number.NEGATIVE_INFINITY);
    if (!hasLeader || nowMs - lastMs < refreshEveryMs) return undefined;
    this.#refreshedAtMs = nowMs;
    const context = ++this.#lastContext;
    this.#asked.set(context, { waiters: [], calledAtMs: nowMs });
    return context;
  }

  /** The request got no response: queues its reads again. */
  again(context: number): void {
    const group = this.#asked.get(context);
    if (group === undefined) return;
    this.#asked.delete(context);
    this.#queue = [...group.waiters, ...this.#queue];
    this.#queuedAtMs = group.calledAtMs;
  }

  granted(context: number, index: number, appliedIndex: number): void {
    const group = this.#asked.get(context);
    if (group === undefined) return;
    this.#asked.delete(context);
    if (index <= appliedIndex) this.#pass(group);
    else this.#granted.push({ ...group, index });
  }

  refused(context: number, error: HeadpondError): void {
    const group = this.#asked.get(context);
    if (group === undefined) return;
    this.#asked.delete(context);
    this.#reject(group.waiters, error);
  }

  applied(index: number): void {
    if (this.#granted.length === 0) return;
    const passed = this.#granted.filter((group) => group.index <= index);
    if (passed.length === 0) return;
    this.#granted = this.#granted.filter((group) => group.index > index);
    for (const group of passed) this.#pass(group);
  }

  /** The log ends before the granted index: queues the granted reads again. */
  askAgain(): void {
    const groups = this.#granted;
    this.#granted = [];
    if (groups.length === 0) return;
    this.#queue = [...groups.flatMap(({ waiters }) => waiters), ...this.#queue];
    this.#queuedAtMs = Math.min(...groups.map(({ calledAtMs }) => calledAtMs));
  }

  endAll(error: HeadpondError): void {
    const groups = [...this.#asked.values(), ...this.#granted];
    this.#asked.clear();
    this.#granted = [];
    const queue = this.#queue;
    this.#queue = [];
    this.#reject(queue, error);
    for (const { waiters } of groups) this.#reject(waiters, error);
  }

  #pass({ waiters, calledAtMs }: Group): void {
    this.freshAsOf(calledAtMs);
    this.#count -= waiters.length;
    for (const { resolve } of waiters) resolve();
  }

  #reject(waiters: readonly Waiter[], error: HeadpondError): void {
    this.#count -= waiters.length;
    for (const { reject } of waiters) reject(error);
  }
}
