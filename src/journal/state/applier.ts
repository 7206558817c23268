/**
 * Applies committed entries in order, in slices, yielding to the event loop in between. A slice also ends at each
 * digest index, so that all masters take their digests at the same entry.
 */

import { assert } from "../../base/assert.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import type { Entry, StateMachine } from "../journal.ts";

export type ApplierOptions<Result> = {
  readonly machine: StateMachine<Result>;
  readonly clock: Clock;
  /** Maximum entries per `apply` call. */
  readonly sliceEntries: number;
  /** With several masters: reports the state digest at every multiple of this many entries. */
  readonly digests?: { readonly everyEntries: number; readonly onDigest: (index: number, digest: string) => void };
  /**
   * A leader limits its own intake, but a standby must apply backpressure here. `retryMs`: the retry delay when the
   * state's disk refuses writes.
   */
  readonly standby?: { readonly isStandby: () => boolean; readonly retryMs: number };
  /** Called between two slices, after other work has had its turn. */
  readonly onTurn?: () => void;
  /** These are in the state now. */
  readonly onApplied: (entries: readonly Entry[], results: readonly Result[]) => void;
  /** Called when all queued entries are applied. */
  readonly onDone?: (lastIndex: number) => void;
  readonly onFatal: (error: HeadpondError) => void;
};

export class Applier<Result> {
  readonly #options: ApplierOptions<Result>;
  #waiting: (readonly Entry[])[] = [];
  #running: Promise<void> | undefined;
  readonly #closing = new AbortController();
  readonly #closed = new Promise<void>((resolve) =>
    this.#closing.signal.addEventListener("abort", () => resolve(), { once: true }),
  );

  constructor(options: ApplierOptions<Result>) {
    this.#options = options;
  }

  get isIdle(): boolean {
    return this.#running === undefined;
  }

  /** Queues entries in order. If none are waiting, the first slice is applied before this returns. */
  add(entries: readonly Entry[]): void {
    if (this.#closing.signal.aborted || entries.length === 0) return;
    this.#waiting.push(entries);
    this.#running ??= this.#run();
  }

  async drained(): Promise<void> {
    while (this.#running !== undefined) await this.#running;
  }

  /** Ends after the slice that is being applied. */
  async close(): Promise<void> {
    this.#closing.abort();
    await this.drained();
  }

  async #run(): Promise<void> {
    const { signal } = this.#closing;
    let entries: readonly Entry[] = [];
    let from = 0;
    do {
      if (from > 0) {
        await this.#options.clock.nextTurn();
        this.#options.onTurn?.();
      }
      if (signal.aborted) break;
      if (this.#waiting.length > 0) {
        entries = this.#takeWaiting(entries, from);
        from = 0;
      }
      const to = this.#sliceEnd(entries, from);
      if (this.#applySlice(from === 0 && to === entries.length ? entries : entries.slice(from, to))) from = to;
      else this.#closing.abort();
      await this.#waitForFlush();
    } while (from < entries.length || this.#waiting.length > 0);
    // Yield even after a single slice, so that `add` has recorded that this is running.
    await Promise.resolve();
    this.#running = undefined;
    if (signal.aborted) return;
    if (this.#waiting.length > 0) this.#running = this.#run();
    else this.#options.onDone?.((entries.at(-1) as Entry).index);
  }

  /** Small batches are merged into one slice. */
  #takeWaiting(entries: readonly Entry[], from: number): readonly Entry[] {
    const waiting = this.#waiting;
    this.#waiting = [];
    if (from < entries.length) waiting.unshift(entries.slice(from));
    return waiting.length === 1 ? (waiting[0] as readonly Entry[]) : waiting.flat();
  }

  /** Applies backpressure: applied changes stay in memory until the state has flushed them. */
  async #waitForFlush(): Promise<void> {
    const { machine, clock, standby } = this.#options;
    const { signal } = this.#closing;
    while (standby?.isStandby() === true && !signal.aborted) {
      const pressure = machine.backPressure?.();
      if (pressure === undefined) return;
      // A failed write is retried. The master reports meanwhile that it cannot write its state.
      await Promise.race([pressure, this.#closed]).catch(() => clock.sleep(standby.retryMs, signal).catch(() => {}));
    }
  }

  /** Up to the next multiple at most. */
  #sliceEnd(entries: readonly Entry[], from: number): number {
    const { sliceEntries, digests } = this.#options;
    const to = Math.min(entries.length, from + sliceEntries);
    if (digests === undefined) return to;
    const first = (entries[from] as Entry).index;
    return Math.min(to, from + digests.everyEntries - ((first - 1) % digests.everyEntries));
  }

  /** Whether it went well. */
  #applySlice(entries: readonly Entry[]): boolean {
    const { machine, digests, onApplied, onFatal } = this.#options;
    let results: Result[];
    try {
      results = machine.apply(entries);
      assert(
        results.length === entries.length,
        () => `the state machine gave ${results.length} results for ${entries.length} entries`,
      );
    } catch (cause) {
      const message = `the state machine failed at entries from ${entries[0]?.index} on`;
      // The entry of a newer release names its remedy.
      onFatal(isHeadpondError(cause, "unsupported") ? cause : new HeadpondError("internal", message, { cause }));
      return false;
    }
    onApplied(entries, results);
    const last = (entries.at(-1) as Entry).index;
    if (digests !== undefined && last % digests.everyEntries === 0) digests.onDigest(last, machine.digest());
    return true;
  }
}
