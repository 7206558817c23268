import assert from "node:assert/strict";
import { test } from "node:test";
import { defaultTable, type LinkPrice, type PriceLocation, Prices } from "../../base/egress/prices.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId, InodeId, WorkerId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import type { Place } from "../../base/place.ts";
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
}) {
  const { regions, machines = 1, store, holders = [], links = [], bytes = 100 * GB } = given;
  const file = model(bytes);
  const blockMap = new BlockMap({ isKnown: () => true });
  const live = regions.flatMap((region) =>
    Array.from({ length: machines }, (_, i) => ({
      id: `${region}/${i}` as WorkerId,
      place: `${region}/a/gpu-${i}` as Place,
      capacityBytes: 10 * bytes,
    })),
  );
  for (const region of holders) {
    const id = `${region}/0` as WorkerId;
    blockMap.addWorker(id);
    const blockCount = Math.ceil(bytes / blockSizeBytes);
    blockMap.report(id, { id: file.id, blockCount, complete: true, originBytes: 0 });
  }
  const prices = new Prices(links.length === 0 ? defaultTable : { version: 1, links });
  const planner = new LoadPlanner({
    path: "/m" as Path,
    to: "all",
    live,
    blockMap,
    prices: { prices, storeOf: () => store as PriceLocation },
  });
  planner.add(file);
  return planner.finish();
}

test("a plan says what leaves the origin once, what regions pass on, and what copies would cost", () => {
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
  // 100 GB from AWS to Google at $0.09, 100 GB within Google at $0.0186.
  assert.equal(egress?.dollars, 9 + 1.86);
  assert.equal(egress?.copiesDollars, 8 * 9);
  const crossing = egress.links.filter(({ from, to }) => from.startsWith("aws/") && to.startsWith("gcp/"));
  assert.equal(
    crossing.reduce((sum, { bytes }) => sum + bytes, 0),
    100 * GB,
  );
});

test("where nothing costs anything a plan says nothing of dollars, and each region reads the origin", () => {
  const { egress, originBytes } = plan({ regions: ["aws/us-east-1", "gcp/us-central1"], store: "huggingface/hub" });
  assert.equal(egress, undefined);
  assert.equal(originBytes, 200 * GB);
});

test("a region that holds the model gives it where that costs no more than the origin", () => {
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
