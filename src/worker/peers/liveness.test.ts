import assert from "node:assert/strict";
import { test } from "node:test";
import type { WorkerId } from "../../base/ids.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { type Life, Liveness, livenessLimits, type ProbeVerdict } from "./liveness.ts";

const other = "other" as WorkerId;

function signs(): { readonly clock: ManualClock; readonly see: (life: Life) => Promise<ProbeVerdict> } {
  const clock = new ManualClock();
  let life: Life = "answers";
  const looks = new Liveness({ clock, limits: livenessLimits, probe: () => Promise.resolve(life) });
  return {
    clock,
    see: (next) => {
      life = next;
      return looks.probe(other);
    },
  };
}

test("a refused connection means dead at once, and a response means alive regardless of earlier probes", async () => {
  const { see } = signs();
  assert.equal(await see("refuses"), "gone");
  for (let i = 1; i < livenessLimits.silentMax; i++) assert.equal(await see("silent"), "silent");
  assert.equal(await see("answers"), "lives");
  assert.equal(await see("silent"), "silent");
});

test("silence counts after several failed probes in a row, and after more while connections are accepted", async () => {
  const nobody = signs();
  for (let i = 1; i < livenessLimits.silentMax; i++) assert.equal(await nobody.see("silent"), "silent");
  assert.equal(await nobody.see("silent"), "gone");
  const starved = signs();
  for (let i = 1; i < livenessLimits.acceptsMax; i++) assert.equal(await starved.see("accepts"), "starved");
  assert.equal(await starved.see("accepts"), "gone");
});

test("probes that are far apart do not count as consecutive", async () => {
  const { see, clock } = signs();
  for (let i = 0; i < 3 * livenessLimits.silentMax; i++) {
    assert.equal(await see("silent"), "silent");
    await clock.advance(livenessLimits.forgetMs + 1);
  }
});

test("concurrent callers share one probe", async () => {
  let asked = 0;
  const looks = new Liveness({
    clock: new ManualClock(),
    limits: livenessLimits,
    probe: () => {
      asked++;
      return Promise.resolve("silent");
    },
  });
  await Promise.all([looks.probe(other), looks.probe(other), looks.probe(other)]);
  assert.equal(asked, 1);
});
