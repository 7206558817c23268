/** Gives each request of an HTTP server a span, which continues the trace in its `traceparent` header. */

import { errorTable, HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { parseTraceparent, traceparentHeader } from "../tracing/context.ts";
import type { Span } from "../tracing/span.ts";
import type { Tracer } from "../tracing/tracer.ts";
import type { HttpRequest } from "./request.ts";
import type { HttpResponse } from "./response.ts";

export interface RequestTracing {
  /** The span in which the handler runs, if any. */
  begin(request: HttpRequest): Span | undefined;
  /** Called when the handler has ended and its error is answered. */
  end(span: Span, request: HttpRequest, response: HttpResponse): void;
}

export class RequestSpans implements RequestTracing {
  readonly #tracer: Tracer;
  readonly #gateway: string;

  constructor(tracer: Tracer, gateway: string) {
    this.#tracer = tracer;
    this.#gateway = gateway;
  }

  begin(request: HttpRequest): Span {
    const parent = parseTraceparent(request.headers[traceparentHeader]);
    return this.#tracer.start(this.#gateway, { kind: "server", parent });
  }

  end(span: Span, request: HttpRequest, response: HttpResponse): void {
    const { status, failure } = response;
    const isAborted = isHeadpondError(failure, "cancelled");
    if (!isAborted && isServerFailure(status, failure)) {
      span.fail(failure ?? new HeadpondError("internal", `responded with status ${status}`));
    }
    if (span.isObserved) {
      span.name = `${this.#gateway} ${request.method}`;
      // The query is left out, because it has the signature of a presigned URL.
      span.set({
        "headpond.gateway": this.#gateway,
        "http.request.method": request.method,
        "url.path": request.path,
        "http.response.status_code": status,
        "client.address": request.remote.slice(0, request.remote.lastIndexOf(":")).replace(/^\[|\]$/g, ""),
        "user.name": request.caller,
        "headpond.aborted": isAborted || undefined,
      });
    }
    span.end();
  }
}

function isServerFailure(status: number, failure: unknown): boolean {
  // The body was cut short.
  if (status < 400) return failure !== undefined;
  // Clients probe for operations that Headpond does not have.
  if (status === 501) return false;
  // The Hub mirror answers 429 where a 5xx would make its clients give up.
  return status >= 500 || (isHeadpondError(failure) && errorTable[failure.code].httpStatus >= 500);
}
