import assert from "node:assert/strict";
import { test } from "node:test";
import type { Path } from "../../base/path.ts";
import { EvaluationQueue } from "./evaluation-queue.ts";

function start() {
  const time = { nowMs: 0 };
  return { time, queue: new EvaluationQueue({ monotonicMs: () => time.nowMs }, () => false) };
}

test("a model in use waits for at most one of thousands of others, and every lane gets its turns", () => {
  const { queue } = start();
  for (const lane of ["changed", "wide", "sweep"] as const)
    for (let i = 0; i < 2000; i++) queue.add(`/${lane}/${i}` as Path, lane);
  const others = new Set<string>();
  for (let i = 0; i < 20; i++) {
    queue.add("/served" as Path, "served");
    const turns = [queue.next()?.lane, queue.next()?.lane];
    assert.ok(turns.includes("served"), turns.join());
    for (const lane of turns) others.add(lane as string);
  }
  assert.deepEqual([...others].sort(), ["changed", "served", "sweep", "wide"]);
});

test("a costly sweep rests, and does not delay an event", () => {
  const { time, queue } = start();
  for (let i = 0; i < 10; i++) queue.add(`/m/${i}` as Path, "sweep");
  for (let queued = queue.next(); queued !== undefined; queued = queue.next()) queue.charge(queued, 100);
  assert.ok(queue.sizeOf("sweep") > 0);
  queue.add("/m/9" as Path, "changed");
  assert.equal(queue.next()?.lane, "changed");
  time.nowMs += queue.dueInMs;
  assert.equal(queue.next()?.lane, "sweep");
});
