/** Real workers that load or read several files through the scheduler. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { JobId, MountId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { mountId, type TestCluster, testBlockBytes, testLimits, withCluster } from "../../testing/fixtures/workers.ts";
import { PeerClient } from "../fetch/peer-client.ts";

const readerLoads = { ...testLimits.readerLoads, bulkBytes: 16 * testBlockBytes, lingerMs: 50 };

/** The keys of origin reads in the order of their start. Reads wait until `release` is called. */
function holdReads({ memory }: TestCluster): { readonly keys: string[]; readonly release: () => void } {
  const read = memory.read.bind(memory);
  const keys: string[] = [];
  const { promise, resolve } = Promise.withResolvers<void>();
  memory.read = async (key, options) => {
    keys.push(key);
    await promise;
    await read(key, options);
  };
  return { keys, release: resolve };
}

test("workers that load several files read them from the origin in order", async () => {
  await withCluster(async (cluster) => {
    const scheduler = { ...testLimits.scheduler, stallMs: 600_000 };
    const workers = await cluster.addWorkers(3, { limits: { scheduler, loads: { ...testLimits.loads, filesMax: 3 } } });
    const added = Array.from({ length: 5 }, () => cluster.addFile(40 * testBlockBytes));
    const files = added.map(({ file }) => file);
    const { keys, release } = holdReads(cluster);
    cluster.master.push({ kind: "load", jobId: 1 as JobId, priority: 5, files });
    await cluster.until("it has begun", () => keys.length > 0 && workers.every((w) => w.status().loading === 5));
    assert.deepEqual(new Set(keys), new Set([files[0]?.key]));
    release();
    const isLoaded = (): boolean => workers.every(({ cache }) => files.every(({ id }) => cache.get(id)?.isComplete));
    await cluster.until("all is loaded", isLoaded, 60_000);
    for (const worker of workers) {
      for (const { file, bytes } of added) assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
    }
  });
});

test("workers whose readers read a cold file share it by claims, without a load", async () => {
  await withCluster(async (cluster) => {
    const workers = await cluster.addWorkers(4, { limits: { readerLoads } });
    const { file, bytes } = cluster.addFile(80 * testBlockBytes + 7);
    const { keys, release } = holdReads(cluster);
    const bodies = Promise.all(workers.map((worker) => cluster.getBytes(worker, file.id)));
    const joined = (): number =>
      workers.reduce((sum, { claims }) => sum + (claims.service.table(file.id)?.participantCount ?? 0), 0);
    await cluster.until("all take part", () => keys.length > 0 && joined() === workers.length);
    release();
    for (const body of await bodies) assert.ok(body.equals(bytes));
    assert.ok(cluster.origin.originBytes() < 1.2 * file.sizeBytes, `${cluster.origin.originBytes()} bytes`);
  });
});

test("a worker relays the claims that it knows of a file that it loads, and refuses for any other", async () => {
  await withCluster(async (cluster) => {
    const [worker = assert.fail()] = await cluster.addWorkers(2);
    const { file } = cluster.addFile(40 * testBlockBytes);
    const { http, clock } = cluster;
    const peers = new PeerClient({
      http,
      control: http,
      clock,
      limits: testLimits.peer,
      onBytes: () => {},
      cache: { clusterId: undefined },
    });
    const cached = await worker.cache.open(file);
    const relayed = () =>
      peers.relayedClaims(worker.address().data, cached, { session: "a/b c", since: 30 }, new AbortController().signal);
    await assert.rejects(relayed(), { code: "not-found" });
    const { release } = holdReads(cluster);
    cluster.master.push({ kind: "load", jobId: 1 as JobId, priority: 5, files: [file] });
    await cluster.until("blocks are claimed", () => (worker.claims.of(cached)?.view.claimed.length ?? 0) > 0);
    const { claims, next } = await relayed().finally(release);
    assert.equal(claims[0]?.[0], 0, "the position in another session does not count");
    assert.equal(
      next,
      claims.reduce((sum, [, count]) => sum + count, 0),
    );
  });
});

test("a short read starts no load, and the load of a reader that leaves ends", async () => {
  await withCluster(async (cluster) => {
    const [worker = assert.fail()] = await cluster.addWorkers(2, { limits: { readerLoads } });
    const { file } = cluster.addFile(400 * testBlockBytes);
    await cluster.getBytes(worker, file.id, { range: `bytes=0-${20 * testBlockBytes - 1}` });
    assert.equal(cluster.origin.originBytes(), 20 * testBlockBytes);
    const cached = worker.cache.get(file.id) ?? assert.fail();
    const { release } = holdReads(cluster);
    const response = await cluster.get(worker, file.id);
    await cluster.until("it is loaded for the reader", () => worker.claims.of(cached) !== undefined);
    response.destroy();
    await cluster.until("the load has ended", () => worker.claims.of(cached) === undefined);
    release();
  });
});

test("a reader of a quarter of the tensors fetches at most 0.32 of the file, although its worker has peers", async () => {
  // Four layers of 32 experts, each with three tensors of three quarters of a block.
  const tensorBytes = (3 * testBlockBytes) / 4;
  const tensors = Array.from({ length: 4 * 32 * 3 }, (_, at) => at);
  const readers = {
    "a quarter of each layer": tensors.filter((at) => Math.floor(at / 3) % 32 < 8),
    "the first quarter": tensors.slice(0, tensors.length / 4),
    "the same tensors for each of eight ranks": Array.from({ length: 8 }, () => tensors.slice(5, 101)).flat(),
  };
  await withCluster(async (cluster) => {
    const limits = { readerLoads: { ...readerLoads, lingerMs: 600_000 } };
    const [worker = assert.fail()] = await cluster.addWorkers(3, { limits });
    for (const [name, read] of Object.entries(readers)) {
      const { file, bytes } = cluster.addFile(tensors.length * tensorBytes, { digest: true });
      const before = cluster.origin.originBytes();
      for (const at of read) {
        const [from, to] = [at * tensorBytes, (at + 1) * tensorBytes];
        const body = await cluster.getBytes(worker, file.id, { range: `bytes=${from}-${to - 1}` });
        assert.ok(body.equals(bytes.subarray(from, to)));
      }
      const cached = worker.cache.get(file.id) ?? assert.fail();
      assert.equal(worker.claims.of(cached), undefined, name);
      const fetched = Math.max(cluster.origin.originBytes() - before, cached.heldBytes) / file.sizeBytes;
      assert.ok(fetched <= 0.32, `${name}: ${fetched} of the file`);
    }
  });
});

test("ranges that cover more than half of a file load the rest", async () => {
  await withCluster(async (cluster) => {
    const limits = { readerLoads: { ...readerLoads, lingerMs: 600_000 } };
    const [worker = assert.fail()] = await cluster.addWorkers(2, { limits });
    const { file } = cluster.addFile(80 * testBlockBytes);
    for (let block = 0; block < 44; block += 4) {
      const range = `bytes=${block * testBlockBytes}-${(block + 4) * testBlockBytes - 1}`;
      await cluster.getBytes(worker, file.id, { range });
    }
    await cluster.until("the file is loaded", () => worker.cache.get(file.id)?.isFull === true);
  });
});

test("a load from a silent store does not hold up a load from another mount", async () => {
  await withCluster(async (cluster) => {
    const loads = { ...testLimits.loads, filesMax: 2, groupFilesMax: 1, groupsMax: 2 };
    const origin = { ...testLimits.origin, stallTimeoutMs: 600_000 };
    const worker = await cluster.addWorker("w1", { limits: { loads, origin } });
    const otherId = 77 as MountId;
    const mount = { uri: "memory://test", readOnly: true, options: {} };
    const mounts = [mountId, otherId].map((id) => ({ ...mount, id, path: `/m${id}` as Path }));
    cluster.master.push({ kind: "mounts", mounts });
    const [large, small] = [3 * testBlockBytes + 70_000, 100];
    const silent = [large, large, small, small, small, large].map((bytes) => cluster.addFile(bytes).file);
    const files = [small, large].map((bytes) => ({ ...cluster.addFile(bytes).file, mountId: otherId }));
    const read = cluster.memory.read.bind(cluster.memory);
    const { promise, resolve } = Promise.withResolvers<void>();
    cluster.memory.read = async (key, options) => {
      if (silent.some((file) => file.key === key)) await promise;
      await read(key, options);
    };
    const areLoaded = (wanted: typeof files): boolean => wanted.every(({ id }) => worker.cache.get(id)?.isComplete);
    cluster.master.push({ kind: "load", jobId: 1 as JobId, priority: 5, files: silent });
    cluster.master.push({ kind: "load", jobId: 2 as JobId, priority: 5, files });
    await cluster.until("the second load is done", () => areLoaded(files));
    assert.ok(silent.every(({ id }) => worker.cache.get(id)?.isComplete !== true));
    resolve();
    await cluster.until("the first load is done", () => areLoaded(silent));
  });
});
