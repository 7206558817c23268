import assert from "node:assert/strict";
import { test } from "node:test";
import type { WorkerId } from "../../base/ids.ts";
import { holdersMax, namedHolders } from "./named-holders.ts";

const domainOf = (worker: WorkerId): string => worker.slice(0, 2);
const workers = (domain: string, count: number): WorkerId[] =>
  Array.from({ length: count }, (_, i) => `${domain}-${i}` as WorkerId);

test("every response names holders in each region, and rotates through all of them", () => {
  const holders = [...workers("us", 300), ...workers("eu", 50), ...workers("ap", 2)];
  const seen = new Set<WorkerId>();
  for (let turn = 0; turn < 300; turn += 25) {
    const named = namedHolders(holders, domainOf, turn);
    assert.equal(new Set(named).size, holdersMax);
    assert.deepEqual(
      ["us", "eu", "ap"].map((domain) => named.filter((worker) => domainOf(worker) === domain).length),
      [31, 31, 2],
    );
    for (const worker of named) seen.add(worker);
  }
  assert.equal(seen.size, holders.length);
  const few = workers("us", holdersMax);
  assert.deepEqual(namedHolders(few, domainOf, 7), few);
});
