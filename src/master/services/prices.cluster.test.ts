import assert from "node:assert/strict";
import { test } from "node:test";
import type { WorkerId } from "../../base/ids.ts";
import { masterService } from "../../rpc/master-service.ts";
import { eventually, FakeWorker, nodeToken, TestMaster } from "../../testing/fixtures/master.ts";

const { methods } = masterService;
const toGoogle = { from: "aws/us-east-1", to: "gcp/us-central1", dollarsPerGb: 0.05 };
const toAzure = { from: "aws/us-east-1", to: "azure/*", dollarsPerGb: 0.06, bytesPerSecond: 1.25e9 };

async function withMaster(run: (test: TestMaster) => Promise<void>): Promise<void> {
  const master = await TestMaster.start();
  try {
    await run(master);
  } finally {
    await master.close();
  }
}

test("two people who set different links at the same moment keep both, also over a restart", () =>
  withMaster(async (master) => {
    const set = (link: typeof toGoogle) => master.client.call(methods.changePrices, { set: [link] });
    await Promise.all([set(toGoogle), set(toAzure)]);
    await master.restart();
    const { version, links } = await master.client.call(methods.prices, {});
    assert.equal(version, 2);
    assert.deepEqual(
      [...links].sort((a, b) => a.dollarsPerGb - b.dollarsPerGb),
      [toGoogle, toAzure],
    );
  }));

test("a change to an outdated price table is refused, and a repeated change is idempotent", () =>
  withMaster(async ({ client }) => {
    const change = { set: [toGoogle], ifVersion: 0 };
    assert.equal((await client.call(methods.changePrices, change)).version, 1);
    assert.equal((await client.call(methods.changePrices, change)).version, 1);
    const other = { set: [{ ...toGoogle, dollarsPerGb: 0.07 }], ifVersion: 0 };
    await assert.rejects(client.call(methods.changePrices, other), { code: "version-mismatch" });
  }));

test("versions grow, also when the table goes back to the defaults", () =>
  withMaster(async ({ client }) => {
    await client.call(methods.changePrices, { set: [toGoogle, toAzure] });
    const less = await client.call(methods.changePrices, {
      remove: [{ from: "AWS/us-east-1", to: "gcp/us-central1" }],
    });
    assert.deepEqual(less.links, [toAzure]);
    const none = await client.call(methods.changePrices, { reset: true });
    assert.deepEqual([none.version, none.links], [3, []]);
  }));

test("invalid prices are refused by the master itself", () =>
  withMaster(async ({ client }) => {
    for (const dollarsPerGb of [-1, 90, 1e300]) {
      const change = { set: [{ ...toGoogle, dollarsPerGb }] };
      await assert.rejects(client.call(methods.changePrices, change), { code: "invalid" });
    }
    const nowhere = { set: [{ ...toGoogle, from: "somewhere" }] };
    await assert.rejects(client.call(methods.changePrices, nowhere), { code: "invalid", message: /specify the cloud/ });
    const still = { set: [{ ...toGoogle, bytesPerSecond: 0 }] };
    await assert.rejects(client.call(methods.changePrices, still), { code: "invalid" });
  }));

test("a worker gets the price table when it names another version, and nothing when it names none", () =>
  withMaster(async (master) => {
    const worker = await FakeWorker.attach(master, { id: "w1", place: "aws/us-east-1/a/gpu-1" });
    const node = master.connect(nodeToken);
    const beat = (pricesVersion?: number) =>
      node.call(methods.heartbeat, {
        workerId: "w1" as WorkerId,
        incarnation: worker.incarnation,
        usedBytes: 0,
        capacityBytes: 1,
        originBytes: 0,
        originRate: 0,
        peerRate: 0,
        problems: [],
        ...(pricesVersion === undefined ? {} : { pricesVersion }),
      });
    assert.equal((await beat(0)).prices, undefined);
    await master.client.call(methods.changePrices, { set: [toGoogle] });
    const reported = await eventually("the new table", async () => (await beat(0)).prices);
    assert.deepEqual(reported, { version: 1, links: [toGoogle] });
    assert.equal((await beat(1)).prices, undefined);
    assert.equal((await beat()).prices, undefined);
    await node.close();
    await worker.close();
  }));

test("the locations of workers and stores are named, and workers learn where a store is", () =>
  withMaster(async (master) => {
    await master.mount({ place: "AWS/us-east-1" });
    const worker = await FakeWorker.attach(master, { id: "w1", place: "gcp/us-central1/a/gpu-1" });
    const { places } = await master.client.call(methods.prices, {});
    assert.deepEqual(places, ["aws/us-east-1", "gcp/us-central1"]);
    const reported = await eventually("the mounts", () => worker.orders.find((order) => order.kind === "mounts"));
    assert.deepEqual(
      reported.mounts.map(({ spot, options }) => ({ spot, options })),
      [{ spot: "aws/us-east-1", options: {} }],
    );
    const { mounts } = await master.client.call(methods.mounts, {});
    assert.equal(mounts[0]?.spot, "aws/us-east-1");
    await assert.rejects(
      master.client.call(methods.mount, { path: "/n", uri: "memory://n", options: { place: "*" } }),
      {
        code: "invalid",
      },
    );
    await worker.close();
  }));
