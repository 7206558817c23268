import assert from "node:assert/strict";
import { test } from "node:test";
import type { V1Pod } from "@kubernetes/client-node";
import type { Path } from "../../base/path.ts";
import type { PendingPod } from "../../base/status/pods.ts";
import { crashLoop, podOf, workloadOf } from "../../testing/kubernetes/workload-objects.ts";
import { blockingPods, livePods } from "./workload-pods.ts";
import { deadlineAnnotation, type Followed, judgeWorkload, progressAnnotation } from "./workload-progress.ts";
import { podSelector, type Workload } from "./workloads.ts";

const name = "acme/chat@prod";
const on = (commit: string, model = name) => ({ model, commit, commitOf: model });
const [v1, v2] = [{ m: on("1") }, { m: on("2") }];
const prod = (commit: string): Followed => ({ alias: `/models/${name}` as Path, names: [name], commit });

/** Passes of controllers that share nothing but the workload's annotation. Times are in seconds. */
function passes(first: Workload) {
  let workload = first;
  const waiting = new Map<string, PendingPod>();
  const rowsAt = (seconds: number, pods: V1Pod[], followed: Followed[], changes: Partial<Workload> = {}) => {
    workload = { ...workload, ...changes };
    const { rows, progress = "" } = judgeWorkload({ workload, pods, waiting, nowMs: seconds * 1000 }, followed);
    const annotations = { ...workload.metadata.annotations, [progressAnnotation]: progress };
    workload = { ...workload, metadata: { ...workload.metadata, annotations } };
    return rows;
  };
  const at = (seconds: number, pods: V1Pod[], commit = "2", changes: Partial<Workload> = {}) =>
    rowsAt(seconds, pods, [prod(commit)], changes)[0] ?? assert.fail();
  return { at, rowsAt, waiting };
}

test("a crashing pod is named at once, fails the workload at its deadline, and a rollback starts afresh", () => {
  const { at } = passes(workloadOf("Deployment", v2, { progressDeadlineSeconds: 60 }));
  const old = podOf("chat-a", v1);
  const pods = [old, podOf("chat-b", v2, 0, crashLoop)];
  const message = "CrashLoopBackOff: container engine exited with code 7 (Error), restart count 3";
  assert.deepEqual(at(100, pods), {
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
  at(200, unschedulable);
  assert.partialDeepStrictEqual(at(9000, unschedulable), {
    state: "progressing",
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
  const holds: [Workload["kind"], Workload["spec"]][] = [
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
  const followed = (commit: string) => [prod(commit), { alias: `/models/${base}` as Path, names: [base], commit: "b" }];
  rowsAt(100, [podOf("chat-a", { ...v1, base: on("b", base) })], followed("1"));
  const pods = [podOf("chat-b", { ...v2, base: on("b", base) }, 0, crashLoop)];
  rowsAt(200, pods, followed("2"));
  assert.deepEqual(
    rowsAt(9000, pods, followed("2")).map(({ state }) => state),
    ["failed", "progressing"],
  );
});

test("only a StatefulSet's broken and outdated pods are deleted", () => {
  const status = { currentRevision: "old", updateRevision: "new" };
  const set = { ...workloadOf("StatefulSet", v2), status };
  const pod = (name: string, revision: string, container = {}): V1Pod => {
    const made = podOf(name, v1, 0, container);
    return { ...made, metadata: { ...made.metadata, labels: { "controller-revision-hash": revision } } };
  };
  const pods = [
    pod("chat-0", "old", crashLoop),
    pod("chat-1", "old", { ready: false }),
    pod("chat-2", "abandoned", { ready: false }),
    pod("chat-3", "abandoned"),
  ];
  const deleted = (changes: Partial<Workload>, isRejected = false) =>
    blockingPods({ ...set, ...changes }, pods, () => isRejected, 100_000)
      .map(({ metadata }) => metadata?.name)
      .join();
  assert.equal(deleted({}), "chat-0,chat-2");
  assert.equal(deleted({}, true), "chat-0,chat-1,chat-2");
  assert.equal(deleted({ spec: { updateStrategy: { rollingUpdate: { partition: 1 } } } }), "chat-2");
  assert.equal(deleted({ spec: { updateStrategy: { type: "OnDelete" } } }), "");
  assert.equal(deleted({ metadata: { ...set.metadata, generation: 2 } }), "");
  assert.equal(deleted({ kind: "Deployment" }), "");
});

test("a workload's pods are those that match its selector, that it owns, and that still run", () => {
  const matchExpressions = [
    { key: "b", operator: "NotIn", values: ["1", "2"] },
    { key: "c", operator: "DoesNotExist" },
  ];
  const deployment = workloadOf("Deployment", v1, { selector: { matchLabels: { a: "x" }, matchExpressions } });
  assert.equal(podSelector(deployment), "a=x,b notin (1,2),!c");
  const own = podOf("chat-a", v1);
  const terminating = { ...own, metadata: { ...own.metadata, deletionTimestamp: new Date(0) } };
  assert.deepEqual(
    livePods(deployment, [own, terminating, { ...own, status: { phase: "Failed" } }, podOf("chat-0", v1)]),
    [own],
  );
});
