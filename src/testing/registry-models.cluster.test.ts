/** Models from an OCI registry in a whole cluster, whose model layer knows nothing about registries. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { hubSettingsDefault } from "../base/models/hub-settings.ts";
import { Random } from "../base/random.ts";
import { MiB } from "../base/units.ts";
import { masterService } from "../rpc/master-service.ts";
import { peerLimits } from "../worker/fetch/peer-client.ts";
import { safetensors } from "./fixtures/weight-files.ts";
import { startFakeHub } from "./hub/fake-hub.ts";
import { digestOf, FakeRegistry, orasLayer } from "./under-stores/fake-registry.ts";
import { load, name, path, read, start } from "./under-stores/registry-cluster.ts";
import { afterStep, bf16Weights, safetensorsFile } from "./weights.ts";

const compressed = {
  layers: [{ ...orasLayer("weights", ""), mediaType: "application/vnd.oci.image.layer.v1.tar+xz" }],
};

test("three workers fetch each byte of a model once, and pull no manifest", async (context) => {
  const { registry, client, mount } = await start(context, { workers: [{}, {}, {}] });
  const weights = Buffer.alloc(9 * MiB, "weights");
  registry.push(name, { "model.bin": weights });
  await mount();
  await client.resolveModel("acme/chat");
  const pulls = registry.gets("registry", "/manifests/").length;
  await load(client, path);
  assert.equal(registry.blobBytes, weights.length);
  assert.equal(registry.gets("registry", "/manifests/").length, pulls);
});

test("a layer that is cached from another store costs one byte", async (context) => {
  const { registry, cluster, client, mount } = await start(context);
  const weights = Buffer.alloc(5 * MiB, "weights");
  cluster.put("/bucket/m/model.bin", weights, { sha256: true });
  await load(client, "/bucket/m");
  await cluster.until(
    "it is cached",
    async () => (await client.stat("/bucket/m/model.bin")).cachedBytes === weights.length,
  );
  registry.push(name, { "model.bin": weights });
  await mount();
  await load(client, path);
  assert.ok((await read(client, `${path}/model.bin`)).equals(weights));
  assert.equal(registry.blobBytes, 1);
});

test("a blob that does not match its layer's digest is not served", async (context) => {
  const { registry, client, mount } = await start(context);
  registry.push(name, { "model.bin": "right" });
  registry.contents.set(`acme/chat/blobs/${digestOf("right")}`, Buffer.from("wrong"));
  await mount();
  await assert.rejects(read(client, `${path}/model.bin`), { code: "corrupt" });
});

test("a policy rolls out a moved tag at once, although only one of its shards is new", async (context) => {
  const { registry, cluster, client, mount } = await start(context);
  const [first, second] = ["model-00001-of-00002.safetensors", "model-00002-of-00002.safetensors"];
  const push = (version: number): string =>
    registry.push(name, {
      "config.json": "{}",
      "model.safetensors.index.json": JSON.stringify({ weight_map: { a: first, b: second } }),
      [first]: safetensors([1000], 0),
      [second]: safetensors([1000], version),
    });
  const rolledOut = async (): Promise<{ readonly commit: string; readonly firstId: string }> => {
    const { commit } = await client.revision(path, "main");
    await cluster.until(`prod is ${commit}`, async () => (await client.aliases.list())[0]?.target.commit === commit);
    return { commit, firstId: (await client.open(`${path}@prod/${first}`)).descriptor.id };
  };
  push(1);
  await mount();
  await client.policies.set("chat", { match: [path], to: "all", alias: "prod", keep: 2 });
  const old = await rolledOut();
  push(2);
  const moved = await rolledOut();
  assert.notEqual(moved.commit, old.commit);
  assert.equal(moved.firstId, old.firstId, "the unchanged shard keeps its cached blocks");
  assert.ok((await read(client, `${path}@prod/${second}`)).equals(safetensors([1000], 2)));
  assert.equal((await client.resolveModel(`acme/chat@${old.commit}`)).commit, old.commit);
});

test("an artifact with xz layers cannot be mounted, and a tag that moves to one keeps its version", async (context) => {
  const { registry, client, mount } = await start(context);
  const refusal = /layer "weights" .* is compressed.*oras push/;
  registry.pushManifest(name, compressed);
  await assert.rejects(mount(), refusal);
  const root = registry.push(name, { "model.bin": "weights" });
  await mount();
  registry.pushManifest(name, compressed);
  await assert.rejects(async () => {
    for await (const _ of client.sync(path, { recursive: true }));
  }, refusal);
  assert.equal((await client.mounts()).find((each) => each.path === path)?.root, root);
});

const faults: Readonly<Record<string, (registry: FakeRegistry) => unknown>> = {
  "its tag is deleted": (registry) => registry.contents.delete("acme/chat/manifests/prod"),
  "its tag moves to an unusable artifact": (registry) => registry.pushManifest(name, compressed),
  "the registry refuses the login": (registry) => {
    registry.password = "new";
    registry.expire();
  },
};
for (const [what, inject] of Object.entries(faults)) {
  test(`a cached model loads onto a new worker after ${what}`, async (context) => {
    const { registry, cluster, client, mount } = await start(context);
    registry.push(name, { "model.bin": "weights" });
    await mount({ sync: "5m" });
    await load(client, path);
    await cluster.until("it is cached", async () => (await client.stat(`${path}/model.bin`)).cachedBytes === 7);
    inject(registry);
    await cluster.addWorker();
    await load(client, path);
    await assert.rejects(async () => {
      for await (const _ of client.sync(path, { recursive: true }));
    });
  });

  test(`with sync=always, a cached file cannot be read after ${what}`, async (context) => {
    const { registry, client, mount } = await start(context);
    registry.push(name, { "model.bin": "weights" });
    await mount({ sync: "always" });
    await load(client, path);
    assert.equal(String(await read(client, `${path}/model.bin`)), "weights");
    inject(registry);
    await assert.rejects(read(client, `${path}/model.bin`));
  });
}

test("a deleted tag does not give the model's name to a repository of the Hub", async (context) => {
  const hub = await startFakeHub();
  context.after(() => hub.close());
  hub.addCommit("acme/chat", { "model.bin": "other weights" });
  const { registry, client, mount } = await start(context, { hub: { ...hubSettingsDefault, endpoint: hub.endpoint } });
  registry.push(name, { "model.bin": "weights" });
  await mount();
  await load(client, path);
  registry.contents.delete("acme/chat/manifests/prod");
  assert.equal((await client.resolveModel("acme/chat")).source, "cluster");
});

test("a tag that can no longer be polled shows in the health of its mount", async (context) => {
  const { registry, cluster, client, mount } = await start(context);
  registry.push(name, { "model.bin": "weights" });
  await mount();
  await load(client, path);
  registry.contents.delete("acme/chat/manifests/prod");
  await load(client, path);
  const { mounts } = await cluster.master.client.call(masterService.methods.mountHealth, {});
  assert.match(mounts.find((each) => each.path === path)?.lookups.lastError ?? "", /prod/);
});

test("a moved tag reaches another region as a delta, and moving it back fetches nothing", async (context) => {
  const { registry, cluster, client, mount } = await start(context, { workers: [{ place: "aws/home/a/1" }] });
  // On a busy machine, the sender must not count as failed.
  const peer = { ...peerLimits, connectTimeoutMs: 10_000, quietMs: 10_000, probeTimeoutMs: 10_000 };
  const { egress } = (await cluster.addWorker({ place: "aws/far/a/2", limits: { peer } })).worker;
  const random = new Random(1);
  const tensors = { a: bf16Weights(random, MiB) };
  const [first, second] = [safetensorsFile(tensors), safetensorsFile(afterStep(random, tensors, 0.02))];
  const push = (weights: Uint8Array) => registry.push(name, { "config.json": "{}", "model.safetensors": weights });
  /** Returns the bytes that the far region has received in all. */
  const rollOut = async (weights: Uint8Array): Promise<number> => {
    push(weights);
    const { commit } = await client.revision(path, "main");
    await cluster.until(`prod is ${commit}`, async () => (await client.aliases.list())[0]?.target.commit === commit);
    return egress.totalBytes;
  };
  push(first);
  await mount({ place: "aws/home" });
  await client.policies.set("chat", { match: [path], to: "all", alias: "prod", keep: 2 });
  const before = await rollOut(first);
  const after = await rollOut(second);
  assert.ok(after > before && after - before < second.length / 10, `${after - before} bytes crossed the link`);
  assert.equal(await rollOut(first), after);
});
