/**
 * Brings its messages to one receiver, one after the other, in the order in which they happened; one that was not taken goes behind the others, and after each failure the receiver is left alone for
 * a while that doubles. A message is tried for a day. Whoever answers 410 gets nothing more.
 */

import { backoffMs } from "../../base/backoff.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { Random } from "../../base/random.ts";
import type { Clock } from "../../io/clock.ts";
import { webhookHeaders } from "../../io/http/webhook-signature.ts";
import type { Logger } from "../../io/logger.ts";
import type { OutgoingHook, Receiver } from "./hook-store.ts";
import type { Outside } from "./outbound-client.ts";
import { type Outbox, type OutboxMessage, outboxMessagesMax, type Told } from "./outbox.ts";

/** How long a message is tried. */
const triedMs = 24 * 3600_000;
const [pauseMinMs, pauseMaxMs] = [1000, 5 * 60_000];
/** As Standard Webhooks advises. */
const answerMs = 15_000;
const answerBytesMax = 64 * 1024;
/** What a new leader may be told again, and how much of it is remembered. */
export const repeatedMs = 10 * 60_000;
const recentMax = 100;

export type DeliveryDependencies = {
  readonly name: string;
  readonly hook: OutgoingHook;
  /** Throws while its secret cannot be opened. */
  readonly receiver: () => Receiver;
  readonly mails: Outbox;
  readonly outside: Outside;
  /** The cluster's time, and that of most machines: receivers compare signatures with theirs. */
  readonly clusterMs: () => number;
  readonly nowMs: () => number;
  readonly count: (outcome: "ok" | "failed" | "given-up") => void;
  readonly random: Random;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly signal: AbortSignal;
};

type Answer = { readonly status: number | undefined; readonly text: string; readonly retryAfterMs: number };

export class Delivery {
  readonly #deps: DeliveryDependencies;
  #queue: OutboxMessage[];
  #told: Told | undefined;
  #failures = 0;
  #running: Promise<void> | undefined;

  constructor(dependencies: DeliveryDependencies) {
    this.#deps = dependencies;
    const { mails, name } = dependencies;
    this.#queue = mails.mail(name);
    this.#told = mails.told(name);
    this.#go();
  }

  get told(): Told | undefined {
    return this.#told;
  }

  get waiting(): number {
    return this.#queue.length;
  }

  /** Journals it first, and resolves then. */
  async add(mail: OutboxMessage): Promise<void> {
    const { mails, name } = this.#deps;
    if (this.#told?.state === "gone") return;
    await mails.add(name, mail);
    this.#queue.push(mail);
    if (this.#queue.length > outboxMessagesMax)
      await this.#giveUp(this.#queue.shift() as OutboxMessage, "too many messages wait");
    this.#go();
  }

  /** Resolves when nothing is sent any more: after the signal has fired. */
  async stopped(): Promise<void> {
    await this.#running;
  }

  /** One attempt, whatever became of the others. */
  send(mail: OutboxMessage): Promise<Answer> {
    return this.#post(mail);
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
        logger.warn("a message to a webhook could not be journaled, it is tried again", { hook: name, error });
        await clock.sleep(pauseMinMs, signal).catch(() => {});
      }
    }
  }

  /** Undefined: go on. Else how long the receiver wants to be left alone, at least. */
  async #next(mail: OutboxMessage): Promise<number | undefined> {
    const { clusterMs, name, logger, count } = this.#deps;
    const answer = await this.#post(mail);
    this.#deps.signal.throwIfAborted();
    if (answer.status === 410) {
      logger.warn("the receiver of a webhook wants no more messages", { hook: name });
      for (const each of [...this.#queue]) await this.#drop(each);
      await this.#note("gone", answer);
      return undefined;
    }
    if (answer.status !== undefined && answer.status >= 200 && answer.status < 300) {
      count("ok");
      this.#failures = 0;
      await this.#note("taken", answer, mail);
      await this.#drop(mail);
      return undefined;
    }
    count("failed");
    if (clusterMs() - mail.timeMs > triedMs) {
      await this.#giveUp(mail, answer.text);
      return answer.retryAfterMs;
    }
    this.#queue = [...this.#queue.filter((each) => each !== mail), mail];
    logger.info("a webhook was not taken, it is tried again", { hook: name, id: mail.id, answer: answer.text });
    // Not each failure of a row is worth an entry in the log.
    if (this.#told?.state === "failed") this.#told = this.#noted("failed", answer);
    else await this.#note("failed", answer);
    return answer.retryAfterMs;
  }

  async #post(mail: OutboxMessage): Promise<Answer> {
    const { outside, receiver, hook, nowMs, signal } = this.#deps;
    const none = { status: undefined, retryAfterMs: 0 };
    try {
      const { url, secret } = receiver();
      const { type, timeMs, data, text, id } = mail;
      const content = hook.format === "text" ? { text } : { type, timestamp: new Date(timeMs).toISOString(), data };
      const body = Buffer.from(JSON.stringify(content));
      const timestampSeconds = Math.floor(nowMs() / 1000);
      const headers = {
        "content-type": "application/json",
        "user-agent": "headpond",
        ...webhookHeaders(secret, { id, timestampSeconds, body }),
      };
      const until = AbortSignal.any([signal, AbortSignal.timeout(answerMs)]);
      const response = await outside.request({ method: "POST", url, headers, body, signal: until });
      const { status } = response;
      // The connection is kept for the next one.
      await response.text(answerBytesMax).catch(() => response.destroy());
      const seconds = Number(response.headers["retry-after"] ?? 0);
      return { status, text: `status ${status}`, retryAfterMs: seconds > 0 ? Math.min(seconds * 1000, pauseMaxMs) : 0 };
    } catch (thrown) {
      if (signal.aborted) throw new HeadpondError("cancelled", "this master leads no more", { cause: thrown });
      return { ...none, text: toHeadpondError(thrown).message.slice(0, 300) };
    }
  }

  async #giveUp(mail: OutboxMessage, answer: string): Promise<void> {
    const { count, logger, name } = this.#deps;
    count("given-up");
    logger.warn("a message to a webhook is given up", { hook: name, id: mail.id, type: mail.type, answer });
    const before = this.#told ?? this.#noted("failed", { text: answer });
    this.#told = { ...before, givenUp: before.givenUp + 1 };
    await this.#deps.mails.setTold(name, this.#told);
    await this.#drop(mail);
  }

  async #drop(mail: OutboxMessage): Promise<void> {
    await this.#deps.mails.remove(this.#deps.name, mail);
    this.#queue = this.#queue.filter((each) => each !== mail);
  }

  async #note(state: Told["state"], answer: Pick<Answer, "text">, mail?: OutboxMessage): Promise<void> {
    this.#told = this.#noted(state, answer, mail);
    await this.#deps.mails.setTold(this.#deps.name, this.#told);
  }

  #noted(state: Told["state"], { text }: Pick<Answer, "text">, mail?: OutboxMessage): Told {
    const atMs = this.#deps.clusterMs();
    const { givenUp = 0, recent = [] } = this.#told ?? {};
    const kept = recent.filter(([, timeMs]) => atMs - timeMs < repeatedMs);
    const about = mail === undefined ? [] : [[mail.about, mail.timeMs] as const];
    return { state, atMs, answer: text, givenUp, recent: [...kept, ...about].slice(-recentMax) };
  }
}
