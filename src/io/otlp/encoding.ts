/** Encodes spans as OTLP requests with OpenTelemetry's own serializers, and removes secrets from their texts. */

import { type HrTime, type SpanContext as OtelContext, SpanKind, SpanStatusCode } from "@opentelemetry/api";
import { JsonTraceSerializer, ProtobufTraceSerializer } from "@opentelemetry/otlp-transformer";
import {
  detectResources,
  type Resource,
  resourceAttributesEnvDetector,
  resourceFromAttributes,
  serviceNameEnvDetector,
} from "@opentelemetry/resources";
import type { ReadableSpan } from "@opentelemetry/sdk-trace";
import type { SecretRedactor } from "../../base/auth/secret-redaction.ts";
import type { SpanContext } from "../tracing/context.ts";
import type { TraceSettings } from "../tracing/settings.ts";
import type { Attributes, FinishedSpan } from "../tracing/span.ts";

/** Characters of an attribute or an error message. */
const textLengthMax = 1024;
/** The attribute for free text, which may quote a store's response or a signed URL. */
const detailAttribute = "headpond.wait.detail";
const scope = { name: "headpond" };

const formats = {
  "http/protobuf": { serializer: ProtobufTraceSerializer, contentType: "application/x-protobuf" },
  "http/json": { serializer: JsonTraceSerializer, contentType: "application/json" },
  grpc: { serializer: ProtobufTraceSerializer, contentType: "application/grpc" },
};

export type SpanEncoderOptions = {
  readonly protocol: TraceSettings["protocol"];
  /** Describes this process. `OTEL_SERVICE_NAME` and `OTEL_RESOURCE_ATTRIBUTES` override it. */
  readonly resource: () => Attributes;
  readonly redactor: SecretRedactor;
};

export class SpanEncoder {
  readonly #options: SpanEncoderOptions;
  readonly #configured = detectResources({ detectors: [resourceAttributesEnvDetector, serviceNameEnvDetector] });

  constructor(options: SpanEncoderOptions) {
    this.#options = options;
  }

  get contentType(): string {
    return formats[this.#options.protocol].contentType;
  }

  encode(spans: readonly FinishedSpan[]): Uint8Array {
    const resource = resourceFromAttributes(this.#options.resource()).merge(this.#configured);
    const readable = spans.map((span) => this.#readable(span, resource));
    return formats[this.#options.protocol].serializer.serializeRequest(readable) ?? new Uint8Array();
  }

  /** The spans that a successful response reports as rejected. */
  rejectedIn(body: Uint8Array): number {
    try {
      const { partialSuccess } = formats[this.#options.protocol].serializer.deserializeResponse(body);
      return Math.max(0, Number(partialSuccess?.rejectedSpans) || 0);
    } catch {
      // Some receivers answer in another format. The status counts.
      return 0;
    }
  }

  #readable(span: FinishedSpan, resource: Resource): ReadableSpan {
    const { name, kind, context, parent, startMs, durationMs, links, error } = span;
    const attributes: Record<string, string | number | boolean> = error ? { "error.type": error.code } : {};
    for (const [key, value] of Object.entries(span.attributes)) {
      if (typeof value === "string") attributes[key] = this.#text(value, key === detailAttribute);
      else if (value !== undefined) attributes[key] = value;
    }
    return {
      name,
      kind: kind === "server" ? SpanKind.SERVER : SpanKind.INTERNAL,
      spanContext: () => otelContext(context),
      ...(parent && { parentSpanContext: otelContext(parent, span.isParentRemote) }),
      startTime: hrTime(startMs),
      endTime: hrTime(startMs + durationMs),
      duration: hrTime(durationMs),
      status: error
        ? { code: SpanStatusCode.ERROR, message: this.#text(error.message, true) }
        : { code: SpanStatusCode.UNSET },
      attributes,
      links: links.map((link) => ({ context: otelContext(link) })),
      events: [],
      ended: true,
      resource,
      instrumentationScope: scope,
      droppedAttributesCount: 0,
      droppedEventsCount: 0,
      droppedLinksCount: 0,
    };
  }

  /** Redacts before it cuts, because part of a secret is no longer recognized. */
  #text(text: string, isFree: boolean): string {
    return (isFree ? this.#options.redactor.text(text) : text).slice(0, textLengthMax).toWellFormed();
  }
}

function otelContext({ traceId, spanId, isSampled }: SpanContext, isRemote = false): OtelContext {
  return { traceId, spanId, traceFlags: isSampled ? 1 : 0, isRemote };
}

function hrTime(ms: number): HrTime {
  return [Math.floor(ms / 1000), Math.floor((ms % 1000) * 1e6)];
}
