/** A bounded outbox for the outcomes of load orders, which stay until a leader has accepted them. */

import type { JobId } from "../../base/ids.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { LoadReport, MasterConnection } from "../masters/master-link.ts";
import type { FileOutcome } from "./load-runner.ts";

/** Beyond this the oldest are dropped; a master repeats unanswered orders. */
const outcomesMax = 100_000;
const batchMax = 1000;
const retryMs = 500;

/** A single outcome is sent at once; those of many small files are batched for this long. */
const gatherMs = 20;

type LoadReportsOptions = {
  readonly leader: () => MasterConnection | undefined;
  readonly identity: Pick<LoadReport, "workerId" | "incarnation">;
  readonly clock: Clock;
  readonly logger: Logger;
  /** Called before outcomes are sent, so that the holdings behind them are reported too. */
  readonly onReport: () => void;
};

export class LoadReports {
  readonly #options: LoadReportsOptions;
  #retry: Timer | undefined;
  #gathering: Timer | undefined;
  #reportedMs = Number.NEGATIVE_INFINITY;
  readonly #outcomes: { readonly jobId: JobId; readonly outcome: FileOutcome }[] = [];
  #sending: Promise<void> | undefined;

  /** `leader` must return only a leader: a standby would accept outcomes and forget them. */
  constructor(options: LoadReportsOptions) {
    this.#options = options;
  }

  add(jobId: JobId, outcome: FileOutcome): void {
    this.#outcomes.push({ jobId, outcome });
    if (this.#outcomes.length > outcomesMax) this.#outcomes.shift();
    if (this.#gathering !== undefined) return;
    const leftMs = this.#reportedMs + gatherMs - this.#options.clock.monotonicMs();
    if (leftMs <= 0) this.#startSending();
    else this.#gathering = this.#options.clock.timer(leftMs, () => this.#startSending());
  }

  #startSending(): void {
    this.#gathering = undefined;
    this.#reportedMs = this.#options.clock.monotonicMs();
    this.#options.onReport();
    this.flush();
  }

  /** Called after an outcome was added or a master reconnected. */
  flush(): void {
    this.#sending ??= this.#send().finally(() => {
      this.#sending = undefined;
    });
  }

  async settle(): Promise<void> {
    this.#gathering?.clear();
    this.flush();
    await this.#sending;
    this.#retry?.clear();
  }

  async #send(): Promise<void> {
    const { identity, logger, clock } = this.#options;
    // Batch the outcomes of this tick.
    await Promise.resolve();
    while (this.#outcomes.length > 0) {
      const leader = this.#options.leader();
      const first = this.#outcomes[0];
      if (leader === undefined || first === undefined) return;
      const batch = this.#outcomes.slice(0, batchMax).filter(({ jobId }) => jobId === first.jobId);
      try {
        const files = batch.map(({ outcome }) => outcome);
        await leader.reportLoad({ ...identity, jobId: first.jobId, files });
      } catch (error) {
        logger.warn("outcomes of a load could not be reported yet", { jobId: first.jobId, error: String(error) });
        this.#retry?.clear();
        this.#retry = clock.timer(retryMs, () => this.flush());
        return;
      }
      const sent = new Set(batch);
      this.#outcomes.splice(0, this.#outcomes.length, ...this.#outcomes.filter((entry) => !sent.has(entry)));
    }
  }
}
