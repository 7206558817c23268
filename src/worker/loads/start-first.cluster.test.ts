/** Starts go before prefetches on real workers. Each test counts the bytes that other work gets while a start runs. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileDescriptor } from "../../base/file.ts";
import type { JobId } from "../../base/ids.ts";
import { Mutex } from "../../base/mutex.ts";
import { KiB } from "../../base/units.ts";
import { type TestCluster, testBlockBytes, testLimits, withCluster } from "../../testing/fixtures/workers.ts";
import type { Worker } from "../worker.ts";

const bytesPerSecond = 3e6;
const startBytes = 64 * testBlockBytes;
let jobCount = 0;

function load(
  cluster: TestCluster,
  on: readonly Worker[],
  files: readonly FileDescriptor[],
  order: { readonly isStart?: boolean; readonly team?: string; readonly priority?: number } = {},
): void {
  const ids = on.map(({ id }) => id);
  cluster.master.push({ kind: "load", jobId: ++jobCount as JobId, priority: 5, files: [...files], ...order }, ids);
}

function addFiles(cluster: TestCluster, count: number, sizeBytes = startBytes): FileDescriptor[] {
  const bytes = new Uint8Array(sizeBytes).fill(count);
  return Array.from({ length: count }, () => cluster.addFile(sizeBytes, { bytes }).file);
}

/** All reads of the store share one link, on which each sends a chunk in its turn. */
function limitLink(cluster: TestCluster): void {
  const link = new Mutex();
  const read = cluster.memory.read.bind(cluster.memory);
  cluster.memory.read = (key, options) =>
    read(key, {
      ...options,
      onChunk: async (chunk) => {
        await link.run(() => cluster.clock.sleep((1000 * chunk.length) / bytesPerSecond));
        for (let at = 0; at < chunk.length; at += KiB) await options.onChunk(chunk.subarray(at, at + KiB));
      },
    });
}

function heldBytes({ cache, fetcher }: Worker, files: readonly FileDescriptor[]): number {
  const arriving = fetcher.arrivingBytes();
  return files.reduce((sum, { id }) => sum + (cache.get(id)?.heldBytes ?? 0) + (arriving.get(id) ?? 0), 0);
}

/** The bytes of `others` that arrive between the first and the last byte of `file`, for each of those. */
async function overtaken(
  cluster: TestCluster,
  others: { readonly worker: Worker; readonly files: readonly FileDescriptor[] },
  {
    worker,
    file,
    isRead = false,
  }: { readonly worker: Worker; readonly file: FileDescriptor; readonly isRead?: boolean },
): Promise<number> {
  const otherBytes = (): number => heldBytes(others.worker, others.files);
  await cluster.until("the other load has the link", () => otherBytes() > startBytes / 2);
  if (!isRead) load(cluster, [worker], [file], { isStart: true, team: "b", priority: 0 });
  const reading = isRead ? cluster.getBytes(worker, file.id) : undefined;
  await cluster.until("the start has begun", () => heldBytes(worker, [file]) > 0);
  const before = otherBytes();
  await cluster.until("the start is complete", () => heldBytes(worker, [file]) === startBytes);
  const ratio = (otherBytes() - before) / startBytes;
  await reading;
  return ratio;
}

for (const kind of ["start", "reader"]) {
  test(`a prefetch at priority 9 moves little during a ${kind}, but does move, and no byte is read twice`, () =>
    withCluster(async (cluster) => {
      const worker = await cluster.addWorker("w1");
      limitLink(cluster);
      const [file = assert.fail(), ...others] = addFiles(cluster, 3);
      load(cluster, [worker], others, { team: "a", priority: 9 });
      const ratio = await overtaken(cluster, { worker, files: others }, { worker, file, isRead: kind === "reader" });
      assert.ok(ratio > 0 && ratio < 0.4, `${ratio}`);
      await cluster.until("the prefetch is complete", () => others.every(({ id }) => worker.cache.get(id)?.isFull));
      assert.equal(cluster.origin.originBytes(), 3 * startBytes);
    }));
}

test("a start takes turns with another team's start of more files than a worker queues", () =>
  withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1", { limits: { loads: { ...testLimits.loads, filesMax: 2 } } });
    limitLink(cluster);
    const [file = assert.fail(), ...others] = addFiles(cluster, 6);
    load(cluster, [worker], others, { isStart: true, team: "a", priority: 9 });
    const ratio = await overtaken(cluster, { worker, files: others }, { worker, file });
    assert.ok(ratio > 0.5 && ratio < 1.5, `${ratio}`);
  }));

test("a start ends beside a hanging start of its team that has all slots and more files than a worker queues", () =>
  withCluster(async (cluster) => {
    const limits = {
      loads: { ...testLimits.loads, filesMax: 2 },
      scheduler: { ...testLimits.scheduler, stallMs: Number.POSITIVE_INFINITY },
      fetcher: { ...testLimits.fetcher, originReadsMax: 4 },
    };
    const worker = await cluster.addWorker("w1", { limits });
    const [file = assert.fail(), ...others] = addFiles(cluster, 4);
    const { promise: answered, resolve: answer } = Promise.withResolvers<void>();
    const read = cluster.memory.read.bind(cluster.memory);
    let hangingCount = 0;
    cluster.memory.read = async (key, options) => {
      if (key !== file.key && ++hangingCount > 0) await answered;
      return read(key, options);
    };
    load(cluster, [worker], others, { isStart: true });
    await cluster.until("the first start has all slots", () => hangingCount >= 4);
    load(cluster, [worker], [file], { isStart: true });
    await cluster.until("the second is complete", () => worker.cache.get(file.id)?.isFull === true).finally(answer);
    assert.equal(hangingCount, 4, "no read had to time out");
    await cluster.until("the first is complete", () => others.every(({ id }) => worker.cache.get(id)?.isFull));
  }));

test("a peer sends a start's blocks before those of another worker's prefetch", () =>
  withCluster(async (cluster) => {
    const holder = await cluster.addWorker("holder", { worker: { peerRate: bytesPerSecond } });
    const [, first = assert.fail(), second = assert.fail()] = await cluster.addWorkers(2);
    const all = addFiles(cluster, 4);
    load(cluster, [holder], all);
    const isKnown = ({ id }: FileDescriptor) => cluster.master.holdings.get(holder.id)?.get(id)?.complete;
    await cluster.until("the holder has all", () => all.every(isKnown));
    const [file = assert.fail(), ...others] = all;
    load(cluster, [second], others, { team: "a", priority: 9 });
    const ratio = await overtaken(cluster, { worker: second, files: others }, { worker: first, file });
    assert.ok(ratio < 0.4, `${ratio}`);
  }));

test("a start promotes the blocks that a prefetch has already requested, on its worker and on their source", () =>
  withCluster(async (cluster) => {
    const workers = await cluster.addWorkers(2);
    const [worker = assert.fail()] = workers;
    const { promise: until, resolve } = Promise.withResolvers<void>();
    cluster.origin.inject({ operation: "read", fault: { kind: "wait", until } });
    const [file = assert.fail()] = addFiles(cluster, 1);
    const fillsOf = ({ cache, fetcher }: Worker) => {
      const cached = cache.get(file.id);
      return cached === undefined
        ? []
        : fetcher.inFlight(cached).flatMap(({ block }) => fetcher.current(cached, block) ?? []);
    };
    load(cluster, workers, [file]);
    await cluster.until("it waits for its peer", () => fillsOf(worker).some(({ asking }) => asking !== undefined));
    const awaited = fillsOf(worker).filter(({ asking }) => asking !== undefined);
    const atSource = () =>
      fillsOf(workers[1] as Worker).filter(({ block }) => awaited.some((fill) => fill.block === block));
    await cluster.until("the peer has begun", () => atSource().length === awaited.length);
    assert.ok(atSource().every(({ priority }) => priority >= 1));
    load(cluster, [worker], [file], { isStart: true });
    await cluster.until("they are promoted", () => [...awaited, ...atSource()].every(({ priority }) => priority < 1));
    resolve();
    await cluster.until("both have it", () => workers.every(({ cache }) => cache.get(file.id)?.isFull));
    assert.equal(cluster.origin.originBytes(), startBytes);
  }));
