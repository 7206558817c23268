/**
 * One operation of a trace, and the current span of an asynchronous call chain.
 *
 * Spans also exist while no exporter is configured, to give logs an id and to sum up waits. Such a span costs one small
 * object: its ids are drawn only when a log line, a response or a request to another node needs them.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { type HeadpondError, toHeadpondError } from "../../base/errors.ts";
import { formatTraceparent, randomId, type SpanContext, traceparentHeader } from "./context.ts";

/** Never a header, a query string or a URL: these may contain secrets. */
export type Attributes = Readonly<Record<string, string | number | boolean | undefined>>;
export type SpanKind = "internal" | "server";

/** Times are on the monotonic clock. */
export type SpanWait = {
  readonly cause: string;
  readonly startMs: number;
  readonly endMs: number;
  readonly attributes?: Attributes | undefined;
};

export type FinishedSpan = {
  readonly name: string;
  readonly kind: SpanKind;
  readonly context: SpanContext;
  readonly parent: SpanContext | undefined;
  readonly isParentRemote: boolean;
  /** Wall clock. */
  readonly startMs: number;
  readonly durationMs: number;
  readonly attributes: Attributes;
  readonly links: readonly SpanContext[];
  readonly error: HeadpondError | undefined;
};

/** What spans need of their tracer. */
export interface SpanSink {
  readonly isExporting: boolean;
  nowMs(): number;
  wallMs(monotonicMs: number): number;
  samples(traceId: string, parent: SpanContext | undefined): boolean;
  export(span: FinishedSpan): void;
  /** Receives operations that have waited or failed, sampled or not. */
  review(span: FinishedSpan, waitedMs: ReadonlyMap<string, number>): void;
}

export type SpanOptions = {
  readonly kind?: SpanKind;
  /** Absent: the span begins a trace. */
  readonly parent?: Span | SpanContext | undefined;
  readonly attributes?: Attributes;
  /** Monotonic. Default: now. */
  readonly startMs?: number;
  /** Leaves the span and its descendants out of the export, to limit the size of a trace. */
  readonly isOmitted?: boolean;
};

export const spanLimits = {
  /** Waits with one cause become one span if they are at most this far apart. A read waits again for every block. */
  waitGapMs: 1000,
  /** Wait spans per operation. After that, all further waits with one cause become one span. */
  waitSpansMax: 32,
  /** Links per span. */
  linksMax: 16,
} as const;

type MergedWait = { readonly first: SpanWait; endMs: number; waitedMs: number; count: number };

const current = new AsyncLocalStorage<Span | undefined>();

/** The span of the running call chain. Timers and loops that outlive the span that started them have none. */
export function currentSpan(): Span | undefined {
  const span = current.getStore();
  return span === undefined || span.hasEnded ? undefined : span;
}

/** The HTTP header that continues the current trace on another node. Not for under stores or other third parties. */
export function traceHeaders(): Record<string, string> {
  const span = currentSpan();
  return span === undefined ? {} : { [traceparentHeader]: formatTraceparent(span.context) };
}

/** Calls `work`, with `span` as the current span of everything that it starts. */
export function inSpan<Args extends unknown[], Result>(
  span: Span | undefined,
  work: (...args: Args) => Result,
  ...args: Args
): Result {
  return span === undefined ? work(...args) : current.run(span, work, ...args);
}

export class Span {
  /** From a small set, so that a collector can group by it. Values belong in attributes. */
  name: string;
  readonly #sink: SpanSink;
  readonly #kind: SpanKind;
  readonly #parent: Span | SpanContext | undefined;
  readonly #startMs: number;
  readonly #isOmitted: boolean;
  #attributes: Attributes | undefined;
  #context: SpanContext | undefined;
  #links: SpanContext[] | undefined;
  #error: HeadpondError | undefined;
  /** The latest wait of each cause, which a further one may extend. */
  #openWaits: Map<string, MergedWait> | undefined;
  #waitedMs: Map<string, number> | undefined;
  #waitSpans = 0;
  #hasEnded = false;

  constructor(sink: SpanSink, name: string, options: SpanOptions) {
    this.name = name;
    this.#sink = sink;
    this.#kind = options.kind ?? "internal";
    this.#parent = options.parent;
    this.#attributes = options.attributes;
    this.#startMs = options.startMs ?? sink.nowMs();
    this.#isOmitted = options.isOmitted === true;
  }

  /** What other spans and nodes get as their parent. */
  get context(): SpanContext {
    this.#context ??= this.#newContext();
    return this.#context;
  }

  /** Whether the trace's id is in use: in an export, by the caller, in a log line or on another node. */
  get hasId(): boolean {
    return this.#context !== undefined || this.#parent !== undefined || this.#sink.isExporting;
  }

  /** False if attributes would be discarded, so that a hot path need not compute them. */
  get isObserved(): boolean {
    return this.#error !== undefined || this.#waitedMs !== undefined || this.#isExported();
  }

  get hasEnded(): boolean {
    return this.#hasEnded;
  }

  set(attributes: Attributes): void {
    this.#attributes = { ...this.#attributes, ...attributes };
  }

  /** Records that this operation shares the work of another one. */
  link(other: Span): void {
    if (!this.#isExported() || !other.context.isSampled) return;
    this.#links ??= [];
    if (this.#links.length < spanLimits.linksMax && !this.#links.includes(other.context))
      this.#links.push(other.context);
  }

  /** The first error counts. */
  fail(error: unknown): void {
    this.#error ??= toHeadpondError(error);
  }

  /** Records a finished wait. It becomes a child span, together with its neighbours of the same cause. */
  waited(wait: SpanWait): void {
    const { cause, startMs, endMs } = wait;
    if (this.#hasEnded || endMs <= startMs) return;
    this.#waitedMs ??= new Map();
    this.#waitedMs.set(cause, (this.#waitedMs.get(cause) ?? 0) + endMs - startMs);
    if (!this.#isExported()) return;
    this.#openWaits ??= new Map();
    const open = this.#openWaits.get(cause);
    const { waitGapMs, waitSpansMax } = spanLimits;
    if (open !== undefined && (startMs - open.endMs <= waitGapMs || this.#waitSpans >= waitSpansMax)) {
      open.endMs = Math.max(open.endMs, endMs);
      open.waitedMs += endMs - startMs;
      open.count++;
      return;
    }
    if (open !== undefined) this.#exportWait(open);
    this.#waitSpans++;
    this.#openWaits.set(cause, { first: wait, endMs, waitedMs: endMs - startMs, count: 1 });
  }

  /** `endMs` is monotonic. Later calls do nothing. */
  end(endMs?: number): void {
    if (this.#hasEnded) return;
    this.#hasEnded = true;
    if (!this.isObserved) return;
    for (const open of this.#openWaits?.values() ?? []) this.#exportWait(open);
    const finished: FinishedSpan = {
      name: this.name,
      kind: this.#kind,
      context: this.context,
      parent: this.#parentContext(),
      isParentRemote: !(this.#parent instanceof Span),
      startMs: this.#sink.wallMs(this.#startMs),
      durationMs: (endMs ?? this.#sink.nowMs()) - this.#startMs,
      attributes: this.#attributes ?? {},
      links: this.#links ?? [],
      error: this.#error,
    };
    if (this.#isExported()) this.#sink.export(finished);
    if (this.#waitedMs !== undefined || this.#error !== undefined)
      this.#sink.review(finished, this.#waitedMs ?? new Map());
  }

  #isExported(): boolean {
    return this.#sink.isExporting && this.context.isSampled;
  }

  #parentContext(): SpanContext | undefined {
    return this.#parent instanceof Span ? this.#parent.context : this.#parent;
  }

  #newContext(): SpanContext {
    const parent = this.#parentContext();
    // A node that exports nothing passes its caller's span on, which leaves no gap in the trace.
    if (parent !== undefined && !this.#sink.isExporting && !this.#isOmitted) return parent;
    const traceId = parent?.traceId ?? randomId(16);
    if (this.#isOmitted) return { traceId, spanId: randomId(8), isSampled: false };
    const isSampled =
      this.#parent instanceof Span ? this.#parent.context.isSampled : this.#sink.samples(traceId, parent);
    return { traceId, spanId: randomId(8), isSampled };
  }

  #exportWait({ first: { cause, startMs, attributes }, endMs, waitedMs, count }: MergedWait): void {
    this.#sink.export({
      name: `wait ${cause}`,
      kind: "internal",
      context: { traceId: this.context.traceId, spanId: randomId(8), isSampled: true },
      parent: this.context,
      isParentRemote: false,
      startMs: this.#sink.wallMs(startMs),
      durationMs: endMs - startMs,
      attributes: {
        ...attributes,
        "headpond.wait.cause": cause,
        "headpond.wait.count": count,
        "headpond.wait.total_ms": Math.round(waitedMs),
      },
      links: [],
      error: undefined,
    });
  }
}
