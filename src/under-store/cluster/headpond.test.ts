/** Another cluster as an under store: the contract, over a real master and a real worker in memory. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { bodyOf, holdsUnderStoreContract } from "../../testing/contracts/under-store.ts";
import { MemoryCluster } from "../../testing/memory/cluster.ts";
import { openUnderStore } from "../open.ts";
import type { UnderStore } from "../under-store.ts";

function openOver(cluster: MemoryCluster, path: string): Promise<UnderStore> {
  return openUnderStore(
    `headpond://${cluster.masters.join(",")}${path}`,
    {},
    {
      environment: {},
      disk: new NodeDisk(),
      clock: new NodeClock(),
      logger: silentLogger,
      metrics: new Metrics(),
    },
  );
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
