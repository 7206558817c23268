/** Changes one custom price with optimistic concurrency, and formats prices. */

import { formatDollars, parseLocationPattern, parsePriceSource } from "../../base/egress/price-input.ts";
import type { LinkPrice } from "../../base/egress/prices.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { PriceChange, PriceList, PriceState } from "../../client/connect.ts";

/** Others may change other links meanwhile. */
const attemptsMax = 5;

export type Ends = { readonly from: string; readonly to: string };
export type ChangedLink = {
  readonly link: Ends;
  readonly before: LinkPrice | undefined;
  readonly state: PriceState;
};

/** Retries after concurrent changes to other links. Throws `version-mismatch` if this link was changed. */
export async function changeLink(
  prices: Pick<PriceList, "state" | "change">,
  from: string,
  to: string,
  change: (ends: Ends, before: LinkPrice | undefined) => PriceChange,
  signal: AbortSignal,
): Promise<ChangedLink> {
  let seen: { readonly text: string | undefined } | undefined;
  for (let attempt = 1; ; attempt++) {
    const state = await prices.state({ signal });
    const link = { from: parsePriceSource(from, state.places), to: parseLocationPattern(to, state.places) };
    const before = state.links.find((one) => one.from === link.from && one.to === link.to);
    const text = before && describePrice(before);
    if (seen !== undefined && seen.text !== text) {
      const now = text ?? `${link.from} > ${link.to} has no price`;
      throw new HeadpondError("version-mismatch", `this price was changed concurrently: ${now}`);
    }
    seen = { text };
    try {
      return {
        link,
        before,
        state: await prices.change({ ...change(link, before), ifVersion: state.version }, { signal }),
      };
    } catch (error) {
      if (!isHeadpondError(error, "version-mismatch") || attempt === attemptsMax) throw error;
    }
  }
}

export function describePrice({ from, to, dollarsPerGb, bytesPerSecond }: LinkPrice): string {
  const rate = bytesPerSecond === undefined ? "" : `, ${formatRate(bytesPerSecond)}`;
  return `${from} > ${to}: ${formatDollars(dollarsPerGb)} a GB${rate}`;
}

export function formatRate(bytesPerSecond: number | undefined): string {
  if (bytesPerSecond === undefined) return "";
  const megabits = (bytesPerSecond * 8) / 1e6;
  return megabits >= 1000 ? `${Math.round(megabits / 100) / 10} Gbit/s` : `${Math.round(megabits * 10) / 10} Mbit/s`;
}
