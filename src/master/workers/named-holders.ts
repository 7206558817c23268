/**
 * Samples the workers that cache a content when they do not all fit into a reply. It takes equally many from each
 * region, so that every client learns of nearby ones, and rotates the choice to spread the load.
 */

import type { WorkerId } from "../../base/ids.ts";

/** Maximum holders per reply. A reader has no use for more. */
export const holdersMax = 64;

/** `rotation` differs for each reply. */
export function namedHolders(
  holders: readonly WorkerId[],
  domainOf: (worker: WorkerId) => string | undefined,
  rotation: number,
): readonly WorkerId[] {
  if (holders.length <= holdersMax) return holders;
  const domains = [...Map.groupBy(holders, domainOf).values()];
  const named: WorkerId[] = [];
  for (let i = 0; named.length < holdersMax; i++) {
    for (const workers of domains) {
      if (i < workers.length) named.push(workers[(rotation + i) % workers.length] as WorkerId);
    }
  }
  return named.slice(0, holdersMax);
}
