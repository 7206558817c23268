/**
 * Read barriers of the shared journal. A primary confirms with the store that its epoch is the newest, and waits until
 * its earlier writes are applied, because a standby may already have served them. A standby reads the log to its end.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import { Barriers } from "../state/barriers.ts";
import type { SharedLeaderEpoch } from "./leader-epoch.ts";

export type SharedReadsOptions = {
  readonly clock: Clock;
  readonly logger: Logger;
  /** Timeout while the store is unreachable. */
  readonly timeoutMs: number;
  readonly appliedIndex: () => number;
  readonly notLeader: () => HeadpondError;
};

export class SharedReads {
  readonly #options: SharedReadsOptions;
  readonly #barriers = new Barriers();
  /** Since when calls to the store fail. */
  #failingSinceMs: number | undefined;

  constructor(options: SharedReadsOptions) {
    this.#options = options;
  }

  /** Waiting. */
  get count(): number {
    return this.#barriers.count;
  }

  get freshnessMs(): number | undefined {
    return this.#barriers.freshnessMs(this.#options.clock.monotonicMs());
  }

  add(): Promise<void> {
    return this.#barriers.add(this.#options.clock.monotonicMs());
  }

  /** For a primary: all reads of one tick share one check of the epoch. */
  answer({ fence, writer }: SharedLeaderEpoch): void {
    const { appliedIndex, notLeader } = this.#options;
    const context = this.#barriers.takeRequest();
    if (context === undefined) return;
    const { lastIndex } = writer;
    const refuse = (): void => this.#barriers.refused(context, notLeader());
    fence.check().then((isStill) => {
      if (!isStill) return refuse();
      // Entries that a full store refused were never visible.
      this.#barriers.granted(context, Math.min(lastIndex, writer.lastIndex), appliedIndex());
    }, refuse);
  }

  /**
   * For a standby: `step` reads and applies some of the log, and returns whether that was all that existed at its call.
   */
  async during(step: () => Promise<boolean>): Promise<boolean> {
    const askedAtMs = this.#options.clock.monotonicMs();
    const context = this.#barriers.takeRequest();
    let isAll = false;
    try {
      isAll = await step();
    } finally {
      if (context !== undefined && !isAll) this.#barriers.again(context);
    }
    if (!isAll) return false;
    this.#barriers.freshAsOf(askedAtMs);
    if (context !== undefined) this.#barriers.granted(context, 0, 0);
    return true;
  }

  applied(index: number): void {
    this.#barriers.applied(index);
  }

  /** Restarts waiting reads, whose entries may never be written, or are now another master's to write. */
  askAgain(): void {
    this.#barriers.askAgain();
  }

  /** Called when the state has been replaced. */
  forgetFreshness(): void {
    this.#barriers.forgetFreshness();
  }

  /** Store calls are retried indefinitely, but waiting reads time out. */
  onStoreError(error: HeadpondError | undefined): void {
    const { clock, logger, timeoutMs } = this.#options;
    if (error === undefined) {
      if (this.#failingSinceMs !== undefined) logger.info("the store answers again");
      this.#failingSinceMs = undefined;
      return;
    }
    if (this.#failingSinceMs === undefined) logger.warn("the store does not answer", { error: error.message });
    this.#failingSinceMs ??= clock.monotonicMs();
    if (clock.monotonicMs() - this.#failingSinceMs < timeoutMs) return;
    this.end(new HeadpondError("unavailable", `the store of the journal does not answer: ${error.message}`));
  }

  end(error: HeadpondError): void {
    this.#barriers.endAll(error);
  }
}
