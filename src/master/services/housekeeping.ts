/**
 * Background work of the leader, in bounded slices: follows under store roots, reclaims rows of removed trees, expires
 * TTLs and sessions, and aborts abandoned writes. Sessions expire only after the master
 * has led for a full session timeout, because clients could not renew them earlier.
 */

import { ignoring } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Intents } from "../leader/intents.ts";
import type { Pauses } from "../leader/pauses.ts";
import type { StagedWriteService } from "../leader/staged-writes.ts";
import type { Proposer } from "../state/proposer.ts";
import type { Term } from "../state/term.ts";
import type { FreeService } from "./free.ts";

export type HousekeepingLimits = {
  readonly intervalMs: number;
  /** Rows per slice. */
  readonly sliceRows: number;
  /** Slices of each kind per interval. */
  readonly slicesMax: number;
  readonly sessionTimeoutMs: number;
  /** Interval of the sweep for work that no event triggers. */
  readonly sweepIntervalMs: number;
};

export const housekeepingLimits: HousekeepingLimits = {
  intervalMs: 1000,
  sliceRows: 1000,
  slicesMax: 20,
  sessionTimeoutMs: 300_000,
  sweepIntervalMs: 30_000,
};

export type HousekeepingDependencies = {
  readonly namespace: Namespace;
  readonly proposer: Proposer;
  readonly pauses: Pick<Pauses, "check">;
  /** Starts a check for root changes of mounts that switch atomically. */
  readonly followRoots: () => void;
  /** Starts the checks of Hub mounts that are due. */
  readonly followHub?: (signal: AbortSignal) => void;
  readonly intents: Intents;
  readonly writes: Pick<StagedWriteService, "sweep">;
  readonly frees: Pick<FreeService, "freePath">;
  readonly clock: Clock;
  readonly limits?: Partial<HousekeepingLimits>;
};

export class Housekeeping {
  readonly #deps: HousekeepingDependencies;
  readonly #limits: HousekeepingLimits;
  #reclaimIsDue = true;

  constructor(dependencies: HousekeepingDependencies) {
    this.#deps = dependencies;
    this.#limits = { ...housekeepingLimits, ...dependencies.limits };
  }

  lead(term: Term): void {
    const { clock, pauses, followRoots, followHub, writes, intents } = this.#deps;
    const { intervalMs, sweepIntervalMs, sessionTimeoutMs, sliceRows } = this.#limits;
    const startedMs = clock.monotonicMs();
    let sweptMs = startedMs;
    this.#reclaimIsDue = true;
    term.loop("housekeeping", { everyMs: intervalMs, after: clock.sleep(intervalMs, term.signal) }, async (signal) => {
      const nowMs = clock.monotonicMs();
      await pauses.check();
      followRoots();
      followHub?.(signal);
      await writes.sweep();
      await this.#expireTtl(signal);
      if (nowMs - sweptMs >= sweepIntervalMs) {
        sweptMs = nowMs;
        this.#reclaimIsDue = true;
        if (nowMs - startedMs >= sessionTimeoutMs) await this.#expireSessions(signal);
        await intents.giveUpOldCreates(sliceRows);
      }
      if (this.#reclaimIsDue) await this.#reclaim(signal);
    });
  }

  /** Schedules reclaiming the rows of a removal. */
  removed(): void {
    this.#reclaimIsDue = true;
  }

  async #reclaim(signal: AbortSignal): Promise<void> {
    const { proposer } = this.#deps;
    this.#reclaimIsDue = false;
    for (let slice = 0; slice < this.#limits.slicesMax && !signal.aborted; slice++) {
      const done = await proposer.propose({ kind: "reclaim", limit: this.#limits.sliceRows, timeMs: proposer.nowMs() });
      if (!done.more) return;
    }
    this.#reclaimIsDue = true;
  }

  async #expireTtl(signal: AbortSignal): Promise<void> {
    const { namespace, proposer, intents } = this.#deps;
    for (let slice = 0; slice < this.#limits.slicesMax && !signal.aborted; slice++) {
      const timeMs = proposer.nowMs();
      if (namespace.dueTtl(1, timeMs) === 0) return;
      const done = await proposer.propose({ kind: "expire-ttl", limit: this.#limits.sliceRows, timeMs });
      // Before the step that can fail: no later pass finds these intents.
      for (const id of done.intents) intents.settle(id).catch(() => {});
      if (done.removed.length > 0) this.#reclaimIsDue = true;
      for (const { path } of done.free) await this.#deps.frees.freePath(path, signal).catch(ignoreGone);
      if (!done.more) return;
    }
  }

  async #expireSessions(signal: AbortSignal): Promise<void> {
    const { namespace, proposer } = this.#deps;
    for (let slice = 0; slice < this.#limits.slicesMax && !signal.aborted; slice++) {
      const timeMs = proposer.nowMs();
      if (!namespace.sessions().some(({ lastSeenMs, timeoutMs }) => lastSeenMs + timeoutMs < timeMs)) return;
      const done = await proposer.propose({ kind: "expire-sessions", limit: this.#limits.sliceRows, timeMs });
      if (!done.more) return;
    }
  }
}

/** The path was removed before it could be freed; the dead version sweep frees it. */
const ignoreGone = ignoring("not-found");
