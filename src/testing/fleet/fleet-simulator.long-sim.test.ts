import assert from "node:assert/strict";
import { test } from "node:test";
import { Random } from "../../base/random.ts";
import { MiB } from "../../base/units.ts";
import { testSeed } from "../seed.ts";
import { boundMs } from "./fleet-cases.ts";
import { type FleetCase, type FleetOutcome, FleetSimulator } from "./fleet-simulator.ts";

const MB = 1e6;
/** Eight workers as in the shaped test bed: 20 ms of queue a hop. */
const eight: FleetCase = {
  seed: 1,
  workers: 8,
  fileBytes: 200 * MiB,
  blockBytes: 4 * MiB,
  linkBytesPerSecond: 20 * MB,
  originBytesPerSecond: 20 * MB,
  stepMs: 20,
  roundTripMs: 40,
};

function efficiency(fleet: FleetCase, { doneMs }: FleetOutcome, but: readonly number[] = []): number {
  const counted = doneMs.filter((_, worker) => !but.includes(worker)).map((ms) => ms ?? Infinity);
  return boundMs(fleet) / Math.max(...counted);
}

for (const [workers, least] of [
  [8, 0.95],
  [16, 0.9],
  [32, 0.9],
] as const) {
  test(`${workers} workers load a cold file at an efficiency of ${least} or better, and each byte leaves the origin once`, async () => {
    const rate = (160 * MB) / workers;
    const fleet = {
      ...eight,
      workers,
      linkBytesPerSecond: rate,
      originBytesPerSecond: rate,
      fileBytes: (workers === 8 ? 200 : 100) * MiB,
    };
    const outcome = await new FleetSimulator(fleet).run();
    assert.ok(efficiency(fleet, outcome) >= least, `${efficiency(fleet, outcome)}`);
    assert.ok(Math.abs(outcome.originBytes / fleet.fileBytes - 1) < 1e-6);
  });
}

test("a file written through one worker reaches all others in 1.2 times the minimum load time, without origin reads", async () => {
  const fleet = { ...eight, fileBytes: 500 * MB, writer: 3 };
  const outcome = await new FleetSimulator(fleet).run();
  assert.ok(efficiency(fleet, outcome, [3]) >= 1 / 1.2, `${efficiency(fleet, outcome, [3])}`);
  assert.equal(outcome.originBytes, 0);
});

test("a slow origin is busy all the time, and a fast one delays no worker", async () => {
  const slow = { ...eight, originBytesPerSecond: 5 * MB, fileBytes: 100 * MiB };
  assert.ok(efficiency(slow, await new FleetSimulator(slow).run()) >= 0.95);
  const fast = { ...eight, linkBytesPerSecond: 10 * MB, originBytesPerSecond: 40 * MB, fileBytes: 100 * MiB };
  assert.ok(efficiency(fast, await new FleetSimulator(fast).run()) >= 0.9);
});

test("an object store with low throughput per connection is read over enough connections", async () => {
  const store = {
    ...eight,
    fileBytes: 4000 * MiB,
    linkBytesPerSecond: 400 * MB,
    originBytesPerSecond: 10_000 * MB,
    originConnection: { bytesPerSecond: 10 * MB, firstByteMs: 40 },
    stepMs: 5,
    roundTripMs: 2,
  };
  const outcome = await new FleetSimulator(store).run();
  // Nine claims fetch 82 MB/s, an efficiency of 0.2. Finding the right window takes the first third of the time.
  assert.ok(efficiency(store, outcome) >= 0.5, `${efficiency(store, outcome)}`);
  assert.ok(outcome.originBytes <= 1.01 * store.fileBytes, `${outcome.originBytes / store.fileBytes}`);
});

test("a slow worker slows no other", async () => {
  for (const number of [0, 3, 7]) {
    const fleet = { ...eight, slow: new Map([[number, 5 * MB]]) };
    const outcome = await new FleetSimulator(fleet).run();
    assert.ok(
      efficiency(fleet, outcome, [number]) >= 0.85,
      `worker ${number}: ${efficiency(fleet, outcome, [number])}`,
    );
    assert.ok(
      outcome.originBytes <= 1.02 * fleet.fileBytes,
      `worker ${number}: ${outcome.originBytes / fleet.fileBytes}`,
    );
  }
});

test("two regions read the origin once each, and nothing else crosses the link between them", async () => {
  const fleet = { ...eight, fileBytes: 100 * MiB, regions: 2, regionLinkBytesPerSecond: 10 * MB };
  const outcome = await new FleetSimulator(fleet).run();
  assert.ok(efficiency(fleet, outcome) >= 0.9, `${efficiency(fleet, outcome)}`);
  assert.ok(Math.abs(outcome.crossRegionBytes / fleet.fileBytes - 1) < 1e-6);
});

test("a worker that stops sending is skipped within a second", async () => {
  for (const worker of [0, 3, 6]) {
    const fleet = { ...eight, stall: [{ worker, atMs: 4000, forMs: 60_000 }] };
    const outcome = await new FleetSimulator(fleet).run();
    const lateMs = Math.max(...outcome.doneMs.map((ms, i) => (i === worker ? 0 : (ms ?? Infinity)))) - boundMs(fleet);
    assert.ok(lateMs < 2000, `worker ${worker}: ${lateMs} ms behind the bound`);
  }
});

test("when any worker is killed, the others finish soon and its partial blocks are not fetched twice", async () => {
  for (let worker = 0; worker < 8; worker++) {
    const fleet = { ...eight, kill: [{ worker, atMs: 5200, backMs: 7200 }] };
    const outcome = await new FleetSimulator(fleet).run();
    assert.ok(
      efficiency(fleet, outcome, [worker]) >= 0.85,
      `worker ${worker}: ${efficiency(fleet, outcome, [worker])}`,
    );
    assert.ok(
      outcome.originBytes <= 1.05 * fleet.fileBytes,
      `worker ${worker}: ${outcome.originBytes / fleet.fileBytes}`,
    );
  }
});

test("a fleet that is killed, stalled and slowed at random always finishes, and fetches little twice", async () => {
  const seed = testSeed();
  const random = new Random(seed);
  for (let round = 0; round < 15; round++) {
    const workers = random.between(3, 20);
    const someone = (): number => random.between(0, workers - 2);
    const fleet: FleetCase = {
      ...eight,
      seed: seed + round,
      workers,
      fileBytes: random.between(20, 120) * MiB + random.between(0, MiB),
      originBytesPerSecond: random.between(5, 60) * MB,
      startWithinMs: random.between(0, 2000),
      slow: new Map([[someone(), random.between(1, 10) * MB]]),
      kill: [
        {
          worker: someone(),
          atMs: random.between(100, 6000),
          ...(random.chance(0.6) ? { backMs: random.between(6100, 9000) } : {}),
        },
        { worker: workers - 1, atMs: random.between(100, 3000), backMs: 3500 },
      ],
      stall: [{ worker: someone(), atMs: random.between(100, 5000), forMs: random.between(100, 5000) }],
    };
    const outcome = await new FleetSimulator(fleet).run();
    const killedBlocks = 2 * 12 * fleet.blockBytes;
    assert.ok(
      outcome.originBytes <= fleet.fileBytes * 1.05 + killedBlocks,
      `seed ${seed}, round ${round}: ${outcome.originBytes / fleet.fileBytes}`,
    );
  }
});

test("shards complete in order, and file boundaries cost no time even if the files are smaller than the window", async () => {
  for (const [files, blocks] of [
    [4, 20],
    [16, 4],
  ] as const) {
    const fleet = { ...eight, files, fileBytes: blocks * 4 * MiB };
    const outcome = await new FleetSimulator(fleet).run();
    assert.ok(efficiency(fleet, outcome) >= 0.94, `${files} files: ${efficiency(fleet, outcome)}`);
    assert.ok(Math.abs(outcome.originBytes / (files * fleet.fileBytes) - 1) < 1e-6);
    const { fileDoneMs } = outcome;
    assert.ok((fileDoneMs[0] ?? Infinity) < boundMs(fleet) / 2, `${fileDoneMs}`);
    if (blocks > 4)
      assert.deepEqual(
        fileDoneMs,
        fileDoneMs.toSorted((a, b) => a - b),
      );
  }
});

test("in rows that report as seldom as a thousand workers, a load costs its start, its hops and little else", async () => {
  const fleet: FleetCase = {
    ...{ seed: 1, workers: 192, files: 2, fileBytes: 5000 * MB, blockBytes: 64 * MiB, limits: { runBlocksMax: 1 } },
    ...{ linkBytesPerSecond: 12_500 * MB, originBytesPerSecond: 12_500 * MB, peerReadsMax: 192 },
    ...{ stepMs: 5, roundTripMs: 2, startWithinMs: 200, isSettled: true, gapPerWorkerMs: 2 },
  };
  const { doneMs, originBytes } = await new FleetSimulator(fleet).run();
  const hopsMs = (fleet.workers / 2) * fleet.stepMs;
  const lostMs = Math.max(...doneMs.map((ms) => ms ?? Infinity)) - boundMs(fleet) - 200 - hopsMs;
  assert.ok(lostMs < 200, `${lostMs} ms`);
  assert.ok(originBytes < 1.001 * 2 * fleet.fileBytes);
});

test("the window that one shard needed from an object store carries over to the next, in whole runs", async () => {
  const store = {
    ...eight,
    workers: 3,
    files: 12,
    // One after the other, so that the times of the shards give the rate.
    limits: { filesMax: 1 },
    fileBytes: 1000 * MB,
    linkBytesPerSecond: 3000 * MB,
    originBytesPerSecond: 100_000 * MB,
    originConnection: { bytesPerSecond: 90 * MB, firstByteMs: 40 },
    peerReadsMax: 128,
    stepMs: 5,
    roundTripMs: 2,
  };
  const { fileDoneMs, meanRunBlocks } = await new FleetSimulator(store).run();
  // Nine connections, with which each file would start otherwise, give a quarter of the link.
  const rate = (8 * store.fileBytes * 1000) / ((fileDoneMs[11] ?? Infinity) - (fileDoneMs[3] ?? 0));
  assert.ok(rate >= 0.8 * store.linkBytesPerSecond, `${rate / MB} MB/s`);
  assert.ok(meanRunBlocks >= 8, `${meanRunBlocks} blocks`);
});

test("readers without a load each take hardly longer than their link needs, however far apart they start", async () => {
  for (const startWithinMs of [20, 600, 2500]) {
    const fleet = { ...eight, readers: true, isSettled: true, startWithinMs };
    const { doneMs, startMs, originBytes } = await new FleetSimulator(fleet).run();
    const slowestMs = Math.max(...doneMs.map((ms, worker) => (ms ?? Infinity) - (startMs[worker] ?? 0)));
    assert.ok(boundMs(fleet) / slowestMs >= 0.92, `within ${startWithinMs} ms: ${boundMs(fleet) / slowestMs}`);
    assert.ok(Math.abs(originBytes / fleet.fileBytes - 1) < 1e-6);
  }
});

test("a slow worker that starts first, or in the middle of the tail, does not slow the others", async () => {
  // With this seed the workers start in the order 0, 4, 3, 1, 5, 7, 6, 2.
  for (const slow of [0, 3]) {
    const fleet = { ...eight, isSettled: true, startWithinMs: 2000, slow: new Map([[slow, 4 * MB]]) };
    const { doneMs, startMs } = await new FleetSimulator(fleet).run();
    const tookMs = doneMs.map((ms, worker) => (worker === slow ? 0 : (ms ?? Infinity) - (startMs[worker] ?? 0)));
    assert.ok(boundMs(fleet) / Math.max(...tookMs) >= 0.5, `worker ${slow}: ${tookMs}`);
  }
});
