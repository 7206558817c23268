import assert from "node:assert/strict";
import { test } from "node:test";
import { Random } from "../../base/random.ts";
import { KiB, MiB } from "../../base/units.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { ReadBehind, readBehindLimits } from "./read-behind.ts";

const pageBytes = 4 * KiB;

/** A page cache whose misses are requests. */
function stage(isStoring = true) {
  const [pages, counts] = [new Set<number>(), { requests: 0, stores: 0, storedBytes: 0 }];
  const behind = new ReadBehind(new ManualClock(), async (position, lengthBytes) => {
    counts.stores++;
    if (!isStoring) throw new Error("no keeper");
    counts.storedBytes += lengthBytes;
    for (let at = position; at < position + lengthBytes; at += pageBytes) pages.add(at);
  });
  const touch = async (position: number): Promise<void> => {
    if (pages.has(position)) return;
    pages.add(position);
    counts.requests++;
    await behind.noteRead(position, pageBytes);
  };
  return { counts, touch };
}

test("interleaved backward walks cost a few requests each, and at most twice their bytes", async () => {
  const { counts, touch } = stage();
  const ends = [20 * MiB, 100 * MiB, 200 * MiB];
  for (let back = pageBytes; back <= 20 * MiB; back += pageBytes) for (const end of ends) await touch(end - back);
  assert.ok(counts.requests <= 40, `${counts.requests}`);
  assert.ok(counts.storedBytes <= 2 * 60 * MiB, `${counts.storedBytes}`);
});

test("forward and random reads store nothing", async () => {
  const { counts, touch } = stage();
  const random = new Random(1);
  for (let page = 0; page < 500; page++) await touch(page * pageBytes);
  for (let i = 0; i < 2000; i++) await touch(Math.floor(random.float() * 65_536) * pageBytes);
  assert.equal(counts.stores, 0);
});

test("a store that fails is not repeated for every page", async () => {
  const { counts, touch } = stage(false);
  for (let page = 999; page >= 0; page--) await touch(page * pageBytes);
  assert.deepEqual([counts.requests, counts.stores], [1000, 4]);
});

test("a store that hangs delays one reply for a short time, and no other", async () => {
  const clock = new ManualClock();
  const behind = new ReadBehind(clock, () => new Promise(() => {}));
  const waits = [9, 8, 7, 6, 5].map((page) => behind.noteRead(page * pageBytes, pageBytes));
  assert.deepEqual(waits.map(Boolean), [false, false, true, false, false]);
  await clock.advance(readBehindLimits.waitMsMax);
  await waits[2];
});
