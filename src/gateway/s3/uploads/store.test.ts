import assert from "node:assert/strict";
import { test } from "node:test";
import { silentLogger } from "../../../io/logger.ts";
import { ManualClock } from "../../../testing/memory/manual-clock.ts";
import { MemoryDisk } from "../../../testing/memory/memory-disk.ts";
import { S3Error } from "../s3-error.ts";
import { type UploadPart, type UploadSpace, UploadStore } from "./store.ts";

const about = { bucket: "b", key: "k", startedMs: 1, notes: {} };
const [disk, clock] = [new MemoryDisk(), new ManualClock()];
/** The bytes that the latest store has taken from the cache. */
const taken = { reserved: 0, written: 0 };
const space: UploadSpace = {
  reserve: async (bytes) => void (taken.reserved += bytes),
  noteWritten: (bytes) => void (taken.written += bytes),
  release: (reserved, written) => {
    taken.reserved -= reserved;
    taken.written -= written;
  },
  recover: async (bytes) => void Object.assign(taken, { reserved: bytes, written: bytes }),
};
const open = (on = disk, capacityBytes = 1000): Promise<UploadStore> =>
  UploadStore.open({ disk: on, directory: "/uploads", capacityBytes, space, clock, logger: silentLogger });

async function* pieces(...texts: readonly string[]): AsyncGenerator<Uint8Array> {
  for (const text of texts) yield Buffer.from(text);
}

async function read(store: UploadStore, id: string, parts: readonly UploadPart[]): Promise<string> {
  let text = "";
  for await (const bytes of store.read(id, parts)) text += Buffer.from(bytes).toString();
  return text;
}

test("uploads resume after a restart, with the latest version of each part", async () => {
  const before = await open();
  await before.create("u.1", about);
  await before.writePart("u.1", 2, pieces("wo", "rld"), { checksum: () => "AAA/AA==" });
  await before.writePart("u.1", 1, pieces("replaced"));
  await before.writePart("u.1", 1, pieces("hello "));
  const broken = async function* (): AsyncGenerator<Uint8Array> {
    yield Buffer.from("half");
    throw new Error("the client has left");
  };
  await assert.rejects(before.writePart("u.1", 3, broken(), { sizeBytes: 100 }), /has left/);
  assert.equal(before.usedBytes, 11);
  assert.deepEqual(taken, { reserved: 11, written: 11 });
  before.close();
  const after = await open();
  assert.deepEqual(after.about("u.1"), about);
  assert.equal(after.usedBytes, 11);
  assert.equal(await read(after, "u.1", after.parts("u.1")), "hello world");
  assert.deepEqual(taken, { reserved: 11, written: 11 });
  assert.deepEqual(
    after.parts("u.1").map(({ checksum }) => checksum),
    [undefined, "AAA/AA=="],
  );
  await after.remove("u.1");
  assert.equal(after.usedBytes, 0);
  assert.deepEqual(await disk.list("/uploads"), []);
  after.close();
});

test("a part that is sent twice at once reserves its space once", async () => {
  const store = await open();
  await store.create("u.5", about);
  await Promise.all(["same", "same", "other"].map((text) => store.writePart("u.5", 1, pieces(text))));
  assert.equal(store.usedBytes, store.parts("u.5")[0]?.sizeBytes);
  await store.remove("u.5");
  assert.equal(store.usedBytes, 0);
  store.close();
});

test("a part that a crash has damaged is refused, and does not become an object", async () => {
  const store = await open();
  await store.create("u.2", about);
  const part = await store.writePart("u.2", 1, pieces("right"));
  const file = await disk.open(`/uploads/u.2/1.5.${part.md5}`, "write");
  await file.write(Buffer.from("wrong"), 0);
  await file.close();
  await assert.rejects(read(store, "u.2", [part]), (error) => error instanceof S3Error && error.code === "InvalidPart");
  await store.remove("u.2");
  store.close();
});

test("an upload that is idle for a day is removed, and a newer one stays", async () => {
  const store = await open();
  await store.create("old.1", about);
  await store.writePart("old.1", 1, pieces("x"));
  await clock.advance(23 * 3600_000);
  await store.create("new.1", about);
  assert.equal(store.list().length, 2);
  await clock.advance(2 * 3600_000);
  assert.deepEqual(
    store.list().map(({ id }) => id),
    ["new.1"],
  );
  assert.deepEqual(taken, { reserved: 0, written: 0 });
  assert.throws(() => store.parts("old.1"), { code: "NoSuchUpload" });
  store.close();
});

test("a copy from another worker that fails halfway leaves nothing behind", async () => {
  const other = new MemoryDisk();
  const [source, target] = [await open(), await open(other)];
  await source.create("u.7", about);
  for (const number of [1, 2]) await source.writePart("u.7", number, pieces("right"));
  const manifest = { about, parts: source.parts("u.7"), spareBytes: 0 };
  const copying = target.adopt("u.7", manifest, ({ number }) => pieces(number === 1 ? "right" : "wrong"));
  await assert.rejects(copying, { code: "InvalidPart" });
  assert.deepEqual([target.count, target.usedBytes, await other.list("/uploads")], [0, 0, []]);
  source.close();
  target.close();
});

test("a store opens while its drive is out of service, and has its uploads when the drive returns", async () => {
  const disk = new MemoryDisk();
  const before = await open(disk);
  await before.create("u.1", about);
  before.close();
  const { promise: outage, resolve } = Promise.withResolvers<void>();
  const store = await UploadStore.open({
    disk,
    directory: "/uploads",
    capacityBytes: 1000,
    space,
    clock,
    logger: silentLogger,
    outage,
  });
  await assert.rejects(store.create("u.2", about), { code: "unavailable" });
  assert.throws(() => store.about("u.1"), { code: "unavailable" });
  resolve();
  await clock.advance(1);
  assert.deepEqual(store.about("u.1"), about);
  store.close();
});
