/** Collects the cluster status from every reachable master, because the leader knows only the others' last reports. */

import type { ClusterStatus, MasterStatus } from "../../base/cluster.ts";
import type { Context } from "./context.ts";

/** Limits how long a hung master can delay the result. */
export const askTimeoutMs = 1000;

/** Returns the view of the master with the highest term, overlaid with each master's report on itself. */
export async function askMasters(context: Context): Promise<ClusterStatus> {
  const { signal } = context;
  const first = await context.client().cluster({ signal });
  if (first.masters.length < 2) return first;
  const statuses = new Map<string, ClusterStatus>();
  const foreign = new Map<string, ClusterStatus>();
  await Promise.all(
    first.masters.map(async ({ id, address }) => {
      const client = context.connect({ masters: [address], follow: false, timeoutMs: askTimeoutMs });
      try {
        const status = await client.cluster({ signal });
        if (status.clusterId === first.clusterId) statuses.set(id, status);
        else foreign.set(id, status);
      } catch {
        // Its row will show it as unreachable.
      } finally {
        await client.close();
      }
    }),
  );
  // A partitioned leader still claims to lead, so the highest term wins. Within a term the leader wins, because a
  // master that was removed while offline keeps its old view.
  const leading = [...statuses].filter(([id, { masters }]) => isLeader(masters, id)).map(([, status]) => status);
  const newest = [...leading, ...statuses.values(), first].reduce((a, b) => (b.term > a.term ? b : a));
  const masters = newest.masters.map((known) => {
    const own = statuses.get(known.id)?.masters.find(({ id }) => id === known.id);
    // Its own answer is newer than the leader's knowledge of its health.
    const { notReady: _, ...reported } = known;
    if (own !== undefined) return { ...(known.health === undefined ? known : reported), ...own, role: known.role };
    const other = foreign.get(known.id);
    if (other === undefined) return { ...known, reachable: false };
    const notReady = `a master of another cluster answers there: ${other.name} (${other.clusterId})`;
    return { ...known, reachable: false, notReady };
  });
  return { ...newest, masters };
}

function isLeader(masters: readonly MasterStatus[], id: string): boolean {
  return masters.some((master) => master.id === id && master.role === "leader");
}
