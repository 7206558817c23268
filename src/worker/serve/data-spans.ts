/**
 * The spans of the data port. A client's read or write has its own. A peer requests a file block by block, so all its
 * requests for one file in one trace share a span, which ends when they pause.
 */

import { isHeadpondError } from "../../base/errors.ts";
import type { FileVersionId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import { RequestSpans, type RequestTracing } from "../../io/http/request-spans.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import { parseTraceparent, traceparentHeader } from "../../io/tracing/context.ts";
import type { Span } from "../../io/tracing/span.ts";
import type { Tracer } from "../../io/tracing/tracer.ts";
import type { FileSpans } from "../file-spans.ts";
import { plainBlocksPath } from "../peers/plain-blocks.ts";

export const dataSpanLimits = {
  /** Open spans of peers' requests. Further requests have none. */
  peerSpansMax: 1024,
  /** A peer's span ends after this long without a request. */
  peerIdleMs: 2000,
} as const;

const clientPath = /^\/v1\/(files|objects)\//;
/** Captures the file, except for a group of small files. */
const peerPath = new RegExp(`^(?:(?:/v1/blocks/|${plainBlocksPath})([\\d-]{1,40})/|/v1/groups$)`);

type Transfer = { readonly key: string; active: number; requests: number; lastMs: number };

export class DataSpans implements RequestTracing {
  readonly #tracer: Tracer;
  readonly #files: Pick<FileSpans, "ownerOf">;
  readonly #clock: Clock;
  readonly #clients: RequestSpans;
  readonly #spans = new Map<string, Span>();
  readonly #transfers = new Map<Span, Transfer>();

  constructor(tracer: Tracer, files: Pick<FileSpans, "ownerOf">, clock: Clock) {
    this.#tracer = tracer;
    this.#files = files;
    this.#clock = clock;
    this.#clients = new RequestSpans(tracer, "sdk");
  }

  begin(request: HttpRequest): Span | undefined {
    if (clientPath.test(request.path)) return this.#clients.begin(request);
    const traceparent = request.headers[traceparentHeader];
    const match = traceparent === undefined ? null : peerPath.exec(request.path);
    if (match === null) return undefined;
    const file = match[1] as FileVersionId | undefined;
    const key = `${traceparent} ${file}`;
    const span = this.#spans.get(key) ?? this.#open(key, request, file);
    const transfer = span && this.#transfers.get(span);
    if (span === undefined || transfer === undefined) return undefined;
    transfer.active++;
    transfer.requests++;
    const owner = file && this.#files.ownerOf(file);
    if (owner !== undefined) span.link(owner);
    return span;
  }

  end(span: Span, request: HttpRequest, response: HttpResponse): void {
    const transfer = this.#transfers.get(span);
    if (transfer === undefined) return this.#clients.end(span, request, response);
    transfer.active--;
    transfer.lastMs = this.#clock.monotonicMs();
    // Redirects and refusals are how peers find a block's source.
    if (isHeadpondError(response.failure, "under-store", "corrupt", "no-space", "internal"))
      span.fail(response.failure);
  }

  /** Ends the spans that have no request in progress. */
  close(): void {
    this.#endIdle(0);
  }

  #open(key: string, request: HttpRequest, file: FileVersionId | undefined): Span | undefined {
    const parent = parseTraceparent(request.headers[traceparentHeader]);
    if (parent === undefined || this.#spans.size >= dataSpanLimits.peerSpansMax) return undefined;
    const attributes = { "headpond.file.id": file, "headpond.peer": request.query.get("by")?.slice(0, 128) };
    const span = this.#tracer.start("send to peer", { kind: "server", parent, attributes });
    if (this.#spans.size === 0) this.#sweepLater();
    this.#spans.set(key, span);
    this.#transfers.set(span, { key, active: 0, requests: 0, lastMs: 0 });
    return span;
  }

  #sweepLater(): void {
    this.#clock.timer(dataSpanLimits.peerIdleMs / 2, () => {
      this.#endIdle(dataSpanLimits.peerIdleMs);
      if (this.#spans.size > 0) this.#sweepLater();
    });
  }

  #endIdle(idleMs: number): void {
    const nowMs = this.#clock.monotonicMs();
    for (const [span, { key, active, requests, lastMs }] of this.#transfers) {
      if (active > 0 || nowMs - lastMs < idleMs) continue;
      this.#spans.delete(key);
      this.#transfers.delete(span);
      span.set({ "headpond.peer.requests": requests });
      span.end(lastMs);
    }
  }
}
