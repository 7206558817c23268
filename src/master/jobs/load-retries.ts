/** Applies the rule for giving up (base/progress-deadline.ts) to one worker's part of a load. */

import { ProgressDeadline, stallTimeoutMsDefault } from "../../base/progress-deadline.ts";

export class LoadRetries {
  readonly #timeoutMs: number;
  /** It runs from the first failure, because a wait for a budget or behind other loads is no stall. */
  #deadline: ProgressDeadline | undefined;
  #retryAtMs = Number.NEGATIVE_INFINITY;
  #furthestBytes = 0;
  /** The most that has been arriving since then. */
  #arrivingBytes = 0;
  #approaches = 0;
  /** The deadline has been restarted since the last progress. */
  #isExtended = false;

  constructor(timeoutMs: number) {
    this.#timeoutMs = timeoutMs;
  }

  /** `bytes` are those cached so far. Blocks that are lost and arrive again are no progress. */
  reached(bytes: number): void {
    if (bytes <= this.#furthestBytes) return;
    this.#furthestBytes = bytes;
    this.#arrivingBytes = 0;
    this.#deadline = undefined;
    this.#isExtended = false;
  }

  /** Whether more is arriving than in any earlier report since the last cached block. */
  isApproaching(arrivingBytes: number): boolean {
    const before = this.#arrivingBytes;
    this.#arrivingBytes = Math.max(before, arrivingBytes);
    return before > 0 && arrivingBytes > before;
  }

  /** The worker has restarted with `bytes` cached. Fetching what it lost, as in a power cut, counts as progress. */
  restarted(bytes: number): void {
    this.#furthestBytes = bytes;
  }

  /**
   * When to order a failed file again, or undefined to give up. Files that fail together share one pause.
   * `approaches` changes while any worker of the load `isApproaching`.
   */
  failed(nowMs: number, approaches: number): number | undefined {
    if (approaches !== this.#approaches) this.#deadline = undefined;
    this.#approaches = approaches;
    if (nowMs < this.#retryAtMs) return this.#retryAtMs;
    // A worker that has neither failed nor advanced for this long may have waited for something else. If that happens
    // again, each attempt takes this long, as at a silent store with a long `requestTimeout`.
    if (this.#deadline !== undefined && !this.#isExtended && nowMs - this.#retryAtMs > stallTimeoutMsDefault) {
      this.#deadline = undefined;
      this.#isExtended = true;
    }
    this.#deadline ??= new ProgressDeadline(nowMs, this.#timeoutMs);
    const pauseMs = this.#deadline.retryAfterMs({ retryable: true }, nowMs);
    this.#retryAtMs = nowMs + (pauseMs ?? 0);
    return pauseMs === undefined ? undefined : this.#retryAtMs;
  }
}
