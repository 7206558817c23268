/** Pods that are no ranks need neither the controller nor their siblings' commit. Ranks still share one version. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { V1Pod } from "@kubernetes/client-node";
import { FollowingWorld, prod, templateOf, versionCommit } from "../../testing/kubernetes/following-world.ts";
import type { Manifest } from "../../testing/kubernetes/workload-objects.ts";
import { jobIndexAnnotation } from "../pod-groups.ts";

test("a new pod of a DaemonSet or a Job gets the present version, but one of an Indexed Job that of the others", async () => {
  const indexed = templateOf(prod);
  Object.assign(indexed.metadata?.annotations ?? {}, { [jobIndexAnnotation]: "0" });
  for (const [kind, template, expected] of [
    ["DaemonSet", templateOf(prod), 2],
    ["Job", templateOf(prod), 2],
    ["Job", indexed, 1],
  ] as const) {
    const world = new FollowingWorld();
    const owner = world.add(kind, {});
    const first = world.createPod(owner, template);
    await world.pass();
    world.start(first);
    world.versions.set(prod, 2);
    const second = world.createPod(owner, template);
    await world.pass();
    assert.deepEqual([world.reads(first), world.reads(world.start(second))], [[1], [expected]]);
  }
});

test("a Job's pod that has waited for a node starts on the present version, unless it is a rank", async () => {
  for (const [group, expected] of [
    [undefined, 2],
    ["g", 1],
  ] as const) {
    const world = new FollowingWorld();
    const pod = world.createPod(world.add("Job", {}), templateOf(prod), group);
    await world.pass();
    world.versions.set(prod, 2);
    await world.pass();
    assert.deepEqual(world.reads(world.start(pod)), [expected]);
  }
});

test("a pod that has resolved its alias before the controller's choice arrived is counted by what it reads", async () => {
  const world = new FollowingWorld();
  const deployment = world.add("Deployment", { template: templateOf(prod) });
  await world.pass();
  world.versions.set(prod, 2);
  const pod = world.createPod(deployment, templateOf(prod));
  await world.pass();
  world.start(pod, 2);
  assert.equal(await world.findings(), "");
  assert.equal(pod.metadata?.annotations?.["headpond.dev/commit"], versionCommit(2));
  assert.partialDeepStrictEqual(world.report.rows, [{ readyPods: 1, otherPods: 0 }]);
});

test("the pods of a leader without a group label get the version that it has chosen itself", async () => {
  const world = new FollowingWorld();
  const stack = world.add("Stack", { template: templateOf(prod) });
  await world.pass();
  world.versions.set(prod, 2);
  const leader = world.createPod(stack, templateOf(prod));
  const worker = world.createPod({ apiVersion: "v1", kind: "Pod", ...leader } as Manifest, templateOf(prod));
  await world.findings();
  assert.deepEqual(world.reads(world.start(worker)), []);
  world.start(leader, 2);
  await world.pass();
  assert.deepEqual(world.reads(world.start(worker)), [2]);
});

test("a record says that a workload needs the controller only while its ranks get their commits from it", async () => {
  for (const [spec, group, expected] of [
    [{ template: templateOf(prod) }, undefined, [false, false]],
    [{ template: templateOf(prod) }, "g", [true, false]],
    [{ head: templateOf(prod), workers: [templateOf(prod)] }, "g", [true, true]],
  ] as const) {
    const world = new FollowingWorld();
    world.createPod(world.add("Stack", spec), templateOf(prod), group);
    const needs: boolean[] = [];
    for (const version of [1, 2]) {
      world.versions.set(prod, version);
      await world.findings();
      needs.push(world.records[0]?.needsController === true);
    }
    assert.deepEqual(needs, expected);
  }
});

test("a Deployment's pod that cannot mount its version makes room for a new one, but not one that is still loading", async () => {
  for (const [cause, isUnschedulable, remaining] of [
    ["not-found", true, 1],
    ["invalid", true, 1],
    ["no-space", true, 1],
    ["not-found", false, 2],
    ["loading", true, 2],
  ] as const) {
    const world = new FollowingWorld();
    const template = templateOf(prod);
    const deployment = world.add("Deployment", { template });
    const old = world.createPod(deployment, template);
    await world.pass();
    world.versions.set(prod, 2);
    await world.pass();
    const conditions = [{ type: "PodScheduled", status: isUnschedulable ? "False" : "True" }];
    const fresh: V1Pod = Object.assign(world.createPod(deployment, template), { status: { conditions } });
    world.pendingPods = [{ pod: `team/${old.metadata?.name}`, node: "node", model: prod, sinceMs: 0, cause }];
    await world.pass();
    assert.deepEqual([world.pods.length, world.pods.at(-1)], [remaining, fresh]);
  }
});
