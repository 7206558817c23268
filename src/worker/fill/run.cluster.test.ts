/** Runs through real workers and an HTTP origin, on I/O threads and on the main thread. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, JobId } from "../../base/ids.ts";
import { loadPriority } from "../../base/urgency.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { IoThreads } from "../../io/io-threads.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { FileSender } from "../../io/sendfile/file-sender.ts";
import { hasBytes } from "../../testing/faults/cached-files.ts";
import {
  type TestCluster,
  type TestWorkerOptions,
  testBlockBytes,
  withCluster,
} from "../../testing/fixtures/workers.ts";
import { FaultyDisk } from "../../testing/memory/faulty-disk.ts";
import { ScriptedHttpServer } from "../../testing/processes/scripted-http-server.ts";
import { openUnderStore } from "../../under-store/open.ts";
import type { Worker } from "../worker.ts";
import type { Fill } from "./fill.ts";

type Given = {
  readonly cluster: TestCluster;
  readonly origin: ScriptedHttpServer;
  readonly options: TestWorkerOptions;
  readonly file: FileDescriptor;
  readonly bytes: Uint8Array;
  /** The ranges that the origin was asked for. */
  readonly ranges: () => (string | undefined)[];
};

async function withOrigin(
  context: TestContext,
  countMax: number,
  blocks: number,
  use: (given: Given) => Promise<void>,
): Promise<void> {
  const threads = await IoThreads.open({ countMax, logger: silentLogger });
  const origin = await ScriptedHttpServer.start();
  context.after(() => Promise.all([threads.close(), origin.close()]));
  await withCluster(async (cluster) => {
    const common = { disk: new NodeDisk(), clock: cluster.clock, logger: silentLogger, environment: {}, threads };
    const open = () => openUnderStore(`${origin.origin}/m/`, {}, { ...common, metrics: new Metrics() });
    const { file: inMemory, bytes } = cluster.addFile(blocks * testBlockBytes - 77);
    origin.put(`/m/${inMemory.key}`, bytes);
    const store = await open();
    const entry = await store.head(inMemory.key);
    await store.close();
    const file = { ...inMemory, etag: entry?.kind === "file" ? entry.info.etag : assert.fail() };
    cluster.master.descriptors.set(file.id, file);
    const sender = countMax === 0 ? undefined : await FileSender.open(threads);
    const ranges = () => origin.requests.filter(({ method }) => method === "GET").map(({ headers }) => headers.range);
    await use({ cluster, origin, file, bytes, ranges, options: { threads, sender, worker: { openUnderStore: open } } });
  });
}

async function startWhole(worker: Worker, file: FileDescriptor, priority = loadPriority(5)): Promise<readonly Fill[]> {
  const cached = await worker.cache.open(file);
  const blocks = Array.from({ length: cached.blockCount }, (_, block) => block as BlockIndex);
  return worker.fetcher.startRun(cached, blocks, { priority });
}

const allStored = (fills: readonly Fill[]): Promise<unknown> => Promise.all(fills.map(({ stored }) => stored));

for (const countMax of [2, 0]) {
  const where = countMax > 0 ? "on I/O threads" : "without threads";

  test(`a run is one request, and resumes at the missing byte after a break, ${where}`, (context) =>
    withOrigin(context, countMax, 16, async ({ cluster, origin, options, file, bytes, ranges }) => {
      const worker = await cluster.addWorker("w1", options);
      const afterBytes = 5 * testBlockBytes + 123;
      origin.inject({ kind: "cut", afterBytes });
      const fills = await startWhole(worker, file);
      await allStored(fills);
      assert.deepEqual(ranges(), [`bytes=0-${bytes.length - 1}`, `bytes=${afterBytes}-${bytes.length - 1}`]);
      assert.equal(fills.filter(({ isReadable }) => isReadable).length, 2, "only the ring's buffers were used");
      assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
      assert.equal(ranges().length, 2);
    }));

  test(`a repair asks again for a block that differs from its verified predecessor, ${where}`, (context) =>
    withOrigin(context, countMax, 16, async ({ cluster, origin, options, file: plain, bytes, ranges }) => {
      const file = { ...plain, digest: { algorithm: "sha256", value: digestHex("sha256", bytes) } } as const;
      cluster.master.descriptors.set(file.id, file);
      const worker = await cluster.addWorker("w1", options);
      await allStored(await startWhole(worker, file));
      const cached = await worker.cache.open(file);
      await cluster.until("it is verified", () => cached.digestVerified);
      for (let block = 0 as BlockIndex; block < cached.blockCount; block++) worker.fetcher.discard(cached, block);
      origin.inject({ kind: "flip", atByte: 5 * testBlockBytes + 123 });
      await allStored(await startWhole(worker, file));
      assert.deepEqual(ranges().slice(2), [`bytes=${5 * testBlockBytes}-${bytes.length - 1}`]);
      assert.ok(hasBytes(cached.dataPath, bytes));
    }));

  test(`a run that a reader waits for stays in memory, ${where}`, (context) =>
    withOrigin(context, countMax, 8, async ({ cluster, options, file, ranges }) => {
      const fills = await startWhole(await cluster.addWorker("w1", options), file, 0);
      await allStored(fills);
      assert.ok(fills.every(({ isReadable }) => isReadable));
      assert.equal(ranges().length, 1);
    }));

  test(`three workers load a file in runs, with each byte read once, ${where}`, (context) =>
    withOrigin(context, countMax, 300, async ({ cluster, options, file, bytes, ranges }) => {
      const workers = await cluster.addWorkers(3, options);
      cluster.master.push({ kind: "load", jobId: 1 as JobId, priority: 5, files: [file] });
      const isDone = (): boolean => workers.every(({ cache }) => cache.get(file.id)?.isComplete === true);
      await cluster.until("all have it", isDone, 60_000);
      for (const worker of workers) assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
      const lengths = ranges().map((range) => range?.match(/\d+/g)?.map(Number) ?? []);
      const askedBytes = lengths.reduce((sum, [first = 0, last = 0]) => sum + last + 1 - first, 0);
      assert.ok(askedBytes >= bytes.length && askedBytes < 1.2 * bytes.length, `${askedBytes} bytes`);
    }));

  test(`a full disk in the middle of a run fails only blocks that cannot be written, ${where}`, (context) =>
    withOrigin(context, countMax, 16, async ({ cluster, options, file, bytes }) => {
      const disk = new FaultyDisk({ disk: new NodeDisk(), clock: cluster.clock });
      const worker = await cluster.addWorker("w1", { ...options, disk });
      disk.inject({ operation: "write", path: /\.data$/, skip: 4, effect: { kind: "error", code: "ENOSPC" } });
      const outcomes = await Promise.allSettled((await startWhole(worker, file)).map(({ stored }) => stored));
      const held = worker.cache.get(file.id) ?? assert.fail();
      for (const [block, outcome] of outcomes.entries()) {
        assert.equal(held.has(block as BlockIndex), outcome.status === "fulfilled");
        if (outcome.status === "rejected") assert.equal(outcome.reason.code, "no-space");
      }
      assert.ok(outcomes.slice(0, 4).every(({ status }) => status === "fulfilled"));
      assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
    }));

  test(`the peer rate limit delays blocks in either direction and loses none, ${where}`, (context) =>
    withOrigin(context, countMax, 8, async ({ cluster, options, file, bytes, ranges }) => {
      // A token bucket cannot be faster than its rate, however slow the machine is.
      const peerRate = 2 * bytes.length;
      const limited = { ...options, worker: { ...options.worker, peerRate } };
      for (const [at, [upstream, downstream]] of [
        [limited, options],
        [options, limited],
      ].entries()) {
        const copy = { ...file, id: `${900 + at}-1` } as FileDescriptor;
        cluster.master.descriptors.set(copy.id, copy);
        const first = await cluster.addWorker(`upstream${at}`, upstream);
        await allStored(await startWhole(first, copy));
        await cluster.until(
          "the master knows",
          () => cluster.master.holdings.get(first.id)?.get(copy.id)?.complete === true,
        );
        const second = await cluster.addWorker(`downstream${at}`, downstream);
        const [beganMs, requests] = [cluster.clock.monotonicMs(), ranges().length];
        assert.ok((await cluster.getBytes(second, copy.id)).equals(bytes));
        assert.ok(cluster.clock.monotonicMs() - beganMs > 200);
        assert.equal(ranges().length, requests);
        for (const worker of cluster.workers.splice(0)) {
          cluster.master.lose(worker.id);
          await worker.close();
        }
      }
    }));
}
