import assert from "node:assert/strict";
import { test } from "node:test";
import { Prices } from "../../base/egress/prices.ts";
import type { WorkerId } from "../../base/ids.ts";
import { ListedWorkers } from "../../base/listed-workers.ts";
import type { Place } from "../../base/place.ts";
import { silentLogger } from "../../io/logger.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { BlockMap } from "./block-map.ts";
import { WorkerRegistry } from "./worker-registry.ts";

function fleet() {
  const blockMap = new BlockMap({ isKnown: () => true });
  const registry = new WorkerRegistry({ blockMap, clock: new ManualClock(), logger: silentLogger });
  const prices = { current: new Prices({ version: 0, links: [] }) };
  registry.followPrices(prices);
  const add = (name: string, zone: string): void => {
    const id = name as WorkerId;
    const address = { id, place: `${zone}/${id}` as Place, data: id, http: id, gateways: {}, zoned: true };
    const attach = { address, incarnation: "incarnation", capacityBytes: 1, version: "1" };
    registry.attach(attach, { push: () => true, end: () => {} }, { kind: "welcome" } as never);
    registry.report({ workerId: id, incarnation: "incarnation", sequence: 0, full: true, last: true, holdings: [] });
  };
  const zoned = () => registry.list.workers.filter((worker) => worker.zoned).map(({ id }) => id);
  return { registry, prices, add, zoned };
}

test("the leader splits a region once it has several zones that charge for traffic", () => {
  const { add, zoned } = fleet();
  add("a", "aws/us-east-1/a");
  add("x", "azure/eastus/1");
  add("y", "azure/eastus/2");
  assert.deepEqual(zoned(), []);
  add("b", "aws/us-east-1/b");
  assert.deepEqual(zoned(), ["a", "b"]);
});

test("a price change that joins the zones makes a new list with another checksum", () => {
  const { registry, prices, add, zoned } = fleet();
  add("a", "aws/us-east-1/a");
  add("b", "aws/us-east-1/b");
  const before = registry.list;
  registry.tick();
  assert.equal(registry.list, before);
  prices.current = new Prices({ version: 1, links: [{ from: "zones", to: "*", dollarsPerGb: 0 }] });
  registry.tick();
  assert.deepEqual(zoned(), []);
  assert.ok(registry.list.version > before.version);
  assert.notEqual(ListedWorkers.of(1, registry.list.workers).sum, ListedWorkers.of(1, before.workers).sum);
});
