import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Metrics } from "./metrics.ts";

test("a process reports how long it stalled since the last sample, and what it uses", async () => {
  const metrics = new Metrics();
  metrics.addProcess();
  await sleep(30);
  const startMs = performance.now();
  const cpu = process.cpuUsage();
  const usedUs = (): number => {
    const { user, system } = process.cpuUsage(cpu);
    return user + system;
  };
  // On a busy machine, one takes longer than the other.
  while (performance.now() - startMs < 150 || usedUs() < 100_000);
  await sleep(30);
  const text = await metrics.text();
  const valueOf = (name: string): number => Number(new RegExp(`^${name} (\\S+)$`, "m").exec(text)?.[1]);
  assert.ok(valueOf("headpond_nodejs_eventloop_lag_max_seconds") >= 0.14);
  assert.ok(valueOf("headpond_process_cpu_seconds_total") >= 0.1);
  assert.ok(valueOf("headpond_process_resident_memory_bytes") > 1e6);
});

test("a monotonic value is a counter by name and by type, also when it is counted elsewhere", async () => {
  const metrics = new Metrics();
  let hits = 2;
  metrics.total("headpond_test_hits_total", "Hits.", () => hits);
  metrics.totalVector("headpond_test_calls_total", "Calls.", ["code"], () => [{ labels: { code: "ok" }, value: hits }]);
  await metrics.text();
  hits = 5;
  const text = await metrics.text();
  assert.match(text, /^# TYPE headpond_test_hits_total counter$/m);
  assert.match(text, /^headpond_test_hits_total 5$/m);
  assert.match(text, /^headpond_test_calls_total\{code="ok"\} 5$/m);
  assert.throws(() => metrics.gauge("headpond_test_files_total", "Files.", () => 1), /named as a counter/);
  assert.throws(() => metrics.counter("headpond_test_files", "Files."), /ends with _total/);
});
