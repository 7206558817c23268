import assert from "node:assert/strict";
import { test } from "node:test";
import { PassPacing } from "./pass-pacing.ts";

/** A loop whose passes all cost the same, after an idle day. `pass` rests as told, and returns for how long. */
async function idleLoop(costMs: number) {
  let nowMs = 0;
  const pacing = new PassPacing({ monotonicMs: () => nowMs });
  const pass = async (): Promise<number> => {
    await pacing.measure(async () => void (nowMs += costMs));
    const { restMs } = pacing;
    nowMs += restMs;
    return restMs;
  };
  for (let i = 0; i < 5; i++) await pass();
  nowMs += 86_400_000;
  return pass;
}

test("a few cheap passes follow each other without a rest", async () => {
  const pass = await idleLoop(15);
  for (let i = 0; i < 5; i++) assert.equal(await pass(), 0);
});

test("a loop that always has work soon rests twenty times as long as it works, however long it was idle", async () => {
  for (const costMs of [15, 3000]) {
    const pass = await idleLoop(costMs);
    for (let i = 0; i < 10; i++) await pass();
    assert.equal(await pass(), 20 * costMs);
  }
});
