import assert from "node:assert/strict";
import { test } from "node:test";
import { type MountFaults, simulateMount } from "../../testing/fuse/mount-simulator.ts";

async function simulateSeeds(count: number, faults: MountFaults): Promise<number> {
  let replaced = 0;
  for (let seed = 1; seed <= count; seed++) {
    replaced += await simulateMount(seed, faults).catch((error: unknown) => {
      throw new Error(`seed ${seed}: ${(error as Error).message}`, { cause: error });
    });
  }
  return replaced;
}

test("servers that stop and start fail no call, and leave nothing behind", async () => {
  assert.ok((await simulateSeeds(15, { killChance: 0 })) > 15);
});

test("servers that are killed at any use of the device fail no call", async () => {
  assert.ok((await simulateSeeds(25, { killChance: 0.02 })) > 250);
});

test("the simulator notices a server that loses the requests of its predecessor", async () => {
  await assert.rejects(simulateSeeds(1, { killChance: 0.02, losesRequests: true }), /never got its reply/);
});
