/** Middleware for gateways: counts requests by outcome, times them, and registers reads so that their waits are seen. */

import { errorTable, toHeadpondError } from "../base/errors.ts";
import type { Clock } from "../io/clock.ts";
import type { HttpHandler } from "../io/http/server.ts";
import { constant, type Labels, type Metrics } from "../io/metrics.ts";
import type { ReadWaits } from "../io/read-waits.ts";

const results = ["ok", "client_error", "unavailable", "server_error", "aborted"] as const;
const firstByteBuckets = [0.001, 0.005, 0.025, 0.1, 0.5, 2.5, 10, 60];

type Result = (typeof results)[number];

/** Registers the metrics, and returns the function that wraps each gateway's handler. */
export function gatewayMetrics(
  metrics: Metrics,
  clock: Clock,
  waits?: Pick<ReadWaits, "begin">,
): (gateway: string, handler: HttpHandler) => HttpHandler {
  const count = metrics.counter(
    "headpond_gateway_requests_total",
    "Requests to a gateway. `result` is `ok`, `client_error` (4xx), `unavailable` (429, 503), `server_error` (other 5xx, or a failure in the body) or `aborted` by the client.",
    ["gateway", "operation", "result"],
  );
  const observe = metrics.histogram(
    "headpond_gateway_first_byte_seconds",
    "Time from a request until its response headers. For a write, that includes receiving the body.",
    firstByteBuckets,
    ["gateway", "operation"],
  );
  return (gateway, handler) => {
    const labelsOf = (operation: string) => {
      const byResult = new Map<Result, Labels>(
        results.map((result) => [result, constant({ gateway, operation, result })]),
      );
      // A series that appears only with its first error is missed by `increase()`.
      for (const labels of byResult.values()) count(0, labels);
      return { all: constant({ gateway, operation }), byResult };
    };
    const labels = { read: labelsOf("read"), write: labelsOf("write") };
    return async (request, response) => {
      const startMs = clock.monotonicMs();
      const operation = request.method === "GET" || request.method === "HEAD" ? "read" : "write";
      if (operation === "read") request.read = waits?.begin(gateway, request);
      let result: Result = "server_error";
      let thrown: unknown;
      try {
        await handler(request, response);
        result = response.ended || !response.headSent ? resultOf(response.status) : "server_error";
      } catch (error) {
        if (!response.headSent) result = resultOf(errorTable[toHeadpondError(error).code].httpStatus);
        if (toHeadpondError(error).code === "cancelled") result = "aborted";
        thrown = error;
        throw error;
      } finally {
        const { read } = request;
        const isOurFault = result === "unavailable" || result === "server_error";
        if (read !== undefined && isOurFault) read.error ??= thrown ?? response.failure;
        read?.end(read.error !== undefined || isOurFault);
        count(1, labels[operation].byResult.get(result));
        observe(((response.headMs ?? clock.monotonicMs()) - startMs) / 1000, labels[operation].all);
      }
    };
  };
}

function resultOf(status: number): Result {
  if (status === 429 || status === 503) return "unavailable";
  return status < 400 ? "ok" : status < 500 ? "client_error" : "server_error";
}
