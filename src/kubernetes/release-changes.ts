/**
 * Prepares the masters before a release is applied: a rolling restart needs a spare master, fewer replicas need a change
 * of membership, and a restore or a repair needs all masters stopped. All are idempotent, because GitOps tools run hooks
 * at every sync.
 */

import type { MasterStatus } from "../base/cluster.ts";
import { HeadpondError, toHeadpondError } from "../base/errors.ts";
import type { Membership } from "../client/membership.ts";
import type { Clock } from "../io/clock.ts";
import type { ObjectStore } from "./credentials.ts";
import type { MasterPod, MasterSet } from "./master-set.ts";

export type ReleaseParts = {
  /** The StatefulSet's name. */
  readonly name: string;
  readonly set: MasterSet;
  readonly clock: Clock;
  readonly signal: AbortSignal;
  readonly note: (text: string) => void;
};

/** How long the pods of a deleted StatefulSet may take to end. */
const stopMs = 180_000;
/** Masters that are all unready for this long are not just electing a leader. */
const stuckMs = 20_000;
const checkMs = 1000;
/** The chart's limit. */
const mastersMax = 7;
/** The key of the ConfigMap that masters read. Its other keys are the ids of all restores so far. */
const requestKey = "request.json";

/**
 * Throws if rolling the pods to `revision` would cost a majority that exists now. The StatefulSet replaces pods from the
 * highest ordinal down and waits for each, but ignores the lower ones. So a release that first replaces the broken
 * pods, such as the rollback of a failed upgrade, passes.
 */
export async function requireSpareMaster(
  revision: string,
  { name, set }: ReleaseParts,
  isShared = false,
): Promise<void> {
  const pods = await podsOf(set, (await set.replicas()) ?? 0);
  // With the ZooKeeper journal, one master is enough.
  const spare = isShared ? pods.length - 1 : Math.floor((pods.length - 1) / 2);
  const down = pods.flatMap((pod, ordinal) => (pod?.isReady === true ? [] : ordinal));
  const firstRestarted = pods.findLastIndex((pod) => pod?.isReady === true && pod.revision !== revision);
  const ignored = down.filter((ordinal) => ordinal < firstRestarted);
  if (ignored.length === 0 || ignored.length < spare || down.length > spare) return;
  throw new HeadpondError(
    "unavailable",
    `this release restarts the masters, and ${isShared ? "none would be left" : "they would lose their majority"} without ${ignored.map((i) => `${name}-${i}`).join(", ")}. ` +
      "Wait until all masters are ready, or accept an outage with masters.allowDowntime=true",
  );
}

/** Where a release keeps its metadata. */
export type JournalLocation =
  { readonly type: "raft" } | { readonly type: "zookeeper"; readonly store: string; readonly root: string };

/** Throws if the release would leave its metadata behind, or restore into the journal that it is meant to replace. */
export function checkJournalChange(present: JournalLocation, wanted: JournalLocation, isRestoring: boolean): void {
  if (!isRestoring && present.type !== wanted.type) {
    const remedy = "take a backup, and set a new restore.id in the same upgrade";
    throw new HeadpondError(
      "invalid",
      `the masters use the journal ${present.type}: to change to ${wanted.type}, ${remedy}`,
    );
  }
  if (!isRestoring || present.type !== "zookeeper" || wanted.type !== "zookeeper") return;
  if (present.store !== wanted.store && present.root !== wanted.root) return;
  const remedy = "set journal.zookeeper.store to an empty location, and journal.zookeeper.root to a new node";
  throw new HeadpondError("invalid", `a restore creates a new cluster, and never overwrites a journal: ${remedy}`);
}

export type WantedMasters = {
  readonly revision: string;
  readonly storageClass: string | undefined;
  readonly allowsDowntime: boolean;
};

/**
 * Has all masters replaced at once if a rolling update could never finish. It replaces one pod and waits until that is
 * ready, which takes a majority; and an old pod's anti-affinity can keep the new one from every node. Does nothing to
 * a cluster that works, unless downtime is allowed. Returns whether it has acted.
 */
export async function replaceStuckMasters(
  wanted: WantedMasters,
  { name, set, clock, signal, note }: ReleaseParts,
): Promise<boolean> {
  const template = await set.template();
  const replicas = (await set.replicas()) ?? 0;
  if (template === undefined) return false;
  const untilMs = clock.monotonicMs() + stuckMs;
  const isOtherClass = template.storageClass !== wanted.storageClass;
  let pods = await podsOf(set, replicas);
  const outdated = pods.flatMap((pod, ordinal) =>
    pod === undefined || pod.revision === wanted.revision ? [] : ordinal,
  );
  const isUnscheduled = pods.some((pod) => pod?.isUnscheduled === true);
  if (outdated.length === 0 && !(isOtherClass && isUnscheduled)) return false;
  const isWorking = (): boolean => pods.some((pod) => pod?.isReady === true);
  while (!isUnscheduled && !isWorking() && clock.monotonicMs() < untilMs) {
    await clock.sleep(checkMs, signal);
    pods = await podsOf(set, replicas);
  }
  if (isWorking() && !(isUnscheduled && wanted.allowsDowntime)) return false;
  note(`replacing all pods of ${name} at once, because ${isUnscheduled ? "some have no node" : "none is ready"}`);
  // After `kubectl apply`, nothing would create the StatefulSet again.
  if (template.revision === wanted.revision && !isOtherClass) {
    for (const ordinal of outdated) await set.removePod(ordinal);
    return true;
  }
  // Helm creates it again. A pod on a lost node must not delay that.
  await set.remove("Background");
  for (let ordinal = 0; isOtherClass && ordinal < replicas; ordinal++) {
    if (await set.isClaimUnbound(ordinal)) await set.removeClaim(ordinal);
  }
  return true;
}

/** With the ZooKeeper journal: stops the masters beyond `replicas`, and removes them, so that they do not count as lost. */
export async function shrinkSharedMasters(
  replicas: number,
  membership: () => Pick<Membership, "members" | "remove">,
  { name, set, clock, signal, note }: ReleaseParts,
): Promise<void> {
  if (((await set.replicas()) ?? 0) <= replicas) return;
  if (!(await podsOf(set, replicas)).some((pod) => pod?.isReady === true)) {
    const remedy = "Repair the masters first, or keep masters.replicas";
    throw new HeadpondError("unavailable", `cannot go to ${replicas} masters: none that stays is ready. ${remedy}`);
  }
  await set.scale(replicas);
  for (const untilMs = clock.monotonicMs() + stopMs; ; await clock.sleep(checkMs, signal)) {
    const { members } = await membership().members({ signal });
    const leaving = members.filter((member) => (ordinalIn(name, member) ?? 0) >= replicas);
    if (leaving.some(({ reachable }) => reachable !== false) && clock.monotonicMs() < untilMs) continue;
    for (const { id } of leaving) {
      await membership().remove(id, { signal });
      note(`removed ${id} from the cluster`);
    }
    return;
  }
}

/** False for masters that have never run: some have no node, and none has recorded a cluster. */
export async function hasEverRun(configMaps: ObjectStore, { name, set }: ReleaseParts): Promise<boolean> {
  const pods = await podsOf(set, (await set.replicas()) ?? 0);
  if (pods.some((pod) => pod?.isReady === true) || !pods.some((pod) => pod?.isUnscheduled === true)) return true;
  return (await configMaps.read(`${name}-bootstrap`)) !== undefined;
}

function podsOf(set: MasterSet, count: number): Promise<(MasterPod | undefined)[]> {
  return Promise.all(Array.from({ length: count }, (_, ordinal) => set.pod(ordinal)));
}

/**
 * Removes the members whose pods a smaller StatefulSet will delete. They would otherwise count as voters that never
 * answer. Throws, before any change, unless all that stay are voters and reachable.
 */
export async function shrinkMasters(
  replicas: number,
  membership: () => Pick<Membership, "members" | "remove" | "transfer">,
  { name, set, signal, note }: ReleaseParts,
): Promise<void> {
  const present = (await set.replicas()) ?? 0;
  // The cluster is not asked otherwise: an upgrade may be meant to repair it.
  if (present <= replicas) return;
  const refusal = (reason: string): HeadpondError =>
    new HeadpondError(
      "unavailable",
      `cannot go from ${present} masters to ${replicas}: ${reason}. Repair the masters first, or keep masters.replicas at ${present}`,
    );
  const { members } = await membership()
    .members({ signal })
    .catch((error: unknown) => {
      throw refusal(toHeadpondError(error).message);
    });
  const ordinalOf = (member: MasterStatus): number => ordinalIn(name, member) ?? 0;
  const [staying, leaving] = [true, false].map((stays) =>
    members.filter((each) => ordinalOf(each) < replicas === stays),
  );
  const healthy =
    staying?.filter(({ voter, reachable, notReady }) => voter && reachable !== false && notReady === undefined) ?? [];
  const leader = members.find(({ role }) => role === "leader");
  if (leader === undefined) throw refusal("no master leads");
  if (healthy.length < replicas) throw refusal(`only ${healthy.length} of those that stay are voters and reachable`);
  if (ordinalOf(leader) >= replicas) await membership().transfer(healthy[0]?.id, { signal });
  // Those that do not answer go first, so that each step keeps a majority.
  for (const { id } of leaving?.toSorted((a, b) => Number(a.reachable !== false) - Number(b.reachable !== false)) ??
    []) {
    await membership().remove(id, { signal });
    note(`removed ${id} from the cluster`);
  }
  // A removed member's directory could not join again if the StatefulSet grows later.
  for (let ordinal = replicas; ordinal < present; ordinal++) await set.removeClaim(ordinal);
}

/** A master that has replaced a lost disk has a suffix in its id. */
function ordinalIn(name: string, { id }: MasterStatus): number | undefined {
  const ordinal = id.startsWith(`${name}-`) ? /^(\d+)(?:-|$)/.exec(id.slice(name.length + 1))?.[1] : undefined;
  return ordinal === undefined ? undefined : Number(ordinal);
}

/**
 * Stops all masters, and leaves them the request that `prepare` returns. Helm then creates the StatefulSet again. If
 * the release is already applied, as by `kubectl apply`, nothing would, so it is scaled to zero and back instead.
 * `prepare` runs first, so a backup that cannot be used stops nothing. Returns false if this id was requested before.
 */
export async function requestRestore(
  id: string,
  prepare: () => Promise<() => object>,
  configMaps: ObjectStore,
  { name, set, clock, signal, note }: ReleaseParts,
): Promise<boolean> {
  const record = `${name}-restore`;
  const entries = (await configMaps.read(record)) ?? {};
  if (entries[`id.${id}`] !== undefined) return false;
  const failed = entries[`failed.${id}`];
  if (failed !== undefined) {
    throw new HeadpondError(
      "invalid",
      `the restore ${id} failed at ${failed}, and is not repeated unasked: set a new restore.id to try again, or remove it`,
    );
  }
  const isApplied = (await configMaps.read(`${name}-declared`))?.["restore-id"] === id;
  const request = await prepare().catch(async (error: unknown) => {
    // The id stays in the applied values, so the hook of any later change would restore a running cluster.
    if (isApplied)
      await configMaps.write(record, { ...entries, [`failed.${id}`]: new Date(clock.wallMs()).toISOString() });
    throw error;
  });
  note("stopping all masters");
  const replicas = isApplied ? await set.replicas() : undefined;
  await (replicas === undefined ? set.remove() : set.scale(0));
  const isRunning = async (): Promise<boolean> =>
    replicas === undefined ? (await set.replicas()) !== undefined : (await podsOf(set, mastersMax)).some(Boolean);
  const untilMs = clock.monotonicMs() + stopMs;
  while (await isRunning()) {
    if (clock.monotonicMs() >= untilMs) {
      throw new HeadpondError(
        "timeout",
        `pods of ${name} are still there, so nothing was restored. If their nodes are gone for good, delete those Nodes, and upgrade again`,
      );
    }
    await clock.sleep(checkMs, signal);
  }
  const requested = new Date(clock.wallMs()).toISOString();
  await configMaps.write(record, { ...entries, [`id.${id}`]: requested, [requestKey]: JSON.stringify(request()) });
  if (replicas !== undefined) await set.scale(replicas);
  return true;
}
