/** Files with the same bytes, at any paths, in a whole cluster: each byte leaves a store once, and is cached once. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import type { LoadPlan } from "../base/jobs.ts";
import { MiB } from "../base/units.ts";
import { connect, type HeadpondClient } from "../client/connect.ts";
import { MemoryCluster, type MemoryClusterOptions } from "./memory/cluster.ts";

const weights = randomBytes(9 * MiB + 5);

async function withCluster(
  options: MemoryClusterOptions,
  body: (cluster: MemoryCluster, client: HeadpondClient) => Promise<void>,
): Promise<void> {
  const cluster = await MemoryCluster.start({ mounts: ["/a", "/b"], ...options });
  const client = connect({ masters: cluster.masters });
  try {
    await body(cluster, client);
  } finally {
    await client.close();
    await cluster.close();
  }
}

/** Returns its plan. */
async function load(client: HeadpondClient, path: string): Promise<LoadPlan> {
  const job = await client.load(path, { to: "all" });
  assert.equal((await job.done()).state, "succeeded");
  return job.plan;
}

async function contentOf(client: HeadpondClient, path: string): Promise<Buffer> {
  await using file = await client.open(path);
  return Buffer.from(await file.read({ position: 0, length: file.sizeBytes }));
}

async function readyAt(client: HeadpondClient, path: string): Promise<readonly string[]> {
  const [model] = await client.models({ path });
  return (model?.places ?? []).filter(({ state }) => state === "READY").map(({ worker }) => worker);
}

test("a copy in another mount is loaded without a byte from its store, and is READY", async () => {
  await withCluster({ workers: [{}, {}] }, async (cluster, client) => {
    cluster.put("/a/one/model.safetensors", weights, { sha256: true });
    cluster.put("/b/two/model.safetensors", weights, { sha256: true });
    assert.equal((await load(client, "/a/one")).originBytes, weights.length);
    assert.equal((await load(client, "/b/two")).originBytes, 0);
    assert.equal(cluster.store("/b").originBytes(), 0);
    assert.deepEqual(await readyAt(client, "/b/two"), ["w1", "w2"]);
    assert.deepEqual(await contentOf(client, "/b/two/model.safetensors"), weights);
    for (const { worker } of cluster.workers) assert.equal([...worker.cache.list()].length, 1);
  });
});

test("copies in one model are fetched once, and a new revision finds them", async () => {
  await withCluster({}, async (cluster, client) => {
    for (const name of ["model.safetensors", "copy.safetensors"])
      cluster.put(`/a/m/${name}`, weights, { sha256: true });
    const plan = await load(client, "/a/m");
    assert.equal(plan.originBytes, weights.length);
    assert.equal(cluster.store("/a").originBytes(), weights.length);
    assert.deepEqual(await readyAt(client, "/a/m"), ["w1"]);
    cluster.put("/a/m2/model.safetensors", weights, { sha256: true });
    assert.equal((await client.stat("/a/m2/model.safetensors")).cachedBytes, weights.length);
  });
});

test("a store that can confirm its listed bytes is asked once", async () => {
  const has = new Set<string>();
  const stores = { "/a": { confirm: () => true }, "/b": { confirm: (key: string) => has.has(key) } };
  await withCluster({ stores }, async (cluster, client) => {
    cluster.put("/a/m/model.safetensors", weights, { sha256: true });
    for (const name of ["false", "true"]) cluster.put(`/b/${name}/model.safetensors`, weights, { sha256: true });
    await load(client, "/a/m");
    assert.equal(cluster.store("/a").requests("confirm"), 0, "there was nothing to share");
    const secret = await client.open("/a/m/model.safetensors");
    for (let i = 0; i < 2; i++) {
      const liar = await client.open("/b/false/model.safetensors");
      assert.notEqual(liar.descriptor.id, secret.descriptor.id);
      assert.equal(cluster.store("/b").requests("confirm"), 1);
    }
    has.add("true/model.safetensors");
    assert.equal((await client.open("/b/true/model.safetensors")).descriptor.id, secret.descriptor.id);
    assert.equal(cluster.store("/b").requests("confirm"), 2);
    assert.equal(cluster.store("/a").requests("confirm"), 1);
    assert.equal(cluster.store("/b").originBytes(), 0);
  });
});

test("a store of many repositories is asked for each of them, but not for two revisions of one", async () => {
  const stores = { "/a": { repositoryDepth: 1, confirm: (key: string) => !key.startsWith("liar/") } };
  await withCluster({ stores }, async (cluster, client) => {
    for (const key of ["one/old", "one/new", "fork/old", "liar/old"])
      cluster.put(`/a/${key}/w.safetensors`, weights, { sha256: true });
    await load(client, "/a/one/old");
    const id = async (path: string): Promise<string> => (await client.open(path)).descriptor.id;
    const first = await id("/a/one/old/w.safetensors");
    assert.equal(await id("/a/one/new/w.safetensors"), first);
    assert.equal(cluster.store("/a").requests("confirm"), 0);
    assert.equal(await id("/a/fork/old/w.safetensors"), first);
    assert.notEqual(await id("/a/liar/old/w.safetensors"), first);
    assert.equal(cluster.store("/a").requests("confirm"), 3);
  });
});

test("a file that its store has lost is read to the end from another store with the same bytes", async () => {
  await withCluster({}, async (cluster, client) => {
    cluster.put("/a/m/model.safetensors", weights, { sha256: true });
    cluster.put("/b/m/model.safetensors", weights, { sha256: true });
    await using first = await client.open("/a/m/model.safetensors");
    await first.read({ position: 0, length: 1 });
    await cluster.until("the master knows that a block is held", async () => {
      return (await client.stat("/a/m/model.safetensors")).cachedBytes > 0;
    });
    const second = await client.open("/b/m/model.safetensors");
    assert.equal(second.descriptor.id, first.descriptor.id);
    await cluster.store("/a").remove("m/model.safetensors");
    const bytes = Buffer.from(await second.read({ position: 0, length: weights.length }));
    assert.ok(bytes.equals(weights));
    assert.ok(cluster.store("/b").originBytes() > 0);
    // Blocks that were held before did not come again.
    assert.ok(cluster.store("/b").originBytes() < weights.length);
  });
});

test("shared blocks stay cached until the last file with those bytes is removed", async () => {
  const limits = {
    deletions: { everyMs: 10, graceMs: 20 },
    housekeeping: { intervalMs: 10, sweepIntervalMs: 10 },
  };
  await withCluster({ limits }, async (cluster, client) => {
    for (const path of ["/a/one/w.safetensors", "/a/two/w.safetensors"]) cluster.put(path, weights, { sha256: true });
    await load(client, "/a");
    await client.remove("/a/one", { recursive: true });
    cluster.put("/a/three/other.safetensors", "x", { sha256: true });
    await load(client, "/a/three");
    await client.remove("/a/three", { recursive: true });
    const held = (): number => [...(cluster.workers[0]?.worker.cache.list() ?? [])].length;
    await cluster.until("the unreferenced content is freed", () => held() === 1);
    assert.equal((await client.stat("/a/two/w.safetensors")).cachedBytes, weights.length);
    await client.remove("/a/two", { recursive: true });
    await cluster.until("and the last copy", () => held() === 0);
  });
});

test("the replaced content of a pinned path is freed", async () => {
  const limits = { deletions: { everyMs: 10, overwrittenGraceMs: 20 } };
  await withCluster({ limits }, async (cluster, client) => {
    await client.pin("/a");
    const held = (): number[] =>
      [...(cluster.workers[0]?.worker.cache.list() ?? [])].map(({ descriptor }) => descriptor.sizeBytes);
    for (const sizeBytes of [100, 101]) {
      cluster.put("/a/m/w.safetensors", weights.subarray(0, sizeBytes));
      await load(client, "/a");
    }
    await cluster.until("only the new content is held", () => held().length === 1);
    assert.deepEqual(held(), [101]);
  });
});

test("content that another path has pinned is not freed", async () => {
  await withCluster({}, async (cluster, client) => {
    for (const path of ["/a/one/w.safetensors", "/a/two/w.safetensors"]) cluster.put(path, weights, { sha256: true });
    await load(client, "/a/one");
    await client.pin("/a/one");
    await client.stat("/a/two/w.safetensors");
    const { bytes, skippedPinned } = await client.free("/a/two");
    assert.deepEqual([bytes, skippedPinned], [0, 1]);
    await client.pin("/a/one", false);
    assert.equal((await client.free("/a/two")).skippedShared, 1);
    assert.equal((await client.free("/a/one")).bytes, weights.length);
  });
});

test("a shared content is freed with the last of its cached versions, and counts once", async () => {
  await withCluster({}, async (cluster, client) => {
    for (const version of ["v1", "v2", "v3"]) cluster.put(`/a/m/${version}/w.safetensors`, weights, { sha256: true });
    // This version is known, and never cached.
    cluster.put("/a/m/v3/config.json", "{}");
    await client.planLoad("/a/m/v3");
    const { cache } = cluster.workers[0]?.worker ?? assert.fail();
    for (const last of ["/a/m/v1", "/a/m"]) {
      for (const version of ["v1", "v2"]) await load(client, `/a/m/${version}`);
      assert.partialDeepStrictEqual(await client.free("/a/m/v2"), { bytes: 0, skippedShared: 1 });
      assert.deepEqual(await readyAt(client, "/a/m/v1"), ["w1"]);
      assert.equal((await client.free(last)).bytes, weights.length);
      await cluster.until("it is freed", async () => (await readyAt(client, "/a/m/v1")).length === 0);
      assert.equal(cache.usage().usedBytes, 0);
    }
    await load(client, "/a/m/v1");
    // As an older master orders it.
    assert.equal(await cache.free([...cache.list()].flatMap(({ id }) => [id, id])), weights.length);
    assert.equal(cache.usage().usedBytes, 0);
  });
});
