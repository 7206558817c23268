/** Reports the bytes of a transfer to the main thread in few messages, and lets it limit the transfer's rate. */

import type { Call } from "../io-threads.ts";
import { Valve, type ValveRef } from "./valve.ts";

export type ProgressOptions = {
  /** The interval between reports; 0 reports every piece. */
  readonly progressMs: number;
  /** If set, the transfer pauses after this many bytes until the main thread has answered its report. */
  readonly stepBytes: number | undefined;
  readonly valve?: ValveRef | undefined;
};

export class Progress {
  readonly #call: Call<number, unknown>;
  readonly #options: ProgressOptions;
  readonly #valve: Valve | undefined;
  #unreportedBytes = 0;
  #stepLeftBytes: number;
  #timer: NodeJS.Timeout | undefined;

  constructor(call: Call<number, unknown>, options: ProgressOptions) {
    this.#call = call;
    this.#options = options;
    this.#valve = options.valve && new Valve(options.valve);
    this.#stepLeftBytes = options.stepBytes ?? Number.POSITIVE_INFINITY;
  }

  /** The most that may be moved before the next call of `backpressure`. */
  get allowedBytes(): number {
    return Math.min(this.#stepLeftBytes, this.#valve?.allowedBytes ?? Number.POSITIVE_INFINITY);
  }

  /** With 0, only asks for a report. */
  add(bytes: number): void {
    const { progressMs, stepBytes } = this.#options;
    this.#unreportedBytes += bytes;
    this.#stepLeftBytes -= bytes;
    this.#valve?.count(bytes);
    if (progressMs === 0 && stepBytes === undefined) this.report();
    else this.#timer ??= setTimeout(() => this.report(), this.#delayMs());
  }

  /** Returns a promise to await if the step is used up, or the valve is shut. */
  backpressure(): Promise<unknown> | undefined {
    const passage = (): Promise<void> | undefined => this.#valve?.passage(this.#call.signal);
    if (this.#stepLeftBytes > 0) return passage();
    this.#stepLeftBytes = this.#options.stepBytes ?? 0;
    return this.#call.ask(this.#take()).then(passage);
  }

  report(): void {
    this.#call.notify(this.#take());
  }

  /** Reports the progress that has not been reported yet. */
  end(): void {
    const bytes = this.#take();
    if (bytes > 0) this.#call.notify(bytes);
  }

  /** The reports of all transfers fall on the same instants, so that they wake the main thread once. */
  #delayMs(): number {
    const { progressMs } = this.#options;
    if (progressMs === 0) return 0;
    const nowMs = performance.now();
    return Math.ceil((Math.round(nowMs / progressMs) + 1) * progressMs - nowMs);
  }

  #take(): number {
    const bytes = this.#unreportedBytes;
    clearTimeout(this.#timer);
    this.#timer = undefined;
    this.#unreportedBytes = 0;
    return bytes;
  }
}
