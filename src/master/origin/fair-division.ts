/** Division of a whole among those who want parts of it. Pure. */

/**
 * Max-min fair parts of `total`: nobody gets more than he wants while another, who wants more, has less; what nobody wants is divided
 * equally on top, so that who begins to want more has some at hand. The parts add up to `total` (to 0 when nobody asks).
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

/** The same shares in whole numbers: the first ones get what is left after rounding down. */
export function wholeShares(total: number, shares: readonly number[]): number[] {
  let left = Math.floor(total);
  for (const share of shares) left -= Math.floor(share);
  return shares.map((share) => {
    const extra = left > 0 && share > Math.floor(share) ? 1 : 0;
    left -= extra;
    return Math.floor(share) + extra;
  });
}
