import assert from "node:assert/strict";
import { test } from "node:test";
import type { MountId } from "../../base/ids.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { StoreWaits, storeWaitLimits } from "./store-waits.ts";

const { briefMs, crowdedMs } = storeWaitLimits;
const [hanging, slow] = [1, 2] as [MountId, MountId];

test("only a limited number of requests keep waiting for a hanging store, and a slow store keeps its own", async () => {
  const clock = new ManualClock();
  const waits = new StoreWaits(clock, 10);
  const recovery = Promise.withResolvers<void>();
  const outcomes = { done: 0, refused: 0 };
  const ask = (mount: MountId, work: Promise<void>): void =>
    void waits.wait(mount, "/m/file", work).then(
      () => outcomes.done++,
      () => outcomes.refused++,
    );
  for (let i = 0; i < 100; i++) ask(hanging, recovery.promise);
  await clock.advance(briefMs);
  assert.deepEqual(outcomes, { done: 0, refused: 90 });
  ask(hanging, recovery.promise);
  ask(slow, clock.sleep(10 * briefMs));
  await clock.advance(crowdedMs);
  assert.deepEqual(outcomes, { done: 0, refused: 91 });
  await clock.advance(10 * briefMs);
  assert.deepEqual(outcomes, { done: 1, refused: 91 });
  recovery.resolve();
  await clock.advance(1);
  ask(hanging, clock.sleep(10 * briefMs));
  await clock.advance(10 * briefMs);
  assert.deepEqual(outcomes, { done: 12, refused: 91 });
});
