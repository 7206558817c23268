/**
 * Which holders of a content are named to who asks, where there are more than an answer has room for: as many of each egress domain, so that everybody hears of near
 * ones. They are others each time, so that not all come to the same.
 */

import type { WorkerId } from "../../base/ids.ts";

/** Holders named in one answer: more are no use to a reader. */
export const holdersMax = 64;

/** `turn`: another number for each answer. */
export function namedHolders(
  holders: readonly WorkerId[],
  domainOf: (worker: WorkerId) => string | undefined,
  turn: number,
): readonly WorkerId[] {
  if (holders.length <= holdersMax) return holders;
  const domains = [...Map.groupBy(holders, domainOf).values()];
  const named: WorkerId[] = [];
  for (let i = 0; named.length < holdersMax; i++) {
    for (const workers of domains) {
      if (i < workers.length) named.push(workers[(turn + i) % workers.length] as WorkerId);
    }
  }
  return named.slice(0, holdersMax);
}
