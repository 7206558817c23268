/**
 * Sends spans to a collector with OTLP over HTTP or gRPC, one batch at a time from a bounded queue. A slow or dead collector
 * only causes spans to be dropped and counted. Requests go through `HttpClient` instead of OpenTelemetry's exporter, so
 * that they use the same proxies and CAs as all other outbound traffic.
 *
 * Import this file dynamically: the OpenTelemetry packages are loaded only if tracing is on.
 */

import { promisify } from "node:util";
import { gzip } from "node:zlib";
import { ROOT_CONTEXT } from "@opentelemetry/api";
import { SamplingDecision, TraceIdRatioBasedSampler } from "@opentelemetry/sdk-trace";
import { exponentialMs } from "../../base/backoff.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import { KiB } from "../../base/units.ts";
import type { Clock, Timer } from "../clock.ts";
import { HttpClient } from "../http/client.ts";
import type { Logger } from "../logger.ts";
import { type OutboundSettings, withAuthority } from "../outbound/settings.ts";
import { timeoutSignal } from "../timeout-signal.ts";
import type { SpanContext } from "../tracing/context.ts";
import type { TraceSettings } from "../tracing/settings.ts";
import type { FinishedSpan } from "../tracing/span.ts";
import type { SpanExporter } from "../tracing/tracer.ts";
import { SpanEncoder, type SpanEncoderOptions } from "./encoding.ts";
import { callGrpc } from "./grpc.ts";

export const otlpLimits = {
  /** Attempts per batch of spans, if the collector is unreachable or asks for a retry. */
  attemptsMax: 3,
  /** Pause after a failed attempt, unless the collector asks for another one. It doubles with each failure in a row. */
  pauseMinMs: 1000,
  pauseMaxMs: 30_000,
  /** How long a stopping process or an ending command waits for the collector. */
  closeTimeoutMs: 1000,
  responseBytesMax: 64 * KiB,
} as const;

/** The statuses that OTLP defines as temporary. */
const retryableStatuses = [429, 502, 503, 504];

export type OtlpExporterOptions = Omit<SpanEncoderOptions, "protocol"> & {
  readonly settings: TraceSettings;
  readonly outbound: OutboundSettings;
  readonly clock: Clock;
  readonly logger: Logger;
  /** Every span is counted once. `dropped`: the queue was full. */
  readonly count: (spans: number, result: "exported" | "dropped" | "failed") => void;
};

export class OtlpExporter implements SpanExporter {
  readonly #options: OtlpExporterOptions;
  readonly #encoder: SpanEncoder;
  readonly #sampler: TraceIdRatioBasedSampler;
  readonly #outbound: OutboundSettings;
  readonly #http: HttpClient;
  /** A batch stays at the front until it is sent or dropped. */
  readonly #queue: FinishedSpan[] = [];
  #attempts = 0;
  #failures = 0;
  #timer: Timer | undefined;
  #sending: Promise<void> | undefined;
  #closing: Promise<void> | undefined;
  readonly #givenUp = new AbortController();

  constructor(options: OtlpExporterOptions) {
    const { settings, clock } = options;
    this.#options = options;
    this.#encoder = new SpanEncoder({ ...options, protocol: settings.protocol });
    this.#sampler = new TraceIdRatioBasedSampler(settings.ratio);
    this.#outbound = withAuthority(options.outbound, "OTEL_EXPORTER_OTLP_CERTIFICATE", settings.certificate);
    this.#http = new HttpClient({ clock, outbound: this.#outbound, limits: { readBufferBytes: 4 * KiB } });
  }

  samples(traceId: string, parent: SpanContext | undefined): boolean {
    if (parent !== undefined && this.#options.settings.followsParent) return parent.isSampled;
    return this.#sampler.shouldSample(ROOT_CONTEXT, traceId).decision === SamplingDecision.RECORD_AND_SAMPLED;
  }

  export(span: FinishedSpan): void {
    const { settings, count } = this.#options;
    if (this.#closing !== undefined || this.#queue.length >= settings.queuedSpansMax) return count(1, "dropped");
    const length = this.#queue.push(span);
    if (this.#sending !== undefined) return;
    if (length === settings.batchSpansMax && this.#failures === 0) this.#sendIn(0);
    else if (this.#timer === undefined) this.#sendIn(settings.delayMs);
  }

  close(): Promise<void> {
    this.#closing ??= this.#close();
    return this.#closing;
  }

  #sendIn(delayMs: number): void {
    this.#timer?.clear();
    this.#timer = this.#options.clock.timer(delayMs, () => {
      this.#timer = undefined;
      this.#sending = this.#sendBatch().then((pauseMs) => {
        const { batchSpansMax, delayMs } = this.#options.settings;
        this.#sending = undefined;
        if (this.#closing !== undefined || this.#queue.length === 0) return;
        this.#sendIn(pauseMs ?? (this.#queue.length >= batchSpansMax ? 0 : delayMs));
      });
    });
  }

  /** Resolves with the pause before the next attempt if this one has failed. Never rejects. */
  async #sendBatch(): Promise<number | undefined> {
    const { settings, count, logger, redactor } = this.#options;
    const batch = this.#queue.slice(0, settings.batchSpansMax);
    const finish = (failed: number): void => {
      this.#queue.splice(0, batch.length);
      this.#attempts = 0;
      count(batch.length - failed, "exported");
      count(failed, "failed");
    };
    try {
      finish(Math.min(batch.length, await this.#send(batch)));
      if (this.#failures > 0) logger.info("traces are exported again");
      this.#failures = 0;
      return undefined;
    } catch (thrown) {
      const { retryable, message, details } = toHeadpondError(thrown);
      if (!retryable || ++this.#attempts >= otlpLimits.attemptsMax) finish(batch.length);
      if (this.#failures === 0) {
        logger.warn("could not export traces", {
          collector: new URL(settings.url).host,
          error: redactor.text(message),
        });
      }
      const backoffMs = exponentialMs(this.#failures++, otlpLimits.pauseMinMs, otlpLimits.pauseMaxMs);
      return Math.min(otlpLimits.pauseMaxMs, Number(details?.["retryAfterMs"]) || backoffMs);
    }
  }

  /** Resolves with the number of spans that the collector has rejected. */
  async #send(batch: readonly FinishedSpan[]): Promise<number> {
    const { isCompressed, protocol, timeoutMs } = this.#options.settings;
    const encoded = this.#encoder.encode(batch);
    using deadline = timeoutSignal(this.#options.clock, timeoutMs, {
      signal: this.#givenUp.signal,
      message: `the collector did not respond within ${timeoutMs} ms`,
    });
    const body = isCompressed ? await promisify(gzip)(encoded) : encoded;
    const { signal } = deadline;
    return this.#encoder.rejectedIn(await (protocol === "grpc" ? this.#call(body, signal) : this.#post(body, signal)));
  }

  #call(message: Uint8Array, signal: AbortSignal): Promise<Uint8Array> {
    const { url, headers, isCompressed } = this.#options.settings;
    const { responseBytesMax } = otlpLimits;
    const outbound = this.#outbound;
    return callGrpc({ url: new URL(url), headers, message, isCompressed, responseBytesMax, outbound, signal });
  }

  async #post(body: Uint8Array, signal: AbortSignal): Promise<Uint8Array> {
    const { url, headers, isCompressed, timeoutMs } = this.#options.settings;
    const response = await this.#http.request({
      method: "POST",
      url,
      headers: {
        ...headers,
        "content-type": this.#encoder.contentType,
        ...(isCompressed && { "content-encoding": "gzip" }),
      },
      body,
      signal,
      idleTimeoutMs: timeoutMs,
    });
    const { status } = response;
    if (status >= 200 && status < 300) return response.bytes(otlpLimits.responseBytesMax);
    // The body is not shown, because it may repeat the credentials.
    response.destroy();
    throw new HeadpondError("unavailable", `the collector responded with status ${status}`, {
      retryable: retryableStatuses.includes(status),
      details: { retryAfterMs: Math.max(0, Number(response.headers["retry-after"]) * 1000 || 0) },
    });
  }

  async #close(): Promise<void> {
    const { clock, count } = this.#options;
    const { closeTimeoutMs } = otlpLimits;
    this.#timer?.clear();
    const timer = clock.timer(closeTimeoutMs, () => {
      this.#givenUp.abort(new HeadpondError("timeout", `the collector did not respond within ${closeTimeoutMs} ms`));
    });
    await this.#sending;
    while (this.#queue.length > 0 && (await this.#sendBatch()) === undefined);
    timer.clear();
    count(this.#queue.splice(0).length, "failed");
    await this.#http.close();
  }
}
