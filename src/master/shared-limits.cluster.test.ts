import { afterEach, beforeEach, describe, it } from "node:test";
import { masterService } from "../rpc/master-service.ts";
import { defaultServerLimits } from "../rpc/server.ts";
import { eventually, FakeWorker, TestMaster } from "../testing/fixtures/master.ts";
import { FaultyUnderStore, type UnderStoreOperation } from "../testing/under-stores/faulty.ts";
import { MemoryUnderStore } from "../testing/under-stores/memory.ts";

const { methods } = masterService;
const names = ["a", "b", "c"];

describe("a mount beside one that hangs", () => {
  let test: TestMaster;
  let hanging: FaultyUnderStore;
  let worker: FakeWorker;
  const hang = (...operations: UnderStoreOperation[]): void => {
    for (const operation of operations) hanging.inject({ operation, fault: { kind: "hang" } });
  };

  beforeEach(async () => {
    test = await TestMaster.start({
      limits: {
        intents: { drivenMax: 2, waitMs: 1000 },
        jobs: { runningMax: 2, tickMs: 10 },
        replication: { loadsMax: 2, intervalMs: 10, healAfterMs: 0, planWaitMs: 20 },
        settleMaxMs: 50,
      },
      openUnderStore: async (uri) => (uri === "memory://hanging" ? hanging : test.store),
    });
    const memory = new MemoryUnderStore({ clock: test.clock });
    hanging = new FaultyUnderStore({ inner: memory, clock: test.clock });
    for (const name of names) memory.put(`${name}/model.safetensors`, new Uint8Array(10));
    test.memory.put("model/model.safetensors", new Uint8Array(100));
    await test.client.call(methods.mount, { path: "/hanging", uri: "memory://hanging", options: {} });
    await test.mount();
    for (const path of ["/hanging", "/m"]) {
      for await (const _ of test.client.openStream(methods.sync, { path, recursive: true }));
    }
    worker = await FakeWorker.attach(test, { id: "w1" });
  });
  afterEach(async () => {
    await worker.close();
    await test.close();
  });

  it("is changed while the other's deletes have every intent slot", async () => {
    hang("remove");
    for (const name of names) {
      test.client.call(methods.remove, { path: `/hanging/${name}/model.safetensors` }).catch(() => {});
    }
    await eventually("the deletes are open", () => test.namespace.counters.openIntents === names.length || undefined);
    await test.client.call(methods.mkdir, { path: "/m/made" });
  });

  it("is read on the connection that has sent the other more lookups than a connection may have", async () => {
    const recovery = Promise.withResolvers<void>();
    hanging.inject({ operation: "head", fault: { kind: "wait", until: recovery.promise } });
    for (let i = 0; i <= defaultServerLimits.requestsPerConnectionMax; i++) {
      test.client.call(methods.stat, { path: "/hanging/unknown" }).catch(() => {});
    }
    await test.client.call(methods.stat, { path: "/m/model" }).finally(recovery.resolve);
  });

  it("is loaded while the other's plans have every job slot", async () => {
    hang("list");
    const loads = names.map((name) => test.client.call(methods.load, { path: `/hanging/${name}`, to: "all" }));
    for (const load of loads) load.catch(() => {});
    await eventually("the plans wait", async () => (await test.client.call(methods.jobs, {})).jobs[1]);
    await test.client.call(methods.load, { path: "/m/model", to: "all" });
  });

  it("is replicated while the plan of a copy from the other waits", async () => {
    hang("list", "head");
    await test.client.call(methods.replicas, { path: "/hanging", min: 1, max: 1 });
    await eventually("the plan waits", async () => (await test.client.call(methods.jobs, {})).jobs[0]);
    await test.client.call(methods.replicas, { path: "/m/model", min: 1, max: 1 });
    await eventually("the copy is made", () => [...worker.held.values()].find(({ file }) => file.sizeBytes === 100));
  });
});
