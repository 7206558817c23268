/**
 * The health of one master of a shared journal. Every master tests that it can write to the store, and the primary
 * hands over when succession.ts says so.
 */

import { messageOf } from "../../base/errors.ts";
import { latestMs, type MasterHealth } from "../../base/status/master-health.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { Logger } from "../../io/logger.ts";
import { HealthMonitor, type JournalProgress, type ProbedPlace } from "../health/monitor.ts";
import { Probe, type ProbeTarget } from "../health/probe.ts";
import type { WriteMeter } from "../health/write-meter.ts";
import type { JournalMember, StateMachine } from "../journal.ts";
import type { SharedStore } from "../stores/shared-store.ts";
import { probeName } from "./names.ts";
import { areAllAsSlow, isSlowerThan, Succession } from "./succession.ts";

export type SharedHealthOptions = ProbedPlace & {
  readonly id: string;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly store: SharedStore;
  readonly machine: StateMachine<unknown>;
  /** The other masters that are in the election. */
  readonly others: () => readonly JournalMember[];
  readonly isLeading: () => boolean;
  readonly progress: () => JournalProgress;
  readonly diverged: () => string | undefined;
  readonly transfer: (id: string) => Promise<void>;
};

const judgeEveryMs = 250;
/** A request to a bucket costs money, so the store is tested less often than the disk. */
const storeProbeFactor = 2;

export class SharedHealth {
  readonly #options: SharedHealthOptions;
  readonly #monitor: HealthMonitor;
  readonly #succession = new Succession();
  #probe: Probe | undefined;
  #probedAtMs = Number.NEGATIVE_INFINITY;
  #timer: Timer | undefined;
  #isTransferring = false;

  constructor(options: SharedHealthOptions) {
    this.#options = options;
    const error = (): string | undefined => {
      const failure = this.#probe?.error;
      return options.diverged() ?? (failure && `it cannot write to the journal's store: ${failure}`);
    };
    this.#monitor = new HealthMonitor({ ...options, error });
  }

  /** The primary passes its writes through this. */
  get meter(): WriteMeter {
    return this.#monitor.log;
  }

  report(): MasterHealth {
    const report = this.#monitor.report();
    // A call to the store times out, but the write is still unfinished.
    return { ...report, pendingMs: Math.max(report.pendingMs, Math.round(this.#probe?.failingMs ?? 0)) };
  }

  /** Without `probeEveryMs` the standbys' times are unknown, so nothing is compared. */
  start(): void {
    const { clock, store, id, probeEveryMs } = this.#options;
    if (probeEveryMs === undefined) return;
    this.#monitor.probeDisk(this.#options, "state");
    const isDue = (): boolean => this.#takeProbe(storeProbeFactor * probeEveryMs);
    this.#probe = new Probe({ clock, meter: this.meter, isDue, target: storeProbe(store, id) });
    this.#judgeLater();
  }

  async close(): Promise<void> {
    this.#timer?.clear();
    await Promise.all([this.#monitor.close(), this.#probe?.close()]);
  }

  /** Whether the store is slow for every master, rather than out of reach for this one. */
  isSlowForAll(waitedMs: number): boolean {
    return this.#probe?.isFailing === false && areAllAsSlow(waitedMs, this.#options.others());
  }

  /** While the primary and another master differ clearly, both measure again, because either time may be outdated. */
  #takeProbe(everyMs: number): boolean {
    const { clock, others, isLeading } = this.#options;
    const own = this.report();
    const compared = others().filter(({ leader }) => leader || isLeading());
    const differs = compared.some(({ health }) => health !== undefined && isSlowerThan(latestMs(health), own));
    const isSuspect = compared.some(({ health }) => health !== undefined && isSlowerThan(latestMs(own), health));
    const nowMs = clock.monotonicMs();
    if (nowMs - this.#probedAtMs < everyMs && !(isLeading() ? isSuspect : differs)) return false;
    this.#probedAtMs = nowMs;
    return true;
  }

  #judgeLater(): void {
    this.#timer = this.#options.clock.timer(judgeEveryMs, () => {
      this.#judgeLater();
      this.#judge();
    });
  }

  #judge(): void {
    const { clock, logger, others, isLeading, transfer } = this.#options;
    if (!isLeading() || this.#isTransferring) return this.#succession.reset();
    const handover = this.#succession.judge(this.report(), others(), clock.monotonicMs());
    if (handover === undefined) return;
    logger.warn("handing over to a master that does better", handover);
    this.#isTransferring = true;
    void transfer(handover.to)
      .catch((error: unknown) => logger.warn("the handover failed", { to: handover.to, error: messageOf(error) }))
      .finally(() => (this.#isTransferring = false));
  }
}

/** Creates one of two small objects, and removes the other: Cloud Storage allows one change per name and second. */
function storeProbe(store: SharedStore, id: string): ProbeTarget {
  const who = digestHex("sha256", id).slice(0, 16);
  let next = probeName(who, 0);
  let last = probeName(who, 1);
  const closing = new AbortController();
  return {
    write: async (meter) => {
      await meter.track(store.create(next, new Uint8Array(1), closing.signal));
      // Changes are committed without removals.
      await store.remove(last, closing.signal).catch(() => {});
      [next, last] = [last, next];
    },
    close: async () => closing.abort(),
  };
}
