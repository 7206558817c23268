/** Rollouts in one cluster whose workloads follow the alias. After each step, all views of the rollout must agree. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { ignoring } from "../base/errors.ts";
import { noEngines } from "../base/models/engine-counts.ts";
import type { Policy } from "../base/models/policies.ts";
import { describeLaggards } from "../base/models/rollouts.ts";
import { mainAttribute } from "../base/models/version-names.ts";
import { type WorkloadReportRow, workloadLimits } from "../base/models/workload-report.ts";
import { baseName, type Path } from "../base/path.ts";
import { Random } from "../base/random.ts";
import { checkRollouts } from "../base/status/rollouts.ts";
import { rolloutOf } from "../client/models/rollout.ts";
import { masterService } from "../rpc/master-service.ts";
import { FakeWorker, nodeToken, TestMaster } from "./fixtures/master.ts";

const { methods } = masterService;
const model = "/m/chat" as Path;
const path = `${model}@prod`;
const settleMs = 2500;
const crashed = {
  state: "failed",
  failure: "deadline",
  readyPods: 0,
  engines: { ...noEngines, failed: 1 },
  problem: { pod: "ml/chat-1", message: "exit code 1" },
} as const;

async function start(t: TestContext, policy: Partial<Policy> = {}) {
  const limits = {
    jobs: { tickMs: 10 },
    replication: { intervalMs: 50 },
    publishing: { quietMs: 20 },
    settleMaxMs: 50,
  };
  const master = await TestMaster.start({ virtual: true, limits });
  await master.mount({ sync: "100ms" });
  const worker = await FakeWorker.attach(master, { id: "w1" });
  t.after(async () => {
    await worker.close();
    await master.close();
  });
  const call: typeof master.client.call = (...args) => master.client.call(...args);
  const status = async () => (await call(methods.rollouts, { path })).rollouts[0] ?? assert.fail("no rollout");
  let count = 0;
  const publish = (): void =>
    void master.memory.put(`chat/v${++count}/model.safetensors`, new Uint8Array(100).fill(count));
  const report = async (fields: Partial<WorkloadReportRow> = {}, other?: Partial<WorkloadReportRow>): Promise<void> => {
    const { commit } = await call(methods.revision, { path: model, revision: "prod" });
    const row = {
      workload: "Deployment/ml/chat",
      model,
      alias: "prod",
      commit,
      wantedPods: 2,
      readyPods: 2,
      otherPods: 0,
    };
    const own = { ...row, state: "available", engines: { ...noEngines, ready: fields.readyPods ?? 2 } } as const;
    const others = other === undefined ? [] : [{ ...own, workload: "Deployment/other/chat", ...other }];
    await call(methods.reportWorkloads, { rows: [{ ...own, ...fields }, ...others] });
  };
  /** Lets some time pass, in which the worker stays connected. */
  const pass = async (): Promise<void> => {
    const counts = { usedBytes: 0, capacityBytes: 2 ** 40, originBytes: 0, originRate: 0, peerRate: 0 };
    const client = master.connect(nodeToken);
    await client.call(methods.heartbeat, {
      workerId: worker.id,
      incarnation: worker.incarnation,
      ...counts,
      problems: [],
    });
    await client.close();
    await master.clock.sleep(settleMs);
  };
  /** Lets the leader settle, and returns `SERVED STATE CAUSE`. */
  const settled = async (): Promise<string> => {
    await pass();
    const now = await status();
    const { versions } = await call(methods.versions, { path: model });
    const { waits } = await call(methods.why, { path: model });
    for (const { path: version, cause, reason = "" } of versions.filter((each) => each.cause !== undefined)) {
      const wait = waits.find((each) => each.kind === "rollout" && each.path === version);
      assert.ok(wait?.message.includes(reason), `why says ${wait?.message} of ${version}, not ${reason} (${cause})`);
    }
    const waiting = versions.find((each) => each.path === now.rollingOut?.path);
    if (waiting !== undefined && (now.state !== "paused" || now.next !== undefined) && now.cause !== "paused")
      assert.equal(waiting.reason, now.reason);
    if (now.state === "complete")
      assert.deepEqual(
        versions.filter(({ cause }) => cause !== undefined && cause !== "held"),
        [],
      );
    return `${baseName(now.serving?.path ?? model)} ${now.state} ${now.cause ?? "-"}`;
  };
  await call(methods.setPolicy, { name: "chat", match: [model], to: "all", alias: "prod", ...policy });
  publish();
  await master.until("prod exists", async () => (await call(methods.aliases, {})).aliases[0]);
  await report();
  assert.equal(await settled(), "v1 complete -");
  const doctor = async () =>
    checkRollouts(await call(methods.rollouts, { isUnsettled: true })).map(({ code, state }) => `${code} ${state}`);
  return { master, worker, call, status, publish, report, pass, settled, doctor };
}

test("a rollout is complete only when its workload is available, and a newer version waits for that", async (t) => {
  const { publish, report, settled, status } = await start(t);
  publish();
  assert.equal(await settled(), "v2 progressing workloads");
  publish();
  assert.equal(await settled(), "v2 progressing workloads");
  assert.equal((await status()).next?.path, `${model}/v3`);
  await report();
  assert.equal(await settled(), "v3 progressing workloads");
  await report();
  assert.equal(await settled(), "v3 complete -");
});

test("a missed deadline stops the rollout and names the pod, and an abort returns to the last good version", async (t) => {
  const { call, publish, report, settled, status, doctor } = await start(t);
  publish();
  await settled();
  await report(crashed);
  assert.equal(await settled(), "v2 failed workload-failed");
  assert.match((await status()).detail ?? "", /Deployment\/ml\/chat .* pod ml\/chat-1: exit code 1/);
  assert.deepEqual(await doctor(), ["rollout-failed problem"]);
  publish();
  assert.equal(await settled(), "v3 progressing workloads");
  await call(methods.changeRollout, { path, action: "abort" });
  await report();
  assert.equal(await settled(), "v1 complete -");
  assert.deepEqual(
    (await status()).rejected.map((each) => baseName(each.path)),
    ["v2", "v3"],
  );
});

test("with autoAbort, a version whose pods crash is rejected without a command, also under a new leader", async (t) => {
  const { master, worker, publish, report, settled, doctor } = await start(t, { autoAbort: true });
  publish();
  await settled();
  await master.restart();
  await worker.reattach();
  assert.equal(await settled(), "v2 progressing workloads");
  await report({ ...crashed, engines: noEngines, failure: "cannot-follow" });
  assert.equal(await settled(), "v2 failed workload-failed", "that says nothing about the version");
  await report(crashed);
  assert.equal(await settled(), "v1 progressing workloads", "the report is about v2");
  await report();
  assert.equal(await settled(), "v1 complete -");
  assert.deepEqual(await doctor(), ["rollout-aborted warning"]);
  assert.match(await (await fetch(`${master.http}/metrics`)).text(), /^headpond_master_rollouts_auto_aborted 1$/m);
  publish();
  assert.equal(await settled(), "v3 progressing workloads");
  assert.deepEqual(await doctor(), []);
});

test("the abort stays armed after complete and an election, and a retry undoes it", async (t) => {
  const { master, worker, call, publish, report, settled, status } = await start(t, { autoAbort: true });
  const retry = (guard = {}) => call(methods.changeRollout, { path, action: "retry", ...guard });
  await assert.rejects(retry(), { code: "not-found" });
  publish();
  await settled();
  await report({ readyPods: 1, wantedPods: 1 });
  assert.equal(await settled(), "v2 complete -");
  assert.partialDeepStrictEqual(await status(), { judgement: { verdict: "good" }, lastGood: { path: `${model}/v1` } });
  await master.restart();
  await worker.reattach();
  await report(crashed);
  assert.equal(await settled(), "v1 progressing workloads");
  await report();
  assert.match(await (await fetch(`${master.http}/rollouts`)).text(), /Retry.*engines: 1 failed.*rollout retry/s);
  await assert.rejects(retry({ version: "v1" }), { code: "not-found" });
  await retry({ version: "v2" });
  assert.equal(await settled(), "v2 progressing workloads");
  assert.deepEqual((await status()).rejected, []);
});

test("crashes on the return lift a rejection, also under a new leader, and its one retry gets the whole deadline", async (t) => {
  const { master, worker, call, publish, report, settled, status } = await start(t, { autoAbort: true });
  const looping = { ...crashed, earlyFailures: 1, engines: { ...crashed.engines, crashed: 1 } };
  const after = async (row: Partial<WorkloadReportRow>): Promise<string> => {
    await master.restart();
    await worker.reattach();
    await report(row);
    return `${await settled()}, ${(await status()).rejected.length} rejected`;
  };
  publish();
  await settled();
  assert.equal(await after(looping), "v1 progressing workloads, 1 rejected");
  assert.equal(await after(looping), "v1 progressing queued, 0 rejected");
  assert.equal(await after({}), "v2 progressing workloads, 0 rejected");
  assert.equal(await after(looping), "v2 progressing workloads, 0 rejected");
  assert.equal(await after(crashed), "v1 progressing workloads, 1 rejected");
  assert.equal(await after(looping), "v1 progressing workloads, 1 rejected");
  await report();
  publish();
  await settled();
  await after(looping);
  await after(looping);
  await call(methods.changeRollout, { path, action: "retry" });
  assert.equal(await settled(), "v3 progressing workloads", "an operator's retry means the version that waits for one");
});

test("after the policy's window, failing engines are only reported", async (t) => {
  const { call, publish, report, settled, status } = await start(t, { autoAbort: true, abortWindowMs: 4000 });
  publish();
  await settled();
  await report({ readyPods: 1, wantedPods: 1 });
  for (let i = 0; i < 4; i++) await settled();
  assert.equal((await status()).armedMs, undefined);
  await report(crashed);
  assert.equal(await settled(), "v2 failed workload-failed");
  await assert.rejects(call(methods.changeRollout, { path, action: "abort" }), /headpond rollback/);
});

test("a retry undoes an operator's rollback, but never leads back past a newer version", async (t) => {
  const { call, publish, report, settled } = await start(t);
  const rollBack = () => call(methods.setAlias, { path, target: `${model}/v1`, rollback: true });
  publish();
  await settled();
  await rollBack();
  await call(methods.changeRollout, { path, action: "retry" });
  await settled();
  await report();
  assert.equal(await settled(), "v2 complete -");
  await rollBack();
  publish();
  await settled();
  await assert.rejects(call(methods.changeRollout, { path, action: "retry" }), /serves the newer v3/);
});

test("a retry means the name's own rejection, although another name has rejected a version since", async (t) => {
  const { call, publish, settled, status } = await start(t);
  publish();
  await settled();
  for (const action of ["abort", "pause"] as const) await call(methods.changeRollout, { path, action });
  publish();
  await settled();
  await call(methods.setAlias, { path: `${model}@staging`, target: `${model}/v3` });
  await call(methods.setAlias, { path: `${model}@staging`, target: `${model}/v1`, rollback: true });
  for (const action of ["resume", "retry"] as const) await call(methods.changeRollout, { path, action });
  assert.equal(await settled(), "v2 progressing workloads");
  assert.partialDeepStrictEqual((await status()).rejected, [{ path: `${model}/v3` }]);
});

test("a paused, preempted or broken workload delays no later version, and a paused one fails no publish", async (t) => {
  const { call, publish, report, settled } = await start(t, { autoAbort: true });
  publish();
  await settled();
  const rows = [{ state: "paused" }, { isAwaited: false }, { isBroken: true }] as const;
  for (const [i, row] of rows.entries()) {
    await report({ state: "progressing", readyPods: 0, engines: noEngines, ...row });
    const { versions } = await call(methods.versions, { path: model });
    assert.equal(
      rolloutOf({ model, path: `${model}/v${i + 2}` as Path }, versions).state,
      i === 0 ? "done" : "running",
    );
    publish();
    assert.equal(await settled(), `v${i + 3} progressing workloads`);
  }
});

test("publish --wait does not take a version for rolled out in the moment before it is aborted", async (t) => {
  const { call, publish, report, settled, master } = await start(t, { autoAbort: true });
  publish();
  await settled();
  await report(crashed);
  await master.until("v2 is rejected", async () => {
    const { versions } = await call(methods.versions, { path: model });
    assert.notEqual(rolloutOf({ model, path: `${model}/v2` as Path }, versions).state, "done");
    return versions.find(({ isRejected }) => isRejected === true);
  });
});

test("doctor fails for a workload that has missed its deadline, also while the name is paused", async (t) => {
  const { call, report, settled, doctor } = await start(t);
  await call(methods.changeRollout, { path, action: "pause" });
  await report(crashed);
  assert.equal(await settled(), "v1 paused paused");
  assert.deepEqual(await doctor(), ["rollout-workload problem", "rollout-held warning"]);
});

test("the workloads of a main that no policy drives are judged against the latest upload", async (t) => {
  const { master, call, report, doctor } = await start(t);
  const other = "/m/other" as Path;
  const upload = async (name: string): Promise<string> => {
    for (const file of ["model.safetensors", "checkpoint-5/model.safetensors", ".cache/notes", "log.tmp"])
      master.memory.put(`other/${name}/${file}`, new Uint8Array(100));
    await master.clock.sleep(settleMs);
    const { commit } = await call(methods.revision, { path: `${other}/${name}`, revision: "main" });
    await call(methods.setAttributes, { path: other, set: { [mainAttribute]: name } });
    return commit;
  };
  const stateAfter = async (fields: Partial<WorkloadReportRow>) => {
    await report({ model: other, alias: "main", ...fields });
    return (await call(methods.rollouts, { path: other })).rollouts[0]?.state;
  };
  const [old, commit] = [await upload("v1"), await upload("v2")];
  assert.equal(await stateAfter({ commit: old }), "progressing");
  assert.equal(await stateAfter({ commit }), "complete");
  assert.equal(await stateAfter({ commit, ...crashed }), "failed");
  assert.deepEqual(await doctor(), ["rollout-failed problem"]);
});

test("a controller that stops reporting fails doctor, and does not hold later versions back", async (t) => {
  const { publish, pass, settled, doctor } = await start(t, { autoAbort: true });
  publish();
  for (let ms = 0; ms < workloadLimits.staleMs; ms += settleMs) await pass();
  assert.equal(await settled(), "v2 failed workload-failed");
  assert.deepEqual(await doctor(), ["rollout-failed problem"]);
  publish();
  assert.equal(await settled(), "v3 failed workload-failed");
});

test("why says that a name is paused, and does not advise setting it by hand", async (t) => {
  const { call, publish, settled } = await start(t);
  await call(methods.changeRollout, { path, action: "pause" });
  publish();
  assert.equal(await settled(), "v1 paused paused");
  const { waits } = await call(methods.why, { path: model });
  assert.match(waits[0]?.message ?? "", /has paused it: run `headpond rollout resume/);
  assert.doesNotMatch(JSON.stringify(waits), /alias set|by hand/);
});

for (const seed of [1, 2, 3]) {
  test(`the status, the versions and why agree in a random history (seed ${seed})`, async (t) => {
    const random = new Random(seed);
    const { call, publish, report, settled } = await start(t, { autoAbort: random.chance(0.5) });
    const steer = (action: "pause" | "resume" | "abort") => () =>
      call(methods.changeRollout, { path, action }).catch(ignoring("not-found"));
    const steps: (() => unknown)[] = [
      publish,
      publish,
      () => report(),
      () => report(crashed),
      steer("pause"),
      steer("resume"),
      steer("resume"),
      steer("abort"),
    ];
    for (let i = 0; i < 20; i++) {
      await random.pick(steps)();
      await settled();
    }
  });
}

test("an abort waits for another team's pending pods, but not beyond their deadline", async (t) => {
  const { publish, report, settled } = await start(t, { autoAbort: true });
  const pending = { state: "progressing", readyPods: 0, engines: { ...noEngines, pending: 2 } } as const;
  publish();
  await settled();
  await report(pending, crashed);
  assert.equal(await settled(), "v2 progressing workloads");
  await report({ ...pending, state: "failed" }, crashed);
  assert.equal(await settled(), "v1 progressing workloads");
});

test("only the named teams count, until the policy says otherwise in so many words", async (t) => {
  const { call, publish, report, settled, status } = await start(t, { autoAbort: true, verdictTeams: ["ml"] });
  const policy = { name: "chat", match: [model], to: "all", alias: "prod", autoAbort: true };
  publish();
  await settled();
  await report({}, { ...crashed, engines: { ...noEngines, failed: 5 } });
  assert.equal(await settled(), "v2 complete -");
  assert.match(describeLaggards(await status()).join(), /other.chat is failed.*does not count: team other/);
  await assert.rejects(call(methods.setPolicy, { ...policy, verdictTeams: ["*"] }), /is not a team/);
  assert.deepEqual((await call(methods.setPolicy, { ...policy, keep: 2, ifVersion: 1 })).verdictTeams, ["ml"]);
  assert.equal(await settled(), "v2 complete -");
  await call(methods.setPolicy, { ...policy, verdictTeams: [], ifVersion: 2 });
  assert.equal(await settled(), "v1 progressing workloads");
});
