import assert from "node:assert/strict";
import { test } from "node:test";
import type { ClusterId } from "../../base/ids.ts";
import { Random } from "../../base/random.ts";
import { silentLogger } from "../../io/logger.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import { MemorySharedStore } from "../../testing/memory/memory-shared-store.ts";
import { RunningClock } from "../../testing/memory/running-clock.ts";
import { sharedStoreUsesTls } from "../shared/format.ts";
import { SharedMoveTarget } from "./shared-target.ts";

test("a migration into a shared store records whether the cluster uses TLS", async (t) => {
  const clock = new RunningClock();
  t.after(() => clock.stop());
  const move = { move: "00112233445566aa", generation: 1, to: "zookeeper" } as const;
  for (const usesTls of [true, false]) {
    const disk = new MemoryDisk();
    const store = new MemorySharedStore().view({ disk });
    const target = new SharedMoveTarget({
      ...{ disk, clock, store, usesTls, logger: silentLogger, random: new Random(1), leads: () => true },
      ...{ directory: "/journal", clusterId: "moving" as ClusterId, id: "m1" },
      plan: { ...move, settings: {}, address: "", incarnation: "first" },
    });
    const mark = { ...move, from: "local", leader: "m1", members: {} } as const;
    await target.finish({ mark, index: 1, term: 1, digest: "" }, async () => {});
    assert.equal(await sharedStoreUsesTls(store), usesTls);
  }
});
