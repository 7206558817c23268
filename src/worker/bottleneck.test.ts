import assert from "node:assert/strict";
import { test } from "node:test";
import { MachineMeter } from "../io/system/machine-load.ts";
import { ManualClock } from "../testing/memory/manual-clock.ts";
import { Bottleneck } from "./bottleneck.ts";

test("the saturated resource is named while bytes move, and none for a mostly idle worker", () => {
  const clock = new ManualClock();
  const now = {
    thread: 0.1,
    cpu: 0.1,
    network: undefined as number | undefined,
    moved: 0,
    disk: false,
    origin: true,
  };
  const bottleneck = new Bottleneck({
    clock,
    machine: { read: () => now },
    movedBytes: () => now.moved,
    waitsForDisk: () => now.disk,
    readsOrigin: () => now.origin,
  });
  const after = (changes: Partial<typeof now>, seconds = 5): string | undefined => {
    Object.assign(now, changes);
    for (let i = 0; i < seconds; i++) {
      clock.advanceSync(1000);
      now.moved += 5e8;
      bottleneck.limit();
    }
    return bottleneck.limit();
  };
  assert.equal(after({}), "origin");
  assert.equal(after({ disk: true }), "disk");
  assert.equal(after({ thread: 0.97 }), "cores");
  assert.equal(after({ network: 0.9 }), "card");
  assert.equal(after({ network: 0.5, thread: 0.2, disk: false, origin: false }), undefined);
  assert.equal(after({ origin: true }, 1), undefined, "one look is not enough");
  clock.advanceSync(1000);
  bottleneck.limit();
  for (let i = 0; i < 5; i++) {
    clock.advanceSync(1000);
    bottleneck.limit();
  }
  assert.equal(bottleneck.limit(), "origin", "nothing moves, because the origin is that slow");
  now.origin = false;
  for (let i = 0; i < 5; i++) {
    clock.advanceSync(1000);
    bottleneck.limit();
  }
  assert.equal(bottleneck.limit(), undefined, "nothing moves");
  now.disk = true;
  for (let i = 0; i < 5; i++) {
    clock.advanceSync(1000);
    bottleneck.limit();
  }
  assert.equal(bottleneck.limit(), "disk", "nothing moves, because the disk hangs");
});

test("the machine reports its utilization as fractions", () => {
  const meter = new MachineMeter();
  const until = performance.now() + 20;
  while (performance.now() < until);
  const { thread, cpu } = meter.read();
  assert.ok(thread >= 0 && thread <= 1 && cpu > 0 && cpu <= 1.5, `${thread} ${cpu}`);
});
