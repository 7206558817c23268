/** Builds a store's request gate and HTTP client from its mount's options. */

import { HttpClient, type HttpClientOptions } from "../../io/http/client.ts";
import type { OutboundSettings } from "../../io/outbound/settings.ts";
import { underStoreMetrics } from "../metrics.ts";
import { OptionReader } from "../options.ts";
import type { Opening, OpenUnderStoreDependencies } from "../scheme.ts";
import { RequestGate, requestLimitsDefault } from "./gate.ts";

const requestsMaxLimit = 1024;

export function requestsMaxOf(options: OptionReader): number {
  // Starts get as many reads again, beside prefetches or a start that hangs.
  const byDefault = Math.min(requestsMaxLimit, Math.max(requestLimitsDefault.requestsMax, 2 * options.readsMax));
  return options.count("requestsMax", byDefault, requestsMaxLimit);
}

/** Stores with the same `place` share one request queue. */
export function requestGate({ options, random, dependencies }: Opening, store: string, place: string): RequestGate {
  const metrics = underStoreMetrics(dependencies.metrics);
  const limits = { requestsMax: requestsMaxOf(options), isDefault: options.text("requestsMax") === undefined };
  return new RequestGate({ clock: dependencies.clock, random, metrics, store, limits, place });
}

/** Each store has its own client, with one connection per allowed request, and closes it. */
export function httpClient(
  { clock, threads, guard }: Pick<OpenUnderStoreDependencies, "clock" | "threads" | "guard">,
  requestsMax: number,
  servers:
    | { readonly outbound: OutboundSettings | undefined }
    | Pick<HttpClientOptions, "clusterTls" | "fallbackProxies">,
): HttpClient {
  return new HttpClient({ clock, threads, guard, limits: { connectionsPerOriginMax: requestsMax }, ...servers });
}
