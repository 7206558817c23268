/** The latest egress prices received from the masters; the defaults until then. */

import { defaultTable, Prices, type PriceTable, type PriceView } from "../../base/egress/prices.ts";

export class KnownPrices implements PriceView {
  #current = new Prices(defaultTable);

  get current(): Prices {
    return this.#current;
  }

  learn(table: PriceTable): void {
    if (table.version !== this.#current.version) this.#current = new Prices(table);
  }
}
