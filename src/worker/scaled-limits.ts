/** Scales a worker's concurrency limits with its threads and disks. The defaults are the minimum. */

import { requestLimitsDefault } from "../under-store/requests/gate.ts";
import { type WorkerLimits, workerLimits } from "./limits.ts";

/** Concurrent runs per I/O thread. At an object store's 90 MB/s per connection, 12 keep a thread busy. */
const originReadsPerThread = 8;
const peerReadsPerThread = 12;
/** Enough for 100 Gbit/s at that rate per connection. */
const peerReadsAutoMax = 192;
/** One read-back per I/O thread, up to this limit, since the thread pool has other users. */
const diskReadsAutoMax = 8;

export type Machine = {
  readonly threads: number;
  readonly disks: number;
  readonly originConcurrency: number | "auto";
  readonly peerConcurrency: number | "auto";
};

export function scaledLimits({
  threads,
  disks,
  originConcurrency,
  peerConcurrency,
}: Machine): Pick<WorkerLimits, "fetcher" | "claims" | "peerConnectionsMax" | "peerStreamsMax"> {
  const { fetcher, claims, peerConnectionsMax, peerStreamsMax } = workerLimits;
  const scaled = (least: number, perThread: number, most: number): number =>
    Math.max(least, Math.min(most, threads * perThread));
  const originReadsMax =
    originConcurrency === "auto"
      ? scaled(fetcher.originReadsMax, originReadsPerThread, requestLimitsDefault.requestsMax)
      : originConcurrency;
  const peerReadsMax =
    peerConcurrency === "auto" ? scaled(fetcher.peerReadsMax, peerReadsPerThread, peerReadsAutoMax) : peerConcurrency;
  // A load sends all its requests to one neighbour, including those that still wait for their first byte.
  const growth = Math.max(1, peerReadsMax / fetcher.peerReadsMax);
  return {
    fetcher: {
      ...fetcher,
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
