/**
 * Caches the results of `open` under the leader's read leases (docs/internals/read-leases.md), so that repeated reads
 * of a file cost the masters nothing. The leader recalls a lease before it changes the file, so no result is stale.
 *
 * Only a path that is opened twice in a short time gets a lease, and the recall stream is open only while leases are in
 * use. Without the stream, every `open` goes to the leader.
 */

import { BoundedMap } from "../base/bounded-map.ts";
import { isHeadpondError, toHeadpondError } from "../base/errors.ts";
import type { Clock } from "../io/clock.ts";
import type { Logger } from "../io/logger.ts";
import { masterService } from "../rpc/master-service.ts";
import type { MasterCalls } from "./master-calls.ts";

const { methods } = masterService;

export const leasedCacheLimits = {
  entriesMax: 4096,
  /** A path is worth a lease if it is opened again within this time. */
  repeatMs: 2000,
  /** The recall stream is closed after this long without a repeated `open`. */
  idleMs: 10_000,
  /** Pause after the stream has failed, and after the masters have refused it. */
  retryMs: 50,
  refusedMs: 30_000,
} as const;

/** Both clocks must agree that a lease is valid: the monotonic one stops while a machine is suspended. */
type Entry<T> = { readonly value: T; readonly untilMs: number; readonly untilWallMs: number };

export class LeasedCache<T> {
  readonly #masters: MasterCalls;
  readonly #clock: Clock;
  readonly #logger: Logger;
  readonly #entries = new BoundedMap<string, Entry<T>>({ entriesMax: leasedCacheLimits.entriesMax });
  readonly #openedMs = new BoundedMap<string, number>({ entriesMax: leasedCacheLimits.entriesMax });
  readonly #closing = new AbortController();
  /** This client's id at the leader, while the recall stream is open. */
  #holder: string | undefined;
  /** Increases with every recall. A reply that was requested before one may already be stale, and is not cached. */
  #epoch = 0;
  #wantedMs = Number.NEGATIVE_INFINITY;
  #following: Promise<void> | undefined;

  constructor(parts: { readonly masters: MasterCalls; readonly clock: Clock; readonly logger: Logger }) {
    this.#masters = parts.masters;
    this.#clock = parts.clock;
    this.#logger = parts.logger;
  }

  get(path: string): T | undefined {
    const entry = this.#entries.get(path);
    if (entry === undefined) return undefined;
    return this.#clock.monotonicMs() < entry.untilMs && this.#clock.wallMs() < entry.untilWallMs
      ? entry.value
      : undefined;
  }

  /** Calls `open` with the holder id to send, if any, and caches its value for as long as the leader allows. */
  async fill(
    path: string,
    open: (holder: string | undefined) => Promise<{ readonly value: T; readonly leaseMs: number | undefined }>,
  ): Promise<T> {
    const startMs = this.#clock.monotonicMs();
    const startWallMs = this.#clock.wallMs();
    const epoch = this.#epoch;
    const lastMs = Math.max(
      this.#openedMs.get(path) ?? Number.NEGATIVE_INFINITY,
      this.#entries.get(path)?.untilMs ?? Number.NEGATIVE_INFINITY,
    );
    const isRepeated = startMs - lastMs < leasedCacheLimits.repeatMs;
    this.#openedMs.set(path, startMs);
    if (isRepeated) {
      this.#wantedMs = startMs;
      this.#following ??= this.#follow().finally(() => (this.#following = undefined));
    }
    const { value, leaseMs } = await open(isRepeated ? this.#holder : undefined);
    if (leaseMs !== undefined && epoch === this.#epoch) {
      // Counted from the request, so that the lease ends here before it ends on the leader.
      this.#entries.set(path, { value, untilMs: startMs + leaseMs, untilWallMs: startWallMs + leaseMs });
    }
    return value;
  }

  async close(): Promise<void> {
    this.#closing.abort();
    await this.#following;
  }

  /** Keeps the recall stream open while leases are wanted. Reconnecting at once releases a new leader from waiting. */
  async #follow(): Promise<void> {
    const { idleMs, retryMs, refusedMs } = leasedCacheLimits;
    const { signal } = this.#closing;
    const isWanted = (): boolean => !signal.aborted && this.#clock.monotonicMs() - this.#wantedMs < idleMs;
    let replaces: string | undefined;
    // Even a holder that wants no more leases reconnects once: a new leader would otherwise wait until they expire.
    for (let isAwaited = false; isWanted() || (isAwaited && !signal.aborted);) {
      const idle = new AbortController();
      const checkIdle = (): void => {
        if (isWanted()) timer = this.#clock.timer(idleMs, checkIdle);
        else idle.abort();
      };
      let timer = this.#clock.timer(idleMs, checkIdle);
      let pauseMs: number = retryMs;
      try {
        await this.#handleRecalls(replaces, AbortSignal.any([signal, idle.signal]));
      } catch (error) {
        if (isHeadpondError(error, "unsupported", "denied", "unauthenticated", "invalid")) pauseMs = refusedMs;
        this.#logger.debug("the stream of read lease recalls has ended", { error: toHeadpondError(error).message });
      }
      timer.clear();
      const wasOpen = this.#holder !== undefined;
      isAwaited = wasOpen && !idle.signal.aborted;
      replaces = this.#holder ?? replaces;
      this.#holder = undefined;
      this.#epoch++;
      this.#entries.clear();
      if (!wasOpen) await this.#clock.sleep(pauseMs, signal).catch(() => {});
    }
  }

  async #handleRecalls(replaces: string | undefined, signal: AbortSignal): Promise<void> {
    const recalls = this.#masters.openStream(methods.readLeaseRecalls, replaces === undefined ? {} : { replaces }, {
      signal,
    });
    for await (const { holder, sequence, paths } of recalls) {
      this.#holder = holder;
      if (paths.length === 0) continue;
      this.#epoch++;
      for (const path of paths) this.#entries.delete(path);
      // If the confirmation is lost, the leader waits until the leases expire.
      this.#masters.call(methods.releaseReadLeases, { holder, sequence }, { signal, readOnly: true }).catch(() => {});
    }
  }
}
