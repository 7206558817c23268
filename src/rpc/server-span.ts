/** Runs a unary handler in a span, for a request that belongs to a trace. */

import { errorTable, toHeadpondError } from "../base/errors.ts";
import type { SpanContext } from "../io/tracing/context.ts";
import { inSpan } from "../io/tracing/span.ts";
import type { Tracer } from "../io/tracing/tracer.ts";
import type { RequestContext } from "./server-call.ts";
import type { ServerMethod } from "./server-host.ts";

/** Returns and throws what the handler does, so that a synchronous handler stays synchronous. */
export function handleInSpan(
  tracer: Tracer,
  parent: SpanContext,
  method: ServerMethod,
  request: unknown,
  context: RequestContext,
): unknown {
  const attributes = { "rpc.system.name": "headpond", "rpc.method": method.name };
  const span = tracer.start(`rpc ${method.name}`, { kind: "server", parent, attributes });
  const fail = (thrown: unknown): void => {
    const error = toHeadpondError(thrown);
    span.set({ "rpc.response.status_code": error.code });
    // A standby's redirect and a caller's mistake are not failures of the server.
    if (errorTable[error.code].httpStatus >= 500 && error.code !== "not-leader") span.fail(error);
    span.end();
  };
  try {
    const result = inSpan(span, method.handler, request, context);
    if (result instanceof Promise) result.then(() => span.end(), fail);
    else span.end();
    return result;
  } catch (error) {
    fail(error);
    throw error;
  }
}
