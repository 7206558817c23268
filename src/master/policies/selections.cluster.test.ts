/** Policies and loads with a file selection, against a fake worker. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { WorkerId } from "../../base/ids.ts";
import { masterService } from "../../rpc/master-service.ts";
import { eventually, FakeWorker, TestMaster } from "../../testing/fixtures/master.ts";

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
  const worker = await FakeWorker.attach(master, { id: "w1", beatsBy: master.clock });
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

test("a policy without a selection leaves training state in the store, unless it asks for all weights", () =>
  withMaster(async (master, cached) => {
    const { client } = master;
    const policy = { name: "chat", match: ["/m/chat"], to: "all", alias: "prod" };
    publish(master, "chat/v1", "model.safetensors", "optimizer.pt");
    publish(master, "chat/v1/checkpoint-5", "model.safetensors", "optimizer.pt");
    await client.call(methods.setPolicy, policy);
    await eventually("prod is set", async () => (await client.call(methods.aliases, {})).aliases.length === 1);
    assert.deepEqual(cached(), ["/m/chat/v1/config.json", "/m/chat/v1/model.safetensors"]);
    assert.equal((await client.call(methods.models, { path: "/m/chat/v1" })).models[0]?.places[0]?.state, "READY");
    await client.call(methods.setPolicy, { ...policy, selection: { weights: "all" } });
    await eventually("all is cached", () => cached().length === 6);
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

test("an alias that waits for READY loads the selection that the workers have of its current version", () =>
  withMaster(async (master, cached) => {
    const { client } = master;
    for (const version of ["v1", "v2"]) publish(master, `chat/${version}`, "model.safetensors", "pytorch_model.bin");
    await client.call(methods.load, { path: "/m/chat/v1", to: "all", selection: { weights: "auto" } });
    await eventually("v1 is loaded", () => cached().length === 2);
    await client.call(methods.setAlias, { path: "/m/chat@prod", target: "/m/chat/v1" });
    await client.call(methods.setAlias, { path: "/m/chat@prod", target: "/m/chat/v2", whenReady: true });
    await eventually(
      "it switches",
      async () => (await client.call(methods.aliases, {})).aliases[0]?.target.path === "/m/chat/v2",
    );
    assert.deepEqual(cached().slice(2), ["/m/chat/v2/config.json", "/m/chat/v2/model.safetensors"]);
  }));

test("a drain copies the selections that a worker has, and fetches no other format", () =>
  withMaster(async (master, cached) => {
    const { client } = master;
    publish(master, "g", "g-Q4_K_M.gguf", "g-Q8_0.gguf", "g-F16.gguf", "notes.pdf");
    const leaving = await FakeWorker.attach(master, { id: "w2" });
    try {
      for (const selection of [{ weights: "gguf" }, { weights: "gguf:Q8_0" }, { include: ["*.pdf"] }]) {
        await client.call(methods.load, { path: "/m/g", to: "worker=w2", selection });
      }
      await eventually("they are loaded", () => leaving.held.size === 4);
      await client.call(methods.drain, { worker: "w2" as WorkerId });
      await eventually(
        "it is drained",
        async () => (await client.call(methods.drains, {})).drains[0]?.state === "drained",
      );
      assert.deepEqual(cached(), ["/m/g/config.json", "/m/g/g-Q4_K_M.gguf", "/m/g/g-Q8_0.gguf", "/m/g/notes.pdf"]);
    } finally {
      await leaving.close();
    }
  }));
