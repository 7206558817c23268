import assert from "node:assert/strict";
import { after, test } from "node:test";
import { Random } from "../../base/random.ts";
import { MiB } from "../../base/units.ts";
import { originBudgetLimits } from "../../master/origin/rate-limit.ts";
import { testSeed } from "../seed.ts";
import { chunkBytes, OriginFleet } from "./origin-fleet.ts";

const seed = testSeed(41);
after(() => console.log(`origin-fleet: seed ${seed}`));

const MB = 1e6;
const rate = 50 * MB;
/** Bytes that may arrive ahead of the rate: the workers' saved-up burst, and the chunk that each read has in hand. */
function burstBytes(workers: number): number {
  return 0.4 * rate + workers * (64 * 1024 + 8 * chunkBytes);
}

test("all workers together keep to a rate limit, and use all of it", async () => {
  const fleet = new OriginFleet({
    random: new Random(seed),
    workers: 6,
    budget: { bytesPerSecond: rate },
    readBytes: 4 * MiB,
    readRate: 20 * MB,
  });
  for (const worker of fleet.workers) worker.wanted = 12;
  await fleet.run(3000);
  fleet.resetCounts();
  await fleet.run(10_000);
  assert.ok(fleet.bytes > 9.5 * rate, `${fleet.bytes} bytes in 10 s are less than the budget has`);
  assert.ok(fleet.bytes < 10.5 * rate, `${fleet.bytes} bytes in 10 s are more than the budget has`);
  const each = fleet.workers.map(({ bytes }) => bytes);
  assert.ok(Math.min(...each) > Math.max(...each) * 0.8, `equal wishes, unequal shares: ${each.join(", ")}`);
  await fleet.close();
});

test("a rate limit is divided by demand, and again when the demand changes", async () => {
  const fleet = new OriginFleet({
    random: new Random(seed),
    workers: 8,
    budget: { bytesPerSecond: rate },
    readBytes: 4 * MiB,
    readRate: 50 * MB,
  });
  const [first, second] = fleet.workers;
  assert.ok(first !== undefined && second !== undefined);
  first.wanted = 8;
  await fleet.run(4000);
  fleet.resetCounts();
  await fleet.run(4000);
  // The other workers' fallback quotas stay reserved.
  assert.ok(first.bytes > 0.85 * 4 * rate, `alone it got ${first.bytes} bytes in 4 s`);
  first.wanted = 0;
  second.wanted = 8;
  await fleet.run(3000);
  fleet.resetCounts();
  await fleet.run(4000);
  assert.ok(second.bytes > 0.85 * 4 * rate, `the next one got ${second.bytes} bytes in 4 s`);
  await fleet.close();
});

test("limits on concurrency and request rate hold, also when they are below the number of workers", async () => {
  for (const requests of [3, 10, 20]) {
    const fleet = new OriginFleet({
      random: new Random(seed + requests),
      workers: 7,
      budget: { requests, requestsPerSecond: 50 },
      readBytes: MiB,
      readRate: 10 * MB,
    });
    for (const worker of fleet.workers) worker.wanted = 8;
    await fleet.run(4000);
    fleet.resetCounts();
    await fleet.run(12_000);
    assert.ok(fleet.activeMax <= requests, `${fleet.activeMax} in flight, ${requests} are allowed`);
    assert.ok(fleet.requestsAtMs.length <= 50 * 12 * 1.1 + 20, `${fleet.requestsAtMs.length} requests in 12 s`);
    const each = fleet.workers.map(({ bytes }) => bytes);
    const says = `${requests} requests: ${each.join(", ")}`;
    assert.ok(Math.min(...each) > Math.max(...each) / 3, says);
    await fleet.close();
  }
});

test("lost messages, partitions and leader changes never raise the total above the limit plus the fallback quotas", async () => {
  for (let round = 0; round < 4; round++) {
    const isLedByOne = round < 2;
    const random = new Random(seed + 100 + round);
    const workers = 3 + random.between(0, 5);
    const requests = 12 + random.between(0, 19);
    const budget = { bytesPerSecond: rate, requests };
    const fleet = new OriginFleet({ random, workers, budget, readBytes: 2 * MiB, readRate: 20 * MB, lossRate: 0.1 });
    for (let step = 0; step < 25; step++) {
      const worker = fleet.workers[random.between(0, workers - 1)];
      assert.ok(worker !== undefined);
      const dice = random.between(0, 9);
      if (dice < 5) worker.wanted = random.between(0, 11);
      else if (dice < 8) worker.isCutOff = !worker.isCutOff;
      else if (!isLedByOne) {
        if (dice === 8) fleet.loseLeader();
        if (dice === 9 || random.chance(0.5)) fleet.lead();
      }
      await fleet.run(100 + random.between(0, 1499));
    }
    const says = `seed ${seed}, round ${round}`;
    assert.ok(fleet.excessBytesMax <= burstBytes(workers), `${says}: ${fleet.excessBytesMax} bytes too soon`);
    // A new leader does not know the fallback quotas of workers that have not contacted it.
    const unknown = isLedByOne ? 0 : 1;
    const allowedBytes = rate * (1 + 0.1 * unknown);
    const floors = unknown * Math.max(Math.floor((requests * 0.1) / workers) * workers, workers);
    const { allowedMax } = fleet;
    assert.ok(
      allowedMax.bytesPerSecond <= allowedBytes * 1.000001,
      `${says}: ${allowedMax.bytesPerSecond} bytes a second`,
    );
    assert.ok(
      allowedMax.requests <= requests + floors,
      `${says}: ${allowedMax.requests} of ${requests} requests allowed`,
    );
    assert.ok(fleet.activeMax <= requests + floors, `${says}: ${fleet.activeMax} reads of ${requests} at once`);
    // After the faults end, every worker makes progress.
    if (fleet.leader === undefined) fleet.lead();
    for (const worker of fleet.workers) {
      worker.isCutOff = false;
      worker.wanted = 4;
    }
    await fleet.run(6000);
    fleet.resetCounts();
    await fleet.run(4000);
    for (const { id, bytes } of fleet.workers) assert.ok(bytes > 0, `${says}: ${id} reads nothing`);
    assert.ok(fleet.bytes > 0.8 * 4 * rate, `${says}: only ${fleet.bytes} bytes in 4 s`);
    await fleet.close();
  }
});

test("workers that reach no leader continue on their fallback quotas", async () => {
  const fleet = new OriginFleet({
    random: new Random(seed),
    workers: 4,
    budget: { bytesPerSecond: rate, requests: 16 },
    readBytes: MiB,
    readRate: 20 * MB,
  });
  for (const worker of fleet.workers) worker.wanted = 6;
  await fleet.run(3000);
  fleet.loseLeader();
  await fleet.run(4000);
  fleet.resetCounts();
  await fleet.run(10_000);
  for (const { id, bytes } of fleet.workers) assert.ok(bytes > 0, `${id} reads nothing without a leader`);
  assert.ok(fleet.bytes <= 10 * rate * 0.1 + burstBytes(4), `${fleet.bytes} bytes in 10 s without a leader`);
  await fleet.close();
});

test("a pause that a store demands of one worker reaches all of them with their next renewal", async () => {
  const fleet = new OriginFleet({
    random: new Random(seed),
    workers: 5,
    budget: {},
    readBytes: MiB,
    readRate: 10 * MB,
  });
  for (const worker of fleet.workers) worker.wanted = 2;
  await fleet.run(1000);
  const [sinceMs, pauseMs] = [fleet.clock.monotonicMs(), 3000];
  for (const share of fleet.workers[0]?.shares.all() ?? []) share.throttled(pauseMs);
  // The complaint may wait for a renewal in flight. A message takes up to 31 ms.
  await fleet.run(originBudgetLimits.renewMinMs + 5 * 31);
  fleet.resetCounts();
  await fleet.run(pauseMs);
  const afterMs = (fleet.requestsAtMs[0] ?? assert.fail("the reads never went on")) - sinceMs;
  assert.ok(afterMs >= pauseMs, `a request after ${afterMs} ms`);
  await fleet.close();
});

test("when a store throttles one worker all slow down, and speed up again when it recovers", async () => {
  const fleet = new OriginFleet({
    random: new Random(seed),
    workers: 5,
    budget: {},
    readBytes: MiB,
    readRate: 10 * MB,
  });
  fleet.bearsRequests = 12;
  for (const worker of fleet.workers) worker.wanted = 8;
  await fleet.run(5000);
  fleet.resetCounts();
  await fleet.run(20_000);
  const share = fleet.throttled / fleet.requestsAtMs.length;
  assert.ok(share < 0.1, `${fleet.throttled} of ${fleet.requestsAtMs.length} requests were too many`);
  // A read takes 0.1 s: half of the store's capacity would be 60 a second.
  assert.ok(fleet.requestsAtMs.length > 20 * 40, `only ${fleet.requestsAtMs.length} requests in 20 s`);
  assert.ok(Math.min(...fleet.workers.map(({ bytes }) => bytes)) > 0);
  fleet.bearsRequests = Number.POSITIVE_INFINITY;
  for (const worker of fleet.workers) worker.wanted = 0;
  await fleet.run(130_000);
  for (const worker of fleet.workers) worker.wanted = 8;
  await fleet.run(1000);
  fleet.resetCounts();
  await fleet.run(3000);
  assert.ok(fleet.activeMax > 35, `${fleet.activeMax} at once, long after the store stopped complaining`);
  await fleet.close();
});
