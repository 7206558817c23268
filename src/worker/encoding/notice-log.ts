/** Logs why transfers are slower or more costly than they could be, and remembers that for the cluster's findings. */

import { BoundedMap } from "../../base/bounded-map.ts";
import { defined } from "../../base/defined.ts";
import { type NoticeReason, type NoticeText, noticeTexts, type TransferNotices } from "../../base/transfer-notices.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";

const shownMs = 3_600_000;
const loggedMax = 1024;

export class NoticeLog {
  readonly #clock: Clock;
  readonly #logger: Logger;
  readonly #latest = new Map<
    NoticeReason,
    { readonly path: string | undefined; readonly detail: string | undefined; readonly atMs: number }
  >();
  readonly #logged: BoundedMap<string, true>;

  constructor(clock: Clock, logger: Logger) {
    this.#clock = clock;
    this.#logger = logger;
    this.#logged = new BoundedMap({
      entriesMax: loggedMax,
      expiry: { afterMs: shownMs, nowMs: () => clock.monotonicMs() },
    });
  }

  note(reason: NoticeReason, path?: string, detail?: string): void {
    this.#latest.set(reason, { path, detail, atMs: this.#clock.monotonicMs() });
    if (this.#logged.has(`${reason} ${path}`)) return;
    this.#logged.set(`${reason} ${path}`, true);
    const { message, remedy }: NoticeText = noticeTexts[reason];
    this.#logger.warn(message, { reason, ...defined({ path, detail, remedy }) });
  }

  recent(): TransferNotices {
    return [...this.#latest]
      .filter(([, { atMs }]) => this.#clock.monotonicMs() - atMs < shownMs)
      .map(([reason, { path, detail }]) => ({ reason, ...defined({ path, detail }) }));
  }
}
