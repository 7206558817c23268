import assert from "node:assert/strict";
import { test } from "node:test";
import { MiB } from "../../base/units.ts";
import { boundMs } from "./fleet-cases.ts";
import { type FleetCase, FleetSimulator } from "./fleet-simulator.ts";

const fileBytesPerSecond = 2.6e9;
/** 100 Gbit/s. A block stands for a run. */
const fast: FleetCase = {
  seed: 1,
  workers: 4,
  files: 10,
  fileBytes: 5e9,
  blockBytes: 64 * MiB,
  linkBytesPerSecond: 12.5e9,
  originBytesPerSecond: 12.5e9,
  peerReadsMax: 192,
  stepMs: 5,
  roundTripMs: 2,
  isSettled: true,
  limits: { runBlocksMax: 1 },
  cpu: { runMs: 3, reportMs: 0.2, bytesPerSecond: 18e9, fileBytesPerSecond },
};

async function simulate(fleet: FleetCase) {
  const { fileDoneMs, originBytes } = await new FleetSimulator(fleet).run();
  const amplification = originBytes / ((fleet.files ?? 1) * fleet.fileBytes);
  return { fileDoneMs, amplification, efficiency: boundMs(fleet) / Math.max(...fileDoneMs) };
}

test("a ring fills a link that is five times as fast as one file, with any number of shards", async () => {
  for (const files of [10, 16]) {
    const { efficiency, amplification } = await simulate({ ...fast, files });
    assert.ok(efficiency >= 0.9, `${files} shards: ${efficiency}`);
    assert.ok(amplification < 1.001, `${amplification}`);
  }
});

test("an engine that reads during such a load gets its first shard first, about as fast as one file allows", async () => {
  const { fileDoneMs, efficiency } = await simulate({ ...fast, engineOn: 2 });
  const firstMs = Math.min(...fileDoneMs);
  assert.equal(fileDoneMs[0], firstMs);
  assert.ok(firstMs <= (1.25 * 1000 * fast.fileBytes) / fileBytesPerSecond, `${fileDoneMs}`);
  assert.ok(efficiency >= 0.85, `${efficiency}`);
});

test("the load ends when any one worker dies with claims in many files", async () => {
  for (const worker of [0, 1, 2, 3]) {
    const { amplification } = await simulate({ ...fast, kill: [{ worker, atMs: 1500 }], timeoutMs: 30_000 });
    assert.ok(amplification <= 1.05, `worker ${worker}: ${amplification}`);
  }
});

test("a window that is spread over several shards carries over to the later ones", async () => {
  const store: FleetCase = {
    ...fast,
    workers: 3,
    fileBytes: 5e8,
    blockBytes: 4 * MiB,
    linkBytesPerSecond: 3e9,
    // The nine connections of a new window give an eighth of the link.
    originConnection: { bytesPerSecond: 4e7, firstByteMs: 40 },
    limits: {},
  };
  // Shards end in groups, so the rate is that of the time which further shards add.
  const endMs = async (files: number) => Math.max(...(await simulate({ ...store, files })).fileDoneMs);
  const rate = (16 * store.fileBytes * 1000) / ((await endMs(32)) - (await endMs(16)));
  assert.ok(rate >= 0.8 * store.linkBytesPerSecond, `${rate} bytes/s`);
});
