/** Cached view of the price table in this master's state. */

import { defaultTable, Prices, type PriceTable, type PriceView } from "../../base/egress/prices.ts";
import type { Clock } from "../../io/clock.ts";
import type { Namespace } from "../../namespace/namespace.ts";

/** Key of the setting that stores the table. */
export const pricesSetting = "prices";
/** Thousands of workers poll for updates, so one read of the state is reused for this long. */
const cacheMs = 250;

export class PriceStore implements PriceView {
  readonly #namespace: Pick<Namespace, "documents">;
  readonly #clock: Pick<Clock, "monotonicMs">;
  #table: PriceTable = defaultTable;
  #prices = new Prices(defaultTable);
  #text: string | undefined;
  #readMs = Number.NEGATIVE_INFINITY;

  constructor(dependencies: {
    readonly namespace: Pick<Namespace, "documents">;
    readonly clock: Pick<Clock, "monotonicMs">;
  }) {
    this.#namespace = dependencies.namespace;
    this.#clock = dependencies.clock;
  }

  get current(): Prices {
    this.#refresh();
    return this.#prices;
  }

  /** Bypasses the cache. */
  table(): PriceTable {
    this.#readMs = Number.NEGATIVE_INFINITY;
    this.#refresh();
    return this.#table;
  }

  /** The update for a worker that has `version`; undefined if the worker is up to date. */
  updateFor(version: number | undefined): PriceTable | undefined {
    return version === undefined || version === this.current.version ? undefined : this.#table;
  }

  #refresh(): void {
    const nowMs = this.#clock.monotonicMs();
    if (nowMs - this.#readMs < cacheMs) return;
    this.#readMs = nowMs;
    const text = this.#namespace.documents.setting(pricesSetting);
    if (text === this.#text) return;
    this.#text = text;
    this.#table = text === undefined ? defaultTable : (JSON.parse(text) as PriceTable);
    this.#prices = new Prices(this.#table);
  }
}
