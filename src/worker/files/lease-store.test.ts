import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileVersionId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { Random } from "../../base/random.ts";
import { replaceFile } from "../../io/disk/disk.ts";
import { silentLogger } from "../../io/logger.ts";
import { FaultyDisk } from "../../testing/memory/faulty-disk.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import { CacheDirectory } from "../cache/cache-directory.ts";
import { type LeaseRequest, LeaseStore } from "./lease-store.ts";

const path = "/models/org/name" as Path;
const file = "7-1" as FileVersionId;
const tree = { format: 1, name: "org/name", commit: "a".repeat(40), root: path, files: [["weights", file]] } as const;
const minuteMs = 60_000;

async function setUp() {
  const [disk, clock] = [new MemoryDisk(), new ManualClock()];
  await disk.makeDirectory("/cache");
  await disk.syncDirectory("/");
  return {
    disk,
    clock,
    open: () =>
      LeaseStore.open([new CacheDirectory({ path: "/cache" }, { disk, clock, logger: silentLogger })], {
        clock,
        logger: silentLogger,
      }),
  };
}

function add(store: LeaseStore, key: string, changes: Partial<LeaseRequest> = {}) {
  const request = {
    key,
    path,
    directory: "/cache/files/a",
    kind: "permanent",
    durationMs: minuteMs,
    holder: key,
  } as const;
  return store.add({ ...request, ...changes }, { cacheDirectory: "/cache", tree, bytes: 1 });
}

function holders(store: LeaseStore): string[] {
  return store.all.map(({ holder }) => holder).sort();
}

test("acknowledged leases and releases survive a power cut", async () => {
  for (let seed = 0; seed < 20; seed++) {
    const { disk, open } = await setUp();
    const store = await open();
    await add(store, "stays");
    await add(store, "goes");
    await store.release("goes");
    disk.crash({ random: new Random(seed) });
    assert.deepEqual(holders(await open()), ["stays"], `seed ${seed}`);
  }
});

test("each kind of lease ends by its own rule, and the files are protected until the last one", async () => {
  const { clock, open } = await setUp();
  const store = await open();
  for (const kind of ["timed", "renewed", "permanent"] as const) await add(store, kind, { kind });
  await clock.advance(minuteMs - 1);
  assert.equal(store.all.length, 3);
  store.renew("renewed");
  store.renew("timed");
  await clock.advance(minuteMs - 1);
  assert.deepEqual(holders(store), ["permanent", "renewed"]);
  await clock.advance(1000 * minuteMs);
  assert.throws(() => store.renew("renewed"), { code: "not-found" });
  assert.deepEqual([holders(store), store.hasFile(file)], [["permanent"], true]);
  await store.revoke(store.all[0]?.id ?? "");
  assert.deepEqual([store.hasFile(file), store.hasDirectory("/cache/files/a")], [false, false]);
  assert.deepEqual(store.totals, { acquired: 3, released: 0, expired: 2, revoked: 1 });
});

test("while the worker is down a timed lease runs out, but a renewed one waits for its holder", async () => {
  const { clock, open } = await setUp();
  const before = await open();
  for (const kind of ["timed", "renewed"] as const) await add(before, kind, { kind });
  await before.close();
  await clock.advance(100 * minuteMs);
  const store = await open();
  await clock.advance(minuteMs - 1);
  assert.deepEqual(holders(store), ["renewed"]);
  await clock.advance(minuteMs);
  assert.deepEqual(holders(store), []);
});

test("a repeated request is one lease", async () => {
  const store = await (await setUp()).open();
  assert.equal((await add(store, "key")).id, (await add(store, "key")).id);
  await store.release("key");
  assert.equal(store.hasFile(file), false);
});

test("one caller cannot take all leases of a worker", async () => {
  const store = await (await setUp()).open();
  for (let n = 0; n < 1024; n++) await add(store, `key ${n}`, { owner: "ann" });
  await assert.rejects(add(store, "more", { owner: "ann" }), { code: "overloaded", message: /ann has the maximum/ });
  await add(store, "more", { owner: "bob" });
});

test("an unreadable lease file does not hide the others", async () => {
  const { disk, open } = await setUp();
  await add(await open(), "good");
  for (const [name, text] of Object.entries({ "0.json": "{", "1.json": "null", "2.json": '{"format":2}' })) {
    await replaceFile(disk, `/cache/leases/${name}`, Buffer.from(text));
  }
  assert.deepEqual(holders(await open()), ["good"]);
});

test("a lease that ends with the boot waits for no sync, and survives its worker", async () => {
  const clock = new ManualClock();
  const disk = new FaultyDisk({ disk: new MemoryDisk(), clock });
  for (const operation of ["datasync", "syncDirectory"] as const) {
    disk.inject({ operation, effect: { kind: "hang", until: new Promise(() => {}) } });
  }
  const open = () =>
    LeaseStore.open([new CacheDirectory({ path: "/cache" }, { disk, clock, logger: silentLogger })], {
      clock,
      logger: silentLogger,
    });
  const store = await open();
  await add(store, "process", { kind: "renewed" });
  await add(store, "pod", { endsWithBoot: true });
  await add(store, "start", { kind: "timed", endsWithBoot: true });
  let isGranted = false;
  void add(store, "timed", { kind: "timed" }).then(() => (isGranted = true));
  await clock.advance(1);
  assert.deepEqual([holders(await open()), isGranted], [["pod", "process", "start"], false]);
});

test("a lease that waited for no sync survives a power cut soon afterwards", async () => {
  for (let seed = 1; seed <= 10; seed++) {
    const clock = new ManualClock();
    const disk = new MemoryDisk();
    await disk.makeDirectory("/cache");
    await disk.syncDirectory("/");
    const open = () =>
      LeaseStore.open([new CacheDirectory({ path: "/cache" }, { disk, clock, logger: silentLogger })], {
        clock,
        logger: silentLogger,
      });
    await add(await open(), "start", { kind: "timed", endsWithBoot: true });
    await clock.advance(1);
    disk.crash({ random: new Random(seed) });
    assert.deepEqual(holders(await open()), ["start"], `seed ${seed}`);
  }
});
