import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { test } from "node:test";
import { Random } from "../../base/random.ts";
import { ManualClock } from "../memory/manual-clock.ts";
import { DigestThreads } from "./digest-threads.ts";
import { streamingDigest } from "./streaming-digest.ts";

test("digests that grow side by side are those of their own bytes, and pieces come back", async () => {
  const threads = new DigestThreads({ threadsMax: 2, clock: new ManualClock() });
  const random = new Random(5);
  const algorithms = ["sha256", "crc32", "crc32c", "crc64nvme", "sha256"] as const;
  const all = algorithms.map((algorithm) => ({ digest: threads.begin(algorithm), here: streamingDigest(algorithm) }));
  assert.equal(threads.threadCount, 2);
  for (let n = 0; n < 20; n++) {
    for (const { digest, here } of all) {
      const piece = new Uint8Array(random.bytes(random.between(1, 100_000)));
      const count = random.between(0, piece.length);
      here.update(piece.subarray(0, count));
      const length = piece.length;
      assert.equal((await digest.update(piece, count)).length, length);
    }
  }
  for (const { digest, here } of all) assert.equal(await digest.hex(), here.hex());
  await threads.close();
});

test("threads end when nobody has needed them for a while, and begin again", async () => {
  const clock = new ManualClock();
  const threads = new DigestThreads({ threadsMax: 4, clock });
  const empty = createHash("sha256").digest("hex");
  assert.equal(await threads.begin("sha256").hex(), empty);
  threads.begin("sha256").drop();
  assert.equal(threads.threadCount, 1);
  await clock.advance(31_000);
  assert.equal(threads.threadCount, 0);
  assert.equal(await threads.begin("sha256").hex(), empty);
  await threads.close();
  assert.equal(threads.threadCount, 0);
});

test("who waits for a thread that ends is told", async () => {
  const threads = new DigestThreads({ threadsMax: 1, clock: new ManualClock() });
  const digest = threads.begin("sha256");
  const waiting = digest.update(new Uint8Array(10), 10);
  const rejected = assert.rejects(waiting, /has ended/);
  await threads.close();
  await rejected;
  await assert.rejects(digest.hex(), /has ended/);
});
