/** An OTLP receiver for tests. It decodes JSON requests, and keeps the bodies of all for other decoders. */

import { createServer, type IncomingHttpHeaders, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { buffer } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { gunzipSync } from "node:zlib";

export type ReceivedSpan = {
  readonly name: string;
  readonly traceId: string;
  readonly spanId: string;
  readonly parentSpanId?: string;
  readonly status?: { readonly code?: number; readonly message?: string };
  readonly links?: readonly { readonly traceId: string; readonly spanId: string }[];
  /** Those of the span and of its resource, as text. */
  readonly attributes: Readonly<Record<string, string>>;
};

type Attributed = { readonly attributes?: readonly { readonly key: string; readonly value: object }[] };
type TraceRequest = {
  readonly resourceSpans: readonly {
    readonly resource: Attributed;
    readonly scopeSpans: readonly { readonly spans: readonly (Omit<ReceivedSpan, "attributes"> & Attributed)[] }[];
  }[];
};

/** The spans of a request in OTLP's JSON encoding. */
export function spansOf(json: string): ReceivedSpan[] {
  return (JSON.parse(json) as TraceRequest).resourceSpans.flatMap(({ resource, scopeSpans }) =>
    scopeSpans
      .flatMap(({ spans }) => spans)
      .map((span) => {
        const all = [...(resource.attributes ?? []), ...(span.attributes ?? [])];
        return {
          ...span,
          attributes: Object.fromEntries(all.map(({ key, value }) => [key, String(Object.values(value)[0])])),
        };
      }),
  );
}

export class TraceCollector {
  readonly requests: { readonly headers: IncomingHttpHeaders; readonly body: Buffer }[] = [];
  readonly spans: ReceivedSpan[] = [];
  /** Replaces the normal response. The request's spans are then not added to `spans`. */
  respond: ((response: ServerResponse) => void) | undefined;
  readonly #server = createServer((request, response) => {
    buffer(request).then(
      (received) => {
        const { headers } = request;
        const body = headers["content-encoding"] === "gzip" ? gunzipSync(received) : received;
        this.requests.push({ headers, body });
        if (this.respond !== undefined) return this.respond(response);
        const isJson = headers["content-type"] === "application/json";
        if (isJson) this.spans.push(...spansOf(body.toString()));
        return void response.end(isJson ? "{}" : "");
      },
      () => {},
    );
  });

  static async start(): Promise<TraceCollector> {
    const collector = new TraceCollector();
    await new Promise<void>((listening) => collector.#server.listen(0, "127.0.0.1", listening));
    return collector;
  }

  get url(): string {
    return `http://127.0.0.1:${(this.#server.address() as AddressInfo).port}`;
  }

  /** The variables of a process that exports to this collector without delay. */
  get environment(): Record<string, string> {
    return {
      OTEL_EXPORTER_OTLP_ENDPOINT: this.url,
      OTEL_EXPORTER_OTLP_PROTOCOL: "http/json",
      OTEL_BSP_SCHEDULE_DELAY: "20",
    };
  }

  /** Waits for the first span that has this name and passes `accepts`. */
  async span(name: string, accepts: (span: ReceivedSpan) => boolean = () => true): Promise<ReceivedSpan> {
    for (const endMs = Date.now() + 60_000; Date.now() < endMs; await sleep(20)) {
      const found = this.spans.find((span) => span.name === name && accepts(span));
      if (found !== undefined) return found;
    }
    throw new Error(`no matching span "${name}" among ${this.spans.map((span) => span.name).join(", ")}`);
  }

  async close(): Promise<void> {
    this.#server.closeAllConnections();
    await new Promise((closed) => this.#server.close(closed));
  }
}
