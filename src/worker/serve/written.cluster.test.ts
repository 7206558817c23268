import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId, InodeId, JobId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { Random } from "../../base/random.ts";
import { replaceFile } from "../../io/disk/disk.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { mountId, type TestCluster, testBlockBytes, testLimits, withCluster } from "../../testing/fixtures/workers.ts";
import { FaultyDisk } from "../../testing/memory/faulty-disk.ts";
import type { Worker } from "../worker.ts";

const sizeBytes = 20 * testBlockBytes + 5;
const id = "900-3" as FileVersionId;
const key = "new.safetensors";

type Written = {
  readonly etag: string;
  readonly sizeBytes: number;
  readonly modifiedMs: number;
  readonly digest: object;
};

async function put(cluster: TestCluster, worker: Worker, bytes: Uint8Array, file: string = id): Promise<Written> {
  const response = await cluster.request(worker, "PUT", `/v1/objects/${mountId}?key=${key}&file=${file}`, {}, bytes);
  const text = await response.text(10_000);
  assert.equal(response.status, 200, text);
  return JSON.parse(text) as Written;
}

/** Completes the write, as the writer does after the worker's response. */
function complete(cluster: TestCluster, written: Written, version: FileVersionId = id): FileDescriptor {
  const [inodeId, contentVersion] = version.split("-").map(Number);
  const file: FileDescriptor = {
    id: version,
    inodeId: inodeId as InodeId,
    contentVersion: contentVersion ?? 0,
    path: `/m/${key}` as Path,
    blockSizeBytes: testBlockBytes,
    mountId,
    key,
    pinned: false,
    ...(written as unknown as Pick<FileDescriptor, "sizeBytes" | "etag" | "modifiedMs" | "digest">),
  };
  cluster.master.descriptors.set(version, file);
  return file;
}

function isHeld(cluster: TestCluster, worker: Worker, version = id): boolean {
  return cluster.master.holdings.get(worker.id)?.get(version)?.complete === true;
}

async function versionsOf(cluster: TestCluster, name: string): Promise<readonly string[]> {
  return new NodeDisk().list(`${cluster.directory}/${name}/versions`);
}

test("a file written through a worker stays cached there, and is never read from the under store", async () => {
  await withCluster(async (cluster) => {
    const [writer, ...others] = await cluster.addWorkers(3);
    assert.ok(writer !== undefined);
    const bytes = new Random(1).bytes(sizeBytes);
    const written = await put(cluster, writer, bytes);
    assert.ok(isHeld(cluster, writer), "the masters know it before the writer does");
    complete(cluster, written);
    // Read at once, and load on another worker. Each finds the cached copy.
    await Promise.all(others.map(async (worker) => assert.ok((await cluster.getBytes(worker, id)).equals(bytes))));
    const next = "901-1" as FileVersionId;
    const file = complete(cluster, await put(cluster, writer, bytes, next), next);
    cluster.master.push({ kind: "load", jobId: 1 as JobId, priority: 5, files: [file] });
    await cluster.until("all have it", () => cluster.workers.every((worker) => isHeld(cluster, worker, next)));
    assert.equal(writer.cache.get(next)?.digestVerified, true);
    assert.equal(cluster.origin.originBytes(), 0);
  });
});

test("no byte is served before the version is complete, and the version survives a restart", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1");
    const bytes = new Random(2).bytes(sizeBytes);
    const written = await put(cluster, worker, bytes);
    assert.equal((await cluster.get(worker, id)).status, 404);
    assert.equal(worker.cache.usage().files, 0);
    complete(cluster, written);
    await cluster.until("it is held", () => worker.cache.get(id)?.isComplete === true);
    await worker.close();
    cluster.workers.length = 0;
    const again = await cluster.addWorker("w1");
    assert.ok((await cluster.getBytes(again, id)).equals(bytes));
    assert.equal(cluster.origin.originBytes(), 0);
  });
});

test("a body's file is cached by a link, with or without a size, and copied where it cannot be linked", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1");
    const disk = new NodeDisk();
    const cases = [true, false].flatMap((isSized) => [true, false].map((links) => ({ isSized, links })));
    for (const [index, { isSized, links }] of cases.entries()) {
      const bytes = new Random(index).bytes(links ? sizeBytes : 20 * testBlockBytes);
      const [path, version] = [`${cluster.directory}/body-${index}`, `90${index}-1` as FileVersionId];
      await replaceFile(disk, path, bytes);
      const pieces = async function* (): AsyncGenerator<Uint8Array> {
        for (let at = 0; at < bytes.length; at += 7001) yield bytes.subarray(at, at + 7001);
      };
      const link = (to: string) => (links ? disk.link(path, to) : Promise.reject(new Error("EXDEV")));
      const written = await worker.writer.put({
        ...{ mountId, key, file: version, ifAbsent: false, signal: new AbortController().signal },
        ...{ body: pieces(), bodyFile: { pieces, link }, sizeBytes: isSized ? bytes.length : undefined },
      });
      assert.ok(isHeld(cluster, worker, version), "the masters know it before the writer does");
      complete(cluster, written as Written, version);
      // Each block is read back and compared with its checksum.
      assert.ok((await cluster.getBytes(worker, version)).equals(bytes));
      const cached = await disk.stat(worker.cache.get(version)?.dataPath ?? "");
      assert.equal(cached.inode === (await disk.stat(path)).inode, links);
    }
    assert.equal(cluster.origin.originBytes(), 0);
  });
});

test("a linked file whose sync fails is written, but not cached", async () => {
  await withCluster(async (cluster) => {
    const disk = new FaultyDisk({ disk: new NodeDisk(), clock: cluster.clock });
    const worker = await cluster.addWorker("w1", { disk });
    const [path, bytes] = [`${cluster.directory}/body`, new Random(8).bytes(sizeBytes)];
    await replaceFile(disk, path, bytes);
    disk.inject({ operation: "datasync", path: /\.data$/, effect: { kind: "error", code: "ENOSPC" } });
    const pieces = async function* (): AsyncGenerator<Uint8Array> {
      yield bytes;
    };
    await worker.writer.put({
      ...{ mountId, key, file: id, ifAbsent: false, signal: new AbortController().signal },
      ...{ body: pieces(), bodyFile: { pieces, link: (to) => disk.link(path, to) } },
    });
    assert.deepEqual(Buffer.from(cluster.memory.peek(key) ?? []), Buffer.from(bytes));
    assert.deepEqual([worker.cache.directories[0]?.reservedBytes, await versionsOf(cluster, "w1")], [0, []]);
  });
});

test("with two writers of one file, each worker keeps only the content that the masters confirm", async () => {
  await withCluster(async (cluster) => {
    const [first, second] = await cluster.addWorkers(2);
    assert.ok(first !== undefined && second !== undefined);
    const [lost, won] = [new Random(3).bytes(sizeBytes), new Random(4).bytes(sizeBytes)];
    // The same version, e.g. by a writer that restarted elsewhere: one of them is completed.
    await put(cluster, first, lost);
    complete(cluster, await put(cluster, second, won));
    await cluster.until("the right one is held", () => second.cache.get(id)?.isComplete === true);
    await cluster.until("the other one is not", () => !isHeld(cluster, first));
    for (const worker of [first, second]) assert.ok((await cluster.getBytes(worker, id)).equals(won));
  });
});

test("a writer that dies leaves nothing, and one that never completes its file leaves nothing for long", async () => {
  await withCluster(async (cluster) => {
    const written = { ...testLimits.written, giveUpAfterMs: 300 };
    const worker = await cluster.addWorker("w1", { limits: { ...testLimits, written } });
    const { host, port } = worker.dataAddress;
    const bytes = new Random(5).bytes(sizeBytes);
    const dying = async function* (): AsyncGenerator<Uint8Array> {
      yield bytes.subarray(0, 10 * testBlockBytes);
      await cluster.until("some of it is there", () => worker.cache.directories[0]?.reservedBytes === sizeBytes);
      throw new Error("the writer died");
    };
    const url = `http://${host}:${port}/v1/objects/${mountId}?key=${key}&file=${id}`;
    const headers = { "content-length": String(sizeBytes) };
    await assert.rejects(cluster.http.request({ method: "PUT", url, headers, body: dying() }));
    await cluster.until("its space is released", () => worker.cache.directories[0]?.reservedBytes === 0);
    assert.equal(cluster.memory.peek(key), undefined);
    assert.deepEqual(await versionsOf(cluster, "w1"), []);
    await put(cluster, worker, bytes);
    assert.equal(worker.cache.directories[0]?.reservedBytes, sizeBytes);
    await cluster.until("its space is released, too", () => worker.cache.directories[0]?.reservedBytes === 0);
    await cluster.until("the masters know it", () => !isHeld(cluster, worker));
    assert.deepEqual(await versionsOf(cluster, "w1"), []);
  });
});

test("a write succeeds when the cache has no space for it, or the disk is full or fails", async () => {
  await withCluster(async (cluster) => {
    const small = await cluster.addWorker("small", { capacityBytes: 10 * testBlockBytes });
    const bytes = new Random(6).bytes(sizeBytes);
    complete(cluster, await put(cluster, small, bytes));
    assert.equal(small.cache.directories[0]?.reservedBytes, 0);
    for (const [index, code] of ["ENOSPC", "EIO"].entries()) {
      const disk = new FaultyDisk({ disk: new NodeDisk(), clock: cluster.clock });
      const worker = await cluster.addWorker(code, { disk });
      disk.inject({ operation: "write", path: /\.data$/, skip: 3, effect: { kind: "error", code } });
      const version = `90${index}-1` as FileVersionId;
      complete(cluster, await put(cluster, worker, bytes, version), version);
      assert.deepEqual(Buffer.from(cluster.memory.peek(key) ?? []), Buffer.from(bytes));
      assert.equal(worker.cache.usage().reservedBytes, 0);
      // The response does not wait for a failed drive to close the file.
      await cluster.until("its file is dropped", () => worker.cache.directories[0]?.isRemoving === false);
      assert.equal(worker.cache.directories[0]?.reservedBytes, 0);
      disk.heal();
      assert.ok((await cluster.getBytes(worker, version)).equals(bytes));
    }
  });
});

test("a written file evicts the least recently read one, and is evicted like any other", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1", { capacityBytes: 30 * testBlockBytes });
    const { file: old } = cluster.addFile(15 * testBlockBytes);
    await cluster.getBytes(worker, old.id);
    await cluster.until("it is stored", () => worker.cache.get(old.id)?.isComplete === true);
    complete(cluster, await put(cluster, worker, new Random(7).bytes(sizeBytes)));
    await cluster.until("the new one is held", () => worker.cache.get(id)?.isComplete === true);
    assert.equal(worker.cache.get(old.id), undefined);
    const { file: next } = cluster.addFile(15 * testBlockBytes);
    await cluster.getBytes(worker, next.id);
    assert.equal(worker.cache.get(id), undefined);
  });
});
