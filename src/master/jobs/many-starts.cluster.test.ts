/** Starts are never refused for their number: those of one model share a load, and other loads queue. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import type { JobId } from "../../base/ids.ts";
import { masterService } from "../../rpc/master-service.ts";
import { FakeWorker, TestMaster, type Verdict } from "../../testing/fixtures/master.ts";

const { methods } = masterService;
const shards = 4;

/** Workers receive nothing until `arrive` is called. Each has space for five models. */
async function start(context: TestContext, workerCount: number, jobs = {}) {
  const master = await TestMaster.start({ virtual: true, limits: { jobs } });
  for (const model of ["a", "b", "c", "d"]) {
    for (let i = 0; i < shards; i++) master.memory.put(`${model}/${i}.safetensors`, new Uint8Array(100));
  }
  await master.mount();
  const gate = Promise.withResolvers<Verdict>();
  const options = { capacityBytes: 500 * shards, onLoad: () => gate.promise };
  const workers = await Promise.all(
    Array.from({ length: workerCount }, (_, i) => FakeWorker.attach(master, { ...options, id: `w${i}` })),
  );
  context.after(async () => {
    await Promise.all(workers.map((worker) => worker.close()));
    await master.close();
  });
  const load = async (model: string, { to = "worker=w0", priority = 5, client = master.client } = {}) =>
    (await client.call(methods.load, { path: `/m/${model}`, to, priority })).job.id;
  const outcome = async (id: JobId, client = master.client) => {
    let state: string | undefined;
    for await ({ state } of client.openStream(methods.watchJob, { id }));
    return state;
  };
  return { master, workers, load, outcome, arrive: () => gate.resolve({ ok: true }) };
}

function orderedJobs({ orders }: FakeWorker): JobId[] {
  return [...new Set(orders.flatMap((order) => (order.kind === "load" ? order.jobId : [])))];
}

test("a thousand concurrent cold starts of one model all load at once, and all succeed", async (context) => {
  const { master, workers, load, outcome, arrive } = await start(context, 1000);
  const starts = workers.map(async ({ id }) => {
    const client = master.connect();
    try {
      return await outcome(await load("a", { to: `worker=${id}`, client }), client);
    } finally {
      await client.close();
    }
  });
  await master.until("every worker loads", () => workers.every((worker) => orderedJobs(worker).length === 1));
  arrive();
  assert.deepEqual(new Set(await Promise.all(starts)), new Set(["succeeded"]));
  assert.ok(workers.every(({ held }) => held.size === shards));
});

test("starts of one model on one worker reserve its space once", async (context) => {
  const { load, outcome, arrive } = await start(context, 1);
  await Promise.all([..."aaaaaaaab"].map((model) => load(model)));
  const other = await load("c");
  arrive();
  assert.equal(await outcome(other), "succeeded");
});

test("other loads queue in order, also under a new leader, unless they are more urgent or cached", async (context) => {
  const { master, workers, load, outcome, arrive } = await start(context, 1, { runningMax: 1 });
  const worker = workers[0] as FakeWorker;
  const [first, second, third] = [await load("a"), await load("b"), await load("c")];
  await master.restart();
  await worker.reattach();
  const { waits } = await master.client.call(methods.why, { job: second });
  assert.equal(waits[0]?.cause, "queued");
  await master.client.call(methods.cancelJob, { id: first });
  await master.clock.sleep(500);
  const urgent = await load("d", { priority: 9 });
  await worker.have((await master.client.call(methods.open, { path: "/m/a/0.safetensors" })).file);
  const cached = await load("a/0.safetensors");
  await master.clock.sleep(500);
  assert.deepEqual(orderedJobs(worker), [first, second, urgent, cached]);
  arrive();
  assert.equal(await outcome(third), "succeeded");
});

test("workers learn which loads are starts, also from clients that do not say so and under a new leader", async (context) => {
  const { master, workers } = await start(context, 2);
  const worker = workers[0] as FakeWorker;
  const requests = [
    [{ to: "worker=w0" }, true],
    [{ to: "worker=w0", priority: 8 }, true],
    [{ to: "all", priority: 0, isStart: true }, true],
    [{ to: "worker=w0", isStart: false }, undefined],
    [{ to: "worker=w0", priority: 4 }, undefined],
    [{ to: "worker=w0", pin: true }, undefined],
    [{ to: "worker=w0|w1", priority: 9 }, undefined],
  ] as const;
  const expected = new Map<JobId, boolean | undefined>();
  for (const [request, isStart] of requests) {
    const { job } = await master.client.call(methods.load, { path: "/m/a", ...request });
    assert.equal(job.isStart, isStart, JSON.stringify(request));
    expected.set(job.id, isStart);
  }
  await master.restart();
  worker.orders.length = 0;
  await worker.reattach();
  await master.until("all are ordered again", () => orderedJobs(worker).length === expected.size);
  const ordered = worker.orders.flatMap((order) =>
    order.kind === "load" ? [[order.jobId, order.isStart] as const] : [],
  );
  assert.deepEqual(new Map(ordered), expected);
});
