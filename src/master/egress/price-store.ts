/** The table of prices as this master's state has it. */

import { defaultTable, Prices, type PriceTable, type PriceView } from "../../base/egress/prices.ts";
import type { Clock } from "../../io/clock.ts";
import type { Namespace } from "../../namespace/namespace.ts";

/** Under this name the state keeps it. */
export const pricesSetting = "prices";
/** Thousands of workers ask for news all the time: so long one look at the state is good for all of them. */
const lookMs = 250;

export class PriceStore implements PriceView {
  readonly #namespace: Pick<Namespace, "documents">;
  readonly #clock: Pick<Clock, "monotonicMs">;
  #table: PriceTable = defaultTable;
  #prices = new Prices(defaultTable);
  #text: string | undefined;
  #lookedMs = Number.NEGATIVE_INFINITY;

  constructor(dependencies: {
    readonly namespace: Pick<Namespace, "documents">;
    readonly clock: Pick<Clock, "monotonicMs">;
  }) {
    this.#namespace = dependencies.namespace;
    this.#clock = dependencies.clock;
  }

  get current(): Prices {
    this.#look();
    return this.#prices;
  }

  /** As it is now. */
  table(): PriceTable {
    this.#lookedMs = Number.NEGATIVE_INFINITY;
    this.#look();
    return this.#table;
  }

  /** For a worker that has heard of `version`; undefined: nothing is new to it. */
  newsFor(version: number | undefined): PriceTable | undefined {
    return version === undefined || version === this.current.version ? undefined : this.#table;
  }

  #look(): void {
    const nowMs = this.#clock.monotonicMs();
    if (nowMs - this.#lookedMs < lookMs) return;
    this.#lookedMs = nowMs;
    const text = this.#namespace.documents.setting(pricesSetting);
    if (text === this.#text) return;
    this.#text = text;
    this.#table = text === undefined ? defaultTable : (JSON.parse(text) as PriceTable);
    this.#prices = new Prices(this.#table);
  }
}
