/**
 * Tells receivers what has happened, while this master leads. What it was told is journaled before it is sent, so another leader goes on with it: each message arrives at least once, always under the same id.
 * Each receiver has a delivery of its own, so none waits for another.
 */

import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { Path } from "../../base/path.ts";
import { Random } from "../../base/random.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Metrics } from "../../io/metrics.ts";
import type { HookTest } from "../../rpc/hook-schemas.ts";
import type { Notice } from "../state/notices.ts";
import { Delivery, repeatedMs } from "./delivery.ts";
import type { HookStore, OutgoingHook } from "./hook-store.ts";
import type { Outside } from "./outbound-client.ts";
import { type Outbox, outboxMessageOf } from "./outbox.ts";

export type OutgoingDependencies = {
  readonly book: HookStore;
  readonly mails: Outbox;
  /** Undefined: nothing can be sent from here. */
  readonly outside: Outside | undefined;
  readonly matches: (pattern: string, path: Path) => boolean;
  readonly clusterMs: () => number;
  readonly nowMs: () => number;
  readonly metrics: Metrics;
  readonly clock: Clock;
  readonly logger: Logger;
};

export class OutgoingHooks {
  readonly #deps: OutgoingDependencies;
  readonly #deliveries = new Map<string, { readonly delivery: Delivery; readonly stopping: AbortController }>();
  readonly #count: (hook: string, outcome: string) => void;
  #leading: AbortController | undefined;
  /** What receivers were told when another master led: it may be told here again, once. */
  readonly #toldBefore = new Set<string>();
  /** Notices are journaled one after the other. */
  #adding: Promise<void> = Promise.resolve();

  constructor(dependencies: OutgoingDependencies) {
    this.#deps = dependencies;
    const count = dependencies.metrics.counter(
      "headpond_hook_deliveries_total",
      "Attempts to deliver a message to the receiver of a webhook, by what came of them",
      ["hook", "outcome"],
    );
    this.#count = (hook, outcome) => count(1, { hook, outcome });
    dependencies.metrics.gaugeVector(
      "headpond_hook_messages_waiting",
      "Messages that the receiver of a webhook has not taken yet",
      ["hook"],
      () => [...this.#deliveries].map(([hook, { delivery }]) => ({ labels: { hook }, value: delivery.waiting })),
    );
  }

  start(): void {
    const { book, mails, clusterMs } = this.#deps;
    this.#leading = new AbortController();
    this.#toldBefore.clear();
    const sinceMs = clusterMs() - repeatedMs;
    for (const [name, hook] of book.all()) {
      if (hook.direction !== "out") continue;
      const told = [
        ...(mails.told(name)?.recent ?? []),
        ...mails.mail(name).map(({ about, timeMs }) => [about, timeMs] as const),
      ];
      for (const [about, timeMs] of told) if (timeMs > sinceMs) this.#toldBefore.add(`${name} ${about}`);
      this.#deliveryTo(name, hook);
    }
  }

  async stop(): Promise<void> {
    this.#leading?.abort(new HeadpondError("cancelled", "this master leads no more"));
    this.#leading = undefined;
    await this.#adding;
    await Promise.all([...this.#deliveries.values()].map(({ delivery }) => delivery.stopped()));
    this.#deliveries.clear();
  }

  /** Resolves when it is journaled for all who want to hear of it. Never rejects. */
  tell(notice: Notice): Promise<void> {
    const signal = this.#leading?.signal;
    if (signal === undefined) return Promise.resolve();
    this.#adding = this.#adding
      .then(() => this.#add(notice))
      .catch((thrown: unknown) => {
        const error = toHeadpondError(thrown);
        if (!signal.aborted) this.#deps.logger.warn("a notice could not be kept for webhooks", { notice, error });
      });
    return this.#adding;
  }

  /** Nothing is sent there any more, and nothing is left of what was to be. */
  async end(name: string): Promise<void> {
    const { mails } = this.#deps;
    const known = this.#deliveries.get(name);
    this.#deliveries.delete(name);
    known?.stopping.abort(new HeadpondError("cancelled", `webhook ${name} was removed`));
    await known?.delivery.stopped();
    for (const mail of mails.mail(name)) await mails.remove(name, mail);
    if (mails.told(name) !== undefined) await mails.setTold(name, undefined);
  }

  delivery(name: string): Pick<Delivery, "told" | "waiting"> | undefined {
    return this.#deliveries.get(name)?.delivery;
  }

  /** Sends a message that nothing depends on. */
  async test(name: string, hook: OutgoingHook): Promise<HookTest> {
    const delivery = this.#deliveryTo(name, hook);
    if (delivery === undefined) throw new HeadpondError("unavailable", "this master sends nothing");
    const { id } = outboxMessageOf({ kind: "published", path: "/" as Path, commit: "" }, this.#deps.clusterMs());
    const text = `webhook ${name} works`;
    const mail = { id, type: "hook.test", timeMs: this.#deps.clusterMs(), data: { hook: name }, text, about: "" };
    const answer = await delivery.send(mail);
    const ok = answer.status !== undefined && answer.status >= 200 && answer.status < 300;
    return { ok, message: `${hook.shownUrl}: ${answer.text}` };
  }

  async #add(notice: Notice): Promise<void> {
    const { book, matches, clusterMs } = this.#deps;
    const mail = outboxMessageOf(notice, clusterMs());
    for (const [name, hook] of book.all()) {
      if (hook.direction !== "out" || !hook.on.includes(notice.kind)) continue;
      if (hook.match !== undefined && !("path" in notice && matches(hook.match, notice.path))) continue;
      if (this.#toldBefore.delete(`${name} ${mail.about}`)) continue;
      await this.#deliveryTo(name, hook)?.add(mail);
    }
  }

  #deliveryTo(name: string, hook: OutgoingHook): Delivery | undefined {
    const { outside, book, mails, clusterMs, nowMs, clock, logger } = this.#deps;
    const leading = this.#leading?.signal;
    if (outside === undefined || leading === undefined) return undefined;
    const known = this.#deliveries.get(name);
    if (known !== undefined) return known.delivery;
    const stopping = new AbortController();
    const delivery = new Delivery({
      name,
      hook,
      receiver: () => book.receiver(name, hook),
      mails,
      outside,
      clusterMs,
      nowMs,
      count: (outcome) => this.#count(name, outcome),
      random: new Random(clock.wallMs()),
      clock,
      logger,
      signal: AbortSignal.any([leading, stopping.signal]),
    });
    this.#deliveries.set(name, { delivery, stopping });
    return delivery;
  }
}
