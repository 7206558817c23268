import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import { checkProgress, faultOf } from "../../base/status/master-health.ts";
import { silentLogger } from "../../io/logger.ts";
import { ListMachine } from "../../testing/contracts/list-machine.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import { MemorySharedStore, type SharedCall } from "../../testing/memory/memory-shared-store.ts";
import { defaultProbeEveryMs } from "../health/monitor.ts";
import type { JournalMember } from "../journal.ts";
import { SharedHealth } from "./health.ts";

type Call = { readonly id: string; readonly call: SharedCall; readonly name: string };

/** A leader and a standby. `before` runs before each of their calls reaches the store. */
async function start(t: TestContext, before: (call: Call, clock: ManualClock) => Promise<void>) {
  const clock = new ManualClock();
  const store = new MemorySharedStore();
  const transfers: string[] = [];
  const open = async (id: string, other: () => JournalMember): Promise<SharedHealth> => {
    const disk = new MemoryDisk();
    await disk.makeDirectory("/journal");
    const health = new SharedHealth({
      id,
      clock,
      disk,
      directory: "/journal",
      probeEveryMs: defaultProbeEveryMs,
      logger: silentLogger,
      store: store.view({ before: (call, name) => before({ id, call, name }, clock) }),
      machine: new ListMachine(disk),
      others: () => [other()],
      isLeading: () => id === "leader",
      progress: () => ({ receivedIndex: 0, durableIndex: 0, awaitedIndex: 0 }),
      diverged: () => undefined,
      transfer: async (to) => void transfers.push(to),
    });
    t.after(() => health.close());
    return health;
  };
  const member = (id: string, health: SharedHealth) =>
    ({ id, leader: id === "leader", health: health.report() }) as JournalMember;
  const leader: SharedHealth = await open("leader", () => member("standby", standby));
  const standby: SharedHealth = await open("standby", () => member("leader", leader));
  return { clock, store, transfers, leader, standby };
}

for (const code of ["denied", "no-space"] as const) {
  test(`a standby whose writes have all been refused (${code}) does not count as faster than the leader`, async (t) => {
    const { clock, transfers, leader, standby } = await start(t, async ({ id }, clock) => {
      await clock.sleep(150);
      if (id === "standby") throw new HeadpondError(code, "refused");
    });
    leader.start();
    await clock.advance(60_000);
    standby.start();
    await clock.advance(8000);
    assert.deepEqual(transfers, []);
    const masters = Object.entries({ leader, standby }).map(([id, health]) => ({ id, health: health.report() }));
    assert.deepEqual(checkProgress(masters, true, String), []);
  });
}

test("a leader hands over to a standby whose writes take no measurable time", async (t) => {
  const { clock, transfers, leader, standby } = await start(t, async ({ id }, clock) => {
    if (id === "leader") await clock.sleep(150);
  });
  for (const health of [leader, standby]) health.start();
  await clock.advance(20_000);
  assert.equal(transfers[0], "standby");
});

test("a standby whose writes time out does not become ready again between two attempts", async (t) => {
  let isHung = false;
  const { clock, standby } = await start(t, async (_, clock) => {
    if (!isHung) return;
    await clock.sleep(10_000);
    throw new HeadpondError("unavailable", "no answer");
  });
  const isReady = (): boolean => faultOf(standby.report(), false) === undefined;
  standby.start();
  await clock.advance(1000);
  isHung = true;
  await clock.advance(20_500);
  for (let second = 0; second < 30; second++, await clock.advance(1000)) assert.ok(!isReady(), `second ${second}`);
  isHung = false;
  await clock.advance(12_000);
  assert.ok(isReady());
});

test("test writes change no object more than once a second, which is the limit of Cloud Storage", async (t) => {
  const changedMs = new Map<string, number>();
  const throttled: string[] = [];
  const { clock, store, leader, standby } = await start(t, async ({ id, name }, clock) => {
    if (clock.monotonicMs() - (changedMs.get(name) ?? Number.NEGATIVE_INFINITY) < 1000) throttled.push(name);
    changedMs.set(name, clock.monotonicMs());
    // While their times differ, they test as often as they ever do.
    await clock.sleep(id === "leader" ? 150 : 10);
  });
  for (const health of [leader, standby]) health.start();
  await clock.advance(30_000);
  assert.deepEqual(throttled, []);
  assert.ok(store.history.length > 30, "each test creates an object");
  assert.ok(store.objects.size <= 4);
});

test("a master that can write to the store, but not delete from it, stays ready", async (t) => {
  const { clock, standby } = await start(t, async ({ call }) => {
    if (call === "remove") throw new HeadpondError("denied", "refused");
  });
  standby.start();
  await clock.advance(30_000);
  assert.equal(faultOf(standby.report(), false), undefined);
});
