/** Deletes the outdated pods that keep Kubernetes from updating their workload: broken ones, and the rest of a group. */

import type { V1Pod } from "@kubernetes/client-node";
import { isBlocked, type PendingPod } from "../../base/status/pods.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { PodEvent } from "../pod-events.ts";
import { isUnobserved, type Owner, rollsAllPods } from "./objects.ts";
import { blockingPods, isUpdated, strandedPods } from "./pod-health.ts";
import { type Followed, outdatedRanks } from "./progress.ts";
import type { Workload } from "./workloads.ts";

const rejectionsMs = 5000;

export type UnblockContext = {
  readonly objects: { deletePod(pod: V1Pod): Promise<void>; recordEvent(owner: Owner, event: PodEvent): void };
  readonly client: Pick<HeadpondClient, "rollouts">;
  /** By `namespace/name`. */
  readonly waiting: ReadonlyMap<string, PendingPod>;
  /** Pods that were just deleted. Their owner may create one as it was. */
  readonly deleted: { get(key: string): true | undefined; set(key: string, value: true): unknown };
  readonly clock: Clock;
  readonly logger: Logger;
  readonly signal: AbortSignal;
};

export async function unblock(
  { name: workload, owner }: Workload,
  followed: readonly Followed[],
  context: UnblockContext,
): Promise<void> {
  const { objects, deleted, logger } = context;
  for (const each of followed.filter(({ error }) => error === undefined)) {
    // Kubernetes goes on to the next group when this one is ready.
    const updated = each.pods.filter(({ pod }) => isUpdated(pod, owner));
    const ranks = rollsAllPods(owner) && !isUnobserved(owner) ? outdatedRanks(each, updated) : [];
    for (const pod of new Set([...ranks, ...(await obstaclesOf(owner, each, context))])) {
      const name = pod.metadata?.name ?? "";
      // Only a StatefulSet gives the replacement the same name.
      const key = `${workload} ${owner.kind === "StatefulSet" ? name : ""} ${each.commit}`;
      if (deleted.get(key)) continue;
      await objects.deletePod(pod);
      deleted.set(key, true);
      const why = ranks.includes(pod) ? "its group is" : "it is not ready";
      const message = `Deleted the pod ${name}: ${why} on a version that ${each.alias} has left, and blocked the update`;
      objects.recordEvent(owner, { subject: name, type: "Normal", reason: "ModelPodDeleted", message });
      logger.info("deleted a pod that blocked an update", { workload, pod: name });
    }
  }
}

async function obstaclesOf(owner: Owner, { alias, commit, pods }: Followed, context: UnblockContext): Promise<V1Pod[]> {
  const { client, waiting, clock, signal } = context;
  const commits = new Map(pods.filter((each) => each.commit !== commit).map((each) => [each.pod, each.commit]));
  const outdated = [...commits.keys()];
  if (blockingPods(owner, outdated, () => true, clock.wallMs()).length === 0) {
    const current = pods.flatMap(({ pod }) => (commits.has(pod) ? [] : pod));
    const lacksVersion = ({ metadata }: V1Pod): boolean => {
      const wait = waiting.get(`${metadata?.namespace}/${metadata?.name}`);
      return wait !== undefined && isBlocked(wait);
    };
    return strandedPods(owner, { outdated, current }, lacksVersion);
  }
  const call = { path: alias, signal, timeoutMs: rejectionsMs };
  const [rollout] = await client.rollouts.list(call);
  const isRejected = (pod: V1Pod): boolean =>
    rollout?.rejected.some((each) => each.commit !== undefined && each.commit === commits.get(pod)) === true;
  return blockingPods(owner, outdated, isRejected, clock.wallMs());
}
