/**
 * Finds the reads that are waiting, and their causes, by sampling. A read only registers itself and keeps its position
 * current, so a cached read pays for one set entry and nothing is done per block. A wait that begins and ends between
 * two samples is not seen.
 */

import type { FileDescriptor } from "../base/file.ts";
import type { Path } from "../base/path.ts";
import type { ReadCause } from "../base/status/waits.ts";
import type { Clock } from "./clock.ts";
import { currentSpan, type Span } from "./tracing/span.ts";

export const readWaitLimits = {
  /** Interval between samples, while any read is pending. */
  sampleMs: 250,
} as const;

/** The sender of a read. Its fields are read at each sample, so they may be set later. */
export type ReadClient = {
  /** `host:port` of the client, or the directory of a FUSE mount. */
  readonly remote: string;
  /** The authenticated name. */
  readonly caller?: string | undefined;
  /** `namespace/name` */
  readonly pod?: string | undefined;
};

/** An uninterrupted wait with one cause. The times are monotonic. */
export type EndedWait = ReadCause & { readonly startMs: number; readonly endMs: number };

type FileRange = { readonly descriptor: number; readonly position: number; readonly lengthBytes: number };

/** The `ByteSink` of the SDK and of the worker. An HTTP response has both optional methods or neither. */
type ReadSink = {
  write(bytes: Uint8Array): Promise<void>;
  readonly sendFile?: (range: FileRange, onSent: (bytes: number) => void) => Promise<number>;
  readonly sendShared?: (bytes: Uint8Array) => Promise<void>;
};

/** The worker's part. None of the methods throws. */
export type ReadObserver = {
  /** Undefined if the read is not waiting for the cluster: its bytes are at hand, or its client is slow. */
  explain(read: PendingRead): ReadCause | undefined;
  onSample(waiting: ReadonlyMap<PendingRead, ReadCause>): void;
  /** `last` is the cause at the last sample, if the read was waiting then. */
  onEnd(read: PendingRead, isFailed: boolean, last: ReadCause | undefined): void;
};

export class PendingRead {
  /** `s3`, `hf`, `files`, `fuse` or `sdk`; or `load`, which is not a reader. */
  readonly gateway: string;
  readonly client: ReadClient | undefined;
  readonly startMs: number;
  /** The span of the request, if it has one. */
  readonly span: Span | undefined = currentSpan();
  /** The requested path, as far as it is known before the file is resolved. */
  path: Path | undefined;
  /** Undefined while the read waits for metadata. */
  file: FileDescriptor | undefined;
  /** The next byte that the read needs. Undefined: the first block of the file that is being fetched. */
  position: number | undefined;
  /** Bytes that were passed to a sink of `follow`. */
  sentBytes = 0;
  /** The error that ended the read, or that it is waiting out. */
  error: unknown;
  /** Called when a wait ends or changes its cause; at the latest in `end`. */
  onWait: ((wait: EndedWait) => void) | undefined;
  readonly #onEnd: (read: PendingRead, isFailed: boolean) => void;

  constructor(
    gateway: string,
    client: ReadClient | undefined,
    startMs: number,
    onEnd: (read: PendingRead, isFailed: boolean) => void,
  ) {
    this.gateway = gateway;
    this.client = client;
    this.startMs = startMs;
    this.#onEnd = onEnd;
  }

  /** Sets the file, and returns a sink that keeps `position` current. */
  follow(file: FileDescriptor, position: number, sink: ReadSink): ReadSink {
    const { sendFile, sendShared } = sink;
    this.file = file;
    this.position = position;
    const advance = (bytes: number): number => {
      this.position = (this.position ?? 0) + bytes;
      this.sentBytes += bytes;
      return bytes;
    };
    const write = (bytes: Uint8Array): Promise<void> => {
      advance(bytes.length);
      return sink.write(bytes);
    };
    if (sendFile === undefined || sendShared === undefined) return { write };
    return {
      write,
      sendFile: (range, onSent) => sendFile(range, (bytes) => onSent(advance(bytes))),
      sendShared: (bytes) => {
        advance(bytes.length);
        return sendShared(bytes);
      },
    };
  }

  /** Only the first call counts. */
  end(isFailed = this.error !== undefined): void {
    this.#onEnd(this, isFailed);
  }
}

type CurrentWait = { readonly cause: ReadCause; readonly startMs: number };

export class ReadWaits {
  readonly #clock: Clock;
  readonly #observer: ReadObserver;
  /** Bounded by the servers' limits on connections and requests. */
  readonly #pending = new Map<PendingRead, CurrentWait | undefined>();
  /** Bytes sent by the reads that have ended, by gateway. */
  readonly #sentBytes = new Map<string, number>();
  #sampledMs = Number.NEGATIVE_INFINITY;
  #isSampling = false;

  constructor(clock: Clock, observer: ReadObserver) {
    this.#clock = clock;
    this.#observer = observer;
  }

  /** `end` must follow. */
  begin(gateway: string, client?: ReadClient): PendingRead {
    const read = new PendingRead(gateway, client, this.#clock.monotonicMs(), this.#end);
    this.#pending.set(read, undefined);
    if (!this.#isSampling) this.#sampleLater();
    return read;
  }

  /** By gateway, including the reads that are pending. */
  sentBytes(): ReadonlyMap<string, number> {
    const totals = new Map(this.#sentBytes);
    for (const read of this.#pending.keys()) addSent(totals, read);
    return totals;
  }

  readonly #end = (read: PendingRead, isFailed: boolean): void => {
    const wait = this.#pending.get(read);
    if (!this.#pending.delete(read)) return;
    addSent(this.#sentBytes, read);
    if (wait !== undefined) read.onWait?.({ ...wait.cause, startMs: wait.startMs, endMs: this.#clock.monotonicMs() });
    this.#observer.onEnd(read, isFailed, wait?.cause);
  };

  #sampleLater(): void {
    this.#isSampling = true;
    this.#clock.timer(readWaitLimits.sampleMs, () => {
      this.#isSampling = false;
      if (this.#pending.size === 0) return;
      this.#sampleLater();
      this.#sample();
    });
  }

  #sample(): void {
    const nowMs = this.#clock.monotonicMs();
    const waiting = new Map<PendingRead, ReadCause>();
    for (const [read, before] of this.#pending) {
      const cause = this.#observer.explain(read);
      if (cause !== undefined) waiting.set(read, cause);
      if (cause?.cause === before?.cause.cause && cause?.peer === before?.cause.peer) continue;
      if (before !== undefined) read.onWait?.({ ...before.cause, startMs: before.startMs, endMs: nowMs });
      // A read that waits at its first sample has most likely waited from its start.
      const startMs = read.startMs >= this.#sampledMs ? read.startMs : nowMs;
      this.#pending.set(read, cause && { cause, startMs });
    }
    this.#sampledMs = nowMs;
    this.#observer.onSample(waiting);
  }
}

function addSent(totals: Map<string, number>, { gateway, sentBytes }: PendingRead): void {
  if (sentBytes > 0) totals.set(gateway, (totals.get(gateway) ?? 0) + sentBytes);
}
