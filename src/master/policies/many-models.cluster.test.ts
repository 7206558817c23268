/** What one model costs the leader does not depend on the other models. These tests count work, and measure no time. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { compareCodePoints } from "../../base/compare.ts";
import { masterService } from "../../rpc/master-service.ts";
import { eventually, FakeWorker, TestMaster } from "../../testing/fixtures/master.ts";
import { TreeListing } from "../../under-store/object/tree-listing.ts";
import type { UnderStore } from "../../under-store/under-store.ts";
import { AccessService } from "../auth/access-service.ts";
import { Jobs } from "../jobs/jobs.ts";
import { WorkerOrders } from "../leader/worker-orders.ts";
import { EarlierCommits } from "../models/earlier-commits.ts";
import { Protection } from "../pins/protection.ts";
import { ReplicationManager } from "../replication/replication-manager.ts";
import { loopLimits, never } from "../state/loop.ts";
import { PassPacing } from "../state/pass-pacing.ts";
import { AliasStore } from "./alias-store.ts";
import { EvaluationQueue } from "./evaluation-queue.ts";
import { ModelEvaluator } from "./model-evaluator.ts";
import { PolicyDecider } from "./policy-decider.ts";
import { RolloutController } from "./rollout-controller.ts";
import { reportLimits } from "./rollout-reports.ts";

const { methods } = masterService;

async function start(t: TestContext, count: number, sync = "never") {
  const limits = { settleMs: 10, jobs: { tickMs: 10 }, replication: { intervalMs: 10 }, publishing: { quietMs: 10 } };
  const master = await TestMaster.start({ limits });
  const keys: string[] = [];
  const put = (version: string): void => {
    for (const name of ["config.json", "model.safetensors"]) {
      keys.push(`${version}/${name}`);
      master.memory.put(`${version}/${name}`, Buffer.from(name === "config.json" ? "{}" : `weights of ${version}`));
    }
  };
  for (let i = 0; i < count; i++) put(`c${i}/v1`);
  await master.mount({ sync });
  const failing = new Set<string>();
  const hanging = new Set<string>();
  const worker = await FakeWorker.attach(master, {
    id: "w1",
    onLoad: ({ path }) =>
      [...hanging].some((each) => path.startsWith(each))
        ? new Promise(() => {})
        : { ok: ![...failing].some((each) => path.startsWith(each)) },
  });
  t.after(async () => {
    await worker.close();
    await master.close();
  });
  const syncNow = async (path: string): Promise<void> => {
    for await (const _ of master.client.openStream(methods.sync, { path, recursive: true }));
  };
  await syncNow("/m");
  for (let i = 0; i < count; i++)
    await master.client.call(methods.setPolicy, { name: `c${i}`, match: [`/m/c${i}`], to: "all", alias: "prod" });
  const targets = async () => (await master.client.call(methods.aliases, {})).aliases.map(({ target }) => target.path);
  await eventually("all are served", async () => (await targets()).length === count);
  const serves = (version: string) =>
    eventually(`${version} is served`, async () => (await targets()).some((path) => path === `/m/${version}`));
  const publish = async (version: string): Promise<void> => {
    put(version);
    await syncNow(`/m/${version}`);
  };
  const add = async (model: string): Promise<void> => {
    put(`${model}/v1`);
    await master.client.call(methods.setPolicy, { name: model, match: [`/m/${model}`], to: "all", alias: "prod" });
  };
  const addEmpty = async (policies: number): Promise<void> => {
    for (let i = 0; i < policies; i++)
      await master.client.call(methods.setPolicy, { name: `empty${i}`, match: [`/m/empty${i}`] });
  };
  /** Gives the store a recursive listing of one page. */
  const listTreeAfter = (before: () => Promise<void> | void): void => {
    const listTree: UnderStore["listTree"] = () => async () => {
      await before();
      const heads = await Promise.all(keys.toSorted(compareCodePoints).map((key) => master.memory.head(key)));
      const files = heads.flatMap((entry) =>
        entry?.kind === "file" ? { ...entry.info, objectKey: entry.info.key } : [],
      );
      return { directories: new TreeListing("", "").page(files, true) ?? [], isLast: true };
    };
    Object.assign(master.store, { listTree });
  };
  return { master, worker, failing, hanging, put, add, addEmpty, publish, serves, syncNow, listTreeAfter };
}

test("a publish, a rollback and a policy's change evaluate only their own model", async (t) => {
  t.mock.property(loopLimits as { sweepMs: number }, "sweepMs", 3_600_000);
  const turns = t.mock.method(EvaluationQueue.prototype, "next");
  const started = t.mock.method(Jobs.prototype, "load").mock;
  const ended = t.mock.method(RolloutController.prototype, "onLoadEnded").mock;
  const { master, publish, serves } = await start(t, 20);
  await publish("c0/v2");
  await serves("c0/v2");
  // The end of a load causes an evaluation, and on a busy machine the leader notes it long after the switch.
  await eventually("all loads have ended", () => ended.callCount() === started.callCount());
  const queue = turns.mock.calls.at(-1)?.this as EvaluationQueue;
  await eventually("no evaluation waits", () => queue.dueInMs === never);
  const { mock } = t.mock.method(ModelEvaluator.prototype, "evaluate");
  await publish("c7/v2");
  await serves("c7/v2");
  await master.client.call(methods.setAlias, { path: "/m/c7@prod", target: "/m/c7/v1", rollback: true, check: false });
  await master.client.call(methods.setPolicy, { name: "c7", match: ["/m/c7"], to: "all", alias: "prod", keep: 3 });
  await publish("c7/v3");
  await serves("c7/v3");
  const evaluated = mock.calls.map(({ arguments: [{ directory }] }) => directory);
  assert.deepEqual(
    [...new Set(evaluated)].filter((path) => path !== "/m/c0"),
    ["/m/c7"],
  );
});

test("a model whose evaluation fails delays no other", async (t) => {
  const { publish, serves } = await start(t, 3);
  const decide = Reflect.get(PolicyDecider.prototype, "decide");
  const { mock } = t.mock.method(
    PolicyDecider.prototype,
    "decide",
    function (this: PolicyDecider, ...args: Parameters<typeof decide>) {
      return args[1]?.within === "/m/c0" ? Promise.reject(new Error("a planted bug")) : decide.apply(this, args);
    },
  );
  for (const model of ["c0", "c1"]) await publish(`${model}/v2`);
  await serves("c1/v2");
  await serves("c0/v1");
  mock.restore();
  await serves("c0/v2");
});

test("the checks of a large cluster skip the models at rest, and still find the one that is stuck", async (t) => {
  const { master, failing, publish, serves } = await start(t, 10);
  const check = async () => {
    const { rollouts } = await master.client.call(methods.rollouts, { isUnsettled: true });
    const { policies } = await master.client.call(methods.policies, {});
    return { unsettled: rollouts.map(({ path }) => path), policies };
  };
  const exact = await check();
  t.mock.property(reportLimits, "evaluatedMax", 0);
  assert.deepEqual(await check(), exact);
  const { mock } = t.mock.method(PolicyDecider.prototype, "evaluation");
  await eventually("a check evaluates nothing", async () => {
    mock.resetCalls();
    await check();
    return mock.callCount() === 0;
  });
  failing.add("/m/c4/v2");
  await publish("c4/v2");
  await eventually("the policy names its problem", async () =>
    (await check()).policies.some(({ name, problems }) => name === "c4" && problems.length === 1),
  );
  assert.deepEqual((await check()).unsettled, ["/m/c4@prod"]);
  await publish("c4/v3");
  await serves("c4/v3");
  await eventually("all is settled", async () => (await check()).unsettled.length === 0);
});

test("a heartbeat names the models whose aliases have changed, and also the root after a rollback", async (t) => {
  const { master, worker, publish, serves } = await start(t, 3);
  const idle = { usedBytes: 0, capacityBytes: 2 ** 40, originBytes: 0, originRate: 0, peerRate: 0, problems: [] };
  const beat = (aliases = "") =>
    master.client.call(methods.heartbeat, { workerId: worker.id, incarnation: worker.incarnation, ...idle, aliases });
  const first = await beat();
  assert.equal(first.changedModels, undefined);
  await publish("c1/v2");
  await serves("c1/v2");
  const second = await beat(first.aliases);
  assert.deepEqual(second.changedModels, ["/m/c1"]);
  await master.client.call(methods.setAlias, { path: "/m/c1@prod", target: "/m/c1/v1", rollback: true, check: false });
  const third = await beat(second.aliases);
  assert.notEqual(third.aliases, second.aliases);
  assert.deepEqual(third.changedModels, ["/m/c1", "/"]);
});

test("among many policies, a recursive listing spares the polls of all but the model that has changed", async (t) => {
  const count = 64;
  let rounds = 0;
  let onRound = (): void => {};
  const { master, put, add, serves, listTreeAfter } = await start(t, 0, "3s");
  listTreeAfter(() => {
    rounds++;
    onRound();
  });
  for (let i = 0; i < count; i++) await add(`c${i}`);
  await serves(`c${count - 1}/v1`);
  const { mock } = t.mock.method(master.memory, "list");
  const before = rounds;
  onRound = () => {
    if (rounds !== before + 2) return;
    mock.resetCalls();
    put("c7/v2");
  };
  await serves("c7/v2");
  const models = new Set(mock.calls.map(({ arguments: [key] }) => key.split("/")[0]));
  assert.deepEqual(
    [...models].filter((name) => name !== ""),
    ["c7"],
  );
});

test("polls go on although a recursive listing takes longer than the mount's interval", async (t) => {
  const { put, add, addEmpty, serves, listTreeAfter } = await start(t, 0, "200ms");
  let rounds = 0;
  listTreeAfter(async () => {
    rounds++;
    await setTimeout(300);
  });
  await add("c7");
  await serves("c7/v1");
  await addEmpty(63);
  await eventually("the listings have begun", () => rounds > 1);
  put("c7/v2");
  await serves("c7/v2");
});

test("a directory that a recursive listing finds changed is polled before that listing ends", async (t) => {
  const { master, put, add, addEmpty, serves, listTreeAfter } = await start(t, 0, "1s");
  await add("c7");
  await serves("c7/v1");
  await addEmpty(63);
  listTreeAfter(() => put("c7/v2"));
  const first = (master.store as UnderStore).listTree?.("");
  const pages = [first, () => new Promise<never>(() => {})];
  const listTree: UnderStore["listTree"] = () => async (signal) => {
    const page = await pages.shift()?.(signal);
    return page && { ...page, isLast: false };
  };
  Object.assign(master.store, { listTree });
  await serves("c7/v2");
});

test("a mount's shorter interval applies at once to the directories that are polled", async (t) => {
  const { master, put, serves } = await start(t, 1, "1h");
  await master.client.call(methods.mount, {
    path: "/m",
    uri: "memory://test",
    options: { sync: "50ms" },
    update: true,
  });
  put("c0/v2");
  await serves("c0/v2");
});

test("a publish before a new leader's first pass does not wait for the evaluation of all models", async (t) => {
  const { master, worker, publish, serves } = await start(t, 20);
  const settled = Promise.withResolvers<void>();
  t.mock.getter(WorkerOrders.prototype, "settled", () => settled.promise);
  t.after(() => settled.resolve());
  await master.restart();
  await worker.reattach();
  const { mock } = t.mock.method(ModelEvaluator.prototype, "evaluate");
  await publish("c7/v2");
  settled.resolve();
  await serves("c7/v2");
  const [first] = mock.calls.map(({ arguments: [{ directory, isAfterEvent }] }) => ({ directory, isAfterEvent }));
  assert.deepEqual(first, { directory: "/m/c7", isAfterEvent: true });
});

test("a policy's change before a new leader's first pass does not wait for the evaluation of all models", async (t) => {
  const { master, worker } = await start(t, 2);
  const settled = Promise.withResolvers<void>();
  t.mock.getter(WorkerOrders.prototype, "settled", () => settled.promise);
  t.after(() => settled.resolve());
  await master.restart();
  await worker.reattach();
  const { mock } = t.mock.method(ModelEvaluator.prototype, "evaluate");
  await master.client.call(methods.setPolicy, { name: "c1", match: ["/m/c1"], to: "all", alias: "canary" });
  settled.resolve();
  const [{ directory, isAfterEvent }] = await eventually("one is evaluated", () => mock.calls[0]?.arguments);
  assert.deepEqual({ directory, isAfterEvent }, { directory: "/m/c1", isAfterEvent: true });
});

test("customers whose directories are numbers are evaluated one by one", async (t) => {
  const { master, add, serves, syncNow } = await start(t, 0);
  for (let i = 1001; i <= 1020; i++) await add(`${i}`);
  await syncNow("/m");
  for (let i = 1001; i <= 1020; i++) await serves(`${i}/v1`);
  const { mock } = t.mock.method(ModelEvaluator.prototype, "evaluate");
  const second = await FakeWorker.attach(master, { id: "w2" });
  t.after(() => second.close());
  await eventually("the new worker has all models", () => second.held.size === 40);
  const evaluated = mock.calls.map(({ arguments: [{ directory }] }) => directory);
  assert.equal(evaluated.filter((path) => path === "/m").length, 0);
});

test("many loads that wait for one bucket do not keep another's from being planned", async (t) => {
  const { master, hanging, put, syncNow } = await start(t, 0);
  await master.client.call(methods.mount, { path: "/n", uri: "memory://other", options: { sync: "never" } });
  hanging.add("/m/");
  for (let i = 0; i < 80; i++) put(`c${i}/v1`);
  await syncNow("/m");
  await master.client.call(methods.setPolicy, { name: "m", match: ["/m/*"], to: "all" });
  const { mock } = t.mock.method(ReplicationManager.prototype, "plan");
  await eventually("all wait", () => mock.calls.some(({ arguments: [demands] }) => demands.length === 80));
  // As with thousands of demands, a plan of all is rare.
  const add = Reflect.get(PassPacing.prototype, "add");
  const shortage = t.mock.method(RolloutController.prototype, "onShortage");
  let wholePlans = 0;
  t.mock.method(PassPacing.prototype, "add", function (this: PassPacing, costMs: number) {
    const isOfWholePlan = shortage.mock.callCount() > wholePlans;
    wholePlans = shortage.mock.callCount();
    add.call(this, isOfWholePlan ? 3_600_000 : costMs);
  });
  await eventually("they have begun to rest", () => wholePlans > 0);
  put("other/v1");
  await master.client.call(methods.setPolicy, { name: "n", match: ["/n/other"], to: "all", alias: "prod" });
  await syncNow("/n/other");
  await eventually("it is served", async () => (await master.client.call(methods.aliases, {})).aliases.length === 1);
});

test("the models of a cache that is lost do not queue before the next publish", async (t) => {
  const { worker, hanging } = await start(t, 24);
  hanging.add("/m/");
  const { mock } = t.mock.method(ModelEvaluator.prototype, "evaluate");
  await worker.drop([...worker.held.keys()]);
  const turns = () => Map.groupBy(mock.calls, ({ arguments: [{ directory }] }) => directory);
  await eventually("all are evaluated", () => turns().size === 24);
  assert.ok([...turns().values()].some(([first]) => first?.arguments[0].isAfterEvent === false));
});

test("the leader does not go through all models in one turn of the event loop", async (t) => {
  const count = 24;
  const { master, worker } = await start(t, count);
  const { client, clock } = master;
  const nowMs = clock.monotonicMs.bind(clock);
  let stepCount = 0;
  // Each step takes a millisecond.
  clock.monotonicMs = () => nowMs() + stepCount;
  const staysSliced = async (name: string, hook: (step: () => void) => void, work: () => Promise<unknown>) => {
    const turns: { steps: number }[] = [];
    let turn: { steps: number } | undefined;
    hook(() => {
      if (turn === undefined) {
        turn = { steps: 0 };
        turns.push(turn);
        queueMicrotask(() => process.nextTick(() => (turn = undefined)));
      }
      turn.steps++;
      stepCount++;
    });
    const first = stepCount;
    await work();
    await eventually(`${name} has seen all`, () => stepCount - first >= count);
    t.mock.restoreAll();
    await t.test(name, () => assert.ok(Math.max(...turns.map(({ steps }) => steps)) < count));
  };
  const callsOf = (prototype: object, method: string) => (step: () => void) => {
    const original = Reflect.get(prototype, method) as (...args: unknown[]) => unknown;
    t.mock.method(prototype as Record<string, typeof original>, method, function (this: object, ...args: unknown[]) {
      step();
      return original.apply(this, args);
    });
  };
  const models = () => client.call(methods.models, { readyOn: worker.id });
  const aliases = () => client.call(methods.aliases, {});
  await staysSliced("to list aliases", callsOf(EarlierCommits.prototype, "overwritten"), aliases);
  await staysSliced("to choose a worker's models", callsOf(AccessService.prototype, "may"), models);
  await staysSliced("to label them", callsOf(AliasStore.prototype, "leadingTo"), models);
  await staysSliced("to compare a worker's pins", callsOf(Protection.prototype, "reasonFor"), () => worker.restart());
});
