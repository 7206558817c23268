/** Another cluster as an under store: the contract, over a real master and a real worker in memory. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import type { BlockIndex } from "../../base/ids.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { masterService } from "../../rpc/master-service.ts";
import { bodyOf, holdsUnderStoreContract } from "../../testing/contracts/under-store.ts";
import { MemoryCluster } from "../../testing/memory/cluster.ts";
import { openUnderStore } from "../open.ts";
import type { UnderStore } from "../under-store.ts";

function openOver(cluster: MemoryCluster, path: string, options = {}): Promise<UnderStore> {
  return openUnderStore(`headpond://${cluster.masters.join(",")}${path}`, options, {
    environment: {},
    disk: new NodeDisk(),
    clock: new NodeClock(),
    logger: silentLogger,
    metrics: new Metrics(),
  });
}

holdsUnderStoreContract({
  name: "headpond",
  writable: true,
  hasStaging: false,
  writeSizes: [5_000_000],
  open: async () => {
    const cluster = await MemoryCluster.start();
    const store = await openOver(cluster, "/models");
    return {
      store,
      seed: async (key, bytes) => void cluster.put(`/models/${key}`, bytes),
      close: async () => {
        await store.close();
        await cluster.close();
      },
    };
  },
});

test("headpond: a write that is cancelled during its commit has an unknown outcome", async (t) => {
  const cluster = await MemoryCluster.start();
  const store = await openOver(cluster, "/models");
  t.after(() => store.close());
  t.after(() => cluster.close());
  const controller = new AbortController();
  const { staging } = cluster.memory("/models");
  assert.ok(staging);
  const publish = staging.publish.bind(staging);
  t.mock.method(staging, "publish", (...args: Parameters<typeof publish>) =>
    publish(...args).finally(() => controller.abort()),
  );
  await assert.rejects(store.write("f", { body: bodyOf("mine"), signal: controller.signal }), { outcome: "unknown" });
});

test("headpond: a recursive listing has the directories that the other cluster need not list again", async (t) => {
  const home = await MemoryCluster.start();
  const store = await openOver(home, "/models");
  for (const each of [store, home]) t.after(() => each.close());
  for (const key of ["a/v1/config.json", "b/v1/config.json"]) home.put(`/models/${key}`, "{}");
  const shown = async () => (await store.listTree?.("")(undefined))?.directories;
  const listed = [];
  for (const key of ["", "a", "a/v1"]) listed.unshift({ key, entries: (await store.list(key)).entries });
  assert.deepEqual(await shown(), [], "with sync=always");
  const options = { sync: "1h" };
  await home.master.client.call(masterService.methods.mount, {
    path: "/models",
    uri: "memory://models",
    options,
    update: true,
  });
  assert.deepEqual(await shown(), listed);
  // A deposed leader that has lost contact with the others.
  const { journal } = home.master;
  t.mock.getter(journal, "mayRead", () => false);
  t.mock.property(journal, "cluster", { freshnessMs: () => 60_000, members: () => [] } as never);
  t.mock.method(journal, "readBarrier", () => Promise.reject(new HeadpondError("internal", "it is cut off")));
  await assert.rejects(shown(), /cut off/);
  t.mock.restoreAll();
});

test("headpond: a repair makes the other cluster replace a wrong block that it has cached", async (t) => {
  const home = await MemoryCluster.start({ clusterId: "home" });
  const site = await MemoryCluster.start({ clusterId: "site", mounts: [] });
  const store = await openOver(home, "/models");
  for (const each of [store, site, home]) t.after(() => each.close());
  const { mount, location } = masterService.methods;
  const { sizeBytes } = await store.write("f", { body: bodyOf(Buffer.alloc(20_000_000, 7), 1 << 20) });
  await site.master.client.call(mount, { path: "/h", uri: store.uri, options: {} });
  const { file } = await site.master.client.call(location, { path: "/h/f" });
  const { file: original } = await home.master.client.call(location, { path: "/models/f" });
  const { worker } = site.workers[0] ?? assert.fail();
  const { cache: homeCache } = home.workers[0]?.worker ?? assert.fail();
  const read = () => worker.reader.read(file, { position: 0, length: sizeBytes }, { write: async () => {} });
  await read();
  const cached = await worker.cache.open(file);
  await site.until("it is verified", () => cached.digestVerified);
  await home.until("home has freed it", async () => {
    await homeCache.free([original.id]);
    return homeCache.get(original.id) === undefined;
  });
  home.store("/models").inject({ operation: "read", times: 1, fault: { kind: "flip", atByte: 1 } });
  const block = 1 as BlockIndex;
  const checksum = Buffer.from(cached.checksum(block));
  worker.fetcher.discard(cached, block);
  await home.until("the wrong block is gone", async () => {
    await read().catch(() => {});
    const copy = homeCache.get(original.id) ?? assert.fail();
    return !copy.has(block) || checksum.equals(copy.checksum(block));
  });
});

test("headpond: a site does not see the aliases of its home, unlike another cluster that mounts it", async (t) => {
  const home = await MemoryCluster.start();
  const stores = await Promise.all([{ site: "eu" }, {}].map((options) => openOver(home, "/models", options)));
  for (const each of [...stores, home]) t.after(() => each.close());
  for (const version of ["v1", "v1@copy"]) home.put(`/models/chat/${version}/config.json`, "{}");
  await home.master.client.call(masterService.methods.setAlias, {
    path: "/models/chat@prod",
    target: "/models/chat/v1",
  });
  const sees = (key: string) => Promise.all(stores.map(async (store) => (await store.head(key)) !== undefined));
  assert.deepEqual(await sees("chat@prod/config.json"), [false, true]);
  assert.deepEqual(await sees("chat/v1@copy/config.json"), [true, true]);
});
