import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { chmod, link, open, stat, truncate } from "node:fs/promises";
import { test } from "node:test";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { testBlockBytes, withCluster } from "../../testing/fixtures/workers.ts";
import { FaultyDisk } from "../../testing/memory/faulty-disk.ts";
import { workerLimits } from "../limits.ts";

/** More than stays in memory. */
const sizeBytes = 80 * testBlockBytes + 777;
const nobody = 65_534;
/** The background check runs as soon as a file is due. */
const scrub = { ...workerLimits.scrub, firstAfterMs: 0, checkMs: 10, bytesPerSecond: 2 ** 40 };

async function overwrite(path: string, position: number, text: string): Promise<void> {
  const file = await open(path, "r+");
  await file.write(text, position);
  await file.close();
}

test("a foreign write into a cached file through a link is never served, and is soon repaired", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1", { limits: { scrub } });
    const { file, bytes } = cluster.addFile(sizeBytes);
    const get = () => cluster.getBytes(worker, file.id);
    assert.ok((await get()).equals(bytes));
    const held = worker.cache.get(file.id) ?? assert.fail();
    await held.flush();
    await cluster.until("it is complete", () => held.isComplete);
    // From now on every block is checked, and leaves straight from the disk.
    assert.ok((await get()).equals(bytes));
    const path = `${cluster.directory}/linked`;
    await link(held.dataPath, path);
    assert.equal(
      Math.round((await stat(path)).mtimeMs),
      Math.round(file.modifiedMs),
      "it has the time of the original",
    );
    await overwrite(path, 7 * testBlockBytes + 5, "not the model");
    await overwrite(path, sizeBytes + 100, "behind its end");
    assert.ok((await get()).equals(bytes));
    const isRight = (): boolean => readFileSync(path).equals(bytes);
    await cluster.until("the link has the right bytes again, and the right length", isRight);
    await cluster.until("it is complete again", () => held.isComplete);
    await truncate(path, 3 * testBlockBytes);
    assert.ok((await get()).equals(bytes));
    await cluster.until("the link has all bytes again", isRight);
    await cluster.until("it is complete again", () => held.isComplete);
  });
});

test("a foreign write into one block during the repair of another is detected too", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1", { limits: { scrub } });
    const { file, bytes } = cluster.addFile(sizeBytes);
    const get = () => cluster.getBytes(worker, file.id);
    await get();
    const held = worker.cache.get(file.id) ?? assert.fail();
    await cluster.until("it is complete", () => held.isComplete);
    await get();
    worker.fetcher.discard(held, 3 as Parameters<typeof held.drop>[0]);
    await overwrite(held.dataPath, 9 * testBlockBytes, "not the model");
    assert.ok((await get()).equals(bytes));
    await cluster.until("it is complete again", () => held.isComplete);
    assert.ok((await get()).equals(bytes));
  });
});

test("a whole file is complete after a restart though the end of its index is torn, or its data too long", async () => {
  await withCluster(async (cluster) => {
    const first = await cluster.addWorker("w1");
    const { file, bytes } = cluster.addFile(sizeBytes);
    await cluster.getBytes(first, file.id);
    const held = first.cache.get(file.id) ?? assert.fail();
    await cluster.until("it is complete", () => held.isComplete);
    held.setPinned(true);
    await first.close();
    const index = held.dataPath.replace(/data$/, "index");
    await truncate(index, (await stat(index)).size - 1);
    await overwrite(held.dataPath, sizeBytes, "a tail");
    const second = await cluster.startWorker("w1");
    try {
      assert.equal(second.cache.get(file.id)?.isComplete, true);
      assert.equal((await stat(held.dataPath)).size, sizeBytes);
      assert.ok((await cluster.getBytes(second, file.id)).equals(bytes));
    } finally {
      await second.close();
    }
  });
});

test("a data file that was taken away from the worker costs that version only", async () => {
  await withCluster(async (cluster) => {
    const disk = new FaultyDisk({ disk: new NodeDisk(), clock: cluster.clock });
    const [first, other] = [cluster.addFile(sizeBytes), cluster.addFile(sizeBytes)];
    const before = await cluster.addWorker("w1", { disk });
    for (const { file } of [first, other]) await cluster.getBytes(before, file.id);
    await before.close();
    const worker = await cluster.startWorker("w1", { disk });
    try {
      disk.inject({
        operation: "open",
        path: `${first.file.id}.data`,
        times: 1,
        effect: { kind: "error", code: "EACCES" },
      });
      cluster.origin.resetCounts();
      assert.ok((await cluster.getBytes(worker, first.file.id)).equals(first.bytes));
      assert.ok((await cluster.getBytes(worker, other.file.id)).equals(other.bytes));
      assert.deepEqual(worker.cache.problems(), []);
      assert.ok(cluster.origin.originBytes() >= sizeBytes && cluster.origin.originBytes() < 2 * sizeBytes);
    } finally {
      await worker.close();
    }
  });
});

test("a worker that is not root serves a whole file that it may not write, and all others", {
  skip: process.getuid?.() !== 0 && "needs root, to be somebody else",
}, async () => {
  await withCluster(async (cluster) => {
    const [first, other] = [cluster.addFile(sizeBytes), cluster.addFile(sizeBytes)];
    const before = await cluster.addWorker("w1");
    for (const { file } of [first, other]) await cluster.getBytes(before, file.id);
    const path = before.cache.get(first.file.id)?.dataPath ?? assert.fail();
    await before.close();
    execFileSync("chown", ["-R", `${nobody}:${nobody}`, cluster.directory]);
    execFileSync("chown", ["0:0", path]);
    await chmod(path, 0o444);
    process.seteuid?.(nobody);
    try {
      const worker = await cluster.startWorker("w1");
      cluster.origin.resetCounts();
      for (const { file, bytes } of [first, other]) {
        assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
      }
      assert.equal(cluster.origin.originBytes(), 0);
      assert.deepEqual(worker.cache.problems(), []);
      await worker.close();
    } finally {
      process.seteuid?.(0);
    }
  });
});
