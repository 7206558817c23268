/** A shared file stays on a worker for as long as one of its versions does, however they came and however they go. */

import assert from "node:assert/strict";
import { mkdtempDisposable, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { type TestContext, test } from "node:test";
import { MiB } from "../base/units.ts";
import { connect } from "../client/connect.ts";
import { modelCatalogue } from "../client/models/catalogue.ts";
import { NodeLinks } from "../io/disk/links.ts";
import { NodeDisk } from "../io/disk/node-disk.ts";
import { digestHex } from "../io/hash/hash.ts";
import { MemoryCluster } from "./memory/cluster.ts";
import { MemoryUnderStore } from "./under-stores/memory.ts";

const [v1, v2] = ["/models/acme/chat/v1", "/models/acme/chat/v2"];
const shardBytes = 5 * MiB;

/** The cache holds three shards. */
async function open(context: TestContext, showsModels: boolean) {
  const directory = await mkdtempDisposable(`${tmpdir()}/headpond-held-`);
  const drive = { disk: new NodeDisk(), links: new NodeLinks(), directories: [directory.path] };
  const cluster = await MemoryCluster.start({ workers: [{ ...drive, showsModels, capacityBytes: 16 * MiB }] });
  const client = connect({ masters: cluster.masters });
  context.after(async () => {
    await client.close();
    await cluster.close();
    await directory.remove();
  });
  let { worker } = cluster.workers[0] ?? assert.fail();
  worker.showModels(modelCatalogue(client, worker.id));
  const shards = () => [...worker.cache.list()].filter(({ heldBytes }) => heldBytes === shardBytes).length;
  return {
    cluster,
    client,
    /** Equal words are equal weights. */
    put: (path: string, word: string) => {
      cluster.put(`${path}/model.onnx`, Buffer.alloc(shardBytes, word), { sha256: true });
      cluster.put(`${path}/config.json`, JSON.stringify({ path }));
    },
    /** Returns the bytes of the weights that the worker lacked. */
    load: async (path: string) => {
      const job = await client.load(path);
      assert.equal((await job.done()).state, "succeeded");
      return Math.floor(job.plan.originBytes / shardBytes) * shardBytes;
    },
    read: async (path: string, length?: number) => {
      await using file = await client.open(path);
      await file.read({ position: 0, length: length ?? file.sizeBytes });
    },
    /** As after a power cut, since the record is not synced. */
    restartWithoutHolds: async () => {
      await worker.close();
      await cluster.workers.pop()?.wire.close();
      await rm(`${directory.path}/holds.json`);
      ({ worker } = await cluster.addWorker(drive));
    },
    untilExported: (model: string) =>
      cluster.until("it is exported", () => worker.files?.shown().some(({ path }) => path === model) === true),
    untilShards: (count: number) => cluster.until(`${count} shards are cached`, () => shards() === count),
  };
}

type World = Awaited<ReturnType<typeof open>>;

const arrivals: readonly (readonly [how: string, holds: boolean, arrive: (world: World) => Promise<unknown>])[] = [
  ["was loaded", true, ({ load }) => load(v2)],
  [
    "a pin has kept from being freed",
    true,
    async ({ client, load }) => {
      await load(v2);
      await client.pin(v2);
      await client.free(v2);
      await client.pin(v2, false);
    },
  ],
  ["was streamed", true, ({ read }) => read(`${v2}/model.onnx`)],
  ["is only listed", false, ({ client }) => client.planLoad(v2)],
  ["had only its header read", false, ({ read }) => read(`${v2}/model.onnx`, 8)],
  [
    "was freed under another leader",
    false,
    async ({ cluster, client, load }) => {
      await load(v2);
      await client.free(v2);
      await cluster.master.restart({ samePort: true });
      await cluster.until("the worker is back", async () => (await client.workers()).workers.length === 1);
    },
  ],
];

for (const [how, holds, arrive] of arrivals) {
  test(`free ${holds ? "leaves" : "takes"} the weights of another version that ${how}`, async (context) => {
    const world = await open(context, false);
    for (const path of [v1, v2, "/models/acme/unused"]) world.put(path, "frozen");
    await world.client.planLoad("/models");
    await world.load(v1);
    await arrive(world);
    assert.equal((await world.client.free(v1)).skippedShared, holds ? 1 : undefined);
    if (holds) {
      assert.equal(await world.load(v2), 0);
      await world.client.free(v2);
    }
    await world.untilShards(0);
  });
}

test("free leaves the weights of another version after both were renamed", async (context) => {
  // As on S3, a file's ETag follows its bytes, so a rename keeps the cached copy.
  const store = Reflect.get(MemoryUnderStore.prototype, "put");
  context.mock.method(
    MemoryUnderStore.prototype,
    "put",
    function (this: MemoryUnderStore, ...[key, bytes, options]: Parameters<typeof store>) {
      return store.call(this, key, bytes, { ...options, etag: `"${digestHex("sha1", bytes)}"` });
    },
  );
  const { client, put, load, untilShards } = await open(context, false);
  for (const path of [v1, v2]) put(path, "frozen");
  for (const path of [v1, v2]) await load(path);
  await client.rename("/models/acme/chat", "/models/acme/talk");
  assert.equal((await client.free("/models/acme/talk/v1")).skippedShared, 1);
  assert.equal(await load("/models/acme/talk/v2"), 0);
  await client.free("/models/acme/talk");
  await untilShards(0);
});

test("without a record of its holds, a shared file stays until all paths that have it are freed at once", async (context) => {
  const { client, put, load, untilShards, restartWithoutHolds } = await open(context, false);
  for (const path of [v1, v2]) put(path, "frozen");
  for (const path of [v1, v2]) await load(path);
  await restartWithoutHolds();
  for (const path of [v1, v2]) assert.equal((await client.free(path)).skippedShared, 1);
  assert.equal(await load(v2), 0);
  assert.equal((await client.free("/models/acme/chat")).skippedShared, undefined);
  await untilShards(0);
});

test("a deleted version does not keep the weights that it shared", async (context) => {
  const { client, put, load, untilShards } = await open(context, false);
  for (const path of [v1, v2]) put(path, "frozen");
  for (const path of [v1, v2]) await load(path);
  await client.remove(v2, { recursive: true });
  assert.equal((await client.free(v1)).skippedShared, undefined);
  await untilShards(0);
});

test("a version that has become READY without reading its shared weights holds them", async (context) => {
  const { client, put, load, read, untilExported } = await open(context, true);
  for (const path of [v1, v2]) put(path, "frozen");
  await load(v1);
  await client.planLoad(v2);
  await read(`${v2}/config.json`);
  await untilExported(v2);
  await client.free(v1);
  assert.equal(await load(v2), 0);
});

test("the model whose lease has just ended is evicted after idle ones", async (context) => {
  const { client, put, load, untilExported } = await open(context, true);
  const others = ["one", "two", "next"].map((name) => `/models/acme/${name}`);
  for (const path of [v1, ...others]) put(path, path);
  const served = await client.acquireModel(v1, { holder: "test" });
  // A model is in use until it is synced and linked.
  for (const path of others.slice(0, 2)) await load(path).then(() => untilExported(path));
  await served.release();
  await load("/models/acme/next");
  assert.deepEqual([await load(v1), await load("/models/acme/one")], [0, shardBytes]);
});

for (const isPinned of [false, true]) {
  test(`free ${isPinned ? "leaves a pinned" : "takes an"} earlier commit of its path`, async (context) => {
    const { client, put, load, untilShards } = await open(context, false);
    for (const word of ["first", "second"]) {
      put(v1, word);
      await client.revision(v1);
      await client.pin(v1, isPinned);
      await load(v1);
    }
    assert.equal(Math.floor((await client.free(v1)).bytes / shardBytes), isPinned ? 0 : 2);
    await untilShards(isPinned ? 2 : 0);
  });
}

for (const isCached of [true, false]) {
  const claim = isCached
    ? "leaves weights that a cached model shares"
    : "frees weights that only an uncached model shares";
  test(`a policy ${claim}`, async (context) => {
    const { cluster, client, put, load, untilShards } = await open(context, false);
    const twin = "/models/acme/twin";
    for (const path of [v1, twin]) put(path, "frozen");
    await (isCached ? load(twin) : client.planLoad(twin));
    const untilCopies = (path: string, count: number) =>
      cluster.until(path, async () => (await client.location(`${path}/config.json`)).holders.length === count);
    await load(v1);
    put(v2, "tuned");
    await load(v2);
    await client.policies.set("chat", {
      match: ["/models/acme/chat"],
      to: "all",
      freeAfterMs: 0,
    });
    await untilCopies(v1, 0);
    if (isCached) {
      assert.equal(await load(twin), 0);
      await client.free(twin);
    }
    await untilShards(1);
  });
}
