/** Produces a master's health report (base/status/master-health.ts), in the same way for every journal. */

import { messageOf } from "../../base/errors.ts";
import { type MasterHealth, masterHealthLimits } from "../../base/status/master-health.ts";
import { formatDuration } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import type { Disk } from "../../io/disk/disk.ts";
import type { StateMachine } from "../journal.ts";
import { DiskProbe } from "./disk-probe.ts";
import { Probe } from "./probe.ts";
import { WriteMeter } from "./write-meter.ts";

export type JournalProgress = Pick<MasterHealth, "receivedIndex" | "durableIndex"> & {
  /** The last entry that this master should be able to apply without anything new happening. */
  readonly awaitedIndex: number;
  readonly stalledAgoMs?: number | undefined;
};

export type HealthMonitorOptions = {
  readonly clock: Clock;
  readonly machine: Pick<StateMachine<unknown>, "applied" | "flushError">;
  readonly progress: () => JournalProgress;
  /** Why the journal itself cannot write, or must not be relied on. */
  readonly error?: () => string | undefined;
};

/** Where a journal has its local files. Without `probeEveryMs`, an idle disk is not tested. */
export type ProbedPlace = { readonly disk: Disk; readonly directory: string; readonly probeEveryMs?: number };

/** The interval of test writes in a master's process. */
export const defaultProbeEveryMs = 5000;
/** A longer gap between two reports is a pause of this process, and says nothing about progress. */
const gapMsMax = 1000;

export class HealthMonitor {
  /** The journal passes the writes of its log through this. */
  readonly log: WriteMeter;
  readonly #options: HealthMonitorOptions;
  #disk: { readonly meter: WriteMeter; readonly probe: Probe } | undefined;
  #waiting: { readonly appliedIndex: number; atMs: number; forMs: number } | undefined;

  constructor(options: HealthMonitorOptions) {
    this.#options = options;
    this.log = new WriteMeter(options.clock);
  }

  /** Tests the local disk whenever it is idle, until `close`. */
  probeDisk({ disk, directory, probeEveryMs }: ProbedPlace, holds: "log" | "state"): void {
    if (probeEveryMs === undefined) return;
    const { clock } = this.#options;
    const meter = holds === "log" ? this.log : new WriteMeter(clock);
    const isDue = (): boolean => meter.idleMs >= probeEveryMs;
    this.#disk = { meter, probe: new Probe({ clock, meter, isDue, target: new DiskProbe(disk, directory) }) };
  }

  async close(): Promise<void> {
    await this.#disk?.probe.close();
  }

  /** A fault of this master alone, because of which it should not lead. */
  get error(): string | undefined {
    const { machine, error } = this.#options;
    if (machine.flushError !== undefined) return `the state cannot be written: ${messageOf(machine.flushError)}`;
    return error?.() ?? this.#diskError();
  }

  /** Must be called at least once a second, or `waitingMs` grows too slowly. */
  report(): MasterHealth {
    const { receivedIndex, durableIndex, awaitedIndex, stalledAgoMs } = this.#options.progress();
    const { error, log } = this;
    const isReported = stalledAgoMs !== undefined && stalledAgoMs < 2 * masterHealthLimits.stalledRetryMs;
    return {
      receivedIndex,
      durableIndex,
      flushMs: Math.round(log.flushMs),
      lastFlushMs: Math.round(log.lastFlushMs),
      pendingMs: Math.round(log.pendingMs),
      waitingMs: Math.round(this.#waitingMs(awaitedIndex)),
      ...(error !== undefined && { error }),
      ...(isReported && { stalledAgoMs: Math.round(stalledAgoMs) }),
    };
  }

  #diskError(): string | undefined {
    if (this.#disk === undefined) return undefined;
    const { meter, probe } = this.#disk;
    if (probe.error !== undefined) return `its disk cannot be written: ${probe.error}`;
    // The report has the log's pending write anyway.
    if (meter === this.log || meter.pendingMs < masterHealthLimits.stuckMs) return undefined;
    return `a write to its disk has been pending for ${formatDuration(meter.pendingMs)}: check the disk`;
  }

  #waitingMs(awaitedIndex: number): number {
    const { index: appliedIndex } = this.#options.machine.applied;
    const atMs = this.#options.clock.monotonicMs();
    if (awaitedIndex <= appliedIndex) this.#waiting = undefined;
    else if (this.#waiting?.appliedIndex !== appliedIndex) this.#waiting = { appliedIndex, atMs, forMs: 0 };
    else {
      this.#waiting.forMs += Math.min(gapMsMax, atMs - this.#waiting.atMs);
      this.#waiting.atMs = atMs;
    }
    return this.#waiting?.forMs ?? 0;
  }
}
