import assert from "node:assert/strict";
import { rmSync } from "node:fs";
import { test } from "node:test";
import type { FileDescriptor } from "../../base/file.ts";
import type { JobId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { readerHeader } from "../../rpc/worker-service.ts";
import { mountId, type TestCluster, testBlockBytes, withCluster } from "../../testing/fixtures/workers.ts";
import type { Worker } from "../worker.ts";

const blocks = 6;
const fileBytes = blocks * testBlockBytes;
const refused = { code: "corrupt", details: { digestMismatch: true } };
/** Caches that can and cannot keep the file. */
const caches = { cached: {}, "pass-through": { capacityBytes: testBlockBytes / 2 } };

/** A file whose first transfer of block 1 has a flipped bit. */
function damagedOnce(cluster: TestCluster, times = 1) {
  const added = cluster.addFile(fileBytes, { digest: true });
  const read = cluster.origin.read.bind(cluster.origin);
  const flipped = testBlockBytes + 9;
  let left = times;
  cluster.origin.read = (key, options) => {
    let at = options.position ?? 0;
    const onChunk = (chunk: Uint8Array) => {
      const bytes = Uint8Array.from(chunk);
      const index = flipped - at;
      at += bytes.length;
      if (key === added.file.key && index >= 0 && index < bytes.length && left-- > 0)
        bytes[index] = ~(chunk[index] ?? 0);
      return options.onChunk(bytes);
    };
    return read(key, { ...options, onChunk });
  };
  const block = (index: number) =>
    Buffer.from(added.bytes.subarray(index * testBlockBytes, (index + 1) * testBlockBytes));
  return { ...added, block };
}

async function read(worker: Worker, file: FileDescriptor, reader: string, first: number, count = 1): Promise<Buffer> {
  const chunks: Buffer[] = [];
  const request = { position: first * testBlockBytes, length: count * testBlockBytes, reader };
  await worker.reader.read(file, request, { write: async (bytes) => void chunks.push(Buffer.from(bytes)) });
  return Buffer.concat(chunks);
}

for (const [kind, options] of Object.entries(caches)) {
  test(`${kind}: the range that completes a damaged download fails in any order, also when it is retried`, async () => {
    await withCluster(async (cluster) => {
      const worker = await cluster.addWorker("w1", options);
      for (const order of [
        [0, 1, 2, 3, 4, 5],
        [5, 4, 3, 2, 1, 0],
        [1, 5, 0, 4, 2, 3],
      ]) {
        const { file, bytes, block } = damagedOnce(cluster);
        const last = order.at(-1) as number;
        for (const index of order.slice(0, -1)) await read(worker, file, "host:a", index);
        await assert.rejects(read(worker, file, "host:a", last), refused);
        assert.ok((await read(worker, file, "host:a", 0, blocks)).equals(bytes), "a whole read succeeds");
        await assert.rejects(read(worker, file, "host:a", last), refused);
        assert.deepEqual(await read(worker, file, "host:b", last), block(last), "other hosts are not affected");
        for (const index of order) assert.deepEqual(await read(worker, file, "host:a", index), block(index));
      }
    });
  });

  test(`${kind}: parallel ranges are right, or one of them fails`, async () => {
    await withCluster(async (cluster) => {
      const worker = await cluster.addWorker("w1", options);
      const { file, bytes } = damagedOnce(cluster);
      const parts = Array.from({ length: blocks }, (_, index) => read(worker, file, "host:a", index).catch(() => {}));
      const results = await Promise.all(parts);
      assert.ok(results.includes(undefined) || Buffer.concat(results as Buffer[]).equals(bytes));
    });
  });

  test(`${kind}: ranges of a good file fetch it once`, async () => {
    await withCluster(async (cluster) => {
      const worker = await cluster.addWorker("w1", options);
      const { file, block } = damagedOnce(cluster, 0);
      for (let index = 0; index < blocks; index++)
        assert.deepEqual(await read(worker, file, "host:a", index), block(index));
      assert.equal(cluster.origin.originBytes(file.key), fileBytes);
    });
  });

  test(`${kind}: after a mismatch, only the handle that got the damaged block is refused`, async () => {
    await withCluster(async (cluster) => {
      const worker = await cluster.addWorker("w1", options);
      const { file, bytes, block } = damagedOnce(cluster);
      await read(worker, file, "handle:lucky", 0);
      await read(worker, file, "handle:unlucky", 1);
      const wholes = [1, 2, 3, 4].map((host) => read(worker, file, `host:${host}`, 0, blocks));
      for (const whole of await Promise.allSettled(wholes)) {
        assert.ok(whole.status === "rejected" || whole.value.equals(bytes));
      }
      for (const index of [1, 2]) await assert.rejects(read(worker, file, "handle:unlucky", index), refused);
      assert.deepEqual(await read(worker, file, "handle:lucky", 1), block(1));
    });
  });

  test(`${kind}: with verify=before-read, no byte is served before the digest has matched`, async () => {
    await withCluster(async (cluster) => {
      const worker = await cluster.addWorker("w1", options);
      const mount = { id: mountId, path: "/strict" as Path, uri: "memory://test", readOnly: false, options: {} };
      cluster.master.push({ kind: "mounts", mounts: [{ ...mount, verifiesBeforeRead: true }] });
      // Orders arrive in sequence.
      await load(cluster, cluster.addFile(1).file);
      const { file, block } = damagedOnce(cluster);
      assert.deepEqual(await read(worker, file, "host:a", 1), block(1));
      const wrong = damagedOnce(cluster, Number.POSITIVE_INFINITY).file;
      await assert.rejects(read(worker, wrong, "host:a", 0), { ...refused, message: /upload the file again/ });
    });
  });
}

test("a reader that got damaged bytes cannot finish on another worker, nor can a reader of that worker's copy", async () => {
  await withCluster(async (cluster) => {
    const [first, second] = (await cluster.addWorkers(2)) as [Worker, Worker];
    const { file, block } = damagedOnce(cluster);
    await read(first, file, "host:moves", 1);
    assert.notDeepEqual(await read(second, file, "handle:stays", 1), block(1));
    const notified = new Promise((resolve) => second.heldFiles.onMismatch(resolve));
    await assert.rejects(read(first, file, "host:other", 0, blocks), refused);
    await notified;
    await assert.rejects(read(second, file, "host:other", blocks - 1), refused, "a whole read cannot be resumed");
    await assert.rejects(read(second, file, "host:moves", 2), refused);
    await assert.rejects(read(second, file, "handle:stays", 2), refused);
    assert.deepEqual(await read(second, file, "handle:new", 1), block(1));
  });
});

for (const readFirst of [2, blocks - 1]) {
  test(`a reader of ranges stays on its worker if the cache is emptied after ${readFirst} blocks`, async () => {
    for (const times of [0, 1]) {
      await withCluster(async (cluster) => {
        const worker = await cluster.addWorker("w1");
        const { file, bytes } = damagedOnce(cluster, times);
        await read(worker, file, "host:a", 0, readFirst);
        rmSync(`${cluster.directory}/w1/versions`, { recursive: true });
        // After `unavailable`, a client would finish on another worker, and keep the damaged block.
        const rest = read(worker, file, "host:a", readFirst, blocks - readFirst);
        if (times === 0) assert.ok((await rest).equals(bytes.subarray(readFirst * testBlockBytes)));
        else await assert.rejects(rest, refused);
      });
    }
  });
}

/** A file that fits on neither worker. `peer` has cached the damaged block. */
async function withDamagedShare(cluster: TestCluster) {
  const peer = await cluster.addWorker("w1", { capacityBytes: 3 * testBlockBytes });
  const worker = await cluster.addWorker("w2", caches["pass-through"]);
  await cluster.until("both know each other", () => peer.members.version === cluster.master.list.version);
  const damaged = damagedOnce(cluster);
  await read(worker, damaged.file, "host:a", 1);
  await cluster.until("the block is stored", () => peer.fetcher.activeFills === 0);
  assert.equal(peer.cache.get(damaged.file.id)?.heldBytes, testBlockBytes);
  return { peer, worker, ...damaged };
}

test("a damaged block that a peer has cached does not block a pass-through file", async () => {
  await withCluster(async (cluster) => {
    const { peer, worker, file, bytes } = await withDamagedShare(cluster);
    const held = peer.heldFiles.find(file);
    await assert.rejects(read(worker, file, "host:b", 0, blocks), refused);
    assert.ok((await read(worker, file, "host:b", 0, blocks)).equals(bytes));
    await worker.cache.free([file.id]);
    assert.ok((await read(worker, file, "host:b", 0, blocks)).equals(bytes), "also after the digest has matched");
    held?.release();
  });
});

test("after a peer's mismatch, the cached share of a file that does not fit is read correctly", async () => {
  await withCluster(async (cluster) => {
    const { peer, worker, file, block } = await withDamagedShare(cluster);
    const held = peer.heldFiles.find(file);
    const notified = new Promise((resolve) => peer.heldFiles.onMismatch(resolve));
    await assert.rejects(read(worker, file, "host:b", 0, blocks), refused);
    await notified;
    assert.deepEqual(await read(peer, file, "host:c", 1), block(1));
    held?.release();
  });
});

test("many small pass-through files do not fail the read of a large one", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1", { capacityBytes: 4096 });
    const { file } = damagedOnce(cluster, 0);
    const readSmallFiles = async (): Promise<void> => {
      for (let n = 0; n < 1025; n++) {
        const small = cluster.addFile(5000, { digest: true }).file;
        await worker.reader.read(small, { position: 0, length: small.sizeBytes }, { write: async () => {} });
      }
    };
    let pause: Promise<void> | undefined;
    await worker.reader.read(file, { position: 0, length: fileBytes }, { write: () => (pause ??= readSmallFiles()) });
  });
});

test("a worker drops its unused share of a file that has failed its digest on a peer", async () => {
  await withCluster(async (cluster) => {
    const { peer, worker, file } = await withDamagedShare(cluster);
    const notified = new Promise((resolve) => peer.heldFiles.onMismatch(resolve));
    await read(worker, file, "host:b", 0, blocks - 1);
    await cluster.until("the share is stored", () => peer.fetcher.activeFills === 0);
    await assert.rejects(read(worker, file, "host:b", blocks - 1), refused);
    await notified;
    assert.equal(peer.cache.get(file.id)?.heldBytes, 0);
  });
});

test("a cached file serves its final block only after the digest has matched", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1");
    const { file } = damagedOnce(cluster);
    await read(worker, file, "host:a", 0, blocks - 1);
    const held = worker.heldFiles.find(file);
    const target = new Uint8Array(testBlockBytes);
    await cluster.until(
      "the blocks are stored",
      () => worker.cache.get(file.id)?.heldBytes === fileBytes - testBlockBytes,
    );
    assert.equal(await held?.read(target, testBlockBytes, "handle:a"), true);
    assert.equal(await held?.withCompleteFile(async () => true), undefined);
    await read(worker, file, "host:b", blocks - 1);
    assert.equal(await held?.read(target, 0, "handle:a"), false);
    assert.equal(await held?.read(target, 0, "handle:b"), true);
    held?.release();
  });
});

test("a file that was cached without its digest adopts it, and is repaired", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1");
    for (const way of ["load", "read"]) {
      const { file, bytes, block } = damagedOnce(cluster);
      const { digest: _, ...plain } = file;
      await load(cluster, plain);
      assert.ok(!(await cluster.getBytes(worker, file.id)).equals(bytes));
      if (way === "load") await load(cluster, file);
      const range = `bytes=${testBlockBytes}-${2 * testBlockBytes - 1}`;
      const headers = way === "load" ? { range } : { range, [readerHeader]: "handle:a" };
      assert.deepEqual(await cluster.getBytes(worker, file.id, headers), block(1), way);
    }
  });
});

let lastJobId = 0;

async function load(cluster: TestCluster, file: FileDescriptor): Promise<void> {
  const { master } = cluster;
  const jobId = ++lastJobId as JobId;
  master.push({ kind: "load", jobId, priority: 5, files: [file] });
  await cluster.until("the load has ended", () => master.loadReports.some((report) => report.jobId === jobId));
}
