/** The space that reads take, and what they may evict for it. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex } from "../../base/ids.ts";
import { MiB } from "../../base/units.ts";
import { readerPriority } from "../../base/urgency.ts";
import { type TestCluster, testBlockBytes, withCluster } from "../../testing/fixtures/workers.ts";
import { readGuardLimits } from "../verify/read-guard.ts";
import type { Worker } from "../worker.ts";

const header = { range: "bytes=0-7" };

function addModel(cluster: TestCluster, name: string, blocks: number): ReturnType<TestCluster["addFile"]> {
  return cluster.addFile(blocks * testBlockBytes, { path: `/m/${name}/model.safetensors`, digest: true });
}

/** A worker with a complete, unused model of 10 blocks, and `freeBlocks` beside it. */
async function withModel(cluster: TestCluster, freeBlocks: number): Promise<{ worker: Worker; isKept: () => boolean }> {
  const worker = await cluster.addWorker("w1", { capacityBytes: (10 + freeBlocks) * testBlockBytes });
  const { file } = addModel(cluster, "served", 10);
  await cluster.getBytes(worker, file.id);
  await untilComplete(cluster, worker, file);
  return { worker, isKept: () => worker.cache.get(file.id)?.isComplete === true };
}

function untilComplete(cluster: TestCluster, { cache }: Worker, { id }: FileDescriptor): Promise<void> {
  return cluster.until("the file is complete and unused", () => {
    const file = cache.get(id);
    return file?.isComplete === true && file.digestVerified && !file.isOpen && !file.isProtected;
  });
}

test("a header read reserves its block, not its file", async () => {
  await withCluster(async (cluster) => {
    const { worker, isKept } = await withModel(cluster, 2);
    await cluster.getBytes(worker, addModel(cluster, "other", 10).file.id, header);
    assert.ok(isKept());
    assert.equal(worker.cache.usage().reservedBytes, 11 * testBlockBytes);
  });
});

test("header and footer reads never evict a model, or cause a later read to evict it", async () => {
  await withCluster(async (cluster) => {
    const { worker, isKept } = await withModel(cluster, 4);
    const others = Array.from({ length: 12 }, (_, n) => addModel(cluster, `other${n}`, 2));
    for (const range of ["bytes=0-7", "bytes=-8", "bytes=0-7"]) {
      for (const { file } of others) assert.equal((await cluster.getBytes(worker, file.id, { range })).length, 8);
    }
    const { file } = addModel(cluster, "small", 4);
    await cluster.getBytes(worker, file.id);
    await untilComplete(cluster, worker, file);
    assert.ok(isKept());
  });
});

test("a header read that must wait for the digest evicts no model", async () => {
  await withCluster(async (cluster) => {
    const { worker, isKept } = await withModel(cluster, 2);
    const { file, bytes } = addModel(cluster, "other", 10);
    const write = async (part: Uint8Array): Promise<void> => assert.ok(Buffer.from(part).equals(bytes.subarray(0, 8)));
    for (let n = 0; n < readGuardLimits.readersMax + 3; n++) {
      await worker.reader.read(file, { position: 0, length: 8, reader: `handle:${n}` }, { write });
    }
    assert.ok(isKept());
    assert.equal(cluster.origin.originBytes(file.key), testBlockBytes + bytes.length);
  });
});

test("a file that cannot fit evicts nothing, whether it is read whole or in ranges", async () => {
  await withCluster(async (cluster) => {
    const { worker, isKept } = await withModel(cluster, 2);
    const { file, bytes } = addModel(cluster, "huge", 16);
    for (let at = 0; at < bytes.length; at += 2 * testBlockBytes) {
      await cluster.getBytes(worker, file.id, { range: `bytes=${at}-${at + 2 * testBlockBytes - 1}` });
    }
    assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
    assert.ok(isKept());
  });
});

for (const isParallel of [false, true]) {
  test(`a download in ${isParallel ? "parallel" : "sequential"} ranges replaces an old model, and each byte is fetched once`, async () => {
    await withCluster(async (cluster) => {
      const { worker, isKept } = await withModel(cluster, 0);
      const { file, bytes } = addModel(cluster, "new", 8);
      const reads: Promise<Buffer>[] = [];
      for (let at = 0; at < bytes.length; at += testBlockBytes) {
        reads.push(cluster.getBytes(worker, file.id, { range: `bytes=${at}-${at + testBlockBytes - 1}` }));
        if (!isParallel) await reads.at(-1);
      }
      assert.ok(Buffer.concat(await Promise.all(reads)).equals(bytes));
      await untilComplete(cluster, worker, file);
      assert.ok(!isKept());
      assert.equal(cluster.origin.originBytes(file.key), bytes.length);
    });
  });
}

test("a run takes the blocks that have just passed through from memory", async () => {
  await withCluster(async (cluster) => {
    const { worker } = await withModel(cluster, 0);
    const { file } = addModel(cluster, "new", 8);
    await cluster.getBytes(worker, file.id, { range: `bytes=0-${2 * testBlockBytes - 1}` });
    assert.equal(worker.cache.get(file.id), undefined);
    const blocks = Array.from({ length: 8 }, (_, block) => block as BlockIndex);
    const fills = worker.fetcher.startRun(await worker.cache.open(file), blocks, { priority: readerPriority });
    await Promise.all(fills.map(({ stored }) => stored));
    assert.equal(cluster.origin.originBytes(file.key), file.sizeBytes);
  });
});

test("a client that asks for a whole file and takes only its header evicts no model", async () => {
  await withCluster(async (cluster) => {
    const { worker, isKept } = await withModel(cluster, 0);
    const { file } = addModel(cluster, "other", 10);
    const write = (): Promise<void> => Promise.reject(new Error("the client has left"));
    await assert.rejects(worker.reader.read(file, { position: 0, length: file.sizeBytes }, { write }), /has left/);
    assert.ok(isKept());
  });
});

test("a client that takes the whole file replaces an old model, and each byte is fetched once", async () => {
  await withCluster(async (cluster) => {
    const { worker, isKept } = await withModel(cluster, 0);
    const { file, bytes } = addModel(cluster, "new", 10);
    assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
    await untilComplete(cluster, worker, file);
    assert.ok(!isKept());
    assert.equal(cluster.origin.originBytes(file.key), bytes.length);
  });
});

test("damage in the blocks that were sent before the eviction fails the read", async () => {
  await withCluster(async (cluster) => {
    const { worker } = await withModel(cluster, 0);
    const { file, bytes } = addModel(cluster, "new", 10);
    cluster.origin.inject({ operation: "read", times: 1, fault: { kind: "flip", atByte: 5 } });
    await assert.rejects(cluster.getBytes(worker, file.id));
    assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
  });
});

test("the owner of a block evicts no model for a peer", async () => {
  await withCluster(async (cluster) => {
    const { worker, isKept } = await withModel(cluster, 0);
    const peer = await cluster.addWorker("w2");
    await cluster.until("both know each other", () => worker.members.version === cluster.master.list.version);
    // It would hand over the blocks of a larger file.
    for (const name of "abcd") {
      const { file, bytes } = addModel(cluster, name, 3);
      assert.ok((await cluster.getBytes(peer, file.id)).equals(bytes));
      assert.equal(cluster.origin.originBytes(file.key), bytes.length);
    }
    assert.ok(worker.cache.reads.passThroughStats.reads > 0, "it owns some blocks");
    assert.ok(isKept());
  });
});

test("a read that ends early gives back the space of the blocks that were not fetched", async () => {
  await withCluster(async (cluster) => {
    const { cache } = await cluster.addWorker("w1");
    const { file } = cluster.addFile(50 * testBlockBytes);
    const read = await cache.reads.begin(file, { position: 0, length: file.sizeBytes });
    assert.equal(cache.usage().reservedBytes, file.sizeBytes);
    read.end();
    await cluster.until("the space is back", () => cache.usage().reservedBytes < testBlockBytes);
  });
});

test("tiny files count with the pages and pack tables that they take on disk", async () => {
  await withCluster(async (cluster) => {
    const capacityBytes = 4 * testBlockBytes;
    const worker = await cluster.addWorker("w1", { capacityBytes });
    const { cache } = worker;
    let diskBytesMax = 0;
    for (let n = 0; n < 200; n++) {
      const { file } = cluster.addFile(100);
      await cluster.getBytes(worker, file.id);
      await cluster.until("it is stored", () => worker.fetcher.activeFills === 0);
      const tableBytes = cache.directories[0]?.packs.tableBytes ?? 0;
      diskBytesMax = Math.max(diskBytesMax, cache.usage().files * 4096 + tableBytes);
    }
    // The allowance for metadata is as large as this cache.
    assert.ok(diskBytesMax <= 2 * capacityBytes + 2 * 4096, `${diskBytesMax} bytes`);
    assert.ok(cache.usage().files >= 16);
  });
});

test("small files are evicted in batches, the oldest first", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1", { capacityBytes: 40 * MiB });
    const { cache } = worker;
    const read = async (): Promise<FileDescriptor> => {
      const { file } = cluster.addFile(4096);
      await cluster.getBytes(worker, file.id);
      await cluster.until("it is stored", () => worker.fetcher.activeFills === 0);
      return file;
    };
    const files: FileDescriptor[] = [];
    while (files.length < 30) files.push(await read());
    const { file: large } = cluster.addFile(40 * MiB - 31 * 4096);
    (await cache.open(large)).protect();
    const evictedCount = (): number => files.filter(({ id }) => cache.get(id) === undefined).length;
    while (evictedCount() === 0) await read();
    const count = evictedCount();
    assert.ok(count > 10 && count < 20, `${count} files were evicted`);
    assert.ok(files.slice(count).every(({ id }) => cache.get(id) !== undefined));
    await read();
    assert.equal(evictedCount(), count);
  });
});
