import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { Domains, regionsWithZones } from "../../base/egress/domains.ts";
import { type LinkPrice, type PriceLocation, Prices } from "../../base/egress/prices.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId, InodeId, WorkerId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import type { Place } from "../../base/place.ts";
import { testSeed } from "../../testing/seed.ts";
import { BlockMap } from "../workers/block-map.ts";
import { LoadPlanner } from "./load-planner.ts";

const GB = 1e9;
const blockSizeBytes = 8 * 1024 * 1024;

function model(sizeBytes: number): FileDescriptor {
  const [id, inodeId] = ["1-1" as FileVersionId, 1 as InodeId];
  return { id, inodeId, contentVersion: 1, sizeBytes, blockSizeBytes, mountId: 1 } as FileDescriptor;
}

function plan(given: {
  readonly regions: readonly string[];
  readonly machines?: number;
  readonly store: string;
  readonly holders?: readonly string[];
  readonly links?: readonly LinkPrice[];
  readonly bytes?: number;
  readonly zones?: number;
  readonly routing?: "cost" | "speed";
}) {
  const {
    regions,
    machines = 1,
    store,
    holders = [],
    links = [],
    bytes = 100 * GB,
    zones = 1,
    routing = "cost",
  } = given;
  const file = model(bytes);
  const blockMap = new BlockMap({ isKnown: () => true });
  const live = regions.flatMap((region) =>
    Array.from({ length: machines }, (_, i) => ({
      id: `${region}/${i}` as WorkerId,
      place: `${region}/z${i % zones}/gpu-${i}` as Place,
      capacityBytes: 10 * bytes,
    })),
  );
  for (const region of holders) {
    const id = `${region}/0` as WorkerId;
    blockMap.addWorker(id);
    const blockCount = Math.ceil(bytes / blockSizeBytes);
    blockMap.report(id, { id: file.id, blockCount, complete: true, originBytes: 0 });
  }
  const prices = new Prices({ version: 1, links, routing });
  const planner = new LoadPlanner({
    path: "/m" as Path,
    to: "all",
    live,
    blockMap,
    domains: Domains.priced(regionsWithZones(live.map(({ place }) => place)), prices),
    prices: { prices, storeOf: () => store as PriceLocation },
  });
  planner.add(file);
  return planner.finish();
}

test("a plan reports origin bytes, bytes forwarded between regions, and the cost of separate copies", () => {
  const { egress, originBytes } = plan({
    regions: ["aws/us-east-1", "gcp/us-central1", "gcp/us-east4"],
    machines: 4,
    store: "aws/us-east-1",
  });
  assert.equal(
    originBytes,
    100 * GB,
    "the region beside the store reads it for nothing; the others take it from there",
  );
  // 100 GB from AWS to Google at $0.0838, 100 GB within Google at $0.0186.
  assert.equal(egress?.dollars, 10.24);
  assert.equal(egress?.copiesDollars, 67.04);
  const crossing = egress.links.filter(({ from, to }) => from.startsWith("aws/") && to.startsWith("gcp/"));
  assert.equal(
    crossing.reduce((sum, { bytes }) => sum + bytes, 0),
    100 * GB,
  );
});

test("where traffic is free a plan shows no price, and each region reads the origin", () => {
  const { egress, originBytes } = plan({ regions: ["aws/us-east-1", "gcp/us-central1"], store: "huggingface/hub" });
  assert.equal(egress, undefined);
  assert.equal(originBytes, 200 * GB);
});

test("a region that caches the model is the source if that costs no more than the origin", () => {
  const regions = ["gcp/us-central1", "gcp/us-east4"];
  const held = plan({ regions, store: "aws/us-east-1", holders: ["gcp/us-central1"] });
  assert.equal(held.originBytes, 0);
  assert.deepEqual(held.egress?.links, [
    { from: "gcp/us-central1", to: "gcp/us-east4", store: false, bytes: 100 * GB, dollars: 1.86 },
  ]);
  const free = plan({ regions, store: "huggingface/hub", holders: ["gcp/us-central1"] });
  assert.equal(free.originBytes, 100 * GB);
});

test("the slowest link whose rate is known bounds the time", () => {
  const links = [{ from: "*", to: "gcp/*", dollarsPerGb: 0.05, bytesPerSecond: 0.1 * GB }];
  const { boundSeconds, rates } = plan({
    regions: ["aws/us-east-1", "gcp/us-central1"],
    store: "aws/us-east-1",
    links,
  });
  assert.equal(Math.round(boundSeconds), 1000);
  assert.equal(rates.source, "aws/us-east-1 > gcp/us-central1");
});

const threeZones = { regions: ["aws/us-east-1"], machines: 6, zones: 3 };

test("each zone reads a bucket of its region, unless the operator prefers speed", () => {
  const cheap = plan({ ...threeZones, store: "aws/us-east-1" });
  assert.deepEqual([cheap.originBytes, cheap.egress], [300 * GB, undefined]);
  const fast = plan({ ...threeZones, store: "aws/us-east-1", routing: "speed" });
  assert.equal(fast.originBytes, 100 * GB);
  assert.deepEqual(
    fast.egress?.links.find(({ store }) => !store),
    { from: "aws/us-east-1", to: "aws/us-east-1", store: false, bytes: 200 * GB, dollars: 3.72 },
  );
  assert.equal(plan({ ...threeZones, regions: ["azure/eastus"], store: "azure/eastus" }).originBytes, 100 * GB);
});

test("behind a NAT gateway, one zone reads the Hub and passes the model on", () => {
  const links = [{ from: "nat", to: "aws/*", dollarsPerGb: 0.045 }];
  const { originBytes, egress } = plan({ ...threeZones, store: "huggingface/hub", links });
  assert.deepEqual([originBytes, egress?.dollars, egress?.copiesDollars], [100 * GB, 8.22, 27]);
});

test("a link without a price relays nothing, and a store without one is reported", () => {
  const relayed = plan({ regions: ["rack/cellar", "gcp/us-east4"], store: "aws/us-east-1", holders: ["rack/cellar"] });
  assert.deepEqual(
    relayed.egress?.links.map(({ from }) => from),
    ["aws/us-east-1"],
  );
  assert.equal(relayed.unpriced, undefined);
  const unknown = plan({ regions: ["gcp/us-east4"], store: "internet" });
  assert.deepEqual(unknown.unpriced, [{ from: "internet", to: "gcp/us-east4", bytes: 100 * GB }]);
});

test("a load never costs more than every node reading the origin", async () => {
  const locations = [
    "aws/us-east-1",
    "aws/us-east-2",
    "aws/me-central-1",
    "gcp/us-east4",
    "azure/eastus",
    "rack/a",
    "coreweave/b",
  ];
  const fleets = fc.record({
    regions: fc.subarray(locations, { minLength: 1, maxLength: 4 }),
    store: fc.constantFrom(...locations, "huggingface/hub", "internet", "local/local"),
    machines: fc.integer({ min: 1, max: 3 }),
    zones: fc.integer({ min: 1, max: 3 }),
    links: fc.subarray([
      { from: "nat", to: "aws/*", dollarsPerGb: 0.045 },
      { from: "zones", to: "*", dollarsPerGb: 0.2 },
    ]),
  });
  await fc.assert(
    fc.property(fleets, (fleet) => {
      const { dollars = 0, copiesDollars = 0 } = plan(fleet).egress ?? {};
      assert.ok(dollars <= copiesDollars + 0.001, `$${dollars} > $${copiesDollars}`);
    }),
    { numRuns: 60, seed: testSeed(35) },
  );
});
