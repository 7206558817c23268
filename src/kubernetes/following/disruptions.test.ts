/** Outages, drained nodes, Jobs and leftover objects must neither condemn a version nor approve it. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { FollowingWorld, prod, templateOf, versionCommit } from "../../testing/kubernetes/following-world.ts";
import { podOf } from "../../testing/kubernetes/workload-objects.ts";

const deadlineMs = 600_000;

/** Like a RayCluster whose alias has just moved. Its new head runs, and has no volume. */
async function movedCluster() {
  const world = new FollowingWorld();
  const [head, worker] = [templateOf(prod, []), templateOf(prod)];
  const stack = world.add("Stack", { head, workers: [worker] });
  await world.pass();
  world.versions.set(prod, 2);
  await world.pass();
  world.start(world.createPod(stack, head, "g"));
  const rowAfter = async (...pausesMs: number[]) => {
    for (const pauseMs of pausesMs) await world.pass(pauseMs);
    return world.report.rows[0] ?? assert.fail();
  };
  return { world, rowAfter, createWorker: () => world.createPod(stack, worker, "g") };
}

test("the time that a pod waits for the controller does not count against the version", async () => {
  const { world, rowAfter, createWorker } = await movedCluster();
  createWorker();
  await world.pass(10_000);
  world.pods.pop();
  createWorker();
  world.restart();
  const { failure, engines } = await rowAfter(deadlineMs, 1000, deadlineMs);
  assert.deepEqual([failure, engines?.pending, engines?.failed], [undefined, 1, 0]);
});

test("pods that are replaced again and again still miss the deadline", async () => {
  const { world, rowAfter, createWorker } = await movedCluster();
  for (let i = 0; i < 3; i++) {
    world.pods.length = 1;
    createWorker();
    await rowAfter(1000, deadlineMs / 2);
  }
  assert.equal((await rowAfter()).state, "failed");
});

test("no deadline is missed while the pods cannot be watched", async () => {
  const { world, rowAfter, createWorker } = await movedCluster();
  createWorker();
  await world.pass(10_000);
  world.arePodsOutdated = true;
  assert.equal((await rowAfter(deadlineMs)).state, "progressing");
  world.arePodsOutdated = false;
  assert.equal((await rowAfter(1000)).state, "progressing");
  assert.equal((await rowAfter(deadlineMs)).state, "failed");
});

test("a pod that never finishes terminating does not hold up a rollout", async () => {
  const { world, rowAfter, createWorker } = await movedCluster();
  const [lost, worker] = [createWorker(), createWorker()];
  Object.assign(lost.metadata ?? {}, { deletionTimestamp: new Date(world.clock.wallMs() + 60_000) });
  await world.pass();
  world.start(worker);
  assert.equal((await rowAfter(10_000, 40_000)).state, "progressing");
  assert.equal((await rowAfter(deadlineMs, 30_000)).state, "available");
});

test("draining a pod is a crash only if it has restarted recently", async () => {
  for (const [ranMs, hasCrashed] of [
    [86_400_000, undefined],
    [1000, true],
  ] as const) {
    const { world, rowAfter, createWorker } = await movedCluster();
    const drained = createWorker();
    await world.pass();
    world.start(drained);
    assert.equal((await rowAfter(10_000, 86_400_000)).state, "available");
    const finishedAt = new Date(world.clock.wallMs());
    const terminated = { exitCode: 143, startedAt: new Date(world.clock.wallMs() - ranMs), finishedAt };
    const { status } = podOf("", {}, 0, { ready: false, restartCount: 1, state: { terminated } });
    Object.assign(drained, { status, metadata: { ...drained.metadata, deletionTimestamp: finishedAt } });
    world.pods.shift();
    createWorker();
    assert.equal((await rowAfter(1000, deadlineMs)).hasCrashed, hasCrashed);
  }
});

test("a head whose workers are scaled to zero has not tried the version", async () => {
  const { rowAfter } = await movedCluster();
  assert.partialDeepStrictEqual(await rowAfter(10_000, 30_000), { state: "available", wantedPods: 0, readyPods: 0 });
});

test("a workload that follows by its own annotations goes on while it has no pods", async () => {
  const world = new FollowingWorld();
  const stack = world.add("Stack", { replicas: 1 }, { ...templateOf(prod).metadata });
  world.createPod(stack, templateOf(prod));
  for (const version of [1, 2, 3]) {
    if (version === 3) world.pods = [];
    world.versions.set(prod, version);
    await world.pass();
  }
  assert.partialDeepStrictEqual(world.report.rows, [{ state: "progressing", commit: versionCommit(3) }]);
});

test("a late rank gets the version of its group, also from another Job", async () => {
  const world = new FollowingWorld();
  const rank = (name: string, group: string) =>
    world.createPod(world.add("Job", {}, { name }), templateOf(prod), group);
  const leader = rank("leader", "a");
  await world.pass();
  world.versions.set(prod, 2);
  const pods = [leader, rank("workers", "a"), rank("other", "b")];
  await world.pass();
  assert.deepEqual(
    pods.flatMap((pod) => world.reads(world.start(pod))),
    [1, 1, 2],
  );
});

test("a Job is not patched and holds up no rollout, even if its kind is listed", async () => {
  const world = new FollowingWorld();
  world.kinds.set("Job.batch", true);
  world.workloads = [{ ...world.add("Job", { template: templateOf(prod) }), apiVersion: "batch/v1" }];
  await world.pass();
  world.versions.set(prod, 2);
  assert.deepEqual([await world.findings(), world.writes, world.report.rows], ["", 0, []]);
});

test("a released volume is not taken for that of a new claim with the same name", async () => {
  const world = new FollowingWorld();
  world.volumes = Object.entries({ Bound: prod, Released: "acme/chat@v1" }).map(([phase, model]) => ({
    spec: {
      claimRef: { namespace: "team", name: "chat" },
      csi: { driver: "csi.headpond.dev", volumeHandle: model, volumeAttributes: { model } },
    },
    status: { phase },
  }));
  const volumes = [{ name: "m", persistentVolumeClaim: { claimName: "chat" } }];
  const template = { ...templateOf(prod), spec: { containers: [], volumes } };
  world.createPod(world.add("Stack", { template }), template);
  assert.equal(await world.findings(), "");
});
