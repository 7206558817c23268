/** Max-min fair division of a quota. Pure. */

/**
 * Max-min fair shares of `total`: no share exceeds its demand while a larger demand has less. The surplus is split
 * equally, as headroom for growing demand. The shares add up to `total`, unless there are no demands.
 */
export function fairShares(total: number, wants: readonly number[]): number[] {
  const shares = wants.map(() => 0);
  const order = wants.map((_, index) => index).sort((a, b) => (wants[a] as number) - (wants[b] as number));
  let left = total;
  for (const [at, index] of order.entries()) {
    const share = Math.max(0, Math.min(wants[index] as number, left / (order.length - at)));
    shares[index] = share;
    left -= share;
  }
  if (left > 0) for (const index of order) shares[index] = (shares[index] as number) + left / order.length;
  return shares;
}

/** Rounds shares to integers. The first ones get the remainder. */
export function wholeShares(total: number, shares: readonly number[]): number[] {
  let left = Math.floor(total);
  for (const share of shares) left -= Math.floor(share);
  return shares.map((share) => {
    const extra = left > 0 && share > Math.floor(share) ? 1 : 0;
    left -= extra;
    return Math.floor(share) + extra;
  });
}
