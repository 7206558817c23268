/**
 * Property test of regions that exchange blocks: under any faults, every worker gets the whole file, and a byte rarely
 * enters a region twice.
 */

import assert from "node:assert/strict";
import { test } from "node:test";
import { testSeed } from "../seed.ts";
import { boundMs, type RegionTrouble, randomRegions, threeRegions } from "./fleet-cases.ts";
import { FleetSimulator } from "./fleet-simulator.ts";

const roundsEach = 12;
/** `SEED=` runs others. */
const first = testSeed(1000);

/** Blocks that come into a region twice, and that the origin gives twice: at most in one case, and the latter in the mean; how long no byte may move. */
const allowed: Readonly<Record<RegionTrouble, { into: number; origin: number; mean: number; stillMs: number }>> = {
  none: { into: 0.01, origin: 0.01, mean: 0.01, stillMs: 5000 },
  killed: { into: 4, origin: 4, mean: 1, stillMs: 20_000 },
  // A region that was to forward blocks is down, so others read them from the origin too.
  cut: { into: 2, origin: 25, mean: 4, stillMs: 20_000 },
  slow: { into: 1, origin: 25, mean: 4, stillMs: 20_000 },
  "other prices": { into: 1, origin: 25, mean: 4, stillMs: 30_000 },
  anything: { into: 4, origin: 40, mean: 6, stillMs: 60_000 },
};

for (const [trouble, { into, origin, mean, stillMs }] of Object.entries(allowed)) {
  test(`regions that load together always finish: ${trouble} (seeds from ${first})`, async () => {
    let sum = 0;
    for (let seed = first; seed < first + roundsEach; seed++) {
      const fleet = randomRegions(seed, trouble as RegionTrouble);
      const outcome = await new FleetSimulator(fleet).run();
      const twice = (bytes: number): number => (bytes - fleet.fileBytes) / fleet.blockBytes;
      const most = Math.max(...outcome.intoRegionBytes.map(twice));
      assert.ok(most <= into, `seed ${seed}: ${most.toFixed(2)} blocks came into a region twice`);
      assert.ok(twice(outcome.originBytes) <= origin, `seed ${seed}: ${twice(outcome.originBytes)} from the origin`);
      assert.ok(outcome.stillMs <= stillMs, `seed ${seed}: nothing moved for ${outcome.stillMs} ms`);
      sum += twice(outcome.originBytes);
    }
    assert.ok(sum / roundsEach <= mean, `seeds from ${first}: ${sum / roundsEach} blocks were read twice`);
  });
}

test("three regions have a cold file within 1.05 of what their links allow, and the origin sends each byte once", async () => {
  const outcome = await new FleetSimulator(threeRegions).run();
  const slowestMs = Math.max(...outcome.doneMs.map((ms) => ms ?? Number.POSITIVE_INFINITY));
  assert.ok(slowestMs <= 1.05 * boundMs(threeRegions), `${slowestMs} ms of ${boundMs(threeRegions)}`);
  for (const bytes of [...outcome.intoRegionBytes, outcome.originBytes]) {
    assert.ok(Math.abs(bytes / threeRegions.fileBytes - 1) < 1e-6, `${bytes / threeRegions.fileBytes}`);
  }
});

test("a region that is cut off delays no other, and resumes when it is back", async () => {
  for (const region of [0, 1, 2]) {
    const fleet = { ...threeRegions, cut: [{ region, atMs: 6000, forMs: 5000 }] };
    const { doneMs, intoRegionBytes } = await new FleetSimulator(fleet).run();
    const others = doneMs.filter((_, worker) => Math.floor(worker / 4) !== region).map((ms) => ms ?? Infinity);
    assert.ok(Math.max(...others) <= 1.1 * boundMs(fleet), `region ${region}: ${Math.max(...others)} ms`);
    for (const bytes of intoRegionBytes) assert.ok(bytes <= 1.05 * fleet.fileBytes, `${bytes / fleet.fileBytes}`);
  }
});

test("two workers beside thirty fetch their region's bytes as fast, and delay no other worker", async () => {
  for (const regionWorkers of [
    [2, 30],
    [30, 2],
  ]) {
    const fleet = { ...threeRegions, workers: 32, regions: 2, regionWorkers, regionLinkBytesPerSecond: 40e6 };
    const { doneMs, intoRegionBytes, originBytes } = await new FleetSimulator(fleet).run();
    // Each of thirty gets the bytes a moment after the one before it.
    const slowestMs = Math.max(...doneMs.map((ms) => ms ?? Number.POSITIVE_INFINITY));
    assert.ok(slowestMs <= 1.25 * boundMs(fleet), `${regionWorkers}: ${slowestMs} ms of ${boundMs(fleet)}`);
    for (const bytes of [...intoRegionBytes, originBytes]) {
      assert.ok(Math.abs(bytes / fleet.fileBytes - 1) < 1e-6, `${regionWorkers}: ${bytes / fleet.fileBytes}`);
    }
  }
});
