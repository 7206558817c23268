import assert from "node:assert/strict";
import { test } from "node:test";
import type { WorkerId } from "../../base/ids.ts";
import type { JobStatus } from "../../base/jobs.ts";
import { verifyingProblem } from "../../base/models/export-problems.ts";
import type { ModelStatus } from "../../base/models/model-status.ts";
import type { Path } from "../../base/path.ts";
import { type LoadCause, loadCauses, readerCauses, type Wait, waitCauses } from "../../base/status/waits.ts";
import { blockingCauses } from "../rollout/waits.ts";
import {
  idleModel,
  type LoadFacts,
  loadWaits,
  rolloutWait,
  verificationWaits,
  type WorkerFacts,
} from "./wait-causes.ts";

const path = "/models/a" as Path;
const part = (worker: string, bytesDone = 10) => ({ worker, bytesDone, bytesTotal: 100, ready: false });
const failure = (code: string) => [{ path, worker: "w1", code, message: `it was ${code}` }];
const budget = { name: "eu", reason: "budget eu is spent", untilMs: 61_000 };
const healthy: WorkerFacts = { isServing: true, limit: undefined, hasProblems: false, idleMs: 0, isBusy: false };
const idleMs = 60_000;

type Scene = Partial<Omit<LoadFacts, "job" | "worker">> & { job?: object; worker?: Partial<WorkerFacts> };

function factsOf({ job, worker, ...rest }: Scene): LoadFacts {
  const status = { id: 7, path, state: "running", etaSeconds: 9, workers: [part("w1")], failed: [], ...job };
  const defaults = { retries: [], budget: undefined, isThrottled: false, nowMs: 1000 };
  return { ...defaults, job: status as unknown as JobStatus, worker: () => ({ ...healthy, ...worker }), ...rest };
}

const only = (scene: Scene): Wait => loadWaits(factsOf(scene))[0] ?? assert.fail("nothing waits");

const scenes: Record<LoadCause, Scene> = {
  "no-space": { job: { state: "failed", workers: [], errorCode: "no-space" } },
  denied: { job: { failed: failure("denied") } },
  "origin-error": { retries: failure("under-store") },
  changed: { job: { state: "partial", failed: failure("version-mismatch") } },
  corrupt: { job: { failed: failure("corrupt") }, budget },
  error: { job: { failed: failure("a code of a later release") } },
  "worker-lost": { worker: { isServing: false }, budget },
  budget: { budget, worker: { idleMs, isBusy: true } },
  "worker-problem": { worker: { idleMs, hasProblems: true } },
  stalled: { worker: { idleMs, limit: "card" } },
  "origin-throttled": { isThrottled: true, worker: { limit: "origin" } },
  "origin-slow": { worker: { limit: "origin" } },
  "peer-slow": { worker: { slowPeer: "w2" as WorkerId, idleMs } },
  disk: { worker: { limit: "disk" }, isThrottled: true },
  cpu: { worker: { limit: "cores" } },
  network: { worker: { limit: "card" } },
  queued: { worker: { idleMs, isBusy: true } },
  planning: { job: { state: "planning", workers: [] } },
  transferring: { budget },
  verifying: { job: { workers: [part("w1", 100)] }, worker: { idleMs }, budget },
};

test("every cause of a load is produced", () => {
  for (const cause of loadCauses) assert.equal(only(scenes[cause]).cause, cause);
  for (const state of ["succeeded", "cancelled"]) assert.deepEqual(loadWaits(factsOf({ job: { state } })), []);
});

test("a prefetch that a start has overtaken waits for its turn, however slowly its data arrives", () => {
  for (const worker of [{ idleMs }, { limit: "origin" }, { slowPeer: "w2" as WorkerId }] as const) {
    assert.equal(only({ worker: { ...worker, isOvertaken: true } }).cause, "queued");
    assert.notEqual(only({ worker }).cause, "queued");
  }
});

test("a pause that the mount's rate limit explains is not a stall", () => {
  const causes = [50_000, 500_000_000].map((rate) => only({ originBytesPerSecond: rate, worker: { idleMs } }).cause);
  assert.deepEqual(causes, ["origin-slow", "stalled"]);
});

test("a store's failed read is the cause only of a load that receives nothing", () => {
  const originError = "s3://bucket gave no bytes for 9000 ms";
  for (const [scene, cause] of [
    [{ worker: { idleMs } }, "origin-error"],
    [{ worker: { idleMs, isBusy: true } }, "origin-error"],
    [{ worker: { idleMs }, isThrottled: true }, "origin-throttled"],
    [{}, "transferring"],
  ] as const) {
    const wait = only({ ...scene, originError });
    assert.deepEqual([wait.cause, wait.detail], [cause, cause === "origin-error" ? originError : undefined]);
  }
});

test("a slow relay is named, although its blocks are far apart", () => {
  const wait = only({ worker: { idleMs, slowRelay: "the relay oregon sends 586 KiB/s" } });
  assert.deepEqual([wait.cause, wait.detail], ["origin-slow", "the relay oregon sends 586 KiB/s"]);
});

test("a file that is retried after long throttling is still throttled, and no error", () => {
  assert.equal(only({ retries: failure("overloaded"), isThrottled: true }).cause, "origin-throttled");
});

test("the time left is the load's while it moves, the budget's until it resets, and else unknown", () => {
  const left = [scenes.disk, scenes.budget, scenes.stalled].map((scene) => only(scene).etaSeconds);
  assert.deepEqual(left, [9, 60, undefined]);
});

test("a failed load has its error, its end and the command to retry it", () => {
  const wait = only({ job: { state: "failed", finishedMs: 5, failed: failure("denied") } });
  assert.deepEqual([wait.detail, wait.sinceMs], ["it was denied", 5]);
  assert.match(wait.remedy ?? "", /headpond jobs retry 7/);
});

test("a thousand workers are grouped by cause, and ready ones are left out", () => {
  const workers = Array.from({ length: 1000 }, (_, i) => ({ ...part(`w${i}`), ready: i >= 900 }));
  const waits = loadWaits({
    ...factsOf({ job: { workers } }),
    worker: (id) => ({ ...healthy, isServing: id !== "w5" }),
  });
  assert.deepEqual(
    waits.map((wait) => [wait.cause, wait.workerCount, wait.workers?.length, wait.bytesDone]),
    [
      ["transferring", 899, 10, 8990],
      ["worker-lost", 1, 1, 10],
    ],
  );
});

test("rollouts, readers and idle models produce the other causes", () => {
  const version = { path, publishedMs: 1 };
  const model = (state: string) => idleModel({ path, places: [{ state }] as ModelStatus["places"] });
  const produced = [
    ...blockingCauses.map((cause) => rolloutWait({ cause, reason: "", version }, undefined).cause),
    ...[model("READY").cause, model("FILLING").cause, ...loadCauses, ...readerCauses],
  ];
  assert.deepEqual(new Set(produced), new Set(waitCauses));
  const progress = { cause: "progress", reason: "", version } as const;
  assert.equal(rolloutWait(progress, undefined).cause, "queued");
  assert.equal(rolloutWait(progress, only(scenes.disk)).cause, "disk");
  assert.equal(rolloutWait({ ...progress, version: { path } }, only(scenes.disk)).cause, "verifying");
});

test("a model that workers are verifying is one wait, with its progress", () => {
  const exportProblems = [
    { code: "export-failed", path: "/c", message: "/c: no space" },
    verifyingProblem("/models/a/b", "0 of 9 blocks", ", after /secret (1 of 2 blocks)"),
  ];
  const waits = verificationWaits(["w1", "w2"].map((id) => ({ id: id as WorkerId, exportProblems })));
  assert.deepEqual(
    waits.map(({ path, cause, detail, workers }) => [path, cause, detail, workers]),
    [["/models/a/b", "verifying", "0 of 9 blocks", ["w1", "w2"]]],
  );
});

test("a load that stalls at a site without a link names home, and one that its peers feed does not", () => {
  const { message, remedy } = only({ isCutOff: true, worker: { idleMs } });
  assert.match(`${message}. ${remedy}`, /: home does not answer\. Check the link/);
  assert.deepEqual(only({ isCutOff: true }), only({}));
});

test("a problem code chooses the remedy, and the message does only without one", () => {
  const failed = (fields: object) => only({ job: { failed: [{ ...failure("no-space")[0], ...fields }] } });
  const coded = failed({ problem: "file-too-large" });
  const message = "a file must fit in one directory";
  assert.match(coded.remedy ?? "", /larger than this file/);
  assert.equal(failed({ message }).remedy, coded.remedy);
  assert.equal(failed({ message, problem: "of-a-later-release" }).remedy, failed({}).remedy);
  assert.match(only({ job: { ...scenes["no-space"].job, problem: "over-quota" } }).remedy ?? "", /quota set/);
  const obstacle = { reason: "", version: { path, publishedMs: 1 } };
  assert.equal(rolloutWait({ ...obstacle, cause: "load" }, coded).remedy, coded.remedy);
  assert.match(rolloutWait({ ...obstacle, cause: "room", code: "over-quota" }, undefined).remedy ?? "", /quota set/);
});
