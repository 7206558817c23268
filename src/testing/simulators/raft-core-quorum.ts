/** An independent implementation of majorities, so that the oracle does not rely on the code that it checks. */

import type { Configuration, NodeId } from "../../raft/types.ts";

export function majorityHolds(configuration: Configuration, holds: (id: NodeId) => boolean): boolean {
  return [configuration.voters, configuration.outgoing].every((voters) => {
    if (voters.length === 0) return true;
    let balance = 0;
    for (const id of voters) balance += holds(id) ? 1 : -1;
    return balance > 0;
  });
}
