/** Sending by file descriptor, off the worker's main thread, delivers the same bytes with the same checks. */

import assert from "node:assert/strict";
import fs from "node:fs";
import { type TestContext, test } from "node:test";
import type { BlockIndex } from "../../base/ids.ts";
import { IoThreads } from "../../io/io-threads.ts";
import { silentLogger } from "../../io/logger.ts";
import { FileSender } from "../../io/sendfile/file-sender.ts";
import { type TestCluster, testBlockBytes, testLimits, withCluster } from "../../testing/fixtures/workers.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import { FileDigests } from "../verify/file-digest.ts";
import { ReadGuard } from "../verify/read-guard.ts";
import type { Worker } from "../worker.ts";

const probe = await FileSender.open(IoThreads.none);
const skip = probe === undefined && "this machine has no koffi, or is no Linux";

/** Files leave by descriptor from the first byte on, as soon as they are checked and out of memory. */
const limits = {
  ...testLimits,
  warmBlocksMax: 0,
  reader: { ...testLimits.reader, sendFileBytesMin: 1, sendFileBytesMax: 5 * testBlockBytes },
};

/** Counts the bytes that are sent that way. */
async function countingSender(
  context: TestContext,
): Promise<{ sender: FileSender; threads: IoThreads; sentBytes: () => number }> {
  const threads = await IoThreads.open({ countMax: 1, logger: silentLogger });
  context.after(() => threads.close());
  const sender = (await FileSender.open(threads)) ?? assert.fail();
  const send = sender.send.bind(sender);
  let total = 0;
  sender.send = async (socket, order, ...rest) => {
    const sent = await send(socket, order, ...rest);
    if (order.body.kind === "file") total += sent;
    return sent;
  };
  return { sender, threads, sentBytes: () => total };
}

/** Loads the file and reads it until every block was compared with its checksum, and left memory. */
async function settle(cluster: TestCluster, worker: Worker, id: string): Promise<void> {
  const other = cluster.addFile(64 * testBlockBytes);
  // First it is fetched, then read back and compared; each time the other file's blocks take its place in memory.
  const held = (wanted: string): CachedFile =>
    [...worker.cache.list()].find((each) => each.id === wanted) ?? assert.fail();
  for (const wanted of [id, other.file.id, id, other.file.id]) {
    await cluster.getBytes(worker, wanted);
    await cluster.until("it is complete", () => held(wanted).isComplete);
  }
  const file = held(id);
  for (let block = 0 as BlockIndex; block < file.blockCount; block++) assert.ok(file.isChecked(block));
}

test("a cached file is sent with sendfile, whole and in ranges, and a pending digest withholds its last block", {
  skip,
}, async (context) => {
  await withCluster(async (cluster) => {
    const { sender, sentBytes } = await countingSender(context);
    const worker = await cluster.addWorker("w1", { sender, limits });
    const { file, bytes } = cluster.addFile(32 * testBlockBytes + 77, { digest: true });
    await settle(cluster, worker, file.id);
    await cluster.until("the earlier streams have ended", () => worker.status().openStreams === 0);
    const before = sentBytes();
    const digest = Promise.withResolvers<void>();
    context.mock.method(FileDigests.prototype, "isPending", ({ id }: CachedFile) => id === file.id);
    const wait = context.mock.method(ReadGuard.prototype, "wait", () => digest.promise.then(() => "matched"));
    const whole = cluster.getBytes(worker, file.id);
    await cluster.until(
      "the read waits or is over",
      () => wait.mock.callCount() > 0 || sentBytes() - before === bytes.length,
    );
    const sentWhilePending = sentBytes() - before;
    context.mock.restoreAll();
    digest.resolve();
    assert.ok((await whole).equals(bytes));
    assert.equal(sentWhilePending, 32 * testBlockBytes);
    await cluster.until("all of it went that way", () => sentBytes() - before === bytes.length);
    for (const [from, to] of [
      [0, 0],
      [5, 3 * testBlockBytes],
      [testBlockBytes - 1, testBlockBytes],
      [31 * testBlockBytes + 1, 32 * testBlockBytes + 76],
    ] as const) {
      const part = await cluster.getBytes(worker, file.id, { range: `bytes=${from}-${to}` });
      assert.ok(part.equals(bytes.subarray(from, to + 1)), `${from}-${to}`);
    }
    await cluster.until("all streams have ended", () => worker.status().openStreams === 0);
    assert.equal(cluster.origin.originBytes(file.key), bytes.length);
  });
});

test("peers get cached blocks by sendfile, with their checksums", { skip }, async (context) => {
  await withCluster(async (cluster) => {
    const { sender, sentBytes } = await countingSender(context);
    const first = await cluster.addWorker("w1", { sender, limits });
    const { file, bytes } = cluster.addFile(12 * testBlockBytes + 1);
    await settle(cluster, first, file.id);
    const before = sentBytes();
    const second = await cluster.addWorker("w2", { limits });
    await cluster.until("both know each other", () => first.members.version === cluster.master.list.version);
    assert.ok((await cluster.getBytes(second, file.id)).equals(bytes));
    await cluster.until("all of it went that way", () => sentBytes() - before === bytes.length);
    assert.equal(cluster.origin.originBytes(file.key), bytes.length);
  });
});

test("the missing part of an externally truncated data file is fetched again, and the reader gets the right bytes", {
  skip,
}, async (context) => {
  await withCluster(async (cluster) => {
    const { sender } = await countingSender(context);
    const worker = await cluster.addWorker("w1", { sender, limits });
    const { file, bytes } = cluster.addFile(20 * testBlockBytes);
    await settle(cluster, worker, file.id);
    fs.truncateSync(`${cluster.directory}/w1/versions/${file.id}.data`, 7 * testBlockBytes + 1000);
    assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
    assert.ok(cluster.origin.originBytes(file.key) > bytes.length, "the origin was asked again");
  });
});

test("I/O threads send a reader newly arrived blocks, and verify blocks that are read back", {
  skip,
}, async (context) => {
  await withCluster(async (cluster) => {
    const { sender, threads } = await countingSender(context);
    const run = context.mock.method(threads, "run");
    const count = (name: string): number => run.mock.calls.filter((call) => call.arguments[0]?.name === name).length;
    const worker = await cluster.addWorker("w1", { sender, threads, limits });
    const { file, bytes } = cluster.addFile(80 * testBlockBytes + 77);
    const from = testBlockBytes + 5;
    assert.ok((await cluster.getBytes(worker, file.id, { range: `bytes=${from}-` })).equals(bytes.subarray(from)));
    assert.ok(count("send-body") > 0);

    const held = worker.cache.get(file.id) ?? assert.fail();
    const damaged = 3 as BlockIndex;
    const other = cluster.addFile(64 * testBlockBytes);
    await cluster.getBytes(worker, other.file.id);
    await cluster.until("it is on the disk", () => held.has(damaged) && worker.status().activeFills === 0);
    const descriptor = fs.openSync(held.dataPath, "r+");
    fs.writeSync(descriptor, "damage", damaged * testBlockBytes + 9);
    fs.closeSync(descriptor);
    assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
    assert.ok(count("hash-block") + count("scan-blocks") > 0);
    assert.equal(cluster.origin.originBytes(file.key), bytes.length + testBlockBytes);
  });
});
