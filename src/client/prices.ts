/** SDK for the transfer prices that the cluster uses to calculate egress costs. */

import { masterService } from "../rpc/master-service.ts";
import type { PriceChange, PriceState } from "../rpc/price-schemas.ts";
import type { CallOptions, MasterCalls } from "./master-calls.ts";
import type { Session } from "./session.ts";

const { methods } = masterService;

/**
 * Custom transfer prices, which override the clouds' list prices.
 *
 * @example
 * await client.prices.change({ set: [{ from: "aws/*", to: "gcp/*", dollarsPerGb: 0.02 }] });
 */
export class PriceList {
  readonly #masters: MasterCalls;
  readonly #session: Session;

  /** @internal */
  constructor(masters: MasterCalls, session: Session) {
    this.#masters = masters;
    this.#session = session;
  }

  state(options: CallOptions = {}): Promise<PriceState> {
    return this.#masters.call(methods.prices, {}, { ...options, readOnly: true });
  }

  /** Applies the change atomically. Throws `version-mismatch` if `ifVersion` is not the table's current version. */
  change(change: PriceChange, options: CallOptions = {}): Promise<PriceState> {
    return this.#session.change(methods.changePrices, change, options);
  }
}
