import assert from "node:assert/strict";
import { test } from "node:test";
import { silentLogger } from "../../io/logger.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { Keeper, type KeeperParts } from "./keeper.ts";
import { encodeHeader, type MountRecord } from "./mount-state.ts";

test("a keeper polls for its server often at first, and is nearly idle after a long absence", async () => {
  const clock = new ManualClock();
  const header = encodeHeader({ options: { timeoutMs: 30_000 } } as MountRecord);
  const calls = { connect: 0, tryLock: 0 };
  const keeper = new Keeper({
    ...{ clock, logger: silentLogger },
    device: { hasEnded: false, close: () => {} },
    file: { header: () => header, tryLock: () => void calls.tryLock++, close: () => {} },
    connect: () => {
      calls.connect++;
      throw new Error("ECONNREFUSED");
    },
  } as unknown as KeeperParts);
  const stop = new AbortController();
  const running = keeper.run(stop.signal);
  await clock.advance(1000);
  assert.ok(calls.connect >= 15, `${calls.connect} attempts in the first second`);
  await clock.advance(59_000);
  Object.assign(calls, { connect: 0, tryLock: 0 });
  await clock.advance(60_000);
  assert.deepEqual(calls, { connect: 60, tryLock: 60 });
  stop.abort();
  await running;
});
