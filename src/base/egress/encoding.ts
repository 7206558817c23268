/** Decides on which links blocks are compressed or sent as deltas (docs/formats/encoded-blocks.md). */

import { type PriceLocation, type Prices, regionOf } from "./prices.ts";

/** About what one thread encodes. On a free link that is faster, encoding would only slow a transfer down. */
const encodedBytesPerSecond = 400_000_000;

/** Between workers of one cluster: the link joins two regions, and has a price or is known to be slow. */
export function isWorthEncoding(prices: Prices, from: PriceLocation, to: PriceLocation): boolean {
  if (regionOf(from) === regionOf(to)) return false;
  const bytesPerSecond = prices.bytesPerSecond(from, to) ?? Number.POSITIVE_INFINITY;
  return prices.dollarsPerGb(from, to) > 0 || bytesPerSecond < encodedBytesPerSecond;
}

/** From another cluster at `from`, whose link is rarely described: always, unless it is known to be free and fast. */
export function isWorthEncodingFromCluster(prices: Prices, from: PriceLocation, to: PriceLocation): boolean {
  const isFast = (prices.bytesPerSecond(from, to) ?? 0) >= encodedBytesPerSecond;
  return !isFast || prices.price(from, to, "store") !== 0;
}
