import assert from "node:assert/strict";
import { test } from "node:test";
import type { Clock } from "../io/clock.ts";
import type { Entries } from "./credentials.ts";
import type { MasterPod } from "./master-set.ts";
import {
  checkJournalChange,
  replaceStuckMasters,
  requestRestore,
  requireSpareMaster,
  shrinkMasters,
} from "./release-changes.ts";

/** A StatefulSet `m` whose pods take `stopMs` to end, and the steps that are taken on it. */
function world(replicas: number, stopMs = 0) {
  const steps: string[] = [];
  let nowMs = 0;
  let goneMs = Number.POSITIVE_INFINITY;
  const clock = { monotonicMs: () => nowMs, wallMs: () => nowMs, sleep: async (ms: number) => void (nowMs += ms) };
  const set = {
    replicas: async () => (nowMs < goneMs ? replicas : undefined),
    remove: async () => void (steps.push("stop") && (goneMs = nowMs + stopMs)),
    pod: async () => (nowMs < goneMs ? { isReady: true, revision: "old" } : undefined),
    scale: async (count: number) => void (steps.push(`scale ${count} at ${nowMs}`) && (goneMs = nowMs + stopMs)),
    template: async () => ({ revision: "old", config: undefined, storageClass: undefined }),
    removePod: async (ordinal: number) => void steps.push(`pod ${ordinal}`),
    isClaimUnbound: async (ordinal: number) => ordinal > 0,
    removeClaim: async (ordinal: number) => void steps.push(`claim ${ordinal}`),
  };
  const parts = {
    name: "m",
    set,
    clock: clock as unknown as Clock,
    signal: new AbortController().signal,
    note: () => {},
  };
  const cluster =
    (leader: string, ids: string, down = "") =>
    () =>
      ({
        members: async () => ({
          members: ids
            .split(" ")
            .map((id) => ({ id, voter: true, reachable: id !== down, role: id === leader ? "leader" : "follower" })),
        }),
        remove: async (id: string) => steps.push(`remove ${id}`),
        transfer: async (id: string) => steps.push(`lead ${id}`),
      }) as never;
  return { steps, parts, cluster };
}

const five = "m-0 m-1-3fa9c2 m-2 m-3-46dda3 m-4-123456";

test("fewer replicas move the leader, remove the silent members first, and then their claims", async () => {
  const { steps, parts, cluster } = world(5);
  await shrinkMasters(3, cluster("m-3-46dda3", five, "m-4-123456"), parts);
  assert.deepEqual(steps, ["lead m-0", "remove m-4-123456", "remove m-3-46dda3", "claim 3", "claim 4"]);
});

test("fewer replicas are refused without a leader, or if a master that stays is down", async () => {
  const { steps, parts, cluster } = world(5);
  await assert.rejects(shrinkMasters(3, cluster("", five), parts), /no master leads/);
  await assert.rejects(shrinkMasters(3, cluster("m-0", five, "m-2"), parts), /only 2 of those that stay/);
  assert.deepEqual(steps, []);
});

test("an upgrade that keeps or adds replicas does not depend on the cluster", async () => {
  for (const replicas of [3, 5]) await shrinkMasters(replicas, () => assert.fail("asked"), world(3).parts);
});

test("a restore is requested once, after its backup is checked and the last pod is gone", async () => {
  let stored: Entries | undefined;
  const configMaps = {
    read: async () => stored,
    write: async (_: string, entries: Entries) => void (stored = entries),
  };
  const restore = (id: string, { parts }: ReturnType<typeof world>, isValid = true) =>
    requestRestore(id, async () => (isValid ? () => ({ id }) : assert.fail("damaged")), configMaps, parts);
  const running = world(3, 30_000);
  await assert.rejects(restore("a", running, false), /damaged/);
  await assert.rejects(restore("a", world(3, 3_600_000)), /still there/);
  assert.deepEqual([running.steps, stored], [[], undefined]);
  assert.deepEqual([await restore("a", running), await restore("b", world(3))], [true, true]);
  const rolledBack = world(3);
  assert.equal(await restore("a", rolledBack), false);
  assert.deepEqual([rolledBack.steps, stored?.["request.json"]], [[], '{"id":"b"}']);
});

test("a restore of a release that is already applied starts the masters again by itself", async () => {
  const { steps, parts } = world(3, 5000);
  const configMaps = {
    read: async (name: string) => (name === "m-declared" ? { "restore-id": "a" } : undefined),
    write: async () => void steps.push("request"),
  };
  await requestRestore("a", async () => () => ({}), configMaps, parts);
  assert.deepEqual(steps, ["scale 0 at 0", "request", "scale 3 at 5000"]);
});

test("a release is refused exactly if its rolling restart would cost an existing majority", async () => {
  /** One letter for each pod: ready with the old or the new revision, down, or missing. */
  const check = (pods: string): Promise<void> => {
    const { parts } = world(pods.length);
    const pod = async (i: number) => (pods[i] === "-" ? undefined : { isReady: pods[i] !== "d", revision: pods[i] });
    return requireSpareMaster("n", { ...parts, set: { ...parts.set, pod } });
  };
  for (const pods of ["", "o", "d", "ooo", "ood", "dnn", "odn", "ddo", "doooo", "doood"]) await check(pods);
  for (const pods of ["doo", "-oo", "odo", "don", "dodoo"])
    await assert.rejects(check(pods), /lose their majority/, pods);
});

test("a restore that failed after its release was applied does not start with a later release", async () => {
  const { steps, parts } = world(3);
  const stored = new Map<string, Entries>([["m-declared", { "restore-id": "a" }]]);
  const configMaps = {
    read: async (name: string) => stored.get(name),
    write: async (name: string, entries: Entries) => void stored.set(name, entries),
  };
  const valid = async () => () => ({});
  await assert.rejects(
    requestRestore("a", async () => assert.fail("unreachable"), configMaps, parts),
    /unreachable/,
  );
  await assert.rejects(requestRestore("a", valid, configMaps, parts), /set a new restore.id/);
  assert.deepEqual(steps, []);
  assert.equal(await requestRestore("b", valid, configMaps, parts), true);
});

test("masters are replaced at once only if none works, or if one has no node and downtime is allowed", async () => {
  const [ready, unready, unscheduled] = [
    { isReady: true },
    { isReady: false },
    { isReady: false, isUnscheduled: true },
  ];
  const stepsFor = async (pods: Omit<MasterPod, "revision">[], wanted = {}, applied = "old") => {
    const { steps, parts } = world(3);
    const pod = async (ordinal: number) => ({ revision: "old", ...(pods[ordinal] ?? assert.fail()) });
    const template = async () => ({ revision: applied, config: undefined, storageClass: undefined });
    const release = { revision: "new", storageClass: undefined, allowsDowntime: false, ...wanted };
    await replaceStuckMasters(release, { ...parts, set: { ...parts.set, pod, template } });
    return steps.join();
  };
  const pending = [unready, unscheduled, unscheduled];
  assert.equal(await stepsFor(pending), "stop");
  assert.equal(await stepsFor([unready, unready, unready]), "stop");
  assert.equal(await stepsFor(pending, {}, "new"), "pod 0,pod 1,pod 2");
  assert.equal(await stepsFor(pending, { revision: "old" }), "");
  assert.equal(await stepsFor(pending, { revision: "old", storageClass: "fast" }), "stop,claim 1,claim 2");
  assert.equal(await stepsFor([ready, ready, unscheduled]), "");
  assert.equal(await stepsFor([ready, ready, unscheduled], { allowsDowntime: true }), "stop");
  assert.equal(await stepsFor([ready, ready, ready], { allowsDowntime: true }), "");
});

test("only a restore changes the journal's type, and it needs a new store and root", () => {
  const [raft, shared] = [{ type: "raft" }, { type: "zookeeper", store: "s3://a", root: "/a" }] as const;
  assert.throws(() => checkJournalChange(raft, shared, false), /set a new restore\.id/);
  assert.throws(() => checkJournalChange(shared, { ...shared, root: "/b" }, true), /never overwrites a journal/);
  checkJournalChange(raft, shared, true);
  checkJournalChange(shared, { ...shared, store: "s3://b", root: "/b" }, true);
});
