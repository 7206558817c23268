/** Policies and loads with a file selection, against a fake worker. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { masterService } from "../../rpc/master-service.ts";
import { eventually, FakeWorker, TestMaster } from "../master.test-support.ts";

const { methods } = masterService;
const limits = {
  settleMs: 10,
  jobs: { tickMs: 10 },
  replication: { intervalMs: 10, healAfterMs: 20 },
  publishing: { quietMs: 10, retryMs: 20 },
};

async function withMaster(
  use: (master: TestMaster, cached: () => string[]) => Promise<void>,
  options = {},
): Promise<void> {
  const master = await TestMaster.start({ limits, ...options });
  await master.mount({ sync: "20ms" });
  const worker = await FakeWorker.attach(master, { id: "w1" });
  try {
    await use(master, () => [...worker.held.values()].map(({ file }) => file.path).sort());
  } finally {
    await worker.close();
    await master.close();
  }
}

function publish(master: TestMaster, directory: string, ...weights: string[]): void {
  master.memory.put(`${directory}/config.json`, Buffer.from("{}"));
  for (const name of weights)
    master.memory.put(`${directory}/${name}`, Buffer.from(`${directory}/${name}`.padEnd(100)));
}

test("a policy plans, loads and rolls out only the selected files, and waits for a version that lacks them", () =>
  withMaster(async (master, cached) => {
    const { client } = master;
    const leadsTo = (path: string) =>
      eventually(
        `prod is ${path}`,
        async () => (await client.call(methods.aliases, {})).aliases[0]?.target.path === path,
      );
    const selection = { weights: "safetensors" };
    const policy = { name: "chat", match: ["/m/chat"], to: "all", freeAfterMs: 0, alias: "prod", selection };
    publish(master, "chat/v1", "model.safetensors", "pytorch_model.bin");
    assert.equal((await client.call(methods.planPolicies, { policy })).loadBytes, 102);
    await client.call(methods.setPolicy, policy);
    await leadsTo("/m/chat/v1");
    assert.deepEqual(cached(), ["/m/chat/v1/config.json", "/m/chat/v1/model.safetensors"]);
    const { models } = await client.call(methods.models, { path: "/m/chat/v1" });
    assert.deepEqual([models[0]?.places[0]?.state, models[0]?.places[0]?.selections?.[0]?.bytes], ["READY", 102]);

    publish(master, "chat/v2", "pytorch_model.bin");
    await eventually("v2 waits", async () => {
      const { versions } = await client.call(methods.versions, {});
      return /no safetensors weights/.test(versions.at(-1)?.reason ?? "");
    });
    publish(master, "chat/v2", "model.safetensors");
    await leadsTo("/m/chat/v2");
    const weights = cached().filter((path) => !path.endsWith(".json"));
    assert.deepEqual(weights, ["/m/chat/v1/model.safetensors", "/m/chat/v2/model.safetensors"]);
  }));

test("a load of a tree selects from each model, and a selection without weights makes none READY", () =>
  withMaster(async (master, cached) => {
    const load = async (selection: { include?: string[]; weights?: string }) => {
      const { job } = await master.client.call(methods.load, { path: "/m/acme", to: "all", selection });
      await eventually("it ends", async () => (await master.client.call(methods.job, job)).state === "succeeded");
      return (await master.client.call(methods.models, {})).models.map(({ places }) => places[0]?.state);
    };
    publish(master, "acme/a", "model.safetensors", "pytorch_model.bin");
    publish(master, "acme/b", "pytorch_model.bin", "tf_model.h5");
    assert.deepEqual(await load({ include: ["config.json"] }), ["FILLING", "FILLING"]);
    assert.deepEqual(await load({ weights: "auto" }), ["READY", "READY"]);
    const weights = cached().filter((path) => !path.endsWith(".json"));
    assert.deepEqual(weights, ["/m/acme/a/model.safetensors", "/m/acme/b/pytorch_model.bin"]);
    await assert.rejects(load({ include: ["acme/a"] }), /selects no file: patterns match paths within the model/);
  }));

test("selections are refused until the upgrade is confirmed, because an older leader would load everything", () =>
  withMaster(
    async (master) => {
      const selection = { weights: "auto" };
      publish(master, "a", "model.safetensors");
      const refusal = /needs feature level 7/;
      await assert.rejects(master.client.call(methods.load, { path: "/m/a", to: "all", selection }), refusal);
      await assert.rejects(master.client.call(methods.setPolicy, { name: "p", match: ["/m/a"], selection }), refusal);
      await master.client.call(methods.load, { path: "/m/a", to: "all", selection: { weights: "all" } });
    },
    { featureLevel: 6 },
  ));
