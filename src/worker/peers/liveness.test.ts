import assert from "node:assert/strict";
import { test } from "node:test";
import type { WorkerId } from "../../base/ids.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { Liveness, livenessLimits, type ProbeResult, type ProbeVerdict } from "./liveness.ts";

const other = "other" as WorkerId;

function setUp(): { readonly clock: ManualClock; readonly see: (result: ProbeResult) => Promise<ProbeVerdict> } {
  const clock = new ManualClock();
  let result: ProbeResult = "answers";
  const liveness = new Liveness({ clock, limits: livenessLimits, probe: () => Promise.resolve(result) });
  return {
    clock,
    see: (next) => {
      result = next;
      return liveness.probe(other);
    },
  };
}

test("a refused connection means dead at once, and a response means alive regardless of earlier probes", async () => {
  const { see } = setUp();
  assert.equal(await see("refuses"), "gone");
  for (let i = 1; i < livenessLimits.silentMax; i++) assert.equal(await see("silent"), "silent");
  assert.equal(await see("answers"), "lives");
  assert.equal(await see("silent"), "silent");
});

test("silence counts after several failed probes in a row, and after more while connections are accepted", async () => {
  const nobody = setUp();
  for (let i = 1; i < livenessLimits.silentMax; i++) assert.equal(await nobody.see("silent"), "silent");
  assert.equal(await nobody.see("silent"), "gone");
  const starved = setUp();
  for (let i = 1; i < livenessLimits.acceptsMax; i++) assert.equal(await starved.see("accepts"), "starved");
  assert.equal(await starved.see("accepts"), "gone");
});

test("probes that are far apart do not count as consecutive", async () => {
  const { see, clock } = setUp();
  for (let i = 0; i < 3 * livenessLimits.silentMax; i++) {
    assert.equal(await see("silent"), "silent");
    await clock.advance(livenessLimits.forgetMs + 1);
  }
});

test("concurrent callers share one probe", async () => {
  let asked = 0;
  const liveness = new Liveness({
    clock: new ManualClock(),
    limits: livenessLimits,
    probe: () => {
      asked++;
      return Promise.resolve("silent");
    },
  });
  await Promise.all([liveness.probe(other), liveness.probe(other), liveness.probe(other)]);
  assert.equal(asked, 1);
});
