/**
 * Shares the open connections to one origin when no more can be opened, as behind a NAT gateway that has run out of
 * ports. Each I/O thread has its own pool, so a request must be sent to the thread on which a connection has become free.
 * Only requests whose own connection has timed out are steered, which otherwise leaves the threads evenly loaded.
 */

import { isHeadpondError } from "../../base/errors.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../clock.ts";
import type { IoThread } from "../io-threads.ts";
import type { HttpClientResponse } from "./client-response.ts";
import type { ThreadExchange } from "./thread-exchange.ts";

type QueuedRequest = {
  readonly start: (thread: IoThread) => ThreadExchange;
  readonly onQueued: () => void;
  readonly signal: AbortSignal | undefined;
};

/** A queued request then tries a new connection again. */
const waitMsMax = 5000;

export class ConnectionQueue {
  readonly #clock: Clock;
  readonly #keptMs: number;
  /** An estimate, the newest last: a server may have closed them. */
  #idle: { readonly thread: IoThread; readonly sinceMs: number }[] = [];
  readonly #waiters = new Set<(thread: IoThread) => void>();
  #receivingCount = 0;

  /** `keptMs` is the idle timeout of the threads' pools. */
  constructor(clock: Clock, keptMs: number) {
    this.#clock = clock;
    this.#keptMs = keptMs;
  }

  /** Fails with a connection timeout only if no connection is open. */
  async request(first: IoThread, { start, onQueued, signal }: QueuedRequest): Promise<HttpClientResponse> {
    this.#takeIdle(first);
    for (let thread = first; ;) {
      try {
        return await this.#track(thread, start(thread));
      } catch (error) {
        if (!isHeadpondError(error, "timeout") || error.details?.["connecting"] !== true) throw error;
        const idle = this.#takeIdle();
        if (idle === undefined && this.#receivingCount === 0) throw error;
        if (idle === undefined) onQueued();
        thread = idle ?? (await this.#nextFree(thread, signal));
      }
    }
  }

  async #track(thread: IoThread, { head, result }: ThreadExchange): Promise<HttpClientResponse> {
    const response = await head;
    const free = (): void => {
      const [waiter] = this.#waiters;
      if (waiter === undefined) return void this.#idle.push({ thread, sinceMs: this.#clock.monotonicMs() });
      this.#waiters.delete(waiter);
      return waiter(thread);
    };
    this.#receivingCount++;
    void result.then(free, () => {}).finally(() => this.#receivingCount--);
    return response;
  }

  #takeIdle(only?: IoThread): IoThread | undefined {
    const oldestMs = this.#clock.monotonicMs() - this.#keptMs;
    this.#idle = this.#idle.filter(({ thread, sinceMs }) => thread.isReady && sinceMs > oldestMs);
    const index = this.#idle.findLastIndex(({ thread }) => thread === (only ?? thread));
    return index === -1 ? undefined : this.#idle.splice(index, 1)[0]?.thread;
  }

  async #nextFree(fallback: IoThread, signal: AbortSignal | undefined): Promise<IoThread> {
    const { promise, resolve } = Promise.withResolvers<IoThread>();
    const timer = this.#clock.timer(waitMsMax, () => resolve(fallback));
    this.#waiters.add(resolve);
    try {
      return await untilAborted(promise, signal);
    } finally {
      timer.clear();
      this.#waiters.delete(resolve);
    }
  }
}
