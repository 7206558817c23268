/** Customers who share a mount do not wait for each other's directories and loads. Virtual time, and default limits. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import { checkCluster } from "../../base/status/checks.ts";
import { masterService } from "../../rpc/master-service.ts";
import { FakeWorker, TestMaster } from "../../testing/fixtures/master.ts";
import type { UnderStoreFault } from "../../testing/under-stores/faulty.ts";
import { jobLimits } from "../jobs/jobs.ts";
import { JobPlanner } from "../jobs/planner.ts";
import { backlogLimits } from "../replication/policy-backlog.ts";
import { replicationLimits } from "../replication/replication-manager.ts";

const { methods } = masterService;
const intervalMs = 10_000;
const named = (prefix: string, length: number): string[] => Array.from({ length }, (_, i) => `${prefix}${10 + i}`);
const denial = { kind: "error", error: new HeadpondError("denied", "403 AccessDenied") } as const;

async function start(t: TestContext, root?: string) {
  const master = await TestMaster.start({ virtual: true, ...(root && { root }) });
  const { clock } = master;
  if (root !== undefined) master.memory.put(`${root}/model.safetensors`, Buffer.from("weights"));
  await master.mount({ sync: `${intervalMs}ms` });
  const worker = await FakeWorker.attach(master, {
    id: "w1",
    beatsBy: { sleep: (_, signal) => clock.sleep(5000, signal) },
    onLoad: ({ path }) => (path.startsWith("/m/slow/") ? new Promise(() => {}) : { ok: true }),
  });
  t.after(async () => {
    await worker.close();
    await master.close();
  });
  const put = (models: readonly string[], version: string): void => {
    for (const model of models) {
      master.memory.put(`${model}/${version}/config.json`, Buffer.from("{}"));
      master.memory.put(`${model}/${version}/model.safetensors`, Buffer.from(`weights of ${model} ${version}`));
      master.memory.put(`${model}/${version}/_SUCCESS`, Buffer.alloc(0));
    }
  };
  const follow = async (patterns: readonly string[], priority = 5): Promise<void> => {
    for (const pattern of patterns) {
      const name = pattern.replace(/\W/g, "x");
      await master.client.call(methods.setPolicy, {
        name,
        match: [`/m/${pattern}`],
        to: "all",
        alias: "prod",
        priority,
      });
    }
  };
  /** The bound is in virtual time: one poll, and the time that a rollout may take. */
  const until = async (what: string, check: () => Promise<boolean>): Promise<void> => {
    for (const endMs = clock.monotonicMs() + intervalMs + 15_000; !(await check()); await clock.sleep(1000))
      assert.ok(clock.monotonicMs() < endMs, `it never came: ${what}`);
  };
  const serve = (models: readonly string[], version: string) =>
    until(`${version} is served`, async () => {
      const targets = (await master.client.call(methods.aliases, {})).aliases.map(
        ({ target }) => target.path as string,
      );
      return models.every((model) => targets.includes(`/m/${model}/${version}`));
    });
  const harm = (directory: string, fault: UnderStoreFault) => {
    const key = new RegExp(`^${directory}(/|$)`);
    const ends = (["list", "head"] as const).map((operation) => master.store.inject({ operation, key, fault }));
    return (): void => ends.forEach((end) => void end());
  };
  const stateOf = async (model: string) =>
    (await master.client.call(methods.rollouts, { path: `/m/${model}@prod` })).rollouts[0]?.state;
  const unlisted = async () =>
    (await master.client.call(methods.why, {})).waits.filter(({ problem }) => problem === "unlisted");
  const rollBack = (model: string) =>
    master.client.call(methods.setAlias, {
      path: `/m/${model}@prod`,
      target: `/m/${model}/v1`,
      rollback: true,
      whenReady: true,
    });
  return { master, worker, put, follow, until, serve, harm, stateOf, unlisted, rollBack };
}

const customers = named("c", 10);
const faults = {
  "is denied": () => denial,
  fails: () => ({ kind: "error", error: new HeadpondError("under-store", "500 InternalError") }),
  hangs: (until) => ({ kind: "wait", until }),
} satisfies Record<string, (until: Promise<void>) => UnderStoreFault>;

for (const [layout, patterns] of Object.entries({ "a policy each": customers, "one pattern": ["c*"] })) {
  for (const [name, faultOf] of Object.entries(faults)) {
    test(`with ${layout}, a directory that ${name} is named and hides no other's versions`, async (t) => {
      const { master, put, follow, until, serve, harm, stateOf, unlisted } = await start(t);
      put(customers, "v1");
      await follow(patterns);
      await serve(customers, "v1");
      const answer = Promise.withResolvers<void>();
      t.after(() => answer.resolve());
      const end = harm("c10", faultOf(answer.promise));
      for (const version of ["v2", "v3"]) {
        put(customers, version);
        await serve(customers.slice(1), version);
      }
      await until("it is named", async () => (await unlisted()).length > 0);
      const waits = await unlisted();
      assert.deepEqual(
        waits.map(({ path }) => path),
        ["/m/c10"],
      );
      assert.deepEqual([await stateOf("c10"), await stateOf("c11")], ["failed", "complete"]);
      const [cluster, { rollouts }] = [
        await master.client.call(methods.clusterStatus, {}),
        await master.client.call(methods.rollouts, {}),
      ];
      const problems = checkCluster({ cluster, nowMs: master.clock.wallMs(), waits, rollouts: { rollouts } }).filter(
        ({ state }) => state === "problem",
      );
      assert.deepEqual(
        problems.map(({ code, message }) => [code, message.includes("/m/c10")]),
        [["unlisted", true]],
      );
      end();
      answer.resolve();
      await serve(["c10"], "v3");
      await until("it is complete", async () => (await stateOf("c10")) === "complete");
      assert.deepEqual(await unlisted(), []);
    });
  }
}

test("no rollout is complete while its store is down, also if its polls are skipped", async (t) => {
  const { master, put, follow, until, serve, harm, stateOf } = await start(t);
  const all = named("c", 60);
  const are = (state: string) => async () => (await Promise.all(all.map(stateOf))).every((each) => each === state);
  put(all, "v1");
  await follow(all);
  await serve(all, "v1");
  const end = harm(".*", { kind: "error", error: new HeadpondError("unavailable", "ECONNREFUSED") });
  await master.clock.sleep(intervalMs / 2);
  assert.ok(await are("complete")(), "a short outage fails nothing");
  await until("all have failed", are("failed"));
  end();
  await until("all are complete", are("complete"));
});

test("a model that cannot be polled is still read and rolled back, and its policy rejects nothing", async (t) => {
  const { master, put, follow, until, serve, harm, stateOf, unlisted, rollBack } = await start(t);
  await follow(["chat"]);
  for (const version of ["v1", "v2"]) {
    put(["chat"], version);
    await serve(["chat"], version);
  }
  harm("chat", denial);
  await until("it is not complete", async () => (await stateOf("chat")) === "failed");
  const [rollout] = (await master.client.call(methods.rollouts, { path: "/m/chat@prod" })).rollouts;
  assert.deepEqual([rollout?.cause, rollout?.rejected], ["unlisted", []]);
  const before = master.store.requests("list");
  for (let i = 0; i < 50; i++) await master.client.call(methods.stat, { path: "/m/chat/v2/config.json" });
  assert.ok(master.store.requests("list") - before < 5, "readers do not repeat a refused listing");
  await rollBack("chat");
  await serve(["chat"], "v1");
  await master.clock.sleep(2 * intervalMs);
  assert.equal((await unlisted()).length, 1);
});

test("a denied directory is named only while a policy can match in it, also if it was never listed", async (t) => {
  const { master, put, follow, until, harm, unlisted } = await start(t);
  put(["new/chat", "a/c1/chat", "a/c1/private"], "v1");
  for (const directory of ["new", "a/c1/private"]) harm(directory, denial);
  await follow(["a/*/chat", "new/chat"]);
  await master.clock.sleep(2 * intervalMs);
  assert.deepEqual(
    (await unlisted()).map(({ path }) => path),
    ["/m/new/chat"],
  );
  await master.client.call(methods.removePolicy, { name: "newxchat" });
  await until("nothing is named", async () => (await unlisted()).length === 0);
});

for (const stage of ["transfers", "plans"]) {
  test(`a rollout does not wait for the ${stage} of a dozen other models`, async (t) => {
    t.mock.property(replicationLimits as { retryAfterMs: number }, "retryAfterMs", 2000);
    const { master, put, follow, until, serve } = await start(t);
    const others = named("slow/m", 12);
    put(others, "v1");
    const planned = Promise.withResolvers<void>();
    t.after(() => planned.resolve());
    const make = Reflect.get(JobPlanner.prototype, "make");
    t.mock.method(JobPlanner.prototype, "make", async function (this: JobPlanner, ...args: Parameters<typeof make>) {
      if (stage === "plans" && args[1].path.startsWith("/m/slow/")) await planned.promise;
      return make.apply(this, args);
    });
    await follow(["slow/*", "chat"]);
    const jobCount = async () => (await master.client.call(methods.jobs, {})).jobs.length;
    await until("all have begun", async () => (await jobCount()) === others.length);
    put(["chat"], "v1");
    await serve(["chat"], "v1");
    // The time of their retry has passed, and none has started twice.
    assert.equal(await jobCount(), others.length + 1);
    planned.resolve();
  });
}

test("a rollout does not wait for the checks of a dozen other models", async (t) => {
  const { master, put, follow, serve } = await start(t);
  put(named("slow/m", 12), "v1");
  master.store.inject({ operation: "read", key: /^slow\//, fault: { kind: "hang" } });
  await follow(["slow/*"]);
  await master.clock.sleep(5000);
  assert.ok(master.store.requests("read") >= 8);
  put(["chat"], "v1");
  await follow(["chat"]);
  await serve(["chat"], "v1");
});

test("a rollout does not wait for a queue that is full of loads that hang", async (t) => {
  t.mock.property(jobLimits as { runningMax: number }, "runningMax", 4);
  const { master, put, follow, serve } = await start(t);
  put(named("slow/m", 6), "v1");
  await follow(["slow/*"]);
  await master.clock.sleep(5000);
  put(["chat"], "v1");
  await follow(["chat"]);
  await serve(["chat"], "v1");
});

test("a full queue gets no more loads of policies, but a more urgent rollout and a rollback pass it", async (t) => {
  t.mock.property(jobLimits as { runningMax: number }, "runningMax", 4);
  t.mock.property(jobLimits as { stalledMax: number }, "stalledMax", 0);
  t.mock.property(backlogLimits as { startsMax: number }, "startsMax", 2);
  const { master, worker, put, follow, serve, rollBack } = await start(t);
  await follow(["chat"]);
  for (const version of ["v1", "v2"]) {
    put(["chat"], version);
    await serve(["chat"], version);
  }
  put(named("slow/m", 12), "v1");
  put(["urgent"], "v1");
  await follow(["slow/*"]);
  await master.clock.sleep(intervalMs);
  const { jobs } = await master.client.call(methods.jobs, {});
  const activeCount = jobs.filter(({ state }) => state === "running").length;
  assert.ok(activeCount > 4 && activeCount <= 6, `${activeCount} jobs`);
  await follow(["urgent"], 6);
  await serve(["urgent"], "v1");
  await worker.drop([...worker.held].flatMap(([id, { file }]) => (file.path.startsWith("/m/chat/v1/") ? id : [])));
  await rollBack("chat");
  await serve(["chat"], "v1");
});

test("a repository whose check for new commits keeps failing is named, but not after one refusal", async (t) => {
  const { master, put, until, unlisted } = await start(t, "c1/v1");
  const state = async () => (await master.client.call(methods.rollouts, { path: "/m" })).rollouts[0]?.state;
  put(["c1"], "v1");
  await master.client.call(methods.setPolicy, { name: "one", match: ["/m"], to: "all", alias: "prod" });
  await until("it is complete", async () => (await state()) === "complete");
  const before = master.store.requests("currentRoot");
  const end = master.store.inject({ operation: "currentRoot", fault: denial });
  await until("it is refused", async () => master.store.requests("currentRoot") > before);
  await master.clock.sleep(20_000);
  assert.equal(await state(), "complete");
  await until("it is named", async () => (await unlisted()).length === 1);
  assert.equal(await state(), "failed");
  end();
  await master.clock.sleep(intervalMs);
  await until("it is complete again", async () => (await state()) === "complete");
});
