/** Which version a workload's failures count against. Judged by the counts of failed engines. Times are in seconds. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { V1Container, V1ContainerStatus, V1Pod } from "@kubernetes/client-node";
import type { WorkloadProgress } from "../../base/models/workload-record.ts";
import type { Path } from "../../base/path.ts";
import { podOf, podSpecOf, workloadOf } from "../../testing/kubernetes/workload-objects.ts";
import { storedProgress } from "./earlier-records.ts";
import { ownerOf, reducedPod } from "./objects.ts";
import { observeWorkload } from "./progress.ts";

const aliases = ["/chat@prod", "/adapter@prod"] as Path[];
const date = (seconds: number) => new Date(seconds * 1000);

/** A pod, with the commit of each alias as one character. */
type Placed = readonly [commits: string, pod: V1Pod];

const serving = (name = "a"): V1Pod => podOf(name, {});
const hanging = (seconds: number, name = "b"): V1Pod => podOf(name, {}, seconds * 1000, { ready: false });
const creating = (name: string): V1Pod => podOf(name, {}, 0, { ready: false, state: { waiting: {} } });

/** Its container has just exited, after `restartCount` restarts. */
function exited(seconds: number, restartCount: number, name = "b"): V1Pod {
  const terminated = { exitCode: 1, startedAt: date(seconds - 1), finishedAt: date(seconds) };
  return podOf(name, {}, 0, { ready: false, restartCount, state: { terminated } });
}

const volumeMounts = [{ name: "m", mountPath: "/model" }];

/** Gives the engine a model volume and a further container, and reduces the pod as the controller does. */
function beside(pod: V1Pod, list: "containers" | "initContainers", other: V1Container, like: V1Pod): V1Pod {
  const spec = { ...podSpecOf({ m: { model: "chat@prod", wait: "false" } }), initContainers: [] as V1Container[] };
  spec.containers.push({ name: "engine", volumeMounts });
  spec[list].push(other);
  const key = list === "containers" ? "containerStatuses" : "initContainerStatuses";
  const added = { ...like.status?.containerStatuses?.[0], name: other.name } as V1ContainerStatus;
  return reducedPod({ ...pod, spec, status: { ...pod.status, [key]: [...(pod.status?.[key] ?? []), added] } }, []);
}

/** Pods whose names are equal up to a dot are one engine. */
class Workload {
  annotations: Record<string, string> = {};
  progress: WorkloadProgress[] = [];

  /** Returns the failed engines that count against each alias. */
  pass(seconds: number, commits: string, ...placed: Placed[]): number[] {
    const manifest = workloadOf("Deployment", { m: { model: "chat@prod" } });
    Object.assign(manifest.spec?.template ?? {}, { metadata: { annotations: this.annotations } });
    const owner = ownerOf(manifest, manifest);
    const followed = Array.from(commits, (commit, i) => ({
      alias: aliases[i] as Path,
      commit,
      replicas: placed.length,
      pods: placed.map(([own, pod]) => ({ pod, commit: own[i], group: pod.metadata?.name?.split(".")[0] ?? "" })),
      leaving: [],
    }));
    const recorded = storedProgress(owner, { workload: "w", uid: "", bases: [], progress: this.progress });
    const facts = { workload: { name: "w", owner, leaving: [] }, waiting: new Map(), nowMs: seconds * 1000 };
    const { rows, progress } = observeWorkload(facts, followed, recorded);
    this.progress = progress;
    return rows.map(({ engines }) => engines?.failed ?? 0);
  }

  /** A new pod crashes three times, beside `others`. */
  crashes(seconds: number, commits: string, ...others: Placed[]): number[] {
    const at = (count: number) => [seconds + 10 * count, count] as const;
    const passes = [0, 1, 2].map((count) =>
      this.pass(at(count)[0], commits, [commits, exited(...at(count), `p${seconds}`)], ...others),
    );
    return passes.at(-1) ?? [];
  }
}

/** It has run each of these commits in turn. */
function after(...history: string[]): Workload {
  const workload = new Workload();
  for (const [i, commits] of history.entries()) workload.pass(100 + 100 * i, commits, [commits, serving()]);
  return workload;
}

test("an engine fails by its third crash, and not by its second", () => {
  const workload = after("1");
  const failed = [0, 1, 2].flatMap((count) =>
    workload.pass(1000 + 10 * count, "2", ["2", exited(1000 + 10 * count, count)]),
  );
  assert.deepEqual(failed, [0, 0, 1]);
});

test("crashes between two passes count, but not restarts long ago or those that the node's runtime has caused", () => {
  const createdAt = (seconds: number, pod: V1Pod): Placed => [
    "2",
    { ...pod, metadata: { ...pod.metadata, creationTimestamp: date(seconds) } },
  ];
  assert.deepEqual(after("1").pass(9000, "2", createdAt(8900, exited(8990, 2))), [1]);
  assert.deepEqual(after("1").pass(9000, "2", createdAt(8900, exited(8990, 1))), [0]);
  assert.deepEqual(after("1").pass(9000, "2", createdAt(1000, exited(8990, 2))), [0]);
  const workload = after("1");
  const terminated = { exitCode: 128, reason: "StartError", finishedAt: date(8910) };
  workload.pass(
    8910,
    "2",
    createdAt(8900, podOf("b", {}, 0, { ready: false, restartCount: 1, state: { terminated } })),
  );
  assert.deepEqual(workload.pass(9000, "2", createdAt(8900, exited(8990, 2))), [0]);
});

test("the crashes of a sidecar or an init container count like the engine's own", () => {
  for (const list of ["containers", "initContainers"] as const) {
    const workload = after("1");
    const engine = list === "containers" ? hanging(1000) : creating("b");
    const failed = [1000, 1010, 1020].flatMap((seconds, count) =>
      workload.pass(seconds, "2", ["2", beside(engine, list, { name: "exporter" }, exited(seconds, count))]),
    );
    assert.deepEqual(failed, [0, 0, 1]);
  }
});

test("a rank that waits for its model in an init container is pending, but not one that waits for its leader", () => {
  for (const [init, failed] of [
    [{ name: "wait-for-model", volumeMounts }, 0],
    [{ name: "proxy", restartPolicy: "Always" }, 0],
    [{ name: "wait-for-leader" }, 1],
  ] satisfies [V1Container, number][]) {
    const workload = after("1");
    const rank: Placed = ["2", beside(creating("g.1"), "initContainers", init, hanging(900))];
    const passes = [0, 1, 2].map((count) =>
      workload.pass(1000 + 60 * count, "2", ["2", exited(1000 + 60 * count, count, "g.0")], rank),
    );
    assert.deepEqual(passes.at(-1), [failed], init.name);
  }
});

test("three crashes wait for engines that are being created, but not for those that find no node", () => {
  assert.deepEqual(after("1").crashes(1000, "2", ["2", creating("c")]), [0]);
  const unplaced = { ...creating("c"), status: { conditions: [{ type: "PodScheduled", status: "False" }] } };
  assert.deepEqual(after("1").crashes(1000, "2", ["2", unplaced]), [1]);
});

test("ranks that miss each other because one was pending do not fail, but do if their crashes go on", () => {
  const workload = after("1");
  const pass = (seconds: number, ...pods: V1Pod[]) =>
    workload.pass(seconds, "2", ...pods.map((pod): Placed => ["2", pod]))[0];
  const leader = exited(2000, 7, "g.0");
  const failed = [pass(2000, leader, creating("g.1"))];
  // The leader's next start is five minutes away.
  for (const count of [0, 1, 2, 3])
    failed.push(pass(2050 + 50 * count, leader, exited(2050 + 50 * count, count, "g.1")));
  for (const count of [4, 5, 6])
    failed.push(pass(2000 + 90 * count, hanging(2300, "g.0"), exited(2000 + 90 * count, count, "g.1")));
  assert.deepEqual(failed, [0, 0, 0, 0, 0, 0, 0, 1]);
});

test("a restart does not excuse a version, but another annotation does", () => {
  for (const [key, failed] of [
    ["kubectl.kubernetes.io/restartedAt", 1],
    ["checksum/config", 0],
  ] as const) {
    const workload = after("1");
    workload.pass(1000, "2", ["2", hanging(1000)]);
    workload.annotations = { [key]: "2027-01-02T00:00:00Z" };
    workload.pass(1100, "2", ["2", hanging(1100, "c")]);
    assert.deepEqual(workload.pass(1700, "2", ["2", hanging(1100, "c")]), [failed]);
  }
});

test("failing pods of the earlier version excuse the new one, and ready ones do not", () => {
  assert.deepEqual(after("1").crashes(1000, "2", ["1", exited(990, 5, "old")]), [0]);
  assert.deepEqual(after("1").crashes(1000, "2", ["1", serving()]), [1]);
});

test("aliases that have moved since the workload last worked share the blame, and the others have none", () => {
  assert.deepEqual(after("11").crashes(1000, "22"), [1, 1]);
  assert.deepEqual(after("11", "12").crashes(1000, "22"), [1, 0]);
  assert.deepEqual(after("11", "21").crashes(1000, "22"), [0, 1]);
  assert.deepEqual(after("11", "22").crashes(1000, "22"), [1, 1], "also if the crashes begin later");
  assert.deepEqual(after("11", "12", "22").crashes(1000, "22"), [1, 0]);
});

test("an adapter that follows its crashing model goes back too, and the model's return is not blamed for it", () => {
  const workload = after("01", "11");
  assert.deepEqual(workload.crashes(1000, "21"), [1, 0]);
  assert.deepEqual(workload.crashes(1100, "22"), [1, 1]);
  assert.deepEqual(workload.crashes(1200, "12"), [0, 1]);
});

test("the crashes of an adapter that has gone back do not count against the model", () => {
  const workload = after("01", "11");
  assert.deepEqual(workload.crashes(1000, "12"), [0, 1]);
  assert.deepEqual(workload.pass(1030, "11", ["12", exited(1020, 2, "p1000")]), [0, 0]);
  assert.deepEqual(workload.pass(9000, "11", ["12", exited(8990, 30, "p1000")]), [0, 0]);
});

test("a workload that was broken before is excused for the next version of each of its aliases", () => {
  for (const next of ["32", "23"]) {
    const workload = after("11", "12", "22");
    workload.pass(9000, "22", ["22", serving()]);
    workload.crashes(10_000, "22");
    assert.deepEqual(workload.crashes(11_000, next), [0, 0]);
  }
});

/** The digests that 0.11.0 has stored for this workload. */
const released = {
  plain: "9d1726eb34b0",
  restarted: "ae508a8ebf82",
  besideAdapter: "3f8e83ba54d2",
  besideModel: "a3b8b850cc9f",
};
const restartedAt = { "kubectl.kubernetes.io/restartedAt": "2027-01-01T00:00:00Z" };

test("the setup in a record of 0.11.0 is taken for an edit only if the workload has changed since", () => {
  const cases = [
    [{}, [released.plain], "2", [1]],
    [restartedAt, [released.restarted], "2", [1]],
    [restartedAt, [released.besideAdapter, released.besideModel], "22", [1, 1]],
    [restartedAt, [released.besideAdapter, released.besideModel], "21", [1, 0]],
    [{ ...restartedAt, edit: "1" }, [released.restarted], "2", [0]],
    [{ ...restartedAt, edit: "1" }, [released.besideAdapter, released.besideModel], "22", [0, 0]],
  ] as const;
  for (const [annotations, setups, next, expected] of cases) {
    const baseline = { workedOn: ["0", "1"], works: true, workedBefore: true, failing: 0, readyMs: 0, stableOn: "1" };
    const progress = setups.map((setup, i) => ({ alias: aliases[i], commit: "1", baseline: { ...baseline, setup } }));
    assert.deepEqual(Object.assign(new Workload(), { annotations, progress }).crashes(1000, next), expected);
  }
});
