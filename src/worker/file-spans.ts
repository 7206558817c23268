/**
 * The spans of files on this worker: one for each file of a load, and one for each read that has to wait. Their waits
 * come from the samples of `ReadWaits`, so nothing is done per block.
 *
 * A block is fetched once for all who need it. The oldest open span of a file therefore owns the fetch, and later spans
 * of that file link to it.
 */

import { HeadpondError } from "../base/errors.ts";
import type { FileDescriptor } from "../base/file.ts";
import type { FileVersionId, JobId } from "../base/ids.ts";
import type { Clock } from "../io/clock.ts";
import type { EndedWait, PendingRead, ReadObserver, ReadWaits } from "../io/read-waits.ts";
import { parseTraceparent, type SpanContext } from "../io/tracing/context.ts";
import type { Attributes, Span } from "../io/tracing/span.ts";
import type { Tracer } from "../io/tracing/tracer.ts";

export const fileSpanLimits = {
  /** Spans of files, or groups of small files, that one worker exports for one load. */
  perLoadMax: 256,
} as const;

/** The span of one file of a load. It stays open while the file waits for a budget. */
export type LoadFileSpan = {
  readonly span: Span;
  /** The worker begins or continues to fetch the file. */
  resume(): void;
  holdForBudget(): void;
  end(): void;
};

type OpenRead = { readonly span: Span; file: FileVersionId | undefined };

export class FileSpans {
  /** Set once, when the worker's parts are joined. */
  waits: Pick<ReadWaits, "begin"> | undefined;
  readonly #tracer: Tracer;
  readonly #clock: Clock;
  /** Oldest first. Bounded by the limits on pending reads and active files. */
  readonly #open = new Map<FileVersionId, Set<Span>>();
  readonly #reads = new Map<PendingRead, OpenRead>();
  readonly #loads = new Map<JobId, { parent: SpanContext | undefined; count: number }>();

  constructor(tracer: Tracer, clock: Clock) {
    this.#tracer = tracer;
    this.#clock = clock;
  }

  /** The span that owns the file's fetch, if any. */
  ownerOf(file: FileVersionId): Span | undefined {
    return this.#open.get(file)?.values().next().value;
  }

  /** Adds the spans of waiting reads to `observer`. */
  observing(observer: ReadObserver): ReadObserver {
    return {
      explain: (read) => observer.explain(read),
      onSample: (waiting) => {
        observer.onSample(waiting);
        for (const read of waiting.keys()) if (read.gateway !== "load") this.#noteWaiting(read);
      },
      onEnd: (read, isFailed, last) => {
        observer.onEnd(read, isFailed, last);
        if (this.#reads.size > 0) this.#endRead(read, isFailed);
      },
    };
  }

  /** Notes the trace of a load's order. A new leader sends another one. */
  ordered(job: JobId, traceparent: string | undefined): void {
    this.#loads.getOrInsertComputed(job, () => ({ parent: undefined, count: 0 })).parent =
      parseTraceparent(traceparent);
  }

  forget(job: JobId): void {
    this.#loads.delete(job);
  }

  beginGroup(job: JobId, count: number): Span {
    return this.#startInLoad("load small files", job, { "headpond.file.count": count });
  }

  beginFile(job: JobId, file: FileDescriptor): LoadFileSpan {
    const span = this.#startInLoad("load file", job, attributesOf(file));
    let read: PendingRead | undefined;
    let heldMs: number | undefined;
    const pause = (): void => {
      read?.end(false);
      this.#leave(file.id, span);
      if (heldMs !== undefined) span.waited({ cause: "budget", startMs: heldMs, endMs: this.#clock.monotonicMs() });
      heldMs = undefined;
    };
    return {
      span,
      resume: () => {
        pause();
        this.#enter(file.id, span);
        read = this.waits?.begin("load");
        if (read !== undefined) Object.assign(read, { file, onWait: (wait: EndedWait) => addWait(span, wait) });
      },
      holdForBudget: () => {
        pause();
        heldMs = this.#clock.monotonicMs();
      },
      end: () => {
        pause();
        span.end();
      },
    };
  }

  #startInLoad(name: string, job: JobId, attributes: Attributes): Span {
    const load = this.#loads.get(job);
    const isOmitted = load === undefined || ++load.count > fileSpanLimits.perLoadMax;
    return this.#tracer.start(name, {
      parent: load?.parent,
      isOmitted,
      attributes: { "headpond.job.id": job, ...attributes },
    });
  }

  #noteWaiting(read: PendingRead): void {
    const open = this.#reads.getOrInsertComputed(read, (): OpenRead => {
      const span = this.#tracer.start("read file", { parent: read.span, startMs: read.startMs });
      read.onWait = (wait) => addWait(span, wait);
      return { span, file: undefined };
    });
    // A read may wait for metadata before it has a file.
    if (open.file !== undefined || read.file === undefined) return;
    open.file = read.file.id;
    this.#enter(open.file, open.span);
  }

  #endRead(read: PendingRead, isFailed: boolean): void {
    const { span, file } = this.#reads.get(read) ?? {};
    if (span === undefined) return;
    this.#reads.delete(read);
    if (file !== undefined) this.#leave(file, span);
    span.set({
      ...(read.file === undefined ? { "headpond.path": read.path } : attributesOf(read.file)),
      "headpond.gateway": read.gateway,
      "headpond.client": read.client?.remote,
      "headpond.client.pod": read.client?.pod,
    });
    const isAborted = read.error instanceof HeadpondError && read.error.code === "cancelled";
    if (isFailed && !isAborted) span.fail(read.error ?? new HeadpondError("unavailable", "the read failed"));
    span.end();
  }

  #enter(file: FileVersionId, span: Span): void {
    const owner = this.ownerOf(file);
    if (owner !== undefined) span.link(owner);
    this.#open.getOrInsertComputed(file, () => new Set()).add(span);
  }

  #leave(file: FileVersionId, span: Span): void {
    const spans = this.#open.get(file);
    if (spans?.delete(span) === true && spans.size === 0) this.#open.delete(file);
  }
}

function attributesOf({ id, path, sizeBytes }: FileDescriptor): Attributes {
  return { "headpond.path": path, "headpond.file.id": id, "headpond.file.size_bytes": sizeBytes };
}

function addWait(span: Span, { cause, detail, peer, budget, startMs, endMs }: EndedWait): void {
  // Bytes that arrive without delay are the work itself.
  if (cause === "transferring") return;
  const attributes = { "headpond.wait.detail": detail, "headpond.wait.peer": peer, "headpond.wait.budget": budget };
  span.waited({ cause, startMs, endMs, attributes });
}
