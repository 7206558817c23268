/** Pruning when the store has changed unseen, versions are damaged, workers restart, or a deletion fails. */

import assert from "node:assert/strict";
import fs from "node:fs";
import { type TestContext, test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import type { LeaseStatus } from "../../base/models/leases.ts";
import type { ShownModel } from "../../base/models/model-status.ts";
import { mainAttribute } from "../../base/models/version-names.ts";
import { baseName, type Path } from "../../base/path.ts";
import { Random } from "../../base/random.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { silentLogger } from "../../io/logger.ts";
import { masterService } from "../../rpc/master-service.ts";
import { FakeWorker, nodeToken, TestMaster } from "../../testing/fixtures/master.ts";
import { temporaryDirectory } from "../../testing/fixtures/temporary-directory.ts";
import { safetensors } from "../../testing/fixtures/weight-files.ts";
import { LocalUnderStore } from "../../under-store/local/local.ts";
import { workerRegistryLimits } from "../workers/worker-registry.ts";

const { methods } = masterService;
const path = "/m/rl";
const dayMs = 86_400_000;

async function heartbeat(
  master: TestMaster,
  { id: workerId, incarnation }: FakeWorker,
  uses: { leases?: LeaseStatus[]; shown?: ShownModel[] },
): Promise<void> {
  const counts = { usedBytes: 0, capacityBytes: 2 ** 40, originBytes: 0, originRate: 0, peerRate: 0 };
  const client = master.connect(nodeToken);
  await client.call(methods.heartbeat, { workerId, incarnation, ...counts, problems: [], ...uses });
  await client.close();
}

async function start(t: TestContext, versions = ["v1", "v2", "v3"]) {
  const master = await TestMaster.start({ virtual: true, limits: { settleMaxMs: 100 } });
  await master.mount({ sync: "1h" });
  const worker = await FakeWorker.attach(master, { id: "w1" });
  t.after(async () => {
    await worker.close();
    await master.close();
  });
  const old = { modifiedMs: master.clock.wallMs() - 2 * dayMs };
  for (const name of versions) {
    master.memory.put(`rl/${name}/config.json`, Buffer.from("{}"), old);
    master.memory.put(`rl/${name}/model.safetensors`, safetensors([100]), old);
  }
  return {
    master,
    worker,
    /** The versions that the plan would delete. */
    planned: async (limits: { keep?: number; olderThanMs?: number } = { keep: 1 }) => {
      const plan = await master.client.call(methods.planPrune, { path, ...limits });
      return plan.versions.flatMap((version) => (version.neededBy === undefined ? baseName(version.path) : []));
    },
    /** Asks to delete all versions, and returns those that are left. */
    pruneAll: async () => {
      await master.client.call(methods.pruneVersions, { path, versions });
      return versions.filter((name) => master.memory.peek(`rl/${name}/config.json`) !== undefined);
    },
    lease: async (names: readonly string[]) => {
      const common = { worker: worker.id, commit: "c", directory: "/d", bytes: 1, holder: "pod", createdMs: 0 };
      const leases = names.map(
        (name) => ({ ...common, id: "0".repeat(16), kind: "permanent", path: `${path}/${name}` }) as LeaseStatus,
      );
      await heartbeat(master, worker, { leases });
    },
  };
}

test("the last version stays if the newer one has vanished from the store since it was listed", async (t) => {
  const { master, planned, pruneAll } = await start(t);
  assert.deepEqual(await planned(), ["v1", "v2"]);
  for (const name of ["config.json", "model.safetensors"]) await master.memory.remove(`rl/v3/${name}`);
  assert.deepEqual(await pruneAll(), ["v2"]);
});

test("a version that was written again since it was listed is not old", async (t) => {
  const { master, planned } = await start(t);
  assert.deepEqual(await planned({ olderThanMs: dayMs }), ["v1", "v2"]);
  for (const name of ["v1", "v3"]) master.memory.put(`rl/${name}/model.safetensors`, safetensors([200]));
  assert.deepEqual(await planned({ olderThanMs: dayMs }), ["v2"]);
});

test("a truncated version does not count as complete", async (t) => {
  const { master, pruneAll } = await start(t);
  master.memory.put("rl/v3/model.safetensors", safetensors([100]).subarray(0, -10));
  assert.deepEqual(await pruneAll(), ["v2", "v3"]);
});

test("a version without its policy's marker does not count as complete", async (t) => {
  const { master, planned } = await start(t, ["v1", "v2", "v3", "v4"]);
  for (const name of ["v1", "v2", "v3"]) master.memory.put(`rl/${name}/DONE`, Buffer.alloc(0));
  await master.client.call(methods.setPolicy, { name: "rl", match: [path], to: "all", marker: "DONE" });
  assert.deepEqual(await planned({ keep: 2 }), ["v1"]);
});

test("a version stays if the names do not say that it is older", async (t) => {
  const { planned, pruneAll } = await start(t, ["29-11-2026", "30-11-2026", "01-12-2026"]);
  assert.deepEqual(await planned(), ["29-11-2026"]);
  assert.deepEqual(await pruneAll(), ["30-11-2026", "01-12-2026"]);
});

test("the checkpoints of a trainer that was restarted at a lower step stay", async (t) => {
  const { master, planned } = await start(t, ["step-900", "step-1000"]);
  master.memory.put("rl/step-100/model.safetensors", safetensors([100]));
  assert.deepEqual(await planned(), ["step-900"]);
});

test("a version whose shards are still arriving stays, and an abandoned one does not", async (t) => {
  const { master, planned } = await start(t, []);
  master.memory.put("rl/v3/model.safetensors", safetensors([100]));
  const shard = "model-00001-of-00002.safetensors";
  master.memory.put(`rl/v1/${shard}`, safetensors([100]), { modifiedMs: master.clock.wallMs() - 2 * dayMs });
  master.memory.put(`rl/v2/${shard}`, safetensors([100]));
  assert.deepEqual(await planned(), ["v1"]);
});

test("a version stays that main means, that a program has open, or that is being loaded", async (t) => {
  const { master, worker, planned, pruneAll } = await start(t, ["v1", "v2", "v3", "v4", "v5"]);
  assert.deepEqual(await planned(), ["v1", "v2", "v3", "v4"]);
  await master.client.call(methods.setAttributes, { path, set: { [mainAttribute]: "v1" } });
  const slow = await FakeWorker.attach(master, { id: "slow", onLoad: () => new Promise(() => {}) });
  await master.client.call(methods.load, { path: `${path}/v3`, to: "worker=slow" });
  const shown = (name: string) => ({ path: `${path}/${name}` as Path, commit: "c", directory: "/d" });
  await heartbeat(master, worker, { shown: [{ ...shown("v2"), inUse: "open" }, shown("v4")] });
  assert.deepEqual(await pruneAll(), ["v1", "v2", "v3", "v5"]);
  await slow.close();
});

test("the version stays at which an alias is held", async (t) => {
  const { master, planned } = await start(t);
  await master.client.call(methods.setPolicy, { name: "rl", match: [path], to: "all", alias: "prod", keep: 1 });
  await master.until("v3 is served", async () => (await master.client.call(methods.aliases, {})).aliases[0]);
  for (const name of ["v2", "v1"])
    await master.client.call(methods.setAlias, { path: `${path}@prod`, target: `${path}/${name}` });
  await master.client.call(methods.removePolicy, { name: "rl" });
  for (const name of ["v4", "v5"]) master.memory.put(`rl/${name}/config.json`, Buffer.from("{}"));
  for (const name of ["v4", "v5"]) master.memory.put(`rl/${name}/model.safetensors`, safetensors([100]));
  for await (const _ of master.client.openStream(methods.sync, { path, recursive: true }));
  assert.deepEqual(await planned(), ["v4"]);
});

test("the versions stay that a policy keeps", async (t) => {
  const { master, pruneAll } = await start(t, ["v1", "v2", "v3", "v4"]);
  await master.client.call(methods.setPolicy, { name: "rl", match: [path], to: "all", keep: 3 });
  await master.until("v4 is ready", async () => {
    const { versions } = await master.client.call(methods.versions, { path });
    return versions.slice(-3).every(({ state, readyOn }) => state !== "loading" && readyOn.length === 1);
  });
  await master.clock.sleep(1000);
  assert.deepEqual(await pruneAll(), ["v2", "v3", "v4"]);
});

test("a lease counts while its worker is lost, and after a restart until the worker reports again", async (t) => {
  const { master, worker, lease, planned } = await start(t);
  await lease(["v1"]);
  await worker.detach();
  await master.clock.sleep(1000);
  assert.deepEqual(await planned(), ["v2"], "lost");
  await worker.restart();
  assert.deepEqual(await planned(), ["v2"], "restarted");
  await lease([]);
  assert.deepEqual(await planned(), ["v1", "v2"]);
});

test("a restarted master deletes nothing while it expects a worker whose leases it does not know", async (t) => {
  const { master, worker, lease, pruneAll } = await start(t);
  for (let i = 0; i < 15; i++) await Promise.all([lease(["v1"]), master.clock.sleep(1000)]);
  await master.restart();
  await assert.rejects(pruneAll(), /worker w1 has not reported/);
  await worker.reattach();
  await lease(["v1"]);
  assert.deepEqual(await pruneAll(), ["v1", "v3"]);
});

test("the next run finishes a deletion that the store has refused half way, and leaves other directories", async (t) => {
  const { master, worker, planned, pruneAll } = await start(t, ["v1", "v2"]);
  master.memory.put("rl/v0/train.log", Buffer.from("log"), { modifiedMs: 1 });
  master.memory.put("rl/v1/optimizer.state", Buffer.from("state"), { modifiedMs: 1 });
  const fault = { kind: "error", error: new HeadpondError("denied", "the object is locked") } as const;
  master.store.inject({ operation: "remove", key: "rl/v1/optimizer.state", fault });
  await assert.rejects(pruneAll(), /is locked.*partly deleted.*fs rm -r \/m\/rl\/v1/);
  master.store.clearFaults();
  assert.equal(master.memory.peek("rl/v1/model.safetensors"), undefined);
  await master.restart();
  await worker.reattach();
  assert.deepEqual(await planned(), ["v1"]);
  await pruneAll();
  assert.deepEqual(master.namespace.documents.settings("pruning/", 10), []);
  assert.equal(master.memory.peek("rl/v1/optimizer.state"), undefined);
});

test("the versions stay that a rollout serves and has next, while newer ones wait", async (t) => {
  const { master, planned } = await start(t, ["v1", "v2"]);
  const status = async () => (await master.client.call(methods.rollouts, { path: `${path}@main` })).rollouts[0];
  const upload = async (name: string): Promise<void> => {
    master.memory.put(`rl/${name}/config.json`, Buffer.from("{}"));
    master.memory.put(`rl/${name}/model.safetensors`, safetensors([100]));
    for await (const _ of master.client.openStream(methods.sync, { path, recursive: true }));
  };
  const waves = [{ sites: ["canary"] }];
  await master.client.call(methods.setPolicy, { name: "rl", match: [path], siteTo: "all", alias: "main", waves });
  await master.until("v2 is served", async () => (await status())?.serving);
  await upload("v3");
  await master.until("v3 awaits promotion", async () => (await status())?.wave);
  for (const name of ["v4", "v5", "v6"]) await upload(name);
  assert.deepEqual(await planned(), ["v1", "v4", "v5"]);
});

test("a lost worker's lease counts after the worker is no longer listed and after a restart, until it is forgotten", async (t) => {
  const { master, worker, lease, planned } = await start(t);
  await lease(["v1"]);
  await worker.detach();
  await master.clock.sleep(workerRegistryLimits.lostKeptMs + 5000);
  assert.deepEqual((await master.client.call(methods.clusterStatus, {})).workers, []);
  assert.deepEqual(await planned(), ["v2"]);
  await master.restart();
  assert.deepEqual(await planned(), ["v2"]);
  assert.deepEqual(await master.client.call(methods.forgetWorker, { worker: worker.id }), { wasKnown: true });
  assert.deepEqual(await planned(), ["v1", "v2"]);
});

test("a symbolic link in the namespace keeps the version that it leads to", async (t) => {
  const { master, planned, pruneAll } = await start(t, ["v1", "v2", "v3", "v4"]);
  assert.deepEqual(await planned(), ["v1", "v2", "v3"]);
  const links = { "v4/base.md": "../v1/config.json", best: "/mnt/models/rl/v2", "v3/own.json": "config.json" };
  for (const [name, target] of Object.entries(links)) {
    await master.client.call(methods.symlink, { path: `${path}/${name}`, linkTarget: target });
  }
  assert.deepEqual(await pruneAll(), ["v1", "v2", "v4"]);
});

test("a symbolic link in a file:// store keeps every version that it passes", async (t) => {
  const root = temporaryDirectory("prune");
  const versions = ["v1", "v2", "v3", "v4", "v5", "v6", "v7"];
  for (const name of versions) {
    fs.mkdirSync(`${root}/rl/${name}/extra`, { recursive: true });
    fs.writeFileSync(`${root}/rl/${name}/config.json`, "{}");
    fs.writeFileSync(`${root}/rl/${name}/model.safetensors`, safetensors([100]));
  }
  const links = {
    "rl/v7/extra/base.json": "../../v2/base.json",
    "rl/v2/base.json": `${root}/rl/v1/config.json`,
    "rl/best": "v3",
    "rl-prod": "rl/v4",
    "rl/v5/extra/own.json": "../config.json",
    "rl/v6/loop": "loop",
  };
  for (const [name, target] of Object.entries(links)) fs.symlinkSync(target, `${root}/${name}`);
  const parts = { root, disk: new NodeDisk(), random: new Random(1), logger: silentLogger };
  const master = await TestMaster.start({ openUnderStore: () => LocalUnderStore.open(parts) });
  t.after(() => master.close());
  await master.mount();
  await master.client.call(methods.pruneVersions, { path, versions });
  assert.deepEqual(fs.readdirSync(`${root}/rl`).sort(), ["best", "v1", "v2", "v3", "v4", "v7"]);
});

test("a newer version that lacks a file of its predecessor does not count as the one to keep", async (t) => {
  const { master, pruneAll } = await start(t);
  const old = { modifiedMs: master.clock.wallMs() - 2 * dayMs };
  master.memory.put("rl/v1/tokenizer.json", Buffer.from("{}"), old);
  assert.deepEqual(await pruneAll(), ["v1", "v2", "v3"]);
  await assert.rejects(master.client.call(methods.setAlias, { path: `${path}@prod`, target: `${path}/v3` }), {
    code: "corrupt",
    message: /lacks tokenizer.json, which v1 has.*--force/,
  });
  master.memory.put("rl/v3/_SUCCESS", Buffer.from(""), old);
  assert.deepEqual(await pruneAll(), ["v3"]);
});

test("the base that a served adapter names stays, however the trainer wrote its path", async (t) => {
  const { master, planned } = await start(t, ["v1", "v2", "v3", "v4", "v5", "v6"]);
  const bases = [["/mnt/runs/rl/v1/"], ["../../rl/v2"], ["m/rl", "v3"], ["m/rl@v4"], ["/m/rl/v5"]];
  for (const [i, [base_model_name_or_path, revision]] of bases.entries()) {
    master.memory.put(
      `lora${i}/v1/adapter_config.json`,
      Buffer.from(JSON.stringify({ base_model_name_or_path, revision })),
    );
    master.memory.put(`lora${i}/v1/adapter_model.safetensors`, safetensors([10]));
    // The last one is in no use.
    if (i < 4) await master.client.call(methods.setAlias, { path: `/m/lora${i}@prod`, target: `/m/lora${i}/v1` });
  }
  assert.deepEqual(await planned(), ["v5"]);
});

test("only an adapter whose users may read the model keeps its base, or stops pruning when its store fails", async (t) => {
  const { master } = await start(t);
  const config = Buffer.from(JSON.stringify({ base_model_name_or_path: "/m/rl/v1" }));
  master.memory.put("a/lora/adapter_config.json", config);
  master.memory.put("a/lora/adapter_model.safetensors", safetensors([10]));
  await master.client.call(methods.setAlias, { path: "/m/a/lora@prod", target: "/m/a/lora" });
  const node = master.connect(nodeToken);
  t.after(() => node.close());
  const grant = (to: string, at: string) =>
    node.call(methods.changeAccess, { grant: [{ to, right: "read", path: at }] });
  const planned = async () =>
    (await node.call(methods.planPrune, { path, keep: 1 })).versions.flatMap((version) =>
      version.neededBy === undefined ? baseName(version.path) : [],
    );
  await node.call(methods.changeAccess, {
    isOn: true,
    addCredentials: [{ id: "root", name: "root", hash: "0".repeat(64) }],
    grant: [
      { to: "root", right: "admin", path: "/" },
      { to: "a", right: "admin", path: "/m/a" },
      { to: "b", right: "admin", path },
    ],
  });
  const original = master.memory.read.bind(master.memory);
  master.memory.read = (key, options) =>
    key.startsWith("a/") ? Promise.reject(new HeadpondError("denied", "it fails")) : original(key, options);
  assert.deepEqual((await planned()).sort(), ["v1", "v2"]);
  // Only an issuer knows whether a member of this group may read the model.
  await grant("group:lab", "/m/a");
  assert.deepEqual((await planned()).sort(), ["v1", "v2"]);
  await grant("a", path);
  await assert.rejects(planned(), { code: "unavailable" });
  master.memory.read = original;
  assert.deepEqual(await planned(), ["v2"]);
  await node.call(methods.changeAccess, { revoke: [{ to: "a", path }] });
  assert.deepEqual(await planned(), ["v2"]);
  await node.call(methods.changeAccess, { revoke: [{ to: "group:lab", path: "/m/a" }] });
  assert.deepEqual((await planned()).sort(), ["v1", "v2"]);
});

test("a base stays for a customer's adapter that only the host serves, and a hanging bucket stops no other customer", async (t) => {
  const { master } = await start(t);
  const config = Buffer.from(JSON.stringify({ base_model_name_or_path: "/m/rl/v1" }));
  master.memory.put("a/lora/adapter_config.json", config);
  master.memory.put("a/lora/adapter_model.safetensors", safetensors([10]));
  await master.client.call(methods.setAlias, { path: "/m/a/lora@prod", target: "/m/a/lora" });
  const node = master.connect(nodeToken);
  t.after(() => node.close());
  const planned = async () =>
    (await node.call(methods.planPrune, { path, keep: 1 })).versions
      .flatMap((version) => (version.neededBy === undefined ? baseName(version.path) : []))
      .sort();
  await node.call(methods.changeAccess, {
    isOn: true,
    addCredentials: [{ id: "root", name: "root", hash: "0".repeat(64) }],
    grant: [
      { to: "root", right: "admin", path: "/" },
      { to: "serving", right: "load", path: "/m" },
      { to: "a", right: "admin", path: "/m/a" },
      { to: "b", right: "admin", path },
    ],
  });
  const original = master.memory.read.bind(master.memory);
  const hang = Promise.withResolvers<void>();
  master.memory.read = (key, options) =>
    key.startsWith("a/") ? hang.promise.then(() => original(key, options)) : original(key, options);
  const plan = planned();
  await master.clock.sleep(10_000);
  assert.deepEqual(await plan, ["v1", "v2"]);
  hang.resolve();
  assert.deepEqual(await planned(), ["v2"]);
  await node.call(methods.changeAccess, { revoke: [{ to: "serving", path: "/m" }] });
  assert.deepEqual(await planned(), ["v1", "v2"]);
  await node.call(methods.changeAccess, { revoke: [{ to: "b", path }] });
  assert.deepEqual(await planned(), ["v2"]);
});

test("a base stays that a trainer has read from a worker's directory or its cache of Hub clients", async (t) => {
  const { master, planned } = await start(t, ["v1", "v2", "v3", "v4", "v5"]);
  const commitOf = async (name: string) =>
    (await master.client.call(methods.revision, { path: `${path}/${name}`, revision: "main" })).commit;
  const bases = [
    `/var/cache/files/.versions/m/rl/v1/${await commitOf("v1")}`,
    `/var/cache/files/.versions/_local/rl/0f3a/${await commitOf("v2")}-0a1b/`,
    `/root/.cache/huggingface/hub/models--m--rl/snapshots/${await commitOf("v3")}`,
  ];
  for (const [i, base_model_name_or_path] of bases.entries()) {
    master.memory.put(`lora${i}/v1/adapter_config.json`, Buffer.from(JSON.stringify({ base_model_name_or_path })));
    master.memory.put(`lora${i}/v1/adapter_model.safetensors`, safetensors([10]));
    await master.client.call(methods.setAlias, { path: `/m/lora${i}@prod`, target: `/m/lora${i}/v1` });
  }
  assert.deepEqual(await planned(), ["v4"]);
});

test("a version stays while a served version of another model links into it, also through another link", async (t) => {
  const root = temporaryDirectory("pruning");
  for (const name of ["v1", "v2", "v3", "v4"]) {
    fs.mkdirSync(`${root}/rl/${name}`, { recursive: true });
    fs.writeFileSync(`${root}/rl/${name}/model.safetensors`, safetensors([100]));
  }
  for (const name of ["v1", "v2", "v3"]) fs.mkdirSync(`${root}/acme/chat/${name}`, { recursive: true });
  fs.symlinkSync("../../../rl/v1/model.safetensors", `${root}/acme/chat/v1/model.safetensors`);
  fs.symlinkSync(`${root}/rl/v2`, `${root}/acme/best`);
  fs.symlinkSync("../../best/model.safetensors", `${root}/acme/chat/v2/model.safetensors`);
  fs.symlinkSync("../../../rl/v3/model.safetensors", `${root}/acme/chat/v3/model.safetensors`);
  const parts = { root, disk: new NodeDisk(), random: new Random(1), logger: silentLogger };
  const master = await TestMaster.start({ openUnderStore: () => LocalUnderStore.open(parts) });
  t.after(() => master.close());
  await master.mount();
  for (const name of ["v1", "v2"])
    await master.client.call(methods.setAlias, { path: "/m/acme/chat@prod", target: `/m/acme/chat/${name}` });
  await master.client.call(methods.pruneVersions, { path, versions: ["v1", "v2", "v3"] });
  assert.deepEqual(fs.readdirSync(`${root}/rl`).sort(), ["v1", "v2", "v4"]);
});
