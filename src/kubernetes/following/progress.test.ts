import assert from "node:assert/strict";
import { test } from "node:test";
import type { V1Pod } from "@kubernetes/client-node";
import type { WorkloadProgress } from "../../base/models/workload-record.ts";
import type { Path } from "../../base/path.ts";
import type { PendingPod } from "../../base/status/pods.ts";
import { crashLoop, type Manifest, podOf, workloadOf } from "../../testing/kubernetes/workload-objects.ts";
import { modelVolume } from "./markers.ts";
import { type Owner, ownerOf } from "./objects.ts";
import { blockingPods } from "./pod-health.ts";
import { deadlineAnnotation, observeWorkload } from "./progress.ts";

const name = "acme/chat@prod";
const on = (commit: string, model = name) => ({ model, commit, commitOf: model });
const [v1, v2] = [{ m: on("1") }, { m: on("2") }];

/** Passes of controllers that share nothing but the workload's record. Times are in seconds. */
function passes(first: Manifest) {
  let owner = ownerOf(first, first);
  let recorded: WorkloadProgress[] = [];
  const waiting = new Map<string, PendingPod>();
  const rowsAt = (seconds: number, pods: V1Pod[], wanted: ReturnType<typeof on>[], changes: Partial<Owner> = {}) => {
    owner = { ...owner, ...changes };
    const followed = wanted.map(({ model, commit }) => ({
      alias: `/models/${model}` as Path,
      commit,
      replicas: owner.spec.replicas ?? (owner.kind === "RayCluster" ? undefined : 1),
      pods: pods.map((pod) => ({
        pod,
        group: pod.metadata?.labels?.["group"] ?? pod.metadata?.name ?? "",
        commit: pod.spec?.volumes?.map(({ csi }) => modelVolume(csi)).find((each) => each?.name === model)?.commit,
      })),
      leaving: [],
    }));
    const workload = { name: `${owner.kind}/team/chat`, owner, leaving: [] };
    const { rows, progress } = observeWorkload({ workload, waiting, nowMs: seconds * 1000 }, followed, recorded);
    recorded = progress;
    return rows;
  };
  const at = (seconds: number, pods: V1Pod[], commit = "2", changes: Partial<Owner> = {}) =>
    rowsAt(seconds, pods, [on(commit)], changes)[0] ?? assert.fail();
  return { at, rowsAt, waiting };
}

test("a crashing pod is named at once, fails the workload at its deadline, and a rollback starts afresh", () => {
  const { at } = passes(workloadOf("Deployment", v2, { progressDeadlineSeconds: 60 }));
  const old = podOf("chat-a", v1);
  const pods = [old, podOf("chat-b", v2, 0, { ...crashLoop, restartCount: 1 })];
  const message = "CrashLoopBackOff: container engine exited with code 7 (Error), restart count 1";
  assert.partialDeepStrictEqual(at(100, pods), {
    ...{ workload: "Deployment/team/chat", model: "/models/acme/chat", alias: "prod", commit: "2" },
    ...{ wantedPods: 1, readyPods: 0, otherPods: 1, state: "progressing", problem: { pod: "team/chat-b", message } },
  });
  assert.equal(at(159, pods).state, "progressing");
  assert.partialDeepStrictEqual(at(160, pods), { state: "failed", failure: "deadline", problem: { message } });
  const conditions = [
    { type: "Progressing", status: "False", reason: "ProgressDeadlineExceeded", lastUpdateTime: new Date(160_000) },
  ];
  assert.equal(at(161, pods, "1", { status: { conditions } }).state, "progressing");
  assert.equal(at(162, pods, "1").state, "progressing", "the condition is that of the rejected commit");
  assert.equal(at(163, [old], "1").state, "available");
});

test("a pod that is ready between its crashes never counts, and fails even a workload that was available", () => {
  const { at } = passes(workloadOf("Deployment", v2, { progressDeadlineSeconds: 100 }));
  at(0, [podOf("old", v1, -60_000)], "1");
  assert.equal(at(1, [podOf("chat-a", v2)]).state, "progressing");
  assert.equal(at(20, [podOf("chat-a", v2)]).state, "available");
  const lastState = { terminated: { exitCode: 1, startedAt: new Date(0), finishedAt: new Date(40_000) } };
  const restarted = (seconds: number) => [podOf("chat-a", v2, seconds * 1000, { restartCount: 1, lastState })];
  assert.partialDeepStrictEqual(at(75, restarted(40)), { state: "progressing", readyPods: 0 });
  assert.equal(at(175, [podOf("chat-a", v2, 0, crashLoop)]).failure, "deadline");
  assert.equal(at(259, restarted(180)).state, "failed");
  assert.equal(at(260, restarted(180)).state, "available");
});

test("each further ready pod restarts the deadline, which a StatefulSet takes from its annotation", () => {
  const set = workloadOf("StatefulSet", v2, { replicas: 3 });
  const { at } = passes({ ...set, metadata: { ...set.metadata, annotations: { [deadlineAnnotation]: "30" } } });
  const pods = [podOf("chat-0", v1), podOf("chat-1", v2, 0, { ready: false }), podOf("chat-2", v2)];
  at(100, pods.slice(0, 2));
  assert.deepEqual(
    [125, 154, 155].map((seconds) => at(seconds, pods).state),
    ["progressing", "progressing", "failed"],
  );
  const unset = passes(set);
  assert.deepEqual(
    [100, 699, 700].map((seconds) => unset.at(seconds, pods).state),
    ["progressing", "progressing", "failed"],
  );
});

test("pods that cannot be scheduled or mounted are named, and do not count against a commit that has worked", () => {
  const { at, waiting } = passes(workloadOf("Deployment", v2));
  const pending = (conditions: object[]) => [{ ...podOf("chat-b", v2), status: { conditions } } as V1Pod];
  at(100, [podOf("chat-a", v2)]);
  const unschedulable = pending([
    { type: "PodScheduled", status: "False", reason: "Unschedulable", message: "no GPU" },
  ]);
  assert.partialDeepStrictEqual(at(200, unschedulable), { state: "progressing", isAwaited: false });
  assert.partialDeepStrictEqual(at(9000, unschedulable), {
    state: "failed",
    engines: { pending: 1, failed: 0 },
    problem: { message: "Unschedulable: no GPU" },
  });
  waiting.set("team/chat-b", {
    pod: "team/chat-b",
    node: "n",
    model: name,
    sinceMs: 0,
    cause: "no-space",
    detail: "full",
  });
  assert.equal(at(9001, pending([])).problem?.message, "cannot mount acme/chat@prod: full");
});

test("a workload stays available when it is scaled beyond the free nodes, but not on a new commit", () => {
  const pods = [podOf("chat-a", v2), { ...podOf("chat-b", v2), status: { conditions: [] } }];
  const { at } = passes(workloadOf("Deployment", v2));
  at(100, pods.slice(0, 1));
  assert.equal(at(9000, pods, "2", { spec: { replicas: 2 } }).state, "available");
  assert.equal(passes(workloadOf("Deployment", v2, { replicas: 2 })).at(100, pods).state, "progressing");
});

test("no deadline runs while the workload's own settings hold its pods", () => {
  const holds: [string, Owner["spec"]][] = [
    ["Deployment", { paused: true }],
    ["StatefulSet", { updateStrategy: { type: "OnDelete" } }],
    ["StatefulSet", { updateStrategy: { rollingUpdate: { partition: 1 } } }],
  ];
  for (const [kind, spec] of holds) {
    const { at } = passes(workloadOf(kind, v2, { replicas: 2, ...spec }));
    const pods = [podOf("chat-0", v1), podOf("chat-1", v2)];
    assert.deepEqual(
      [100, 9000].map((seconds) => at(seconds, pods).state),
      ["paused", "paused"],
    );
    assert.equal(at(9001, pods, "2", { spec: { replicas: 2 } }).state, "progressing");
  }
});

test("of two aliases in one pod, only the one that has moved gets the blame", () => {
  const base = "acme/base@prod";
  const { rowsAt } = passes(workloadOf("Deployment", {}));
  const followed = (commit: string) => [on(commit), on("b", base)];
  rowsAt(100, [podOf("chat-a", { ...v1, base: on("b", base) })], followed("1"));
  const pods = [podOf("chat-b", { ...v2, base: on("b", base) }, 0, crashLoop)];
  rowsAt(200, pods, followed("2"));
  assert.deepEqual(
    rowsAt(9000, pods, followed("2")).map(({ engines }) => engines?.failed),
    [1, 0],
  );
});

test("only a StatefulSet's broken and outdated pods are deleted", () => {
  const status = { currentRevision: "old", updateRevision: "new" };
  const manifest = { ...workloadOf("StatefulSet", v2), status };
  const set = ownerOf(manifest, manifest);
  const pod = (name: string, revision: string, container = {}): V1Pod => {
    const made = podOf(name, v1, 0, container);
    return { ...made, metadata: { ...made.metadata, labels: { "controller-revision-hash": revision } } };
  };
  const pods = [
    pod("chat-0", "old", crashLoop),
    pod("chat-1", "old", { ready: false }),
    pod("chat-2", "abandoned", { ready: false }),
    pod("chat-3", "abandoned"),
    pod("chat-4", "old", { ready: false, state: { waiting: { reason: "ContainerCreating" } } }),
    pod("chat-5", "new", { ready: false, state: { waiting: { reason: "ContainerCreating" } } }),
  ];
  const deleted = (changes: Partial<Owner>, isRejected = false) =>
    blockingPods({ ...set, ...changes }, pods, () => isRejected, 100_000)
      .map(({ metadata }) => metadata?.name)
      .join();
  assert.equal(deleted({}), "chat-0,chat-2,chat-4");
  assert.equal(deleted({}, true), "chat-0,chat-1,chat-2,chat-4");
  assert.equal(deleted({ spec: { updateStrategy: { rollingUpdate: { partition: 1 } } } }), "chat-2,chat-4");
  assert.equal(deleted({ spec: { updateStrategy: { type: "OnDelete" } } }), "");
  assert.equal(deleted({ metadata: { ...set.metadata, generation: 2 } }), "");
  assert.equal(deleted({ kind: "Deployment" }), "");
});

test("a row counts the pods of each commit as pending, started, ready or failing", () => {
  const own = [
    podOf("b", v2, 0, crashLoop),
    podOf("c", v2, 0, { ready: false }),
    podOf("d", v2, 99_000),
    { ...podOf("e", v2), status: {} },
  ];
  assert.deepEqual(passes(workloadOf("Deployment", v2)).at(100, [podOf("a", v1), ...own]).commits, [
    { commit: "2", pending: 1, started: 2, ready: 0, failing: 1 },
    { commit: "1", pending: 0, started: 0, ready: 1, failing: 0 },
  ]);
});

/** A workload that has run v1, and has got v2 at 100 s. */
function moved(kind = "Deployment") {
  const { at } = passes(workloadOf(kind, v2));
  at(50, [podOf("old", v1)], "1");
  at(100, []);
  return at;
}
const inGroup = (pod: V1Pod): V1Pod => ({ ...pod, metadata: { ...pod.metadata, labels: { group: "g" } } });
const unready = (name: string, seconds: number) => podOf(name, v2, seconds * 1000, { ready: false });

test("crashes count although the operator replaces the pod each time, but a single one does not", () => {
  const crashedAt = (seconds: number) => {
    const terminated = {
      exitCode: 7,
      startedAt: new Date(seconds * 1000 - 5000),
      finishedAt: new Date(seconds * 1000),
    };
    return inGroup(podOf(`at${seconds}`, v2, 0, { ready: false, state: { terminated } }));
  };
  for (const times of [[110], [110, 400]]) {
    const at = moved("LeaderWorkerSet");
    for (const seconds of times) at(seconds, [crashedAt(seconds)]);
    const { engines, problem } = at(710, [inGroup(unready("b", 700))]);
    assert.equal(engines?.failed, times.length - 1);
    assert.match(problem?.message ?? "", /exited with code 7/);
  }
});

test("an engine's deadline starts when its last rank does, and its ranks count once", () => {
  const at = moved("LeaderWorkerSet");
  const unplaced = { ...podOf("b", v2), status: { conditions: [{ type: "PodScheduled", status: "False" }] } };
  for (const leader of [unready("a", 100), podOf("a", v2, 0, crashLoop)])
    assert.partialDeepStrictEqual(at(5000, [leader, unplaced].map(inGroup)).engines, { pending: 1, failed: 0 });
  const ranks = [unready("a", 100), unready("b", 6000)].map(inGroup);
  assert.deepEqual(
    [6599, 6600].map((seconds) => at(seconds, ranks).engines?.failed),
    [0, 1],
  );
});

test("a lost node, and a failed pull beside a running sidecar, are no failures of an engine", () => {
  const [lost, pulling] = [unready("a", 100), unready("b", 100)];
  const [container = assert.fail()] = lost.status?.containerStatuses ?? [];
  pulling.status?.containerStatuses?.push({ ...container, state: { waiting: { reason: "ImagePullBackOff" } } });
  container.ready = true;
  assert.partialDeepStrictEqual(moved()(9000, [lost, pulling]).engines, { pending: 2, failed: 0 });
});

test("a new image is a change of the setup, but scaling and a new commit are not", () => {
  const setupOf = (manifest: Manifest) => ownerOf(manifest, manifest).setup;
  const manifest = workloadOf("Deployment", { m: { model: name } });
  const before = setupOf(manifest);
  assert.equal(setupOf(workloadOf("Deployment", v2, { replicas: 9, paused: true })), before);
  manifest.spec?.template?.spec?.containers.push({ name: "engine", image: "new" });
  assert.notEqual(setupOf(manifest), before);
});

test("an operator that keeps old pods never counts against the version, and the deadline starts when it goes on", () => {
  const { at } = passes(workloadOf("Rollout", v2, { replicas: 2 }));
  const [old, half] = [
    [podOf("a", v1), podOf("b", v1)],
    [podOf("a", v1), podOf("b", v2)],
  ];
  assert.deepEqual([at(100, old).state, at(700, old).failure], ["progressing", "cannot-follow"]);
  assert.equal(at(701, [podOf("a", v1), podOf("b", v2, 700_000, { ready: false })]).state, "progressing");
  assert.deepEqual([at(800, half).state, at(1400, half).state], ["progressing", "paused"]);
});

test("a workload that states no replicas is not available while its operator may still create pods", () => {
  const { at } = passes(workloadOf("RayCluster", v2));
  const [head, starting, ready] = [podOf("a", v2), podOf("b", v2, 0, { ready: false }), podOf("b", v2)];
  const rows = [
    at(100, []),
    at(120, [head]),
    at(125, [head, starting]),
    at(140, [head, ready]),
    at(170, [head, ready]),
  ];
  assert.deepEqual(
    rows.map(({ state }) => state === "available"),
    [false, false, false, false, true],
  );
});
