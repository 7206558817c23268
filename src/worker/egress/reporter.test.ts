import assert from "node:assert/strict";
import { test } from "node:test";
import { silentLogger } from "../../io/logger.ts";
import { RunningClock } from "../../testing/memory/running-clock.ts";
import type { Allowances } from "./allowances.ts";
import type { EgressMeter } from "./meter.ts";
import { EgressReporter, reporterLimits } from "./reporter.ts";

test("a worker that stops does not wait for a master that hangs", async () => {
  const clock = new RunningClock();
  let asked = 0;
  const report = { meter: "m", sequence: 1, counts: [] };
  const reporter = new EgressReporter({
    meter: { name: "m", hasUpdate: true, report: async () => report } as unknown as EgressMeter,
    allowances: { isDue: false, releaseIdleAndDemand: () => [] } as unknown as Allowances,
    send: () => {
      asked++;
      return new Promise(() => {});
    },
    clock,
    logger: silentLogger,
    limits: reporterLimits,
  });
  await clock.sleep(1000);
  assert.equal(asked, 1);
  const startMs = clock.monotonicMs();
  await reporter.close();
  assert.ok(clock.monotonicMs() - startMs <= reporterLimits.closeMs + 10);
  clock.stop();
});

test("reports go at the masters' interval, however many files end, and at once when a read waits", async () => {
  const clock = new RunningClock();
  let sequence = 0;
  const reportedMs: number[] = [];
  const reporter = new EgressReporter({
    meter: {
      ...{ name: "m", hasUpdate: true, learnTime: () => {}, acknowledge: () => {} },
      report: async () => ({ meter: "m", sequence: ++sequence, counts: [] }),
    } as unknown as EgressMeter,
    allowances: {
      ...{ isDue: false, releaseIdleAndDemand: () => [], learnTime: () => {}, allowed: () => {} },
    } as unknown as Allowances,
    send: async () => {
      reportedMs.push(clock.monotonicMs());
      return { clusterMs: 0, nextMs: 4000 };
    },
    clock,
    logger: silentLogger,
    limits: reporterLimits,
  });
  for (let i = 0; i < 200; i++) {
    await clock.sleep(50);
    reporter.reportNow();
  }
  assert.equal(reportedMs.length, 3);
  await clock.sleep(1000);
  const askedMs = clock.monotonicMs();
  reporter.demand();
  await clock.sleep(reporterLimits.gatherMs + 1);
  assert.ok((reportedMs.at(-1) ?? 0) >= askedMs);
  await reporter.close();
  clock.stop();
});
