/** Every limit of a worker in one place, with its default. */

import type { HttpLimits } from "../io/http/server.ts";
import { type BlockCacheLimits, blockCacheLimits } from "./cache/limits.ts";
import { claimServiceLimits } from "./claims/service.ts";
import { claimSessionLimits } from "./claims/session.ts";
import { claimLimits } from "./claims/table.ts";
import { type AllowanceLimits, allowanceLimits } from "./egress/allowances.ts";
import { type MeterLimits, meterLimits } from "./egress/meter.ts";
import { type ReporterLimits, reporterLimits } from "./egress/reporter.ts";
import { type EncodingLimits, encodingLimits } from "./encoding/limits.ts";
import { type FetcherLimits, fetcherLimits } from "./fetch/fetcher.ts";
import { type PeerLimits, peerLimits } from "./fetch/peer-client.ts";
import { type ModelFilesLimits, modelFilesLimits } from "./files/model-files.ts";
import type { ClaimsLimits } from "./loads/claims.ts";
import { type LoadRunnerLimits, loadRunnerLimits } from "./loads/load-runner.ts";
import { type ReaderLoadsLimits, readerLoadsLimits } from "./loads/reader-loads.ts";
import { type SchedulerLimits, schedulerLimits } from "./loads/scheduler.ts";
import { type StreamLimits, streamLimits } from "./loads/stream-prefetcher.ts";
import { type MasterLinkLimits, masterLinkLimits } from "./masters/master-link.ts";
import { type WrittenVersionsLimits, writtenVersionsLimits } from "./masters/written-versions.ts";
import { type OriginSharesLimits, originSharesLimits } from "./origin/shares.ts";
import { type OriginLimits, originLimits } from "./origin/source.ts";
import { type ReaderLimits, readerLimits } from "./serve/reader.ts";
import { type ScrubLimits, scrubLimits } from "./verify/background-scrub.ts";
import { type DiskWatchLimits, diskWatchLimits } from "./verify/disk-watch.ts";
import { type FileRepairLimits, fileRepairLimits } from "./verify/file-repairs.ts";
import { type PeerDigestLimits, peerDigestLimits } from "./verify/peer-digests.ts";
import { type ReadAheadLimits, readAheadLimits } from "./verify/read-ahead.ts";

export type WorkerLimits = {
  readonly cache: BlockCacheLimits;
  readonly fetcher: FetcherLimits;
  readonly encoding: EncodingLimits;
  readonly origin: OriginLimits;
  readonly originShares: OriginSharesLimits;
  readonly peer: PeerLimits;
  readonly reader: ReaderLimits;
  readonly loads: LoadRunnerLimits;
  readonly scheduler: SchedulerLimits;
  readonly readerLoads: ReaderLoadsLimits;
  readonly streams: StreamLimits;
  readonly claims: ClaimsLimits;
  readonly masterLink: MasterLinkLimits;
  readonly meter: MeterLimits;
  readonly allowances: AllowanceLimits;
  readonly egressReports: ReporterLimits;
  readonly written: WrittenVersionsLimits;
  /** How long a finished `workers://` write waits for its replicas before it asks one more worker. */
  readonly keepHelpAfterMs: number;
  readonly scrub: ScrubLimits;
  readonly diskWatch: DiskWatchLimits;
  readonly repairs: FileRepairLimits;
  readonly files: ModelFilesLimits;
  /** Limits of the data port. */
  readonly http: Partial<HttpLimits>;
  /** Stored blocks that stay in memory, so that the readers that waited for them need no disk read. */
  readonly warmBlocksMax: number;
  /** Extra blocks that readers have received but a slow disk has not yet written. Allocated on demand. */
  readonly surgeBlocksMax: number;
  /** For the ranges of layers that arrive ahead of their turn. Allocated on demand. */
  readonly layerBufferBytes: number;
  /** Blocks lent to sockets for zero-copy sends at once; their buffers are unavailable for fills. */
  readonly lentBlocksMax: number;
  /** Number and size of pooled send buffers. A stream that gets none allocates 64 KiB. */
  readonly piecesMax: number;
  readonly pieceBytes: number;
  /** Connections of the data port. */
  readonly connectionsMax: number;
  /** Connections to each other worker. */
  readonly peerConnectionsMax: number;
  /** How long an idle connection to a peer is kept; a new one costs a TLS handshake. Below the port's idle timeout. */
  readonly peerIdleMs: number;
  /** Connections to each other worker for control requests. */
  readonly peerControlConnectionsMax: number;
  readonly readerStreamsMax: number;
  readonly peerStreamsMax: number;
  readonly digests: PeerDigestLimits;
  readonly readAhead: ReadAheadLimits;
  /** Objects written through at once. */
  readonly writesMax: number;
  /** How long `close` lets readers finish. */
  readonly closeGraceMs: number;
};

export const workerLimits: WorkerLimits = {
  cache: blockCacheLimits,
  fetcher: fetcherLimits,
  encoding: encodingLimits,
  origin: originLimits,
  originShares: originSharesLimits,
  peer: peerLimits,
  reader: readerLimits,
  loads: loadRunnerLimits,
  scheduler: schedulerLimits,
  readerLoads: readerLoadsLimits,
  streams: streamLimits,
  claims: {
    isOn: true,
    service: { ...claimServiceLimits, table: claimLimits },
    session: claimSessionLimits,
    blocksMin: 4,
  },
  masterLink: masterLinkLimits,
  meter: meterLimits,
  allowances: allowanceLimits,
  egressReports: reporterLimits,
  written: writtenVersionsLimits,
  keepHelpAfterMs: 15_000,
  scrub: scrubLimits,
  diskWatch: diskWatchLimits,
  repairs: fileRepairLimits,
  files: modelFilesLimits,
  http: { stallTimeoutMs: 60_000, idleTimeoutMs: 330_000 },
  warmBlocksMax: 6,
  surgeBlocksMax: 128,
  layerBufferBytes: 256 * 1024 * 1024,
  lentBlocksMax: 12,
  piecesMax: 48,
  pieceBytes: 1024 * 1024,
  connectionsMax: 10_000,
  peerConnectionsMax: 96,
  peerIdleMs: 300_000,
  peerControlConnectionsMax: 8,
  readerStreamsMax: 2048,
  peerStreamsMax: 256,
  digests: peerDigestLimits,
  readAhead: readAheadLimits,
  writesMax: 32,
  closeGraceMs: 5000,
};
