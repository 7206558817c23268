/**
 * Delivers messages to one receiver, serially and in event order. A rejected message moves to the end of the queue, and
 * each failure doubles the backoff. A message is retried for a day. A 410 response stops all delivery.
 */

import { backoffMs } from "../../base/backoff.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { Random } from "../../base/random.ts";
import type { Clock } from "../../io/clock.ts";
import { webhookHeaders } from "../../io/http/webhook-signature.ts";
import type { Logger } from "../../io/logger.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import type { OutgoingHook, Receiver } from "./hook-store.ts";
import type { Outside } from "./outbound-client.ts";
import { type DeliveryState, type Outbox, type OutboxMessage, outboxMessagesMax } from "./outbox.ts";

const retryForMs = 24 * 3600_000;
const pauseMinMs = 1000;
const pauseMaxMs = 5 * 60_000;
/** As Standard Webhooks advises. */
const timeoutMs = 15_000;
const responseBytesMax = 64 * 1024;
/** Time window and entry limit for suppressing events that a new leader repeats. */
export const repeatedMs = 10 * 60_000;
const recentMax = 100;

export type DeliveryDependencies = {
  readonly name: string;
  readonly hook: OutgoingHook;
  /** Throws if the secret cannot be decrypted. */
  readonly receiver: () => Receiver;
  readonly outbox: Outbox;
  readonly outside: Outside;
  /** Cluster time dates events. `nowMs`, the time of most machines, dates signatures, which receivers check. */
  readonly clusterMs: () => number;
  readonly nowMs: () => number;
  readonly count: (outcome: "ok" | "failed" | "given-up") => void;
  readonly random: Random;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly signal: AbortSignal;
};

type Attempt = { readonly status: number | undefined; readonly text: string; readonly retryAfterMs: number };

export class Delivery {
  readonly #deps: DeliveryDependencies;
  #queue: OutboxMessage[];
  #state: DeliveryState | undefined;
  #failures = 0;
  #running: Promise<void> | undefined;

  constructor(dependencies: DeliveryDependencies) {
    this.#deps = dependencies;
    const { outbox, name } = dependencies;
    this.#queue = outbox.messages(name);
    this.#state = outbox.deliveryState(name);
    this.#go();
  }

  get state(): DeliveryState | undefined {
    return this.#state;
  }

  get waiting(): number {
    return this.#queue.length;
  }

  /** Resolves when the message is journaled. */
  async add(message: OutboxMessage): Promise<void> {
    const { outbox, name } = this.#deps;
    if (this.#state?.state === "gone") return;
    await outbox.add(name, message);
    this.#queue.push(message);
    if (this.#queue.length > outboxMessagesMax)
      await this.#giveUp(this.#queue.shift() as OutboxMessage, "too many queued messages");
    this.#go();
  }

  /** Resolves when sending has stopped, after the signal is aborted. */
  async stopped(): Promise<void> {
    await this.#running;
  }

  /** One attempt that bypasses the queue. */
  send(message: OutboxMessage): Promise<Attempt> {
    return this.#post(message);
  }

  #go(): void {
    if (this.#running !== undefined || this.#queue.length === 0) return;
    this.#running = this.#run().finally(() => {
      this.#running = undefined;
      if (!this.#deps.signal.aborted) this.#go();
    });
  }

  /** Never rejects. */
  async #run(): Promise<void> {
    const { signal, clock, random, logger, name } = this.#deps;
    while (!signal.aborted && this.#queue.length > 0) {
      try {
        const pauseMs = await this.#next(this.#queue[0] as OutboxMessage);
        if (pauseMs === undefined) continue;
        await clock.sleep(Math.max(pauseMs, backoffMs(this.#failures++, pauseMinMs, pauseMaxMs, random)), signal);
      } catch (error) {
        if (signal.aborted) return;
        logger.warn("could not journal a webhook delivery; will retry", { hook: name, error });
        await clock.sleep(pauseMinMs, signal).catch(() => {});
      }
    }
  }

  /** Returns the receiver's minimum delay before the next attempt, or undefined to continue at once. */
  async #next(message: OutboxMessage): Promise<number | undefined> {
    const { clusterMs, name, logger, count } = this.#deps;
    const answer = await this.#post(message);
    this.#deps.signal.throwIfAborted();
    if (answer.status === 410) {
      logger.warn("webhook receiver returned 410; delivery stopped", { hook: name });
      for (const each of [...this.#queue]) await this.#drop(each);
      await this.#record("gone", answer);
      return undefined;
    }
    if (answer.status !== undefined && answer.status >= 200 && answer.status < 300) {
      count("ok");
      this.#failures = 0;
      await this.#record("taken", answer, message);
      await this.#drop(message);
      return undefined;
    }
    count("failed");
    if (clusterMs() - message.timeMs > retryForMs) {
      await this.#giveUp(message, answer.text);
      return answer.retryAfterMs;
    }
    this.#queue = [...this.#queue.filter((each) => each !== message), message];
    logger.info("webhook delivery failed; will retry", { hook: name, id: message.id, answer: answer.text });
    // Journal only the first of consecutive failures.
    if (this.#state?.state === "failed") this.#state = this.#stateAfter("failed", answer);
    else await this.#record("failed", answer);
    return answer.retryAfterMs;
  }

  async #post(message: OutboxMessage): Promise<Attempt> {
    const { outside, receiver, hook, nowMs, signal } = this.#deps;
    const none = { status: undefined, retryAfterMs: 0 };
    try {
      const { url, secret } = receiver();
      const { type, timeMs, data, text, id } = message;
      const content = hook.format === "text" ? { text } : { type, timestamp: new Date(timeMs).toISOString(), data };
      const body = Buffer.from(JSON.stringify(content));
      const timestampSeconds = Math.floor(nowMs() / 1000);
      const headers = {
        "content-type": "application/json",
        "user-agent": "headpond",
        ...webhookHeaders(secret, { id, timestampSeconds, body }),
      };
      using timeout = timeoutSignal(this.#deps.clock, timeoutMs, { signal });
      const response = await outside.request({ method: "POST", url, headers, body, signal: timeout.signal });
      const { status } = response;
      // Read the body so that the connection can be reused.
      await response.text(responseBytesMax).catch(() => response.destroy());
      const seconds = Number(response.headers["retry-after"] ?? 0);
      return { status, text: `status ${status}`, retryAfterMs: seconds > 0 ? Math.min(seconds * 1000, pauseMaxMs) : 0 };
    } catch (thrown) {
      if (signal.aborted)
        throw new HeadpondError("cancelled", "this master is no longer the leader", { cause: thrown });
      return { ...none, text: toHeadpondError(thrown).message.slice(0, 300) };
    }
  }

  async #giveUp(message: OutboxMessage, answer: string): Promise<void> {
    const { count, logger, name } = this.#deps;
    count("given-up");
    logger.warn("dropped an undeliverable webhook message", { hook: name, id: message.id, type: message.type, answer });
    const before = this.#state ?? this.#stateAfter("failed", { text: answer });
    this.#state = { ...before, givenUp: before.givenUp + 1 };
    await this.#deps.outbox.setDeliveryState(name, this.#state);
    await this.#drop(message);
  }

  async #drop(message: OutboxMessage): Promise<void> {
    await this.#deps.outbox.remove(this.#deps.name, message);
    this.#queue = this.#queue.filter((each) => each !== message);
  }

  async #record(state: DeliveryState["state"], answer: Pick<Attempt, "text">, message?: OutboxMessage): Promise<void> {
    this.#state = this.#stateAfter(state, answer, message);
    await this.#deps.outbox.setDeliveryState(this.#deps.name, this.#state);
  }

  #stateAfter(state: DeliveryState["state"], { text }: Pick<Attempt, "text">, message?: OutboxMessage): DeliveryState {
    const atMs = this.#deps.clusterMs();
    const { givenUp = 0, recent = [] } = this.#state ?? {};
    const fresh = recent.filter(([, timeMs]) => atMs - timeMs < repeatedMs);
    const about = message === undefined ? [] : [[message.about, message.timeMs] as const];
    return { state, atMs, answer: text, givenUp, recent: [...fresh, ...about].slice(-recentMax) };
  }
}
