/** Starts that each have their own job: one among idle workers, and several that meet in the claim tables. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { Random } from "../../base/random.ts";
import { MiB } from "../../base/units.ts";
import { testSeed } from "../seed.ts";
import { boundMs, eightWorkers } from "./fleet-cases.ts";
import { type FleetCase, FleetSimulator } from "./fleet-simulator.ts";

const bucket: FleetCase = {
  ...eightWorkers,
  linkBytesPerSecond: 1e9,
  originBytesPerSecond: 1e10,
  originConnection: { bytesPerSecond: 10e6, firstByteMs: 40 },
  stepMs: 10,
  roundTripMs: 2,
  startWithinMs: 0,
  loaders: 1,
};

/** The longest wait of a worker, and the origin traffic over the model's size. */
async function run(fleet: FleetCase): Promise<{ readonly ms: number; readonly copies: number }> {
  const { doneMs, startMs, originBytes } = await new FleetSimulator(fleet).run();
  const waits = doneMs.slice(0, fleet.loaders).map((ms = Infinity, worker) => ms - (startMs[worker] ?? 0));
  return { ms: Math.max(...waits), copies: originBytes / fleet.fileBytes / (fleet.files ?? 1) };
}

for (const [files, mib] of [
  [1, 16],
  [1, 512],
  [4, 128],
  [32, 16],
] as const) {
  test(`${files} files of ${mib} MiB load as fast among workers that come and go as on the only worker`, async () => {
    const model = { ...bucket, files, fileBytes: mib * MiB };
    const only = await run({ ...model, workers: 1 });
    // Each connection reads a block in this time, and 32 of them run at once.
    assert.ok(only.ms <= 1.15 * Math.ceil((files * mib) / 4 / 32) * (40 + (4 * MiB) / 10e3), `${only.ms} ms`);
    const first = testSeed(1);
    for (let seed = first; seed < first + 5; seed++) {
      const random = new Random(seed);
      const kill = [1, 2, 3].map((worker) => {
        const atMs = random.between(0, only.ms / 2);
        return { worker, atMs, ...(random.chance(0.7) ? { backMs: atMs + random.between(1, only.ms / 2) } : {}) };
      });
      const { ms, copies } = await run({ ...model, seed, workers: 5, kill });
      assert.ok(ms <= 1.1 * only.ms && copies < 1.001, `seed ${seed}: ${ms} ms against ${only.ms}, ${copies} copies`);
    }
  });
}

for (const apartMs of [0, 1000]) {
  test(`eight starts that begin ${apartMs} ms apart share one download at the rate of their links`, async () => {
    const fleet = { ...eightWorkers, apartMs, startWithinMs: 60, isSettled: true };
    const { ms, copies } = await run(fleet);
    assert.ok(boundMs(fleet) / ms >= 0.95 && copies < 1.001, `${ms} ms, ${copies} copies`);
  });
}
