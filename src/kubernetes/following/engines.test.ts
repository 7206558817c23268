/** What counts against a version in fleets of slow, large or unsteady engines. Times are in seconds. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { V1Pod } from "@kubernetes/client-node";
import type { WorkloadProgress } from "../../base/models/workload-record.ts";
import type { Path } from "../../base/path.ts";
import { crashLoop, podOf, workloadOf } from "../../testing/kubernetes/workload-objects.ts";
import { type Owner, ownerOf } from "./objects.ts";
import { observeWorkload } from "./progress.ts";

const msAt = (seconds: number) => 1e12 + seconds * 1000;
const date = (seconds: number) => new Date(msAt(seconds));

/** Returns a pass of the controller. Pods whose names are equal up to a dot are one engine. */
function workload(spec: Owner["spec"] = {}) {
  const manifest = workloadOf("Deployment", { m: { model: "m@prod" } }, { progressDeadlineSeconds: 600, ...spec });
  let recorded: WorkloadProgress[] = [];
  return (seconds: number, commit: string, all: V1Pod[], setup = "first") => {
    const pods = all.map((pod) => ({ pod, commit, group: pod.metadata?.name?.split(".")[0] ?? "" }));
    const owner = { ...ownerOf(manifest, manifest), setup };
    const { rows, progress } = observeWorkload(
      { workload: { name: "w", owner, leaving: [] }, waiting: new Map(), nowMs: msAt(seconds) },
      [{ alias: "/m@prod" as Path, commit, replicas: pods.length, pods, leaving: [] }],
      recorded,
    );
    recorded = progress;
    return { state: rows[0]?.state, ...rows[0]?.engines };
  };
}

type Life = { readonly from?: number; readonly start: number; readonly run?: number; readonly crashes?: number };

/** Each run is ready after `start`, and the first `crashes` of them end after `run`. */
function podAt(seconds: number, { from = 0, start, run = 1e9, crashes = 1e9 }: Life, name = "a"): V1Pod {
  const restartCount = Math.min(crashes, Math.floor((seconds - from) / run));
  const began = from + restartCount * run;
  const ready = seconds >= began + start;
  const terminated = { exitCode: 137, reason: "OOMKilled", startedAt: date(began - run), finishedAt: date(began) };
  return podOf(name, {}, msAt(ready ? began + start : start < run ? began : from), {
    ...{ ready, restartCount, state: { running: { startedAt: date(began) } } },
    lastState: restartCount > 0 ? { terminated } : {},
  });
}

/** A workload whose engine took `start` to become ready on v1. */
function afterV1(start = 60, spec: Owner["spec"] = {}) {
  const at = workload(spec);
  at(0, "1", [podAt(0, { from: -start - 100, start }, "old")]);
  return at;
}

/** The most engines that have failed at one time. */
function mostFailed(from: number, to: number, pass: (seconds: number) => { failed?: number }): number {
  return Math.max(...Array.from({ length: (to - from) / 20 }, (_, i) => pass(from + 20 * i).failed ?? 0));
}

test("the default deadline leaves an engine the time that it needed on the previous version", () => {
  const failed = (before: number, start: number, spec = {}) => {
    const at = afterV1(before, spec);
    return mostFailed(0, 1500, (s) => at(s, "2", [podAt(s, { start })]));
  };
  assert.deepEqual([failed(900, 960), failed(570, 640)], [0, 0]);
  assert.deepEqual([failed(900, 1e6), failed(60, 640)], [1, 1]);
  assert.equal(failed(900, 960, { progressDeadlineSeconds: 920 }), 1, "a chosen deadline holds");
  assert.equal(failed(86_400, 640), 1, "a pod that regained its readiness after a day did not take a day to start");
});

test("one warm start does not shorten the deadline of the next cold one", () => {
  const at = afterV1(900);
  at(200, "2", [podAt(200, { start: 120 })]);
  assert.equal(at(1100, "3", [podAt(1100, { from: 200, start: 960 })]).failed, 0);
});

test("an engine that has recovered from early crashes does not fail by a missed probe or a preemption", () => {
  const life = { start: 60, run: 20, crashes: 2 };
  const busy = podAt(700, life);
  Object.assign(busy.status?.conditions?.[0] ?? {}, { status: "False", lastTransitionTime: date(700) });
  Object.assign(busy.status?.containerStatuses?.[0] ?? {}, { ready: false });
  for (const pod of [busy, podAt(700, { from: 700, start: 60 })]) {
    const at = afterV1();
    mostFailed(0, 700, (s) => at(s, "2", [podAt(s, life)]));
    assert.deepEqual([at(701, "2", [pod]).failed, at(1300, "2", [pod]).failed], [0, 1]);
  }
});

test("a rank that gives up on one whose image or volume is still loading has not tried the version", () => {
  const at = afterV1();
  const creating = podOf("a.1", {}, 0, { ready: false, state: { waiting: { reason: "ContainerCreating" } } });
  const leader = (s: number) => podAt(s, { start: 1e6, run: 120 }, "a.0");
  assert.equal(
    mostFailed(0, 1200, (s) => at(s, "2", [leader(s), creating])),
    0,
  );
  assert.equal(
    mostFailed(1200, 2000, (s) => at(s, "2", [leader(s), podOf("a.1", {}, msAt(1200))])),
    1,
  );
});

test("a container that the node's runtime cannot start has not tried the version", () => {
  const at = afterV1();
  const pod = podOf("a", {}, 0, { ...crashLoop, lastState: { terminated: { exitCode: 128, reason: "StartError" } } });
  at(0, "2", [pod]);
  assert.partialDeepStrictEqual(at(700, "2", [pod]), { state: "failed", pending: 1, failed: 0 });
});

test("an engine that was killed as regularly on the previous version does not count against the next", () => {
  const at = workload();
  const life = { start: 60, run: 720 };
  mostFailed(0, 3400, (s) => at(s, "1", [podAt(s, life)]));
  assert.equal(
    mostFailed(3400, 5200, (s) => at(s, "2", [podAt(s, { ...life, from: 3400 }, "b")])),
    0,
  );
});

test("a slow engine that crashes soon after each start has failed", () => {
  const at = afterV1(900, { progressDeadlineSeconds: 1000 });
  assert.equal(
    mostFailed(0, 2400, (s) => at(s, "2", [podAt(s, { start: 900, run: 1080 })])),
    1,
  );
});

test("crashes count in more engines than the record has room for", () => {
  const at = afterV1();
  const fleet = (s: number) => Array.from({ length: 80 }, (_, i) => podAt(s, { start: 1e6, run: 500 }, `p${i}`));
  assert.equal(
    mostFailed(0, 1200, (s) => at(s, "2", fleet(s))),
    80,
  );
});

test("an edit does not excuse crashes that began before it, but does excuse those of the next version", () => {
  const at = afterV1();
  const crashing = (name: string) => [podOf(name, {}, 0, crashLoop)];
  at(100, "2", crashing("a"));
  assert.equal(
    mostFailed(200, 900, (s) => at(s, "2", crashing("b"), "restarted")),
    1,
  );
  assert.equal(
    mostFailed(900, 1600, (s) => at(s, "1", crashing("c"), "restarted")),
    0,
  );
});

test("a workload whose crashed pod is being recreated does not fail before its engine's deadline", () => {
  const at = afterV1();
  for (let s = 0; s < 600; s += 20) at(s, "2", [podAt(s, { start: 1e6, run: 250 })]);
  assert.equal(at(620, "2", [{ metadata: { name: "b", creationTimestamp: date(619) } }]).state, "progressing");
  assert.partialDeepStrictEqual(at(860, "2", [podAt(860, { from: 630, start: 1e6 })]), { state: "failed", failed: 1 });
});
