import assert from "node:assert/strict";
import { test } from "node:test";
import { simulateMount } from "../../testing/fuse/mount-simulator.ts";
import { simulateWrites } from "../../testing/fuse/write-simulator.ts";

async function simulateSeeds(count: number, simulate: (seed: number) => Promise<number>): Promise<number> {
  let replaced = 0;
  for (let seed = 1; seed <= count; seed++) {
    replaced += await simulate(seed).catch((error: unknown) => {
      throw new Error(`seed ${seed}: ${(error as Error).message}`, { cause: error });
    });
  }
  return replaced;
}

test("servers that stop and start fail no call, and leave nothing behind", async () => {
  assert.ok((await simulateSeeds(15, (seed) => simulateMount(seed, { killChance: 0 }))) > 15);
});

test("servers that are killed at any use of the device fail no call", async () => {
  assert.ok((await simulateSeeds(25, (seed) => simulateMount(seed, { killChance: 0.02 }))) > 250);
});

test("the simulator notices a server that loses the requests of its predecessor", async () => {
  await assert.rejects(simulateMount(1, { killChance: 0.02, losesRequests: true }), /never got its reply/);
});

test("servers that stop and start publish every file whole, when its writer asks for it", async () => {
  const outcomes = new Set<string>();
  const faults = { killChance: 0, onEarlyUpload: (outcome: string) => void outcomes.add(outcome) };
  assert.ok((await simulateSeeds(Number(process.env["SEEDS"] ?? 4), (seed) => simulateWrites(seed, faults))) > 4);
  assert.ok(outcomes.has("committed") && outcomes.has("abandoned"), "the simulation reaches early uploads");
});

test("servers that are killed at any point fail no write and lose no byte", async () => {
  const seeds = Number(process.env["SEEDS"] ?? 10);
  assert.ok((await simulateSeeds(seeds, (seed) => simulateWrites(seed, { killChance: 0.02 }))) > 250);
});

test("the simulator notices a server that loses the spool of its predecessor", async () => {
  await assert.rejects(simulateWrites(1, { killChance: 0.02, losesSpool: true }), assert.AssertionError);
});
