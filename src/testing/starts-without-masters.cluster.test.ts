/** What a real worker leases to whom after its master has stopped. */

import assert from "node:assert/strict";
import { existsSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { mkdtempDisposable } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { toHeadpondError } from "../base/errors.ts";
import type { WorkerId } from "../base/ids.ts";
import { hubSettingsDefault } from "../base/models/hub-settings.ts";
import type { FileSelection } from "../base/models/selection-schema.ts";
import { connect, type HeadpondClient } from "../client/connect.ts";
import { modelCatalogue } from "../client/models/catalogue.ts";
import { NodeLinks } from "../io/disk/links.ts";
import { NodeDisk } from "../io/disk/node-disk.ts";
import { digestHex } from "../io/hash/hash.ts";
import { masterService } from "../rpc/master-service.ts";
import { nodeToken } from "./fixtures/master.ts";
import { startFakeHub } from "./hub/fake-hub.ts";
import { MemoryCluster, type MemoryClusterOptions } from "./memory/cluster.ts";

const worker = "w1" as WorkerId;
const chat = "/models/acme/chat";

async function startWorld(t: TestContext, options: MemoryClusterOptions = {}) {
  const cache = await mkdtempDisposable(join(tmpdir(), "headpond-outage-"));
  const hardware = { disk: new NodeDisk(), links: new NodeLinks(), showsModels: true, directories: [cache.path] };
  const cluster = await MemoryCluster.start({ ...options, workers: [hardware] });
  const clients = new Map<string, HeadpondClient>();
  t.after(async () => {
    await Promise.all(Array.from(clients.values(), (client) => client.close()));
    await cluster.close();
    await cache.remove();
  });
  /** Callers whose names begin with `hp_` have a token. */
  const as = (caller: string): HeadpondClient =>
    clients.getOrInsertComputed(caller, () =>
      connect({
        masters: cluster.masters,
        ...((caller.startsWith("hp_") || caller === nodeToken) && { token: caller }),
      }),
    );
  const { worker: running, wire } = cluster.workers[0] ?? assert.fail();
  running.showModels(modelCatalogue(as(nodeToken), worker));
  const termsOf = (caller: string, model: string, selection?: FileSelection) => ({
    holder: "an engine",
    start: { caller: digestHex("sha256", caller), model, ...(selection && { selection }) },
  });
  const run = (caller: string, model: string, selection?: FileSelection) =>
    as(caller).acquireModel(model, { worker, selection, ...termsOf(caller, model, selection) });
  /** The weights that the engine would read, or the error's code. */
  const alone = (caller: string, model: string, selection?: FileSelection): Promise<string> =>
    as(caller)
      .leases.acquireWithoutMasters({
        ...termsOf(caller, model, selection),
        address: wire.address,
        key: crypto.randomUUID(),
      })
      .then(
        ({ directory }) => weightsIn(directory),
        (error: unknown) => toHeadpondError(error).code,
      );
  const stopMaster = async (caller = "ann", model = "acme/chat@prod"): Promise<void> => {
    await cluster.stopMaster();
    await cluster.until("the worker has no leader", async () => (await alone(caller, model)) !== "unavailable");
  };
  const put = (path: string, weights: string): void => {
    cluster.put(`${path}/config.json`, "{}");
    cluster.put(`${path}/model.bin`, weights);
  };
  const untilLinked = (link: string, weights: string): Promise<void> =>
    cluster.until(`${link} has ${weights}`, () => weightsIn(join(cache.path, "files", link)) === weights);
  return { cluster, running, cache: cache.path, node: as(nodeToken), run, alone, stopMaster, put, untilLinked };
}

function weightsIn(directory: string): string {
  const names = existsSync(directory) ? readdirSync(directory).filter((name) => /\.(?:bin|gguf)$/.test(name)) : [];
  return names.map((name) => readFileSync(join(directory, name), "utf8")).join("+");
}

test("a name means what the node last knew, with the selected files, and only while no master leads", async (t) => {
  const { cluster, node, run, alone, stopMaster, put, untilLinked } = await startWorld(t);
  for (const version of ["v1", "v2", "v3"]) put(`${chat}/${version}`, version);
  put("/models/acme/flat", "flat");
  for (const tag of ["Q4_0", "Q8_0"]) cluster.put(`/models/acme/gguf/m-${tag}.gguf`, tag);
  await node.aliases.set(`${chat}@prod`, `${chat}/v1`);
  const first = await run("ann", "acme/chat@prod");
  await first.release();
  await run("ann", "acme/gguf", { weights: "gguf:Q4_0" });
  for (const path of [`${chat}/v2`, "/models/acme/flat"]) await (await node.load(path, { to: "all" })).done();
  await node.aliases.set(`${chat}@prod`, `${chat}/v2`);
  await node.aliases.set(`${chat}@next`, `${chat}/v3`);
  await untilLinked("acme/chat@prod", "v2");
  await untilLinked("acme/flat", "flat");
  assert.equal(await alone("ann", "acme/chat@prod"), "unavailable");

  await stopMaster();
  const expected: [model: string, outcome: string, selection?: FileSelection][] = [
    ["acme/chat@prod", "v2"],
    [`${chat}@prod`, "v2"],
    [`acme/chat@${first.commit}`, "v1"],
    ["acme/chat@v1", "v1"],
    ["acme/chat@next", "not-found"],
    ["acme/flat", "flat", { weights: "auto" }],
    ["acme/flat", "not-found", { exclude: ["config.json"] }],
    [`acme/flat@${first.commit}`, "not-found"],
    ["hf://acme/flat", "not-found"],
    ["acme/gguf", "Q4_0", { weights: "gguf:Q4_0" }],
    ["acme/gguf", "not-found", { weights: "gguf:Q8_0" }],
    ["acme/gguf", "not-found"],
  ];
  for (const [model, outcome, selection] of expected)
    assert.equal(await alone("ann", model, selection), outcome, `${model} ${JSON.stringify(selection)}`);
});

for (const variant of ["but the former does", "even as the only one", "also if the drive lacks the list"]) {
  test(`a rolled back version does not start, ${variant}`, async (t) => {
    const isFormerHere = variant === "but the former does";
    const { cluster, cache, node, run, alone, stopMaster, put, untilLinked } = await startWorld(t);
    const prod = `${chat}@prod`;
    put(`${chat}/v1`, "v1");
    put(`${chat}/v2`, "v2");
    await node.aliases.set(prod, `${chat}/v2`);
    await run("ann", "acme/chat@prod");
    if (isFormerHere) await run("bob", "acme/chat@v1");
    await node.aliases.set(prod, `${chat}/v1`, { rollback: true });
    await untilLinked("acme/chat@prod", isFormerHere ? "v1" : "");
    await cluster.until("the worker knows of the rollback", () => existsSync(join(cache, "files/.rejected")));
    await stopMaster();
    // A full or slow drive does not get it.
    if (variant.endsWith("list")) rmSync(join(cache, "files/.rejected"));
    assert.equal(await alone("ann", "acme/chat@prod"), isFormerHere ? "v1" : "not-found");
  });
}

test("a start whose load outlasts a rollback is refused, but not one that outlasts a switch", async (t) => {
  const { node, put } = await startWorld(t);
  const prod = `${chat}@prod`;
  for (const version of ["v1", "v2", "v3"]) put(`${chat}/${version}`, version);
  const startBefore = (version: string, options: { rollback?: boolean }) =>
    node.acquireModel("acme/chat@prod", {
      worker,
      holder: "an engine",
      follow: async (job) => {
        await node.aliases.set(prod, `${chat}/${version}`, options);
        return job.done();
      },
    });
  await node.aliases.set(prod, `${chat}/v1`);
  assert.equal(weightsIn((await startBefore("v3", {})).directory), "v1");
  await assert.rejects(startBefore("v2", { rollback: true }), /v3 was rejected by a rollback during its load/);
  assert.equal((await node.leases.list()).length, 1);
});

test("a user gets only what the masters had permitted, and nothing after a revocation", async (t) => {
  const { cluster, running, node, run, alone, stopMaster, put, untilLinked } = await startWorld(t);
  for (const version of ["v1", "v2"]) put(`${chat}/${version}`, version);
  put("/models/acme/other", "other");
  await run("early", "acme/other");
  const reach = { root: "/", ann: "/models", narrow: `${chat}/v1`, revoked: chat, demoted: chat, idle: chat };
  const admin = cluster.master.connect(nodeToken);
  t.after(() => admin.close());
  const change = (request: object) => admin.call(masterService.methods.changeAccess, request);
  await change({
    isOn: true,
    addCredentials: Object.keys(reach).map((id) => ({ id, name: id, hash: digestHex("sha256", "s") })),
    grant: Object.entries(reach).map(([to, path]) => ({ to, right: "admin", path })),
  });
  await cluster.until("the worker enforces access control", () => running.access.isOn);
  await node.aliases.set(`${chat}@prod`, `${chat}/v1`);
  const { commit } = await run("hp_ann_s", "acme/chat@prod");
  for (const name of ["revoked", "demoted"]) await run(`hp_${name}_s`, "acme/chat@prod");
  await run("hp_narrow_s", `${chat}/v1`);
  await run(nodeToken, `${chat}/v2`);
  await node.aliases.set(`${chat}@prod`, `${chat}/v2`);
  await untilLinked("acme/chat@prod", "v2");
  const { version } = running.access;
  await change({ removeCredentials: ["revoked"], revoke: [{ to: "demoted", path: chat }] });
  await cluster.until("the worker has heard of it", () => running.access.version > version);

  await stopMaster("hp_ann_s");
  const expected = [
    ["hp_ann_s", "acme/chat@prod", "v2"],
    ["hp_ann_s", `acme/chat@${commit}`, "v1"],
    ["hp_ann_s", "acme/other", "denied"],
    ["hp_ann_wrong", "acme/chat@prod", "denied"],
    ["hp_narrow_s", `${chat}/v1`, "v1"],
    ["hp_narrow_s", "acme/chat@prod", "denied"],
    ["hp_revoked_s", "acme/chat@prod", "denied"],
    ["hp_demoted_s", `acme/chat@${commit}`, "denied"],
    ["hp_idle_s", `acme/chat@${commit}`, "denied"],
    ["early", "acme/other", "denied"],
  ] as const;
  for (const [caller, model, outcome] of expected)
    assert.equal(await alone(caller, model), outcome, `${caller} ${model}`);
});

test("a model from the Hub starts only for a caller that has started it", async (t) => {
  const hub = await startFakeHub();
  t.after(() => hub.close());
  const commit = hub.addCommit("meta/gated", { "config.json": "{}", "model.bin": "hub" });
  const settings = { ...hubSettingsDefault, endpoint: hub.endpoint, allow: ["meta/gated"] };
  const { run, alone, stopMaster, untilLinked } = await startWorld(t, { hub: settings });
  await run("ann", "meta/gated");
  await untilLinked("meta/gated", "hub");
  await stopMaster();
  for (const model of ["meta/gated", `meta/gated@${commit}`])
    assert.deepEqual([await alone("ann", model), await alone("bob", model)], ["hub", "not-found"], model);
});
