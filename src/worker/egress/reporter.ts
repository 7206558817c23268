/**
 * Sends the meter's counts to the masters: soon after the first traffic, then periodically while there is more. Failed
 * reports are retried; nothing is lost or counted twice.
 */

import { defined } from "../../base/defined.ts";
import type { BudgetAllowance, BudgetDemand } from "../../base/egress/budget.ts";
import type { EgressReport } from "../../base/egress/egress.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Allowances } from "./allowances.ts";
import type { EgressMeter } from "./meter.ts";

export type ReporterLimits = {
  /** Delay from the first new count to its report. */
  readonly gatherMs: number;
  /** Interval between reports, unless the masters ask for fewer or a read waits for an allowance. */
  readonly everyMs: number;
  /** How long a stopping worker waits for its last report. */
  readonly closeMs: number;
};

export const reporterLimits: ReporterLimits = {
  gatherMs: 200,
  everyMs: 5000,
  closeMs: 2000,
};

export type ReportEgress = (update: {
  readonly meter: string;
  readonly report?: EgressReport;
  readonly demands?: BudgetDemand[];
}) => Promise<{
  readonly clusterMs: number;
  readonly nextMs?: number | undefined;
  readonly allowances?: readonly BudgetAllowance[] | undefined;
}>;

type EgressReporterOptions = {
  readonly meter: EgressMeter;
  readonly allowances: Allowances;
  /** Throws if no master accepts the report. */
  readonly send: ReportEgress;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits: ReporterLimits;
};

export class EgressReporter {
  readonly #options: EgressReporterOptions;
  readonly #closing = new AbortController();
  readonly #loop: Promise<void>;
  #wake = new AbortController();
  #reportNow = new AbortController();
  #demand = new AbortController();

  constructor(options: EgressReporterOptions) {
    this.#options = options;
    this.#loop = this.#run(this.#closing.signal);
  }

  /** There are new counts. */
  noteUpdate(): void {
    if (!this.#wake.signal.aborted) this.#wake.abort();
  }

  /**
   * A load has ended, and its cost may be queried. Reports as soon as the masters allow, since thousands of workers may
   * finish together.
   */
  reportNow(): void {
    this.#reportNow.abort();
    this.noteUpdate();
  }

  /** A read waits for an allowance. */
  demand(): void {
    this.#demand.abort();
    this.reportNow();
  }

  /** Tries one last report; what is not accepted in time is sent after the next start. */
  async close(): Promise<void> {
    this.#closing.abort(new HeadpondError("cancelled", "the worker is stopping"));
    const reported = new AbortController();
    const end = this.#loop.then(() => this.#report()).finally(() => reported.abort());
    await Promise.race([end, this.#sleep(this.#options.limits.closeMs, reported.signal)]);
  }

  async #run(signal: AbortSignal): Promise<void> {
    const { gatherMs, everyMs } = this.#options.limits;
    while (!signal.aborted) {
      if (!this.#isDue) {
        this.#wake = new AbortController();
        await this.#sleep(idleMs, signal, this.#wake.signal);
        if (!this.#isDue) continue;
      }
      await this.#sleep(gatherMs, signal);
      if (signal.aborted) return;
      this.#reportNow = new AbortController();
      this.#demand = new AbortController();
      const nextMs = await this.#report();
      await this.#sleep(nextMs, signal, this.#demand.signal);
      await this.#sleep(Math.max(0, everyMs - nextMs), signal, this.#reportNow.signal);
    }
  }

  get #isDue(): boolean {
    return this.#options.meter.hasUpdate || this.#options.allowances.isDue;
  }

  /** Returns the delay that the masters request before the next report. */
  async #report(): Promise<number> {
    const { meter, send, logger } = this.#options;
    const report = await meter.report();
    const demands = this.#options.allowances.releaseIdleAndDemand();
    if (report === undefined && demands.length === 0) return 0;
    const update = { ...defined({ report }), ...(demands.length === 0 ? {} : { demands }) };
    try {
      const { clusterMs, nextMs = 0, allowances = [] } = await send({ meter: meter.name, ...update });
      meter.learnTime(clusterMs);
      this.#options.allowances.learnTime(clusterMs);
      if (report !== undefined) meter.acknowledge(report);
      this.#options.allowances.allowed(allowances);
      return nextMs;
    } catch (error) {
      const { message } = toHeadpondError(error);
      logger.debug("no master accepted the egress report", { error: message });
      return 0;
    }
  }

  async #sleep(durationMs: number, ...signals: readonly AbortSignal[]): Promise<void> {
    await this.#options.clock.sleep(durationMs, AbortSignal.any([...signals])).catch(() => {});
  }
}

/** The meter is polled at this interval in case a notification was missed. */
const idleMs = 60_000;
