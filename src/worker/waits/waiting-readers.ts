/**
 * Sums the sampled waits of reads by client and model, for heartbeats and metrics. A reader sends many requests, and
 * retries those that fail, so its wait outlasts any one of them.
 */

import type { FileVersionId } from "../../base/ids.ts";
import { likelyModelOf } from "../../base/models/model-roots.ts";
import { type Path, rootPath } from "../../base/path.ts";
import { type ReadCause, readerCauses, type WaitingReader, waitCauses, waitLimits } from "../../base/status/waits.ts";
import type { Clock } from "../../io/clock.ts";
import type { Metrics } from "../../io/metrics.ts";
import type { PendingRead, ReadObserver } from "../../io/read-waits.ts";
import type { ReadCauses } from "./causes.ts";

export const waitingReaderLimits = {
  /** A reader is reported once it has waited this long. */
  reportedAfterMs: 1000,
  /** Its wait ends when none of its reads has waited for this long. */
  gapMs: 2000,
  /** A failed read is reported for this long, unless the client reads that file successfully. */
  failedMs: 60_000,
  /** The reported cause is the most frequent one among this many samples. */
  samplesMax: 8,
  /** Readers that a worker tracks. Further ones are not reported until others end. */
  trackedMax: 1000,
} as const;

export type WaitingReadersDependencies = {
  readonly clock: Clock;
  readonly causes: Pick<ReadCauses, "explain" | "explainFailure">;
  readonly hasLeader: () => boolean;
  readonly hubRoot: Path | undefined;
};

type Identity = Pick<WaitingReader, "gateway" | "address" | "caller" | "pod" | "path">;

type Reader = {
  readonly identity: Identity;
  readonly sinceMs: number;
  /** The last sample at which one of its reads waited, and how many did. */
  sampledMs: number;
  reads: number;
  /** Oldest first. */
  readonly samples: ReadCause[];
  failure?: { readonly cause: ReadCause; readonly atMs: number; readonly file: FileVersionId | undefined } | undefined;
};

export class WaitingReaders implements ReadObserver {
  readonly #deps: WaitingReadersDependencies;
  /** Longest wait first. */
  readonly #readers = new Map<string, Reader>();
  /** The files of all failures, so that other reads end without a lookup of their reader. */
  #failedFiles = new Set<FileVersionId | undefined>();

  constructor(dependencies: WaitingReadersDependencies) {
    this.#deps = dependencies;
  }

  explain(read: PendingRead): ReadCause | undefined {
    return this.#deps.causes.explain(read);
  }

  onSample(waiting: ReadonlyMap<PendingRead, ReadCause>): void {
    const nowMs = this.#deps.clock.monotonicMs();
    this.#expire(nowMs);
    const byReader = Map.groupBy(waiting, ([read]) => this.#track(read, nowMs));
    for (const [reader, reads] of byReader) {
      if (reader === undefined) continue;
      const causes = reads.map(([, cause]) => cause);
      reader.sampledMs = nowMs;
      reader.reads = reads.length;
      reader.samples.push(causes.reduce((a, b) => (waitCauses.indexOf(b.cause) < waitCauses.indexOf(a.cause) ? b : a)));
      if (reader.samples.length > waitingReaderLimits.samplesMax) reader.samples.shift();
    }
  }

  onEnd(read: PendingRead, isFailed: boolean, last: ReadCause | undefined): void {
    const file = read.file?.id;
    if (!isFailed) {
      if (file === undefined || !(this.#failedFiles.has(file) || this.#failedFiles.has(undefined))) return;
      const { gateway, client, path } = read;
      // A reader whose lookup has failed is known by the path that it requested.
      for (const named of [read, { gateway, client, path, file: undefined }]) {
        const reader = this.#readers.get(keyOf(this.#identify(named)));
        if (reader?.failure !== undefined && (reader.failure.file ?? file) === file) reader.failure = undefined;
      }
      return;
    }
    // A read that timed out has the cause for which it waited.
    const cause = this.#deps.causes.explainFailure(read) ?? last;
    if (cause === undefined || cause.cause === "transferring") return;
    const atMs = this.#deps.clock.monotonicMs();
    const reader = this.#track(read, atMs);
    if (reader === undefined) return;
    reader.failure = { cause, atMs, file };
    this.#failedFiles.add(file);
  }

  /** Longest wait first. */
  list(): WaitingReader[] {
    const nowMs = this.#deps.clock.monotonicMs();
    this.#expire(nowMs);
    return [...this.#readers.values()].flatMap(({ identity, sinceMs, sampledMs, reads, samples, failure }) => {
      const isWaiting = nowMs - sampledMs < waitingReaderLimits.gapMs;
      const sampled = isWaiting ? mostFrequent(samples) : undefined;
      // A retry looks like a transfer until it fails too.
      const isRetrying = samples.length < waitingReaderLimits.samplesMax;
      const cause = isRetrying ? (failure?.cause ?? sampled) : (sampled ?? failure?.cause);
      const waitedMs = Math.round(Math.max(sampledMs, failure?.atMs ?? sinceMs) - sinceMs);
      if (cause === undefined || (failure === undefined && waitedMs < waitingReaderLimits.reportedAfterMs)) return [];
      return {
        ...identity,
        why: cause,
        // Otherwise the answer would change with every retry.
        reads: isWaiting && cause.cause !== failure?.cause.cause ? reads : 0,
        waitedMs,
        idleMs: Math.round(nowMs - sinceMs) - waitedMs,
      };
    });
  }

  #track(read: PendingRead, nowMs: number): Reader | undefined {
    if (read.client === undefined) return undefined;
    const identity = this.#identify(read);
    const key = keyOf(identity);
    if (!this.#readers.has(key) && this.#readers.size < waitingReaderLimits.trackedMax) {
      this.#readers.set(key, { identity, sinceMs: nowMs, sampledMs: Number.NEGATIVE_INFINITY, reads: 0, samples: [] });
    }
    return this.#readers.get(key);
  }

  #identify({ gateway, client, file, path }: Pick<PendingRead, "gateway" | "client" | "file" | "path">): Identity {
    const { remote = "", caller, pod } = client ?? {};
    const address = remote.startsWith("/") ? remote : remote.replace(/:\d+$/, "").replace(/^\[(?:::ffff:)?|\]$/g, "");
    const short = (text: string): string => text.slice(0, waitLimits.detailCharactersMax);
    return {
      gateway,
      address: short(address),
      ...(caller === undefined ? {} : { caller: short(caller) }),
      ...(pod === undefined ? {} : { pod: short(pod) }),
      path: file === undefined ? (path ?? rootPath) : likelyModelOf(file.path, this.#deps.hubRoot),
    };
  }

  #expire(nowMs: number): void {
    if (this.#readers.size === 0) return;
    const { gapMs, failedMs } = waitingReaderLimits;
    this.#failedFiles = new Set();
    for (const [key, reader] of this.#readers) {
      const { failure } = reader;
      const isResolved = failure?.cause.cause === "no-leader" && this.#deps.hasLeader();
      if (failure !== undefined && (nowMs - failure.atMs >= failedMs || isResolved)) reader.failure = undefined;
      if (reader.failure !== undefined) this.#failedFiles.add(reader.failure.file);
      if (nowMs - reader.sampledMs < gapMs) continue;
      reader.samples.length = 0;
      if (reader.failure === undefined) this.#readers.delete(key);
    }
  }
}

export function addWaitingReaderMetrics(metrics: Metrics, readers: Pick<WaitingReaders, "list">): void {
  const byCause = (measure: (readers: readonly WaitingReader[]) => number) => () => {
    const groups = Map.groupBy(readers.list(), ({ why }) => why.cause);
    return readerCauses.map((cause) => ({ labels: { cause }, value: measure(groups.get(cause) ?? []) }));
  };
  metrics.gaugeVector(
    "headpond_worker_waiting_readers",
    "Clients that wait for a model or have just failed to read it, by the cause that `headpond why` reports.",
    ["cause"],
    byCause(({ length }) => length),
  );
  metrics.gaugeVector(
    "headpond_worker_oldest_wait_seconds",
    "The longest wait among those clients, including their retries.",
    ["cause"],
    byCause(([oldest]) => (oldest?.waitedMs ?? 0) / 1000),
  );
}

function keyOf({ gateway, address, caller, pod, path }: Identity): string {
  return JSON.stringify([gateway, address, caller, pod, path]);
}

/** Of equally frequent causes, the latest. */
function mostFrequent(samples: readonly ReadCause[]): ReadCause | undefined {
  const groups = [...Map.groupBy(samples.toReversed(), ({ cause }) => cause).values()];
  return groups.toSorted((a, b) => b.length - a.length)[0]?.[0];
}
