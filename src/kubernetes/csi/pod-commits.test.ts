import assert from "node:assert/strict";
import { test } from "node:test";
import type { V1Container, V1ObjectMeta } from "@kubernetes/client-node";
import { ownedBy, podSpecOf, workloadOf } from "../../testing/kubernetes/workload-objects.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { PodCommits } from "./pod-commits.ts";
import type { VolumeRequest } from "./volume-request.ts";

const model = "acme/chat@prod";
const [v1, v2] = ["1".repeat(40), "2".repeat(40)];
const pod = { name: "chat-0", namespace: "team", uid: "1", serviceAccount: "default" };
const request: VolumeRequest = { target: "/t", pod, spec: { model, layout: "flat", waits: true }, credentials: {} };

type Options = {
  readonly isOn?: boolean;
  readonly owner?: V1ObjectMeta;
  /** Added to the pod's. By default it is a rank. */
  readonly metadata?: V1ObjectMeta;
  readonly containers?: V1Container[];
  readonly groupLabels?: string[] | undefined;
};

/** The keys of `annotations` lack their prefix. */
function start(annotations: Record<string, string>, options: Options = {}) {
  const { isOn = true, owner = {}, metadata = { labels: { group: "a" } }, containers = [] } = options;
  const [clock, stop] = [new ManualClock(), new AbortController()];
  const [events, volumes]: [string[], VolumeRequest[]] = [[], []];
  const readOwner = async () => ({ metadata: owner });
  const readNamespacedPod = async () => ({
    metadata: {
      ...pod,
      ownerReferences: ownedBy(workloadOf("StatefulSet", {})),
      ...metadata,
      annotations: {
        ...Object.fromEntries(Object.entries(annotations).map(([key, value]) => [`headpond.dev/${key}`, value])),
        ...metadata.annotations,
      },
    },
    spec: { ...podSpecOf({ m: { model } }), containers },
  });
  const apps = {
    readNamespacedStatefulSet: readOwner,
    readNamespacedReplicaSet: readOwner,
    readNamespacedDeployment: readOwner,
  };
  const commits = new PodCommits({
    api: { core: { readNamespacedPod }, apps },
    followsAliases: isOn,
    groupLabels: "groupLabels" in options ? options.groupLabels : ["group"],
    isAlias: async (name) =>
      name === "a/down@v2" ? assert.fail("no master responds") : /a\/b@(?:v1|eu-1)$/.test(name),
    volumesOf: () => volumes,
    events: { record: (_, { reason }) => void events.push(reason) },
    metrics: { awaitingCommit: 0 },
    clock,
  });
  const commit = async (name = model) =>
    (await commits.apply({ ...request, spec: { ...request.spec, model: name } }, stop.signal)).spec.commit;
  return { clock, stop, events, volumes, commit };
}

test("a volume gets the commit of its own name, and only if the pod follows that name", async () => {
  assert.equal(await start({ model: `acme/draft, ${model}`, commit: `${v1},${v2}` }).commit(), v2);
  assert.equal(await start({ model: "acme/draft", commit: v1 }, { metadata: {} }).commit(), undefined);
  assert.equal(await start({ commit: v1, "commit-of": model }, { metadata: {} }).commit(), undefined);
  assert.equal(await start({ model, assigned: model }).commit(), undefined);
  assert.equal(await start({ model, commit: v1 }, { isOn: false, metadata: {} }).commit(), undefined);
  await assert.rejects(start({ model, commit: "v2" }).commit(), { code: "invalid" });
});

test("a rank that does not follow its name mounts it only if it cannot move", async () => {
  const moving = ["a/b", "a/b@prod", "a/b.at.prod", "a/b:Q4_0", "hf://a/b", "hf://a/b@refs/pr/1", "/models/a/b@prod"];
  const fixed = ["a/b@v2", "a/b/v2", "a/b.at.step-7", `a/b@${v1}`, "hf://a/b@v1.0", `hf://a/b@${v1}:Q4_0`, "/data/b"];
  moving.push("a/b@v1", "a/b@eu-1", "a/b.at.eu-1", "/models/a/b@v1");
  fixed.push("a/down@v2");
  for (const isOn of [true, false]) {
    for (const name of moving) {
      const message = isOn ? /different versions .* all its pods$/ : /different versions .*followAliases=true/;
      await assert.rejects(start({}, { isOn }).commit(name), { code: "invalid", message }, name);
      assert.equal(await start({}, { isOn, metadata: {} }).commit(name), undefined, name);
    }
    for (const name of fixed) assert.equal(await start({}, { isOn }).commit(name), undefined, name);
  }
  await assert.rejects(start({ model, commit: v1 }, { isOn: false }).commit(), { code: "invalid" });
});

test("a rank without a commit for its name waits, and says so once", async () => {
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
  assert.equal(await start({}, { owner, metadata: {} }).commit(), undefined);
});

test("a volume keeps its commit when the annotation changes or following is turned off", async () => {
  for (const isOn of [true, false]) {
    const { volumes, commit } = start({ model, commit: v2 }, { isOn });
    volumes.push({ ...request, spec: { ...request.spec, commit: v1 } });
    assert.equal(await commit(), v1);
  }
});

/** What a pod has after a minute without the controller. */
async function outcomeOf(annotations: Record<string, string>, options: Options): Promise<string> {
  const { clock, stop, events, commit } = start(annotations, options);
  const outcome = commit().then(
    (found) => found ?? "the alias",
    () => "nothing",
  );
  await clock.advance(60_000);
  stop.abort();
  return `${await outcome}: ${events}`;
}

test("without the controller, a pod that is no rank resolves its alias itself", async () => {
  const ownedByKind = (kind: string) => ({ ownerReferences: ownedBy(workloadOf(kind, {})) });
  for (const metadata of [{}, { ownerReferences: [] }, ...["ReplicaSet", "DaemonSet", "Job"].map(ownedByKind)])
    assert.equal(await outcomeOf({ model }, { metadata }), "the alias: ModelUnassigned");
  const owner = workloadOf("StatefulSet", {}).metadata;
  assert.equal(await outcomeOf({}, { metadata: {}, owner }), "the alias: ModelUnassigned");
  assert.equal(await outcomeOf({ model, commit: v1, provisional: "true" }, { metadata: {} }), `${v1}: ModelUnassigned`);
});

test("a pod that is no rank still takes the commit that a running controller gives it", async () => {
  const annotations = { model };
  const { clock, commit } = start(annotations, { metadata: {} });
  const waiting = commit();
  await clock.advance(2000);
  Object.assign(annotations, { commit: v1, assigned: model });
  await clock.advance(5000);
  assert.equal(await waiting, v1);
});

test("every kind of rank waits for the controller, as does a pod that reads its commit", async () => {
  const ownedByPod = { ownerReferences: ownedBy(workloadOf("Pod", {})) };
  const fieldRef = { fieldPath: "metadata.annotations['headpond.dev/commit']" };
  const cases: Options[] = [
    {},
    { metadata: { annotations: { "batch.kubernetes.io/job-completion-index": "0" } } },
    { metadata: ownedByPod },
    { metadata: {}, owner: ownedByPod },
    { metadata: {}, containers: [{ name: "engine", env: [{ name: "COMMIT", valueFrom: { fieldRef } }] }] },
    { metadata: {}, groupLabels: undefined },
  ];
  for (const options of cases) assert.equal(await outcomeOf({ model }, options), "nothing: ModelAwaitingCommit");
});
