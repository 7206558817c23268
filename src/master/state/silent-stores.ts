/**
 * The one record of which under stores are silent. A request that can do without an answer waits here, so that cached
 * models start during an outage, while a store that is merely slow still gives its newest files.
 *
 *     answering ──► silent    no answer has come for `silentAfterMs`, or during a request that then failed
 *     silent ──► answering    any answer, also to the probe that repeats an unanswered request
 *
 * A caller whose time is nearly up gives up earlier, for its own path. A store that answers with an error is not silent,
 * but the paths that it has failed to confirm are outdated too.
 *
 * After a failure, each kind of optional request leaves a mount alone for a while. The end of a silence ends these pauses.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { MountId } from "../../base/ids.ts";
import { isInProgress } from "../../base/in-progress.ts";
import { isWithin, type Path, pathsOverlap } from "../../base/path.ts";
import { waitLimits } from "../../base/status/waits.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";

export const silenceLimits = {
  silentAfterMs: 10_000,
  /** A caller that gives up after this long, and twice the store's last latency, makes it silent for all. */
  silentAfterMsMin: 5000,
  /** No caller's timeout ends the waits for a path sooner than this, or than twice that latency. */
  overdueMsMin: 1000,
  /** Callers give a silent store twice its last latency to show that it is back, within these bounds. */
  graceMsMin: 100,
  graceMsMax: 400,
  /** A start makes several requests, and must not wait for each. */
  graceEveryMs: 1500,
  probeEveryMs: 1000,
  /** A request counts as stalled after this time even if the store answers others. */
  stalledAloneMs: 60_000,
  /** A path stays outdated for this long after a failed refresh, unless a later one succeeds. */
  outdatedMs: 30_000,
  outdatedMax: 1000,
} as const;

export const pausesMs = {
  /** Of stale metadata, in the background. */
  refresh: 5000,
  /** Polls of a mount's current root. */
  root: 30_000,
  /** The same, while a new root is being indexed. */
  indexing: 2000,
  /** Of files that are already cached. */
  digests: 30_000,
  /** Whether the store really has a content that is cached for another repository. */
  confirmation: 30_000,
  /** Of a file with that of a cached version. */
  comparison: 30_000,
  /** Of cached copies that are separated, so that a store delays the other teams only once. */
  samples: 30_000,
  /** Of another cluster's files. */
  scopes: 10_000,
  /** Starts still ask for manifests, but wait less. */
  manifests: 30_000,
} as const;

export type RequestKind = keyof typeof pausesMs;
export type StorePauses = Pick<SilentStores, "pause" | "isPaused">;

/** A short request that changes nothing. The probe repeats it with a signal of its own. */
export type StoreRequest<T> = (signal: AbortSignal | undefined) => Promise<T>;

type Running = { readonly startMs: number; readonly probe: StoreRequest<unknown> | undefined };
type Waiter = { readonly path: Path; isOverdue: boolean; readonly giveUp: () => void };

class Store {
  /** Oldest first. */
  readonly running = new Set<Running>();
  /** A waiter that has given up stays until its work ends only if it is overdue. */
  readonly waiters = new Set<Waiter>();
  /** By mount and kind of request. */
  readonly pausedUntilMs = new Map<`${MountId} ${RequestKind}`, number>();
  /** When a refresh of each path last failed. */
  readonly outdated = new BoundedMap<Path, number>({ entriesMax: silenceLimits.outdatedMax });
  answeredMs = Number.NEGATIVE_INFINITY;
  /** Like `answeredMs`, without the probes. */
  servedMs = Number.NEGATIVE_INFINITY;
  /** Of the latest request that was answered, unless it waited through a silence. */
  latencyMs = 0;
  graceFromMs = Number.NEGATIVE_INFINITY;
  check: Timer | undefined;
  /** Set while it is silent. Aborting it ends the probes. */
  silence: AbortController | undefined;
  recoveredMs = Number.NEGATIVE_INFINITY;
  responseCount: (() => number) | undefined;
  server: string | undefined;

  /** Returns a test of whether the server itself has responded since this call. */
  markResponses(): () => boolean {
    const before = this.responseCount?.();
    return () => before === undefined || before !== this.responseCount?.();
  }
}

type Dependencies = { readonly clock: Clock; readonly logger: Logger };

export class SilentStores {
  readonly #deps: Dependencies;
  readonly #stores = new Map<MountId, Store>();

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  get count(): number {
    return [...this.#stores.values()].filter(({ silence }) => silence !== undefined).length;
  }

  /** With `path`, also if the store answers other requests, and a caller has given up on one at or below that path. */
  isSilent(id: MountId, path?: Path): boolean {
    const store = this.#stores.get(id);
    if (store === undefined || store.silence !== undefined) return store !== undefined;
    if (path === undefined) return false;
    for (const waiter of store.waiters) if (waiter.isOverdue && isWithin(waiter.path, path)) return true;
    return false;
  }

  /** Whether what is known of `path` is served without its store's confirmation. */
  isOutdated(id: MountId, path: Path): boolean {
    const sinceMs = this.#nowMs - silenceLimits.outdatedMs;
    for (const [other, failedMs] of this.#stores.get(id)?.outdated ?? [])
      if (failedMs > sinceMs && pathsOverlap(other, path)) return true;
    return this.isSilent(id, path);
  }

  noteOutdated(id: MountId, path: Path): void {
    this.#storeOf(id).outdated.set(path, this.#nowMs);
  }

  /** A refresh of `path` that began at this monotonic time has succeeded. */
  noteRefreshed(id: MountId, path: Path, beganMs: number): void {
    const { outdated } = this.#storeOf(id);
    for (const [other, failedMs] of [...outdated])
      if (failedMs < beganMs && pathsOverlap(other, path)) outdated.delete(other);
  }

  pause(id: MountId, kind: RequestKind): void {
    this.#storeOf(id).pausedUntilMs.set(`${id} ${kind}`, this.#nowMs + pausesMs[kind]);
  }

  isPaused(id: MountId, kind: RequestKind): boolean {
    return (this.#stores.get(id)?.pausedUntilMs.get(`${id} ${kind}`) ?? Number.NEGATIVE_INFINITY) > this.#nowMs;
  }

  /** For how long the running requests have waited without any answer. */
  unansweredMs(id: MountId): number {
    const store = this.#stores.get(id);
    const [oldest] = store?.running ?? [];
    return store && oldest ? this.#nowMs - Math.max(oldest.startMs, store.answeredMs) : 0;
  }

  /** The age of the oldest request, if it is stalled. One that queues behind others gets more time. */
  stalledMs(id: MountId): number | undefined {
    const ageMs = Math.round(this.#oldestAgeMs(id));
    const unservedMs = Math.min(ageMs, this.#nowMs - (this.#stores.get(id)?.servedMs ?? 0));
    return unservedMs >= waitLimits.stuckMs || ageMs >= silenceLimits.stalledAloneMs ? ageMs : undefined;
  }

  /** Call when a mount's store is opened. Mounts of one `server`, such as a site's home, are silent together. */
  shareWith(id: MountId, server: string): void {
    const known = [...this.#stores.values()].find((store) => store.server === server);
    if (known === undefined) this.#storeOf(id).server = server;
    else this.#stores.set(id, known);
  }

  /** For a store whose client answers some requests from memory, which says nothing about the store. */
  countResponses(id: MountId, responseCount: (() => number) | undefined): void {
    this.#storeOf(id).responseCount = responseCount;
  }

  /** Makes a request, and notes whether the store answers. */
  ask<T>(id: MountId, request: StoreRequest<T>, signal?: AbortSignal): Promise<T> {
    return this.#watch(id, () => request(signal), request);
  }

  /** Like `ask`, for a request that must not be repeated. It can end a silence, but not begin one. */
  askOnce<T>(id: MountId, request: () => Promise<T>): Promise<T> {
    return this.#watch(id, request, undefined);
  }

  /**
   * Waits for work at `path` until the store is silent, and at most for `waitMsMax`, of which the store may have used
   * up a part already. Returns whether it has finished. Otherwise it continues, and its error is dropped.
   */
  wait(id: MountId, path: Path, work: Promise<unknown>, waitMsMax = Number.POSITIVE_INFINITY): Promise<boolean> {
    const { clock } = this.#deps;
    const store = this.#storeOf(id);
    return new Promise((resolve, reject) => {
      const waiter: Waiter = { path, isOverdue: false, giveUp: () => end(() => resolve(false)) };
      const timers: Timer[] = [];
      const end = (settle: () => void): void => {
        for (const timer of timers) timer.clear();
        if (!waiter.isOverdue) store.waiters.delete(waiter);
        settle();
      };
      if (this.isSilent(id, path))
        timers.push(clock.timer(this.#graceMs(store), () => void (this.isSilent(id, path) && waiter.giveUp())));
      if (Number.isFinite(waitMsMax)) {
        const leftMs = Math.max(Math.min(waitMsMax, silenceLimits.graceMsMin), waitMsMax - this.unansweredMs(id));
        timers.push(clock.timer(leftMs, waiter.giveUp));
      }
      store.waiters.add(waiter);
      const done = work.finally(() => store.waiters.delete(waiter));
      done.then(
        () => end(() => resolve(true)),
        (error: unknown) => end(() => reject(error as Error)),
      );
    });
  }

  /** A request about `path` has waited this long, and needs the rest of its time to fall back on what is known. */
  noteDeadline(id: MountId, path: Path, waitedMs: number): void {
    const store = this.#stores.get(id);
    if (store === undefined) return;
    const { silentAfterMsMin, overdueMsMin } = silenceLimits;
    const slowMs = 2 * store.latencyMs;
    if (this.unansweredMs(id) >= Math.max(silentAfterMsMin, slowMs)) this.#fallSilent(id, store);
    // Also if one connection or one directory hangs, while the store answers other requests.
    const isHanging = this.#oldestAgeMs(id) >= Math.max(overdueMsMin, slowMs, 0.9 * waitedMs);
    if (!isHanging && store.silence === undefined) return;
    for (const waiter of store.waiters) {
      if (!pathsOverlap(waiter.path, path)) continue;
      waiter.isOverdue = true;
      waiter.giveUp();
    }
  }

  /** The mount has gone, or has another store now. */
  forget(id: MountId): void {
    const store = this.#stores.get(id);
    if (store === undefined) return;
    this.#stores.delete(id);
    // Other mounts of its server start afresh, because the probe may be this mount's.
    store.silence?.abort();
    store.check?.clear();
    store.silence = store.check = undefined;
  }

  close(): void {
    for (const id of [...this.#stores.keys()]) this.forget(id);
  }

  async #watch<T>(id: MountId, request: () => Promise<T>, probe: Running["probe"]): Promise<T> {
    const store = this.#storeOf(id);
    const own = { startMs: this.#nowMs, probe };
    const hasResponded = store.markResponses();
    store.running.add(own);
    if (store.silence === undefined) this.#checkLater(id, store);
    try {
      const result = await request();
      if (!hasResponded()) return result;
      store.servedMs = this.#nowMs;
      this.#answered(id, store, own.startMs);
      return result;
    } catch (error) {
      if (isNoAnswer(error)) {
        // Other waiters keep waiting for their own requests, because the fault may be that of one path.
        if (store.answeredMs <= own.startMs) this.#fallSilent(id, store, probe);
      } else if (hasResponded() && !isHeadpondError(error, "cancelled", "not-leader"))
        this.#answered(id, store, own.startMs);
      throw error;
    } finally {
      store.running.delete(own);
      if (store.running.size === 0) {
        store.check?.clear();
        store.check = undefined;
      }
    }
  }

  #checkLater(id: MountId, store: Store): void {
    const leftMs = silenceLimits.silentAfterMs - this.unansweredMs(id);
    if (store.check !== undefined || this.#stores.get(id) !== store) return;
    if (leftMs <= 0) {
      this.#fallSilent(id, store);
      if (store.silence !== undefined) for (const waiter of store.waiters) waiter.giveUp();
      return;
    }
    store.check = this.#deps.clock.timer(leftMs, () => {
      store.check = undefined;
      this.#checkLater(id, store);
    });
  }

  #answered(id: MountId, store: Store, startMs: number): void {
    store.answeredMs = this.#nowMs;
    if (store.silence !== undefined) {
      store.silence.abort();
      store.silence = undefined;
      store.recoveredMs = store.answeredMs;
      store.pausedUntilMs.clear();
      this.#deps.logger.info("an under store responds again", { mountId: id });
      if (store.running.size > 0) this.#checkLater(id, store);
    }
    if (startMs >= store.recoveredMs) store.latencyMs = store.answeredMs - startMs;
  }

  /** Only a probe can end the silence of an idle store, so there is none without a request that can be repeated. */
  #fallSilent(id: MountId, store: Store, probe = [...store.running].find((each) => each.probe)?.probe): void {
    if (store.silence !== undefined || probe === undefined || this.#stores.get(id) !== store) return;
    store.silence = new AbortController();
    this.#deps.logger.warn("an under store does not respond; cached models start without it", { mountId: id });
    void this.#probe(id, store, probe, store.silence.signal);
  }

  /** Ends with the silence. Never rejects. */
  async #probe(id: MountId, store: Store, request: StoreRequest<unknown>, signal: AbortSignal): Promise<void> {
    const { clock } = this.#deps;
    const hasResponded = store.markResponses();
    for (;;) {
      await clock.sleep(silenceLimits.probeEveryMs, signal).catch(() => {});
      if (signal.aborted) return;
      const startMs = this.#nowMs;
      using deadline = timeoutSignal(clock, silenceLimits.silentAfterMs, { signal });
      const isAnswered = await request(deadline.signal).then(
        () => true,
        (error: unknown) => !deadline.signal.aborted && !isNoAnswer(error),
      );
      if (isAnswered && hasResponded() && !signal.aborted) this.#answered(id, store, startMs);
    }
  }

  /** The rest of the current chance for a silent store to answer. */
  #graceMs(store: Store): number {
    const { graceMsMin, graceMsMax, graceEveryMs } = silenceLimits;
    if (this.#nowMs - store.graceFromMs >= graceEveryMs) store.graceFromMs = this.#nowMs;
    const graceMs = Math.min(graceMsMax, Math.max(graceMsMin, 2 * store.latencyMs));
    return Math.max(0, store.graceFromMs + graceMs - this.#nowMs);
  }

  #oldestAgeMs(id: MountId): number {
    const [oldest] = this.#stores.get(id)?.running ?? [];
    return oldest === undefined ? 0 : this.#nowMs - oldest.startMs;
  }

  #storeOf(id: MountId): Store {
    return this.#stores.getOrInsertComputed(id, () => new Store());
  }

  get #nowMs(): number {
    return this.#deps.clock.monotonicMs();
  }
}

/** A store that throttles or is still indexing has answered. */
function isNoAnswer(error: unknown): boolean {
  const { code, retryable } = toHeadpondError(error);
  return retryable && code !== "overloaded" && code !== "not-leader" && !isInProgress(error);
}
