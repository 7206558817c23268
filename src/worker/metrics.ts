/** The worker's metrics, `headpond_worker_*`. Totals are also kept here, for status and heartbeats. */

import type { FileVersionId } from "../base/ids.ts";
import type { Clock } from "../io/clock.ts";
import { constant, type Metrics } from "../io/metrics.ts";
import type { BlockCache } from "./cache/block-cache.ts";
import { type EncodingMetrics, encodingMetrics } from "./encoding/metrics.ts";
import type { Fetcher } from "./fetch/fetcher.ts";
import type { ModelFiles } from "./files/model-files.ts";
import type { MasterLinks } from "./masters/master-links.ts";
import { RateMeter } from "./origin/rate-meter.ts";
import type { ThroughputMonitor } from "./peers/throughput-monitor.ts";
import type { DataServer } from "./serve/data-server.ts";

export class WorkerMetrics {
  readonly origin: RateMeter;
  readonly peerIn: RateMeter;
  readonly peerOut: RateMeter;
  readonly served: RateMeter;
  /** The part of `served` that was cached when it was requested. */
  readonly hits: RateMeter;
  readonly encoding: EncodingMetrics;
  damagedBlocks = 0;
  /** Plain bytes received beyond those on the wire. */
  encodingSavedBytes = 0;
  readonly originBytes: (file: FileVersionId, bytes: number, mount: string, plainBytes?: number) => void;
  /** Stored bytes of a blob that is read in order. */
  readonly layerBytes: (bytes: number, mount: string) => void;
  readonly layerPass: (mount: string, outcome: string) => void;
  /** Records the time for which reads of the under store were held back. */
  readonly originWaited: (ms: number, mount: string) => void;
  /** A read of the under store was far slower than the others. */
  readonly readRestarted: (mount: string) => void;
  readonly peerBytesIn: (bytes: number) => void;
  readonly peerBytesOut: (bytes: number) => void;
  readonly readBytes: (bytes: number, hit: boolean) => void;
  readonly filled: (source: "origin" | "peer" | "region") => void;
  readonly evicted: () => void;
  readonly changedOnDisk: (change: "modified" | "lost") => void;
  readonly repairEnded: (result: "repaired" | "abandoned") => void;
  readonly damaged: (where: "disk" | "peer" | "origin" | "file") => void;
  readonly digestChecked: (method: "computed" | "peer" | "manifest") => void;
  readonly readRefused: () => void;
  readonly digestReadBack: (bytes: number) => void;
  readonly readAhead: (bytes: number, result: "read" | "skipped") => void;
  readonly prefetched: (bytes: number) => void;
  readonly stale: () => void;
  readonly sentOn: () => void;
  readonly relayedBytes: (bytes: number) => void;
  /** `outcome` is `ok` or an error code. */
  readonly relayedCall: (method: string, outcome: string) => void;
  readonly #originBytesOf = new Map<FileVersionId, number>();

  constructor(metrics: Metrics, clock: Clock) {
    this.origin = new RateMeter(clock);
    this.peerIn = new RateMeter(clock);
    this.peerOut = new RateMeter(clock);
    this.served = new RateMeter(clock);
    this.encoding = encodingMetrics(metrics);
    this.hits = new RateMeter(clock);
    const origin = metrics.counter(name("origin_bytes_total"), "Bytes read from under stores.", ["mount"]);
    const originWaits = metrics.counter(
      name("origin_wait_seconds_total"),
      "Time that reads of under stores waited for this worker's origin rate limit, summed over reads.",
      ["mount"],
    );
    const readRestarted = metrics.counter(
      name("origin_late_reads_total"),
      "Reads of under stores that were restarted because they were far slower than the others.",
      ["mount"],
    );
    const peerIn = metrics.counter(name("peer_received_bytes_total"), "Bytes received from other workers.");
    const peerOut = metrics.counter(name("peer_sent_bytes_total"), "Bytes sent to other workers.");
    const read = metrics.counter(name("read_bytes_total"), "Bytes served to readers, by cache hit or miss.", [
      "result",
    ]);
    const fills = metrics.counter(name("fills_total"), "Blocks fetched, by source.", ["source"]);
    const evictions = metrics.counter(name("evictions_total"), "File versions evicted to free space.");
    const damaged = metrics.counter(
      name("damaged_total"),
      "Blocks that did not match their checksum, on disk or from a peer or an origin, and whole files that did not match their digest.",
      ["where"],
    );
    const stale = metrics.counter(name("stale_versions_total"), "Versions whose content changed in the under store.");
    this.originBytes = (file, bytes, mount, plainBytes = bytes) => {
      this.#originBytesOf.set(file, this.originBytesOf(file) + plainBytes);
      this.origin.add(bytes);
      origin(bytes, { mount });
    };
    const layerReads = metrics.counter(
      name("layer_reads_total"),
      "Layers of registries that this worker has read in order for its region, by outcome: `ok` or an error code.",
      ["mount", "outcome"],
    );
    this.layerPass = (mount, outcome) => layerReads(1, { mount, outcome });
    this.layerBytes = (bytes, mount) => {
      this.origin.add(bytes);
      origin(bytes, { mount });
    };
    const relayedBytes = metrics.counter(
      name("relayed_bytes_total"),
      "Bytes of blocks sent to other clusters that reach this one through one address.",
    );
    const relayedCalls = metrics.counter(
      name("relayed_calls_total"),
      "Calls of other clusters that this worker relayed to the masters or refused, by method and error code.",
      ["method", "outcome"],
    );
    this.relayedBytes = (bytes) => relayedBytes(bytes);
    this.relayedCall = (method, outcome) => relayedCalls(1, { method, outcome });
    this.originWaited = (ms, mount) => originWaits(ms / 1000, { mount });
    this.readRestarted = (mount) => readRestarted(1, { mount });
    this.peerBytesIn = (bytes) => {
      this.peerIn.add(bytes);
      peerIn(bytes);
    };
    this.peerBytesOut = (bytes) => {
      this.peerOut.add(bytes);
      peerOut(bytes);
    };
    this.readBytes = (bytes, hit) => {
      this.served.add(bytes);
      if (hit) this.hits.add(bytes);
      read(bytes, hit ? hitLabels : missLabels);
    };
    this.filled = (source) => fills(1, { source });
    this.evicted = () => evictions();
    for (const where of ["disk", "peer", "origin", "file"]) damaged(0, { where });
    for (const result of ["hit", "miss"]) read(0, { result });
    const changed = metrics.counter(
      name("foreign_changes_total"),
      "Cached files that another program has modified, or that were lost because they vanished or became inaccessible.",
      ["change"],
    );
    for (const change of ["modified", "lost"]) changed(0, { change });
    this.changedOnDisk = (change) => changed(1, { change });
    const repairs = metrics.counter(
      name("repairs_total"),
      "Modified, damaged or lost files that are intact again, or whose repair was abandoned.",
      ["result"],
    );
    for (const result of ["repaired", "abandoned"]) repairs(0, { result });
    this.repairEnded = (result) => repairs(1, { result });
    this.damaged = (where) => {
      this.damagedBlocks++;
      damaged(1, { where });
    };
    const digests = metrics.counter(
      name("digest_checks_total"),
      "Files that matched their digest: `computed` by this worker, or by comparing block checksums with a `peer` that computed it or with a `manifest`.",
      ["method"],
    );
    this.digestChecked = (method) => digests(1, { method });
    const refused = metrics.counter(
      name("refused_reads_total"),
      "Reads that were refused because their reader had received bytes of a transfer that failed its digest.",
    );
    this.readRefused = () => refused(1);
    this.digestReadBack = metrics.counter(
      name("digest_read_bytes_total"),
      "Bytes read back from the cache to compute file digests.",
    );
    const readAhead = metrics.counter(
      name("read_ahead_bytes_total"),
      "Bytes of loaded or leased files that were `read` into the page cache or found there, or `skipped` for lack of memory.",
      ["result"],
    );
    this.readAhead = (bytes, result) => readAhead(bytes, { result });
    this.prefetched = metrics.counter(
      name("prefetched_bytes_total"),
      "Bytes fetched ahead of streaming readers, within a file or from the next shard.",
    );
    this.stale = () => stale();
    this.sentOn = metrics.counter(
      name("peer_sent_on_total"),
      "Block requests from peers that were redirected to another peer already receiving the block.",
    );
  }

  /** Plain bytes from under stores and other workers. */
  get receivedBytes(): number {
    return this.origin.totalBytes + this.peerIn.totalBytes + this.encodingSavedBytes;
  }

  /** Plain bytes of the version read from its under store since the start, whether it is still held or not. */
  originBytesOf(file: FileVersionId): number {
    return this.#originBytesOf.get(file) ?? 0;
  }

  /** The version has left the cache; the masters reset their count too. */
  forgetFile(file: FileVersionId): void {
    this.#originBytesOf.delete(file);
  }
}

export type MeasuredParts = {
  readonly threads?: { readonly connectionCount: number } | undefined;
  readonly access: { readonly isOn: boolean };
  readonly cache: BlockCache;
  readonly files: ModelFiles | undefined;
  readonly server: DataServer;
  readonly fetcher: Fetcher;
  readonly throughput: ThroughputMonitor;
  readonly links: MasterLinks;
};

export function addWorkerGauges(metrics: Metrics, parts: MeasuredParts): void {
  const { cache, files, server, fetcher, throughput, links, threads } = parts;
  metrics.gauge(name("used_bytes"), "Bytes cached.", () => cache.usage().usedBytes);
  metrics.gauge(
    name("capacity_bytes"),
    "Capacity of the cache directories in service.",
    () => cache.usage().capacityBytes,
  );
  metrics.gauge(name("files"), "File versions that are fully or partly cached.", () => cache.usage().files);
  metrics.total(
    name("pass_through_reads_total"),
    "Reads that were served without caching, because there was no space that they could take.",
    () => cache.reads.passThroughStats.reads,
  );
  metrics.gauge(
    name("pass_through_blocks"),
    "Blocks in memory for reads that are served without caching.",
    () => cache.reads.passThroughStats.blocks,
  );
  metrics.gauge(
    name("pass_through_waiting_reads"),
    "Reads that are served without caching and wait for memory.",
    () => cache.reads.passThroughStats.waiting,
  );
  metrics.gauge(
    name("shown_models"),
    "Model commits that are exported as ordinary files.",
    () => files?.shown().length ?? 0,
  );
  metrics.gauge(
    name("shown_models_in_use"),
    "Exported model commits that cannot be evicted, because a program has them open or they are linked elsewhere.",
    () => files?.shown().filter(({ inUse }) => inUse !== undefined).length ?? 0,
  );
  metrics.gaugeVector(name("leases"), "Leases on exported models.", ["kind"], () =>
    (["timed", "renewed", "permanent"] as const).map((kind) => ({
      labels: { kind },
      value: files?.leases.all.filter((lease) => lease.kind === kind).length ?? 0,
    })),
  );
  metrics.gauge(name("leased_bytes"), "Cached bytes that leases protect from eviction.", () =>
    [...cache.list()].reduce((sum, file) => sum + (files?.leases.hasFile(file.id) === true ? file.heldBytes : 0), 0),
  );
  metrics.totalVector(
    name("lease_events_total"),
    "Leases that were acquired, released by their holder, revoked by an operator, or that expired.",
    ["event"],
    () => Object.entries(files?.leases.totals ?? {}).map(([event, value]) => ({ labels: { event }, value })),
  );
  metrics.gauge(name("open_streams"), "Response bodies being sent to readers and peers.", () => server.openStreams);
  metrics.gauge(name("active_fills"), "Blocks being fetched.", () => fetcher.activeFills);
  metrics.gauge(
    name("tls_thread_connections"),
    "Connections whose TLS runs on I/O threads.",
    () => threads?.connectionCount ?? 0,
  );
  metrics.gauge(
    name("slow"),
    "1 while this worker receives blocks much more slowly than its peers, which then bypass it.",
    () => Number(throughput.isSlow),
  );
  metrics.gauge(name("access_on"), "1 while this worker enforces access control.", () => Number(parts.access.isOn));
  metrics.gauge(name("masters_attached"), "Masters that this worker is attached to.", () => links.attached().length);
}

function name(rest: string): string {
  return `headpond_worker_${rest}`;
}

const hitLabels = constant({ result: "hit" });
const missLabels = constant({ result: "miss" });

export function addWorkerInfo(metrics: Metrics, worker: string, place: string): void {
  metrics.gaugeVector(
    "headpond_worker_info",
    "Always 1; the labels are this worker's id and location.",
    ["worker", "cloud", "region", "zone"],
    () => {
      const [cloud = "", region = "", zone = ""] = place.split("/");
      return [{ labels: { worker, cloud, region, zone }, value: 1 }];
    },
  );
}
