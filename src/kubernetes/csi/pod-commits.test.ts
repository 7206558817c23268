import assert from "node:assert/strict";
import { test } from "node:test";
import type { V1ObjectMeta } from "@kubernetes/client-node";
import { ownedBy, podSpecOf, workloadOf } from "../../testing/kubernetes/workload-objects.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { PodCommits } from "./pod-commits.ts";
import type { VolumeRequest } from "./volume-request.ts";

const model = "acme/chat@prod";
const [v1, v2] = ["1".repeat(40), "2".repeat(40)];
const pod = { name: "chat-0", namespace: "team", uid: "1", serviceAccount: "default" };
const request: VolumeRequest = { target: "/t", pod, spec: { model, layout: "flat", waits: true }, credentials: {} };

/** The keys of `annotations` lack their prefix. */
function start(annotations: Record<string, string>, { isOn = true, owner = {} as V1ObjectMeta } = {}) {
  const [clock, stop] = [new ManualClock(), new AbortController()];
  const [events, volumes]: [string[], VolumeRequest[]] = [[], []];
  const readOwner = async () => ({ metadata: owner });
  const readNamespacedPod = async () => ({
    metadata: {
      ...pod,
      ownerReferences: ownedBy(workloadOf("StatefulSet", {})),
      annotations: Object.fromEntries(
        Object.entries(annotations).map(([key, value]) => [`headpond.dev/${key}`, value]),
      ),
    },
    spec: podSpecOf({ m: { model } }),
  });
  const apps = {
    readNamespacedStatefulSet: readOwner,
    readNamespacedReplicaSet: readOwner,
    readNamespacedDeployment: readOwner,
  };
  const commits = new PodCommits({
    api: isOn ? { core: { readNamespacedPod }, apps } : undefined,
    volumesOf: () => volumes,
    events: { record: (_, { reason }) => void events.push(reason) },
    metrics: { awaitingCommit: 0 },
    clock,
  });
  return { clock, stop, events, volumes, commit: async () => (await commits.apply(request, stop.signal)).spec.commit };
}

test("a volume gets the commit of its own name, and only if the pod follows that name", async () => {
  assert.equal(await start({ model: `acme/draft, ${model}`, commit: `${v1},${v2}` }).commit(), v2);
  assert.equal(await start({ model: "acme/draft", commit: v1 }).commit(), undefined);
  assert.equal(await start({ commit: v1, "commit-of": model }).commit(), undefined);
  assert.equal(await start({ model, assigned: model }).commit(), undefined);
  assert.equal(await start({ model, commit: v1 }, { isOn: false }).commit(), undefined);
  await assert.rejects(start({ model, commit: "v2" }).commit(), { code: "invalid" });
});

test("a pod without a commit for its name waits, and says so once", async () => {
  const annotations = { model, commit: v1, "commit-of": "acme/former@prod" };
  const { clock, events, commit } = start(annotations);
  const waiting = commit();
  await clock.advance(20_000);
  assert.deepEqual(events, ["ModelAwaitingCommit"]);
  Object.assign(annotations, { commit: v2, "commit-of": model });
  await clock.advance(5000);
  assert.equal(await waiting, v2);
});

test("a provisional commit counts only once the controller has assigned the name", async () => {
  const annotations = { model, commit: v2, provisional: "true" };
  const { clock, commit } = start(annotations);
  const waiting = commit();
  await clock.advance(1000);
  Object.assign(annotations, { commit: v1, assigned: model });
  await clock.advance(5000);
  assert.equal(await waiting, v1);
});

test("the label makes a pod wait, unless an operator has copied it to its child", async () => {
  const { metadata } = workloadOf("StatefulSet", {});
  const { stop, commit } = start({}, { owner: metadata });
  stop.abort();
  await assert.rejects(commit(), { code: "unavailable", message: /label headpond.dev\/follow/ });
  const owner = { ...metadata, ownerReferences: ownedBy(workloadOf("Operator", {})) };
  assert.equal(await start({}, { owner }).commit(), undefined);
});

test("a volume keeps its commit when the annotation changes or following is turned off", async () => {
  for (const isOn of [true, false]) {
    const { volumes, commit } = start({ model, commit: v2 }, { isOn });
    volumes.push({ ...request, spec: { ...request.spec, commit: v1 } });
    assert.equal(await commit(), v1);
  }
});
