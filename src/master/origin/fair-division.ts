/** Max-min fair division of a quota. Pure. */

/**
 * Weighted max-min fair shares of `total`: no share exceeds its demand while a larger demand has less for its weight. The
 * surplus is split by weight, as headroom for growing demand. The shares add up to `total`, unless there are no demands.
 */
export function fairShares(total: number, wants: readonly number[], weights = wants.map(() => 1)): number[] {
  const parts = wants.map((want, index) => ({ want, weight: weights[index] as number, share: 0 }));
  const allWeight = weights.reduce((sum, weight) => sum + weight, 0);
  let [left, leftWeight] = [total, allWeight];
  for (const part of parts.toSorted((a, b) => a.want / a.weight - b.want / b.weight)) {
    part.share = Math.max(0, Math.min(part.want, left, (left * part.weight) / leftWeight));
    left -= part.share;
    leftWeight = Math.max(Number.MIN_VALUE, leftWeight - part.weight);
  }
  return parts.map(({ share, weight }) => share + (Math.max(0, left) * weight) / allWeight);
}

/** Raises whole shares of 0 to 1, at the cost of the largest. */
export function atLeastOne(shares: readonly number[]): number[] {
  const raised = [...shares];
  for (const [index, share] of shares.entries()) {
    const most = share > 0 ? 0 : Math.max(...raised);
    if (most < 2) continue;
    raised[raised.indexOf(most)] = most - 1;
    raised[index] = 1;
  }
  return raised;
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
