/** Policies with owners and labels, and workers that come and go, against fake workers. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { leavingLabel } from "../../base/labels.ts";
import type { Policy } from "../../base/models/policies.ts";
import { masterService } from "../../rpc/master-service.ts";
import { eventually, FakeWorker, type FakeWorkerOptions, TestMaster } from "../../testing/fixtures/master.ts";

const { methods } = masterService;
const limits = {
  settleMs: 10,
  jobs: { tickMs: 10 },
  // No test here may depend on these delays ending.
  replication: { intervalMs: 10, healAfterMs: 600_000, retryAfterMs: 600_000 },
  publishing: { quietMs: 10, retryMs: 20 },
  workers: { lossTimeoutMs: 100 },
};

async function start(context: TestContext, options = {}) {
  const master = await TestMaster.start({ limits, ...options });
  const { client } = master;
  const workers: FakeWorker[] = [];
  context.after(async () => {
    await Promise.all(workers.map((worker) => worker.close()));
    await master.close();
  });
  await master.mount({ sync: "20ms" });
  return {
    client,
    attach: async (id: string, pool: string, more: Partial<FakeWorkerOptions> = {}) => {
      const worker = await FakeWorker.attach(master, { id, labels: { pool }, ...more });
      workers.push(worker);
      return worker;
    },
    publish: (version: string, ...names: string[]) => {
      for (const name of names.length === 0 ? ["model.safetensors"] : names)
        master.memory.put(`chat/${version}/${name}`, Buffer.from(`${version}/${name}`.padEnd(100)));
    },
    set: (name: string, policy: Partial<Policy>) =>
      client.call(methods.setPolicy, { name, match: ["/m/chat"], ...policy }),
    isIn: (policy: string, version: string, state: string) =>
      eventually(`${version} is ${state} for ${policy}`, async () =>
        (await client.call(methods.versions, {})).versions.some(
          (each) => each.policy === policy && each.path.endsWith(version) && each.state === state,
        ),
      ),
    prod: async () => (await client.call(methods.aliases, {})).aliases[0]?.target.path,
    states: async () =>
      (await client.call(methods.clusterStatus, {})).workers.map(({ id, state }) => `${id} ${state}`).join(),
  };
}

const cached = ({ held }: FakeWorker): string =>
  [...held.values()]
    .map(({ file }) => file.path.slice("/m/chat/".length))
    .sort()
    .join();

/** A worker whose loads wait until `open` is called. */
function gate() {
  const { promise, resolve: open } = Promise.withResolvers<void>();
  return { open, onLoad: () => promise.then(() => ({ ok: true })) };
}

test("owners' targets and selections add up, and a version stays until its last owner releases it", async (context) => {
  const { client, attach, publish, set, isIn } = await start(context);
  const [a, b, c] = [await attach("a", "a"), await attach("b", "b"), await attach("c", "c")];
  publish("v1", "model.safetensors", "model.gguf");
  await set("all", { to: "label:pool=a", freeAfterMs: 0 });
  await set("team", { to: "label:pool=b", owner: "team", keep: 2, selection: { weights: "gguf" } });
  await Promise.all([isIn("all", "v1", "ready"), isIn("team", "v1", "ready")]);
  assert.deepEqual([a, b, c].map(cached), ["v1/model.gguf,v1/model.safetensors", "v1/model.gguf", ""]);

  publish("v2", "model.safetensors", "model.gguf");
  await isIn("team", "v1", "kept");
  await eventually("only the team's file of v1 stays", () => !cached(a).includes("v1/model.safetensors"));
  assert.equal(cached(b), "v1/model.gguf,v2/model.gguf");
  await client.call(methods.removePolicy, { name: "team" });
  await eventually("v1 is freed", () => cached(b) === "v2/model.gguf");
});

test("an alias waits for all policies that assign it, and for no other", async (context) => {
  const { client, attach, publish, set, isIn, prod } = await start(context);
  const [slow, other] = [gate(), gate()];
  await Promise.all([attach("a", "a"), attach("b", "b", slow), attach("c", "c", other)]);
  await set("a", { to: "label:pool=a", owner: "a", alias: "prod" });
  await set("b", { to: "label:pool=b", owner: "b", alias: "prod" });
  await set("c", { to: "label:pool=c", owner: "c" });
  publish("v1");
  await isIn("a", "v1", "ready");
  await isIn("b", "v1", "loading");
  assert.equal(await prod(), undefined);
  slow.open();
  await eventually("the alias switches", async () => (await prod()) === "/m/chat/v1");
  await isIn("c", "v1", "loading");

  publish("v0");
  await client.call(methods.setAlias, { path: "/m/chat@prod", target: "/m/chat/v0", whenReady: true });
  await eventually("a manual switch follows the same targets", async () => (await prod()) === "/m/chat/v0");
  other.open();
});

test("owners on the same worker share one load and its space", async (context) => {
  const { client, attach, publish, set } = await start(context);
  await attach("a", "a", { capacityBytes: 150 });
  await Promise.all(["x", "y"].map((owner) => set(owner, { to: "all", owner })));
  publish("v1");
  await eventually("both are ready", async () => {
    const { versions } = await client.call(methods.versions, {});
    return versions.filter(({ state }) => state === "ready").length === 2;
  });
  assert.equal((await client.call(methods.jobs, {})).jobs.length, 1);
});

test("an owner cannot publish a version before the governing policy's marker", async (context) => {
  const { attach, publish, set, isIn } = await start(context);
  await attach("a", "a");
  await set("all", { marker: "DONE" });
  await set("team", { to: "all", owner: "team" });
  await assert.rejects(set("own", { owner: "own", marker: "OTHER" }), /has an owner and a marker/);
  publish("v1");
  await isIn("team", "v1", "waiting");
  publish("v1", "DONE");
  await isIn("team", "v1", "ready");
});

test("a new or relabelled worker is filled at once, even during another's load", async (context) => {
  const { attach, publish, set, isIn } = await start(context);
  await attach("first", "a");
  const relabelled = await attach("relabelled", "b");
  publish("v1");
  await set("a", { to: "label:pool=a" });
  await isIn("a", "v1", "ready");
  relabelled.labels = { pool: "a" };
  await relabelled.reattach();
  await eventually("the relabelled worker has it", () => cached(relabelled) !== "");
  const stuck = gate();
  const slow = await attach("slow", "a", stuck);
  await eventually("the slow worker loads", () => slow.orders.some(({ kind }) => kind === "load"));
  const fresh = await attach("fresh", "a");
  await eventually("the new worker has it", () => cached(fresh) !== "");
  stuck.open();
});

test("a leaving worker holds up no alias, still takes loads that name it, and is never lost", async (context) => {
  const { client, attach, publish, set, prod, states } = await start(context);
  await attach("a", "a");
  const leaving = await attach("b", "a", { labels: { [leavingLabel]: "true" } });
  publish("v1");
  await set("all", { to: "all", alias: "prod" });
  await eventually("the alias switches", prod);
  assert.deepEqual([await states(), cached(leaving)], ["a live,b draining", ""]);
  const { job } = await client.call(methods.load, { path: "/m/chat/v1", to: "worker=b" });
  await eventually("the load ends", async () => (await client.call(methods.job, job)).state === "succeeded");
  await leaving.detach();
  await eventually("it is removed", async () => (await states()) === "a live");
});

test("a forgotten worker is removed, and is monitored again if it returns", async (context) => {
  const { client, attach, states } = await start(context);
  const worker = await attach("a", "a");
  const forget = () => client.call(methods.forgetWorker, { worker: worker.id });
  await worker.detach();
  await eventually("it is lost", async () => (await states()) === "a lost");
  assert.deepEqual(await forget(), { wasKnown: true });
  await eventually("it is removed", async () => (await states()) === "");
  assert.deepEqual(await forget(), { wasKnown: false });
  await worker.restart();
  await worker.detach();
  await eventually("it is lost again", async () => (await states()) === "a lost");
});
