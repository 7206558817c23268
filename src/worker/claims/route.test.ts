import assert from "node:assert/strict";
import { test } from "node:test";
import type { WorkerId } from "../../base/ids.ts";
import { newParticipant } from "./participant.ts";
import { ringOf, ringsFor } from "./ring.ts";
import { claimRoute, type RingPlan } from "./route.ts";

function workers(count: number): WorkerId[] {
  return Array.from({ length: count }, (_, i) => `w${i}` as WorkerId);
}

test("every source is nearer to the claimant than its requester, in one ring and in several", () => {
  for (const count of [1, 2, 3, 8, 17, 40]) {
    for (const rings of [1, 2, 3, 5]) {
      if (rings > count) continue;
      const ring = workers(count);
      const plan: RingPlan = { ring, rings };
      for (const claimant of [...ring, "outsider" as WorkerId]) {
        for (const self of [...ring, "apart" as WorkerId]) {
          let at = self;
          let hops = 0;
          while (at !== claimant) {
            const [next] = claimRoute(plan, at, claimant, 7);
            assert.ok(next !== undefined, `${at} has no source`);
            at = next;
            assert.ok(
              ++hops <= count + 1,
              `${count} workers, ${rings} rings: ${self} asks in a circle for ${claimant}`,
            );
          }
        }
      }
    }
  }
});

test("in one ring each worker forwards a block to one other, and the last one to none", () => {
  const ring = workers(9);
  const given = new Map<WorkerId, number>();
  for (const self of ring) {
    const [source] = claimRoute({ ring, rings: 1 }, self, "w4" as WorkerId, 0);
    if (source !== undefined) given.set(source, (given.get(source) ?? 0) + 1);
  }
  assert.deepEqual([...given.values()], Array(8).fill(1));
  assert.equal(given.get("w3" as WorkerId), undefined);
});

test("with several rows a feeder sends one copy to each, others send at most one, and feeders fetch from the last workers", () => {
  const all = workers(1000);
  const rings = ringsFor(1000);
  const plan = ringOf(all.map((worker, i) => newParticipant(worker, String(i).padStart(6, "0"), 1, 0)));
  const { ring, feeders = [] } = plan;
  assert.equal(plan.rings, rings);
  assert.equal(feeders.length, rings + 1);
  assert.equal(ring.length + feeders.length, 1000);
  const claimant = feeders[3] as WorkerId;
  const copies = new Map<WorkerId, number>();
  for (const self of [...ring, ...feeders]) {
    const [source] = claimRoute(plan, self, claimant, 7);
    if (source !== undefined) copies.set(source, (copies.get(source) ?? 0) + 1);
  }
  assert.equal(copies.get(claimant), rings);
  for (const [source, count] of copies) if (source !== claimant) assert.equal(count, 1, `${source} gives ${count}`);
});

test("the claimant is asked last, and is the only source for a worker that does not know the rings", () => {
  const ring = workers(12);
  const route = claimRoute({ ring, rings: 1 }, "w0" as WorkerId, "w6" as WorkerId, 0);
  assert.deepEqual(route, ["w11", "w10", "w9", "w6"]);
  assert.deepEqual(claimRoute({ ring: [], rings: 1 }, "w0" as WorkerId, "w6" as WorkerId, 3), ["w6"]);
});

test("a worker outside the ring fetches from all members in rotation", () => {
  const ring = workers(5);
  const first = [0, 1, 2, 3, 4].map(
    (block) => claimRoute({ ring, rings: 1 }, "slow" as WorkerId, "w9" as WorkerId, block)[0],
  );
  assert.deepEqual(first, ring);
});
