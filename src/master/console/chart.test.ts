/** The line charts of the console. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { hitRateChart, podWaitChart } from "./chart.ts";

const idle = { originRate: 0, peerRate: 0 };

test("the hit rate has a gap while nothing is read", () => {
  const samples = [
    { ...idle, timeMs: 0, hitRatio: 0.25 },
    { ...idle, timeMs: 15_000 },
    { ...idle, timeMs: 30_000, hitRatio: 1 },
  ];
  assert.match(JSON.stringify(hitRateChart(samples, 60_000)), /25% at worst.*M0 75\.0H250M500 0\.0H1000/);
});

test("a master without the controller's reports does not chart a wait of zero", () => {
  assert.match(JSON.stringify(podWaitChart([{ ...idle, timeMs: 0 }], 60_000)), /no history of pods/);
  assert.match(JSON.stringify(podWaitChart([{ ...idle, timeMs: 0, podWaitMs: 60_000 }], 60_000)), /M0 50\.0H1000/);
});
