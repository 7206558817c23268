/**
 * Starts the spans of one master, worker or command. Sampled spans go to the exporter, if there is one. Slow and failed
 * operations are logged in any case, with the causes of their waits and their trace id.
 */

import type { Clock } from "../clock.ts";
import type { Logger } from "../logger.ts";
import type { SpanContext } from "./context.ts";
import { type FinishedSpan, Span, type SpanOptions, type SpanSink } from "./span.ts";

export interface SpanExporter {
  /** Decides for the first span of a trace in this process. */
  samples(traceId: string, parent: SpanContext | undefined): boolean;
  /** Never throws or blocks. Drops the span if too many are queued. */
  export(span: FinishedSpan): void;
  /** Tries to send the queued spans, for a short time. Never rejects. */
  close(): Promise<void>;
}

export type TracerOptions = {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly exporter?: SpanExporter | undefined;
  /** An operation is logged as slow if its waits add up to this. */
  readonly slowMs: number;
};

export const operationLogLimits = {
  /** Slow operations, and again failed requests, that are logged per window. The next line counts the omitted ones. */
  linesMax: 30,
  windowMs: 60_000,
} as const;

/** The offset between the clocks is renewed only if it is off by more, so that rounding does not reorder spans. */
const clockDriftMs = 5;

export class Tracer implements SpanSink {
  readonly isExporting: boolean;
  readonly #options: TracerOptions;
  readonly #slowLines = new LineQuota();
  readonly #failedLines = new LineQuota();
  #wallOffsetMs = 0;

  constructor(options: TracerOptions) {
    this.#options = options;
    this.isExporting = options.exporter !== undefined;
  }

  start(name: string, options: SpanOptions = {}): Span {
    return new Span(this, name, options);
  }

  async close(): Promise<void> {
    await this.#options.exporter?.close();
  }

  nowMs(): number {
    return this.#options.clock.monotonicMs();
  }

  wallMs(monotonicMs: number): number {
    const offsetMs = this.#options.clock.wallMs() - this.nowMs();
    if (Math.abs(offsetMs - this.#wallOffsetMs) > clockDriftMs) this.#wallOffsetMs = offsetMs;
    return monotonicMs + this.#wallOffsetMs;
  }

  samples(traceId: string, parent: SpanContext | undefined): boolean {
    return this.#options.exporter?.samples(traceId, parent) ?? false;
  }

  export(span: FinishedSpan): void {
    this.#options.exporter?.export(span);
  }

  review(span: FinishedSpan, waitedMs: ReadonlyMap<string, number>): void {
    const { logger, slowMs } = this.#options;
    const { name, kind, context, durationMs, attributes, error } = span;
    // Loads log their own failures.
    const isFailedRequest = error !== undefined && kind === "server";
    if (!isFailedRequest && [...waitedMs.values()].reduce((sum, ms) => sum + ms, 0) < slowMs) return;
    const omitted = (isFailedRequest ? this.#failedLines : this.#slowLines).take(this.nowMs());
    if (omitted === undefined) return;
    const waits = [...waitedMs].sort(([, a], [, b]) => b - a).map(([cause, ms]) => [cause, Math.round(ms)] as const);
    const fields = {
      traceId: context.traceId,
      operation: name,
      durationMs: Math.round(durationMs),
      ...(waits.length > 0 && { cause: waits[0]?.[0], waitedMs: Object.fromEntries(waits) }),
      ...(error && { code: error.code, error: error.message }),
      attributes,
      ...(omitted > 0 && { omitted }),
    };
    if (isFailedRequest) logger.warn("failed request", fields);
    else logger.info("slow operation", fields);
  }
}

class LineQuota {
  #windowEndMs = Number.NEGATIVE_INFINITY;
  #lines = 0;
  #omitted = 0;

  /** Undefined if the line must be omitted. Otherwise the number of lines omitted since the last one. */
  take(nowMs: number): number | undefined {
    if (nowMs >= this.#windowEndMs) [this.#windowEndMs, this.#lines] = [nowMs + operationLogLimits.windowMs, 0];
    if (this.#lines++ >= operationLogLimits.linesMax) {
      this.#omitted++;
      return undefined;
    }
    const omitted = this.#omitted;
    this.#omitted = 0;
    return omitted;
  }
}
