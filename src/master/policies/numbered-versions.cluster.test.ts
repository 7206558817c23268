/** Directories that are versions only because their siblings differ from them in a final number. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { masterService } from "../../rpc/master-service.ts";
import { eventually, FakeWorker, TestMaster } from "../../testing/fixtures/master.ts";

const { methods } = masterService;
const path = "/models/acme/actor";

async function start(t: TestContext, names: readonly string[]) {
  const limits = { jobs: { tickMs: 50 }, replication: { intervalMs: 50 }, publishing: { quietMs: 50 } };
  const master = await TestMaster.start({ virtual: true, limits });
  const { client, memory, clock } = master;
  await client.call(methods.mount, { path: "/models", uri: "memory://test", options: { sync: "500ms" } });
  const worker = await FakeWorker.attach(master, { id: "w1" });
  t.after(async () => {
    await worker.close();
    await master.close();
  });
  const put = (name: string): void => {
    memory.put(`acme/actor/${name}/config.json`, Buffer.from("{}"));
    memory.put(`acme/actor/${name}/model.safetensors`, Buffer.from(`weights of ${name}`));
  };
  for (const name of names) put(name);
  await client.call(methods.setPolicy, { name: "actor", match: [path], to: "all", alias: "prod" });
  const serves = (target: string) =>
    eventually(
      `prod is ${target}`,
      async () => (await client.call(methods.aliases, {})).aliases[0]?.target.path === target,
      clock,
    );
  const prunable = async () =>
    (await client.call(methods.planPrune, { path, keep: 1 })).versions.map((each) => each.path);
  return { client, put, serves, prunable };
}

test("a long series of numbered checkpoints is rolled out, named and pruned like any other", async (t) => {
  const { client, put, serves, prunable } = await start(
    t,
    Array.from({ length: 30 }, (_, i) => `policy-${i + 1}`),
  );
  await serves(`${path}/policy-30`);
  put("policy-100");
  await serves(`${path}/policy-100`);
  assert.equal((await client.call(methods.revision, { path, revision: "policy-3" })).path, `${path}/policy-3`);
  assert.equal((await prunable()).length, 30);
});

test("a directory becomes a series when its second numbered model arrives", async (t) => {
  const { put, serves } = await start(t, ["sft1"]);
  await serves(path);
  put("sft2");
  await serves(`${path}/sft2`);
});

test("numbered directories beside named versions are neither rolled out nor pruned", async (t) => {
  const { serves, prunable } = await start(t, ["v1", "v2", "merged-1", "merged-2"]);
  await serves(`${path}/v2`);
  assert.deepEqual(await prunable(), [`${path}/v1`]);
});
