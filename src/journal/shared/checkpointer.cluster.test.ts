import assert from "node:assert/strict";
import { test } from "node:test";
import { Random } from "../../base/random.ts";
import { RunningClock } from "../../testing/memory/running-clock.ts";
import { SharedGroup } from "../../testing/memory/shared-group.ts";
import { epochPrefix, recordName } from "./names.ts";

test("many small slots make a checkpoint due, and the log keeps no more of them than two intervals", async () => {
  const clock = new RunningClock();
  const group = await SharedGroup.start({ clock, random: new Random(1), limits: { checkpointEverySlots: 50 } });
  try {
    const leader = await group.leader();
    for (let number = 1; number <= 4; number++) {
      for (let n = 0; n < 50; n++) await leader.journal.propose(Buffer.from(`${number} ${n}`));
      await group.until(`checkpoint ${number}`, 5000, () => group.store.objects.has(recordName(number)));
    }
    assert.ok(!group.store.objects.has(recordName(5)), "no more of them than are due");
    await group.until("collected", 5000, () => group.store.names(epochPrefix(1)).length <= 100);
  } finally {
    await group.killAll();
    clock.stop();
  }
});
