import assert from "node:assert/strict";
import { test } from "node:test";
import { testSeed } from "../seed.ts";
import { type SharedSimulationResult, simulateShared } from "./shared-simulator.ts";

const ticks = 3000;

async function runSeeds(first: number, count: number): Promise<SharedSimulationResult[]> {
  const results: SharedSimulationResult[] = [];
  for (let seed = first; seed < first + count; seed++) {
    const result = await simulateShared({ seed, ticks });
    const end = result.lines.slice(-40).join("\n");
    assert.equal(result.violation, undefined, `seed ${seed}, ${ticks} ms: ${result.violation}\n${end}`);
    results.push(result);
  }
  return results;
}

test("24 fixed seeds violate no invariant of the shared journal", async (t) => {
  const results = await runSeeds(1, 24);
  const sum = (what: string): number => results.reduce((total, { counts }) => total + (counts[what] ?? 0), 0);
  const counted = ["acknowledged", "unknown", "reads", "standbyReads", "epochs", "kills", "pauses", "rebuilds"];
  t.diagnostic(`seeds 1-24: ${counted.map((what) => `${what} ${sum(what)}`).join(", ")}`);
  // Histories in which nothing happens would prove nothing.
  assert.ok(sum("acknowledged") > 3000 && sum("epochs") > 40 && sum("standbyReads") > 500);
  for (const what of ["unknown", "kills", "powerLosses", "pauses", "outages", "full", "transfers", "rebuilds"]) {
    assert.ok(sum(what) > 0, `${what} occur`);
  }
});

test("a master that is killed just after it has replaced a damaged state keeps the new one", async () => {
  await runSeeds(723027626, 1);
});

test("a master whose state is far behind the slots that it has read keeps running", async () => {
  assert.equal((await simulateShared({ seed: 614761979, ticks: 5000 })).violation, undefined);
});

test("a slot that was reported to exist is not taken for unwritten when the store is full at the next attempt", async () => {
  await runSeeds(1280887002, 1);
});

test("8 random seeds violate no invariant of the shared journal", async (t) => {
  const first = testSeed();
  t.diagnostic(`seeds ${first}-${first + 7}`);
  await runSeeds(first, 8);
});

test("a seed determines the history of shared journals: its transcripts are identical", async () => {
  for (const seed of [3, 5]) {
    const [once, again] = [await simulateShared({ seed, ticks: 1500 }), await simulateShared({ seed, ticks: 1500 })];
    assert.deepEqual(once, again);
  }
});
