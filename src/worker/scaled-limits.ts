/**
 * Fits a worker's limits to its machine. Concurrency grows from the defaults with its threads and disks. Threads and
 * memory that is allocated on demand shrink with its memory limit, so that they fit into 512 MiB even when all are in use.
 */

import { MiB } from "../base/units.ts";
import { type WorkerLimits, workerLimits } from "./limits.ts";

/** Concurrent runs per I/O thread, with which a load begins. At an object store's 90 MB/s per connection, 12 keep a thread busy. */
const originReadsPerThread = 8;
const peerReadsPerThread = 12;
/** Enough for 100 Gbit/s at that rate per connection. */
const peerReadsAutoMax = 192;
/** The same for single blocks, with up to 100 ms to each one's first byte. */
const originReadsAutoMax = 512;
/** One read-back per I/O thread, up to this limit, since the thread pool has other users. */
const diskReadsAutoMax = 32;
/** Files that are written, hashed or verified side by side. Each takes a core, at 1 to 2 GB/s. */
const filesAtOnce = { least: 4, most: 16 };

/** CPU time of the I/O threads with TLS, which stores use even if the cluster does not. 100 Gbit/s keep 50 threads busy. */
const threadSecondsPerByte = 4e-9;
const assumedLinkBytesPerSecond = 12.5e9;
const threadsAutoMax = 96;
const threadBytes = 25 * MiB;
const writeBehindAutoBytesMax = 4096 * MiB;

/** The fraction of the memory limit that each use may take. The process itself and `worker.fillBuffers` need the rest. */
const memoryShares = {
  threads: 1 / 6,
  passThrough: 1 / 8,
  writeBehind: 1 / 16,
  reserve: 1 / 16,
  fuseReadWindow: 1 / 16,
  layers: 1 / 32,
  responses: 1 / 32,
  encoding: 1 / 64,
  /** Each of the three kinds of write. */
  writes: 1 / 32,
} as const;

/** The value of `worker.threads: auto`. The other CPUs are for the main thread, the thread pool and the kernel. */
export function automaticThreads(cpus: number, memoryBytes: number): number {
  const affordable = (memoryBytes * memoryShares.threads) / threadBytes;
  return Math.max(1, Math.floor(Math.min(threadsAutoMax, Math.ceil((3 * cpus) / 4), affordable)));
}

/** The threads that are kept ready: enough to fill the links, and to hash the files of a small node side by side. */
export function readyThreads(threadsMax: number, linkBytesPerSecond = assumedLinkBytesPerSecond): number {
  return Math.min(threadsMax, Math.max(filesAtOnce.least, Math.round(linkBytesPerSecond * threadSecondsPerByte)));
}

/** The default of `worker.writeBehind`. */
export function automaticWriteBehindBytes(memoryBytes: number): number {
  return Math.min(memoryBytes * memoryShares.writeBehind, writeBehindAutoBytesMax);
}

/** The blocks that all FUSE mounts together keep in memory, of files that are not cached. */
export function fuseReadWindowBytes(memoryBytes: number): number {
  return memoryBytes * memoryShares.fuseReadWindow;
}

export type Machine = {
  /** The container's limit, or else the machine's memory. */
  readonly memoryBytes: number;
  readonly threads: number;
  readonly disks: number;
  readonly originConcurrency: number | "auto";
  readonly peerConcurrency: number | "auto";
};

export function scaledLimits({
  memoryBytes,
  threads,
  disks,
  originConcurrency,
  peerConcurrency,
}: Machine): Pick<
  WorkerLimits,
  | "cache"
  | "encoding"
  | "piecesMax"
  | "layerBufferBytes"
  | "fetcher"
  | "claims"
  | "peerConnectionsMax"
  | "peerStreamsMax"
  | "scheduler"
  | "reader"
  | "streams"
  | "readAhead"
  | "files"
> {
  const { cache, encoding, fetcher, claims, peerConnectionsMax, peerStreamsMax, piecesMax, pieceBytes } = workerLimits;
  const { scheduler, reader, streams, readAhead, files } = workerLimits;
  const blockBytes = cache.blockSizeBytesMax;
  const fitting = (share: number, eachBytes: number, least: number, most: number): number =>
    Math.max(least, Math.min(most, Math.floor((memoryBytes * share) / eachBytes)));
  const writes = (most: number): number => fitting(memoryShares.writes, 2 * blockBytes, 2, most);
  const scaled = (least: number, perThread: number, most: number): number =>
    Math.max(least, Math.min(most, threads * perThread));
  const isAuto = originConcurrency === "auto";
  const firstReads = isAuto
    ? scaled(fetcher.originReadsMax, originReadsPerThread, originReadsAutoMax)
    : originConcurrency;
  // Each read needs a buffer, and those beyond `worker.fillBuffers` come from `worker.writeBehind`. Starts get as many again.
  const originReadsMax = isAuto
    ? fitting(memoryShares.writeBehind, 2 * blockBytes, firstReads, originReadsAutoMax)
    : firstReads;
  const peerReadsMax =
    peerConcurrency === "auto" ? scaled(fetcher.peerReadsMax, peerReadsPerThread, peerReadsAutoMax) : peerConcurrency;
  // A load sends all its requests to one neighbour, including those that still wait for their first byte.
  const growth = Math.max(1, peerReadsMax / fetcher.peerReadsMax);
  const originGrowth = Math.max(1, firstReads / fetcher.originReadsMax);
  const filesMax = scaled(filesAtOnce.least, 1, filesAtOnce.most);
  return {
    scheduler: { ...scheduler, directFilesMax: filesMax, directRunsMin: Math.max(scheduler.directRunsMin, firstReads) },
    reader: { ...reader, prefetchBytesMax: reader.prefetchBytesMax * originGrowth },
    streams: {
      ...streams,
      aheadBytesMax: streams.aheadBytesMax * originGrowth,
      runsAtOnce: streams.runsAtOnce * originGrowth,
    },
    readAhead: { ...readAhead, readsMax: scaled(readAhead.readsMax, 1, diskReadsAutoMax) },
    files: { ...files, verifiedAtOnce: filesMax },
    cache: {
      ...cache,
      passThroughBlocksMax: fitting(
        memoryShares.passThrough,
        blockBytes,
        2 * cache.passThroughAheadBlocks,
        cache.passThroughBlocksMax,
      ),
      writtenAtOnceMax: writes(cache.writtenAtOnceMax),
      copiedAtOnceMax: writes(cache.copiedAtOnceMax),
      keptAtOnceMax: writes(cache.keptAtOnceMax),
    },
    encoding: {
      ...encoding,
      blocksMax: fitting(memoryShares.encoding, 3.2 * blockBytes, 1, scaled(encoding.blocksMax, 2, 64)),
    },
    layerBufferBytes: Math.min(workerLimits.layerBufferBytes, memoryBytes * memoryShares.layers),
    piecesMax: fitting(memoryShares.responses, pieceBytes, 8, piecesMax),
    fetcher: {
      ...fetcher,
      reservedBuffers: fitting(memoryShares.reserve, blockBytes, 2 * fetcher.reservedPerMount, fetcher.reservedBuffers),
      originReadsMax,
      peerReadsMax,
      diskReadsMax: scaled(fetcher.diskReadsMax, 1, diskReadsAutoMax),
      diskWritesMax: fetcher.diskWritesMax * Math.max(1, disks),
    },
    claims: {
      ...claims,
      service: { ...claims.service, table: { ...claims.service.table, readsPerWorkerMax: originReadsMax } },
    },
    peerConnectionsMax: Math.ceil(peerConnectionsMax * growth),
    peerStreamsMax: Math.ceil(peerStreamsMax * growth),
  };
}
