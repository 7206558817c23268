import assert from "node:assert/strict";
import { test } from "node:test";
import type { WorkerId } from "../../base/ids.ts";
import type { Measurements } from "./measure.ts";
import { judge } from "./verdict.ts";

const [a, b] = ["a", "b"] as [WorkerId, WorkerId];
const workers = [a, b].map((id) => ({ id, keepsModelsTogether: false }));

/** Worker `b` has two disks of half the rate each, and two workers read the origin. */
function measured({
  disk = 1000,
  link = 1000,
  origin = 1000,
  load = 0,
  mainThread = 0.1,
  process = 0.1,
  machine = 0.1,
}) {
  const cpu = [{ worker: b, mainThread, process, machine }];
  const loaded = {
    state: "succeeded",
    seconds: 10,
    bytes: 10 * load,
    bytesPerSecond: load,
    originBytes: 0,
    cpu,
  } as const;
  return {
    disks: [
      { worker: a, writeBytesPerSecond: 5000 },
      { worker: b, writeBytesPerSecond: disk / 2 },
      { worker: b, writeBytesPerSecond: disk / 2 },
    ],
    links: [
      { from: a, to: b, bytesPerSecond: link },
      { from: b, to: a, error: "timed out" },
    ],
    origin: [
      { worker: a, bytes: origin, seconds: 1 },
      { worker: b, bytes: origin, seconds: 2 },
    ],
    ...(load === 0 ? {} : { load: loaded }),
  } satisfies Measurements;
}

test("the limit is the resource that the load used most", () => {
  const cases = [
    [{ disk: 100, load: 90 }, "disk", /disk of b/],
    [{ link: 100, load: 90, machine: 1 }, "link", /from a to b/],
    [{ origin: 100, load: 90 }, "origin", /originConcurrency/],
    [{ load: 300, process: 0.9, machine: 0.9 }, "cpu", /more CPUs/],
    [{ load: 300, machine: 1 }, "cpu", /other processes/],
    [{ load: 300, mainThread: 0.95 }, "main-thread", /main thread of b/],
    [{ load: 300 }, "none", /No measured resource/],
  ] as const;
  for (const [given, limit, advice] of cases) {
    const verdict = judge(measured(given), workers);
    assert.equal(verdict.limit, limit);
    assert.match(verdict.advice, advice);
  }
});

test("a measurement that the load exceeds is not named as its limit", () => {
  assert.equal(judge(measured({ origin: 100, link: 330, load: 300 }), workers).limit, "link");
});

test("without a load the slowest resource is named, counting one disk for exported models and the origin once per region", () => {
  const given = measured({ disk: 900, link: 800 });
  const together = workers.map(({ id }) => ({ id, keepsModelsTogether: true }));
  assert.deepEqual(
    [judge(given, workers), judge(given, together), judge(given, workers, 2)].map(({ limit }) => limit),
    ["link", "disk", "origin"],
  );
  assert.equal(judge({ disks: [], links: [], origin: [] }, workers).limit, "none");
});
