/** Reads of files for which a worker has no space. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { type TestCluster, testBlockBytes, testLimits, withCluster } from "../../testing/fixtures/workers.ts";
import type { Worker } from "../worker.ts";

/** A worker whose cache is full of a pinned file. */
async function fullWorker(
  cluster: TestCluster,
  name: string,
  passThroughBlocksMax = 64,
  freeBlocks = 1,
): Promise<Worker> {
  const limits = { cache: { ...testLimits.cache, passThroughBlocksMax } };
  const worker = await cluster.addWorker(name, { capacityBytes: (9 + freeBlocks) * testBlockBytes, limits });
  const { file } = cluster.addFile(9 * testBlockBytes, { pinned: true });
  await cluster.getBytes(worker, file.id);
  cluster.master.push({ kind: "pin", versions: [file.id], pinned: true });
  await cluster.until("it is pinned", () => worker.cache.get(file.id)?.isPinned === true);
  return worker;
}

test("64 readers of a pass-through file share each fetch, and get the right bytes", async () => {
  await withCluster(async (cluster) => {
    const worker = await fullWorker(cluster, "w1");
    const { file, bytes } = cluster.addFile(6 * testBlockBytes + 11, { digest: true });
    const bodies = await Promise.all(Array.from({ length: 64 }, () => cluster.getBytes(worker, file.id)));
    for (const body of bodies) assert.ok(body.equals(bytes));
    assert.equal(cluster.origin.originBytes(file.key), bytes.length, "each byte was fetched once");
    const part = await cluster.getBytes(worker, file.id, { range: "bytes=70000-140000" });
    assert.ok(part.equals(bytes.subarray(70_000, 140_001)));
    assert.equal(cluster.origin.originBytes(file.key), bytes.length);
    assert.equal(worker.cache.get(file.id), undefined);
    assert.equal(worker.cache.usage().files, 1);
  });
});

test("a pass-through file with the wrong digest withholds its last block", async () => {
  await withCluster(async (cluster) => {
    const worker = await fullWorker(cluster, "w1");
    const { file, bytes } = cluster.addFile(5 * testBlockBytes, { digest: true });
    cluster.origin.inject({ operation: "read", skip: 1, times: 1, fault: { kind: "flip", atByte: 5 } });
    const response = await cluster.get(worker, file.id);
    let received = 0;
    await assert.rejects(
      response.consume((chunk) => {
        received += chunk.length;
      }),
    );
    assert.ok(received <= 4 * testBlockBytes, `${received} bytes were given away`);
    assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes), "the second read fetches it again");
  });
});

test("a full worker requests its blocks from other workers first, which cache them", async () => {
  await withCluster(async (cluster) => {
    const full = await fullWorker(cluster, "w1");
    const spacious = await cluster.addWorker("w2");
    await cluster.until("both know each other", () => full.members.version === cluster.master.list.version);
    const { file, bytes } = cluster.addFile(30 * testBlockBytes + 1);
    assert.ok((await cluster.getBytes(full, file.id)).equals(bytes));
    await cluster.until("the other one holds it", () => spacious.cache.get(file.id)?.isComplete === true);
    assert.ok((await cluster.getBytes(full, file.id)).equals(bytes));
    assert.equal(cluster.origin.originBytes(file.key), bytes.length);
  });
});

test("more files than the memory has blocks are streamed at once, each byte fetched once", async () => {
  await withCluster(async (cluster) => {
    const worker = await fullWorker(cluster, "w1", 4);
    const files = Array.from({ length: 16 }, () => cluster.addFile(8 * testBlockBytes + 1, { digest: true }));
    await Promise.all(
      files.map(async ({ file, bytes }) => {
        assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
        assert.equal(cluster.origin.originBytes(file.key), bytes.length);
        assert.ok(worker.cache.reads.passThroughStats.blocks <= 4);
      }),
    );
  });
});

test("small ranges in separate requests fetch each block once, for interleaved files", async () => {
  await withCluster(async (cluster) => {
    const worker = await fullWorker(cluster, "w1");
    const files = [1, 2, 3].map(() => cluster.addFile(12 * testBlockBytes));
    const step = testBlockBytes / 4;
    for (let at = 0; at < 12 * testBlockBytes; at += step) {
      for (const { file, bytes } of files) {
        const part = await cluster.getBytes(worker, file.id, { range: `bytes=${at}-${at + step - 1}` });
        assert.ok(part.equals(bytes.subarray(at, at + step)));
      }
    }
    for (const { file, bytes } of files) assert.equal(cluster.origin.originBytes(file.key), bytes.length);
  });
});

test("workers that are all full still share each fetch", async () => {
  await withCluster(async (cluster) => {
    const workers = [];
    // With a free block, a worker may fetch one block both for a peer, into its cache, and for its own reader.
    for (const name of ["w1", "w2", "w3"]) workers.push(await fullWorker(cluster, name, 64, 0));
    const { list } = cluster.master;
    await cluster.until("all know each other", () =>
      cluster.workers.every(({ members }) => members.version === list.version),
    );
    const { file, bytes } = cluster.addFile(20 * testBlockBytes);
    for (const body of await Promise.all(workers.map((worker) => cluster.getBytes(worker, file.id)))) {
      assert.ok(body.equals(bytes));
    }
    assert.equal(cluster.origin.originBytes(file.key), bytes.length);
  });
});
