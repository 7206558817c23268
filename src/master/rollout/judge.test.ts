import assert from "node:assert/strict";
import { test } from "node:test";
import { type EngineCounts, noEngines } from "../../base/models/engine-counts.ts";
import { judge } from "./judge.ts";

const cases: [string, Partial<EngineCounts> & { peak?: number; isPartial?: boolean }, string][] = [
  ["no engine runs it", {}, "unknown"],
  ["all engines are pending", { pending: 8 }, "unknown"],
  ["only a broken workload fails", { excused: 8 }, "unknown"],
  ["it runs beside a larger broken workload", { ready: 1, excused: 8 }, "good"],
  ["the only canary fails", { failed: 1, pending: 7 }, "bad"],
  ["one of eight fails", { failed: 1, ready: 7 }, "good"],
  ["half fail", { failed: 4, ready: 4 }, "unknown"],
  ["most fail", { failed: 5, ready: 4 }, "bad"],
  ["one fails while another starts", { failed: 1, starting: 1 }, "unknown"],
  ["one fails while the others are not observed", { failed: 1, unobserved: 7 }, "unknown"],
  ["one fails after the others were preempted", { failed: 1, peak: 8 }, "unknown"],
  ["all three that are left fail", { failed: 3, peak: 8 }, "bad"],
  ["three fail while a site has yet to report", { failed: 3, peak: 8, isPartial: true }, "unknown"],
];

for (const [situation, { peak, isPartial = false, ...counts }, verdict] of cases) {
  test(`a version is ${verdict} if ${situation}`, () => {
    assert.equal(judge({ engines: { ...noEngines, ...counts }, isPartial }, peak).verdict, verdict);
  });
}
