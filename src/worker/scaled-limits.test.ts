import assert from "node:assert/strict";
import { test } from "node:test";
import { MiB } from "../base/units.ts";
import { workerLimits } from "./limits.ts";
import {
  automaticThreads,
  automaticWriteBehindBytes,
  fuseReadWindowBytes,
  type Machine,
  scaledLimits,
} from "./scaled-limits.ts";

const small: Machine = {
  memoryBytes: 8192 * MiB,
  threads: 1,
  disks: 1,
  originConcurrency: "auto",
  peerConcurrency: "auto",
};

test("a small machine gets the default limits, apart from how loads are cut into runs", () => {
  const limits = scaledLimits({ ...small, originConcurrency: workerLimits.fetcher.originReadsMax });
  assert.deepEqual({ ...workerLimits, ...limits, scheduler: workerLimits.scheduler }, workerLimits);
});

test("origin reads begin with what the threads need, and may grow as far as the memory allows", () => {
  const readsWith = (memoryMiB: number): number[] => {
    const { scheduler, fetcher } = scaledLimits({ ...small, memoryBytes: memoryMiB * MiB });
    return [scheduler.directRunsMin, fetcher.originReadsMax];
  };
  assert.deepEqual([512, 8192, 1e6].flatMap(readsWith), [32, 32, 32, 64, 32, 512]);
});

test("limits grow with threads and disks up to a bound, and settings take precedence", () => {
  const { fetcher, peerConnectionsMax } = scaledLimits({ ...small, threads: 64, disks: 4 });
  assert.deepEqual([fetcher.originReadsMax, fetcher.peerReadsMax], [512, 192]);
  assert.equal(fetcher.diskWritesMax, 4 * workerLimits.fetcher.diskWritesMax);
  assert.ok(peerConnectionsMax >= 3 * fetcher.peerReadsMax);
  const set = scaledLimits({ ...small, threads: 64, originConcurrency: 2, peerConcurrency: 5 });
  assert.deepEqual([set.fetcher.originReadsMax, set.fetcher.peerReadsMax], [2, 5]);
  assert.equal(set.claims.service.table.readsPerWorkerMax, 2);
});

test("with 200 cores and 2 TB, no limit holds a worker below 100 Gbit/s", () => {
  const memoryBytes = 2e12;
  const threads = automaticThreads(200, memoryBytes);
  const { fetcher, scheduler, streams, files } = scaledLimits({ ...small, memoryBytes, threads, disks: 8 });
  const blockBytes = workerLimits.cache.blockSizeBytesMax;
  const requestSeconds = (bytes: number): number => 0.04 + bytes / 90e6;
  const rates = {
    "threads with TLS": threads / 4e-9,
    "a load from a bucket": (fetcher.originReadsMax * 16 * blockBytes) / requestSeconds(16 * blockBytes),
    "a stream from a bucket": (fetcher.originReadsMax * blockBytes) / requestSeconds(blockBytes),
    "a stream's window": streams.aheadBytesMax / requestSeconds(blockBytes),
    buffers: automaticWriteBehindBytes(memoryBytes) / requestSeconds(blockBytes),
    "SHA-256": scheduler.directFilesMax * 1.5e9,
    verification: files.verifiedAtOnce * 1.5e9,
  };
  for (const [name, rate] of Object.entries(rates)) assert.ok(rate >= 12.5e9, `${name}: ${rate} B/s`);
});

test("threads and buffers together stay within the memory limit, however many CPUs there are", () => {
  const [processBytes, fillBuffersBytes] = [110 * MiB, 96 * MiB];
  for (const memoryBytes of [512, 600, 1024, 2048, 4096].map((size) => size * MiB)) {
    const threads = automaticThreads(192, memoryBytes);
    const { cache, fetcher, piecesMax } = scaledLimits({ ...small, memoryBytes, threads });
    const writes = cache.writtenAtOnceMax + cache.copiedAtOnceMax + cache.keptAtOnceMax;
    const blocks = cache.passThroughBlocksMax + fetcher.reservedBuffers + 2 * writes;
    const onDemandBytes =
      threads * 25 * MiB +
      blocks * cache.blockSizeBytesMax +
      piecesMax * workerLimits.pieceBytes +
      fuseReadWindowBytes(memoryBytes) +
      automaticWriteBehindBytes(memoryBytes);
    assert.ok(processBytes + fillBuffersBytes + onDemandBytes <= memoryBytes, `${memoryBytes / MiB} MiB`);
  }
  assert.deepEqual(
    [1, 2, 4, 192].map((cpus) => automaticThreads(cpus, 65_536 * MiB)),
    [1, 2, 3, 96],
  );
});
