/**
 * Metrics of all RPC servers in a process. A labelled counter costs 0.3 µs and a request only 2 µs, so requests are
 * counted in plain numbers that are exported at scrape time.
 */

import type { Metrics } from "../io/metrics.ts";

type Observed = { readonly connectionCount: number; readonly requestsInFlight: number };

const registered = new WeakMap<Metrics, RpcServerMetrics>();

/** One instance per registry, shared by all its servers. */
export function rpcServerMetrics(metrics: Metrics): RpcServerMetrics {
  return registered.getOrInsertComputed(metrics, () => new RpcServerMetrics(metrics));
}

export class RpcServerMetrics {
  readonly observe: ReturnType<Metrics["histogram"]>;
  readonly #servers: { readonly service: string; readonly server: Observed }[] = [];
  readonly #counts = new Map<string, Map<string, Map<string, number>>>();

  constructor(metrics: Metrics) {
    this.observe = metrics.histogram(
      "headpond_rpc_request_seconds",
      "Time in the handlers of RPC requests, for one in 32 requests of each connection",
      [0.001, 0.005, 0.025, 0.1, 0.5, 2.5],
      ["service", "method"],
    );
    metrics.gaugeVector("headpond_rpc_connections", "Open RPC connections", ["service"], () =>
      this.#servers.map(({ service, server }) => ({ labels: { service }, value: server.connectionCount })),
    );
    metrics.gaugeVector("headpond_rpc_requests_under_way", "RPC requests whose handlers run", ["service"], () =>
      this.#servers.map(({ service, server }) => ({ labels: { service }, value: server.requestsInFlight })),
    );
    metrics.totalVector(
      "headpond_rpc_requests_total",
      "RPC requests answered, by result (ok or an error code)",
      ["service", "method", "result"],
      () => this.#readCounts(),
    );
  }

  /** Registers a server. Returns the function that it calls for each reply. */
  add(service: string, server: Observed): (method: string, result: string) => void {
    this.#servers.push({ service, server });
    const methods = this.#counts.get(service) ?? new Map<string, Map<string, number>>();
    this.#counts.set(service, methods);
    return (method, result) => {
      let results = methods.get(method);
      if (results === undefined) methods.set(method, (results = new Map()));
      results.set(result, (results.get(result) ?? 0) + 1);
    };
  }

  *#readCounts(): Iterable<{ labels: { service: string; method: string; result: string }; value: number }> {
    for (const [service, methods] of this.#counts) {
      for (const [method, results] of methods) {
        for (const [result, value] of results) yield { labels: { service, method, result }, value };
      }
    }
  }
}
