import assert from "node:assert/strict";
import { test } from "node:test";
import type { Disk } from "../../io/disk/disk.ts";
import { silentLogger } from "../../io/logger.ts";
import { describeFile } from "../../testing/fixtures/descriptors.ts";
import { FaultyDisk } from "../../testing/memory/faulty-disk.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import { BlockCache } from "./block-cache.ts";
import { DriveWatchdog, driveLimits } from "./drive-watchdog.ts";

const { checkMs, stalledMs, hungMs, hungWithoutCountersMs } = driveLimits;

/** A sync of the first directory waits until `resume`. */
async function stuck(paths: readonly string[]) {
  const clock = new ManualClock();
  const counters = { completed: 1, reads: 0, inFlight: 0 };
  const faulty = new FaultyDisk({ disk: new MemoryDisk(), clock });
  const disk: Disk = Object.assign(faulty, { driveCounters: async () => () => counters });
  const directories = paths.map((path) => ({ path, capacityBytes: 2 ** 24 }));
  const cache = await BlockCache.open({ disk, clock, logger: silentLogger, directories });
  const directory = cache.directories[0] ?? assert.fail();
  const { promise, resolve: resume } = Promise.withResolvers<void>();
  faulty.inject({ operation: "syncDirectory", path: directory.path, effect: { kind: "hang", until: promise } });
  const synced = directory.syncNames().then(
    () => "synced",
    (error: { code: string }) => error.code,
  );
  return { cache, clock, counters, directory, synced, resume };
}

test("a hung drive is reported, gets no new file, and serves again when it answers", async () => {
  const { cache, clock, directory, synced, resume } = await stuck(["/a", "/b"]);
  await clock.advance(stalledMs + 2 * checkMs);
  assert.match(cache.problems().join(), /^\/a: its drive has completed no request for \d+ s/);
  assert.equal((await cache.open(describeFile(1, 8192, 4096))).directory.path, "/b");
  await clock.advance(10 * hungMs);
  assert.deepEqual([directory.state, directory.isUsable], ["healthy", false]);
  resume();
  await clock.advance(3 * checkMs);
  assert.deepEqual([await synced, directory.isUsable, cache.problems()], ["synced", true, []]);
  await cache.close();
});

test("a drive that completes requests is not hung, however long one sync takes", async () => {
  const { cache, clock, counters, synced, resume } = await stuck(["/a", "/b"]);
  for (let round = 0; round < 100; round++) {
    counters.completed++;
    await clock.advance(stalledMs / 2);
    assert.deepEqual(cache.problems(), []);
  }
  resume();
  assert.equal(await synced, "synced");
  await cache.close();
});

test("a drive that completes only reads while a sync waits is hung", async () => {
  const { cache, clock, counters, directory } = await stuck(["/a", "/b"]);
  for (let ms = 0; ms <= hungMs + 2 * checkMs; ms += checkMs) {
    counters.completed++;
    counters.reads++;
    await clock.advance(checkMs);
  }
  assert.ok(directory.watchdog.isHung);
  await cache.close();
});

test("a worker's only drive is reported while it hangs, and serves again afterwards", async () => {
  const { cache, clock, synced, resume } = await stuck(["/a"]);
  await clock.advance(10 * hungMs);
  assert.match(cache.problems().join(), /completed no request/);
  assert.equal(cache.hasUsableDrive, false);
  resume();
  await clock.advance(2 * checkMs);
  assert.deepEqual([await synced, cache.problems()], ["synced", []]);
  await cache.close();
});

test("without device counters, a drive that completes slow reads is not hung, but one that serves only cached reads is", async () => {
  const clock = new ManualClock();
  let isHung = false;
  const watchdog = new DriveWatchdog(clock, { onHung: () => (isHung = true), probe: () => {} });
  for (let ms = 0; ms < 2 * hungWithoutCountersMs; ms += checkMs) {
    void watchdog.watch("other", () => clock.sleep(5 * checkMs));
    await clock.advance(checkMs);
    assert.equal(watchdog.isStalled, false, `after ${ms} ms`);
  }
  void watchdog.watch("other", () => new Promise(() => {}));
  for (let ms = 0; ms < 2 * hungWithoutCountersMs; ms += checkMs) {
    void watchdog.watch("other", () => clock.sleep(checkMs));
    await clock.advance(checkMs);
  }
  assert.ok(isHung);
  watchdog.stop();
});

test("an idle drive whose driver counts a request in flight for ever is probed, also between short calls", async () => {
  const clock = new ManualClock();
  const counters = { completed: 1, inFlight: 1 };
  const watchdog = new DriveWatchdog(clock, { onHung: () => {}, probe: () => void counters.completed++ });
  watchdog.useCounters(() => counters);
  await clock.advance(checkMs / 2);
  for (let ms = 0; ms < 2 * hungMs; ms += checkMs) {
    void watchdog.watch("other", () => clock.sleep(0.75 * checkMs));
    await clock.advance(checkMs);
    assert.equal(watchdog.isStalled, false, `after ${ms} ms`);
  }
  watchdog.stop();
});
