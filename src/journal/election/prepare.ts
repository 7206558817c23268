/**
 * Checks, before a migration to ZooKeeper, that its servers respond and that this cluster may use the root node. Also
 * creates the parent nodes, so that the cutover does not have to.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import type { Acl } from "../../zookeeper/protocol.ts";
import type { ZooKeeper } from "../../zookeeper/zookeeper.ts";
import { electionPaths } from "./nodes.ts";
import { ElectionRecords } from "./records.ts";

export type PrepareElectionOptions = {
  readonly connect: () => ZooKeeper;
  readonly clock: Clock;
  readonly root: string;
  readonly acl: readonly Acl[];
  readonly clusterId: string;
  /** How long to wait for the servers. */
  readonly timeoutMs: number;
};

/**
 * Throws `unavailable` when no server answers in time, `denied`, and `invalid` if the root belongs to another cluster.
 */
export async function prepareElection(options: PrepareElectionOptions, signal: AbortSignal): Promise<void> {
  const { connect, clock, root, acl, clusterId, timeoutMs } = options;
  const zookeeper = connect();
  const answered = new AbortController();
  const late = async (): Promise<never> => {
    await clock.sleep(timeoutMs, AbortSignal.any([signal, answered.signal]));
    throw new HeadpondError(
      "unavailable",
      `ZooKeeper has not answered for ${timeoutMs} ms: check that its servers are running and reachable`,
    );
  };
  try {
    const records = new ElectionRecords({ zookeeper, acl, paths: electionPaths(root), onStale: () => {} });
    await Promise.race([records.prepare(clusterId), late()]);
  } finally {
    answered.abort();
    await zookeeper.close();
  }
}
