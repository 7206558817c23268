/** Ends the runs of a cancelled load, each as soon as no reader or other load waits for one of its blocks. */

import { HeadpondError } from "../../base/errors.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Fill } from "../fill/fill.ts";
import type { FillResources } from "../fill/resources.ts";
import type { Cancellation } from "./fetch-loop.ts";
import type { PendingRun } from "./pending-run.ts";

/** A load that is ordered again within this time, as by a new leader, keeps its transfers. */
const graceMs = 250;

/** Peers that have not heard of the cancellation yet ask again. What they start for this long also ends when they leave. */
const lateRequestsMs = 10_000;

/** Retryable, for a caller that has joined the fill unnoticed. */
const cancelled = new HeadpondError(
  "unavailable",
  "the load that was fetching the block has been cancelled: try again",
);

type Run = PendingRun<FillResources>;

export class Cancellations {
  readonly #clock: Clock;
  readonly #onEnding: (fill: Fill) => void;
  readonly #runs = new Map<Run, AbortController>();
  /** When the last load of each file was cancelled. */
  readonly #cancelledMs = new WeakMap<CachedFile, number>();
  #timer: Timer | undefined;
  #isClosed = false;

  /** `onEnding`: no further request may join this fill. */
  constructor(clock: Clock, onEnding: (fill: Fill) => void) {
    this.#clock = clock;
    this.#onEnding = onEnding;
  }

  /** Undefined if nothing can end the run. `forget` must follow. */
  watch(run: Run): Cancellation | undefined {
    if (!run.fills.some((fill) => fill.isCancellable)) return undefined;
    const controller = new AbortController();
    this.#runs.set(run, controller);
    const { fill } = run.current;
    if (this.#clock.monotonicMs() - (this.#cancelledMs.get(fill.file) ?? Number.NEGATIVE_INFINITY) < lateRequestsMs) {
      this.#mark(run.fills);
    }
    return { signal: controller.signal, check: () => this.#endIfUnwanted(run, controller) };
  }

  forget(run: Run): void {
    this.#runs.delete(run);
  }

  /** `fills` are those of the file. */
  cancel(file: CachedFile, fills: readonly Fill[]): void {
    this.#cancelledMs.set(file, this.#clock.monotonicMs());
    this.#mark(fills);
  }

  /** A load wants the file again. `fills` may be of any file. */
  resume(file: CachedFile, fills: Iterable<Fill>): void {
    if (!this.#cancelledMs.delete(file)) return;
    for (const fill of fills) if (fill.file === file) fill.isCancelled = false;
  }

  #mark(fills: readonly Fill[]): void {
    for (const fill of fills) fill.isCancelled = true;
    if (fills.length > 0) this.#schedule();
  }

  close(): void {
    this.#isClosed = true;
    this.#timer?.clear();
  }

  #schedule(): void {
    if (this.#isClosed) return;
    this.#timer ??= this.#clock.timer(graceMs, () => {
      this.#timer = undefined;
      for (const [run, controller] of this.#runs) this.#endIfUnwanted(run, controller);
    });
  }

  #endIfUnwanted(run: Run, controller: AbortController): void {
    const fills = run.missing.map(({ fill }) => fill);
    if (controller.signal.aborted || run.isComplete) return;
    if (!fills.every((fill) => fill.isCancelled && fill.isCancellable)) return;
    const waiter = fills.map((fill) => fill.waiter).find((signal) => signal !== undefined);
    if (waiter !== undefined) {
      const again = (): void => void (this.#runs.has(run) && this.#endIfUnwanted(run, controller));
      waiter.addEventListener("abort", again, { once: true });
      return;
    }
    for (const fill of fills) this.#onEnding(fill);
    controller.abort(cancelled);
  }
}
