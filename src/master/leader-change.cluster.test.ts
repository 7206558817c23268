/** A master that stops or starts leading never reports what it does not know as absent. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { WorkerId } from "../base/ids.ts";
import { masterService } from "../rpc/master-service.ts";
import type { RequestContext } from "../rpc/server.ts";
import { eventually, FakeWorker, TestMaster } from "../testing/fixtures/master.ts";

const { methods } = masterService;

test("a watch ends with not-leader when its master stops leading, and the next leader has the outcome", async (t) => {
  const master = await TestMaster.start();
  t.after(() => master.close());
  master.memory.put("acme/tiny/model.safetensors", Buffer.from("weights"));
  await master.mount();
  const released = Promise.withResolvers<void>();
  const worker = await FakeWorker.attach(master, {
    id: "w1",
    onLoad: () => released.promise.then(() => ({ ok: true })),
  });
  t.after(() => worker.close());
  const { job } = await master.client.call(methods.load, { path: "/m/acme/tiny", to: "all" });
  const context = { signal: new AbortController().signal, peer: { role: "client" } } as RequestContext;
  const watch = master.master.handlers.watchJob({ id: job.id }, context)[Symbol.asyncIterator]();
  await watch.next();
  await master.restart();
  await assert.rejects(watch.next(), { code: "not-leader" });
  released.resolve();
  await worker.reattach();
  await eventually(
    "the job's end",
    async () => (await master.client.call(methods.job, { id: job.id })).state === "succeeded",
  );
  await master.restart();
  assert.equal((await master.client.call(methods.job, { id: job.id })).state, "succeeded");
});

test("a new leader waits for the workers before it reports drains and models", async (t) => {
  const master = await TestMaster.start({ limits: { settleMs: 3_600_000, settleMaxMs: 3_600_000 } });
  t.after(() => master.close());
  const { client } = master;
  assert.equal((await client.call(methods.clusterStatus, {})).awaitsWorkers, true);
  const calls = [
    client.call(methods.drain, { worker: "w1" as WorkerId }),
    client.call(methods.drains, {}),
    client.call(methods.models, {}),
    client.call(methods.versions, {}),
    client.call(methods.policies, {}),
    client.call(methods.planPolicies, {}),
    client.call(methods.free, { path: "/" }),
    client.call(methods.raiseFeatureLevel, {}),
  ];
  await Promise.all(
    calls.map((call) => assert.rejects(call, { code: "overloaded", message: /waiting for the workers/ })),
  );
});
