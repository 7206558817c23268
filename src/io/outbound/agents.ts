/**
 * Node HTTP agents that make third-party libraries (the AWS SDK, Google's and Azure's token clients) use the same
 * proxies, CAs and error messages as `HttpClient`.
 */

import type http from "node:http";
import type { Duplex } from "node:stream";
import { callbackify } from "node:util";
import { formatAddress } from "../../base/address.ts";
import { present } from "../../base/assert.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { AddressGuard } from "../address-guard.ts";
import { connectionTimeout, proxyRefusal } from "./failures.ts";
import { type Origin, proxyFor } from "./proxy-rules.ts";
import { connectRoute, openPlainTunnel, openRoute } from "./route.ts";
import type { OutboundSettings } from "./settings.ts";

// An import would evaluate every export of these modules, and so load Node's WebSocket client at each start.
const HttpAgent = process.getBuiltinModule("node:http").Agent;
const HttpsAgent = process.getBuiltinModule("node:https").Agent;

export type OutboundAgentsOptions = {
  readonly outbound: OutboundSettings;
  readonly guard?: AddressGuard | undefined;
  /** Keep up to this many connections per origin. If absent, each request has its own, and nothing needs closing. */
  readonly keptMax?: number;
};

/** Node calls this method for each request, but does not document it. */
type RequestQueue = { addRequest?(request: http.ClientRequest, options: http.ClientRequestArgs): void };

const connectTimeoutMs = 10_000;

export class OutboundAgents {
  readonly http: http.Agent;
  readonly https: http.Agent;
  readonly #options: OutboundAgentsOptions;
  readonly #opening = new Set<AbortController>();
  /** Node has called `addRequest`. If it asks for a connection without doing so, plain HTTP uses a tunnel too. */
  #seesRequests = false;

  constructor(options: OutboundAgentsOptions) {
    this.#options = options;
    const pooling = options.keptMax === undefined ? {} : { keepAlive: true, maxSockets: options.keptMax };
    this.http = this.#routed(new HttpAgent(pooling), false);
    this.https = this.#routed(new HttpsAgent(pooling), true);
    const queue = this.http as unknown as RequestQueue;
    const addRequest = queue.addRequest?.bind(queue);
    if (addRequest === undefined) return;
    queue.addRequest = (request, target) => {
      this.#seesRequests = true;
      this.#addressToProxy(request, originOfRequest(target, false));
      addRequest(request, target);
    };
  }

  readonly forUrl = (url: URL): http.Agent => (url.protocol === "https:" ? this.https : this.http);

  close(): void {
    for (const opening of this.#opening) opening.abort(new HeadpondError("cancelled", "the HTTP client was closed"));
    this.http.destroy();
    this.https.destroy();
  }

  #routed(agent: http.Agent, secure: boolean): http.Agent {
    const connect = callbackify((origin: Origin) => this.#connect(origin));
    agent.createConnection = (target, callback) => {
      connect(originOfRequest(target, secure), present(callback, "the agent's callback"));
      return undefined;
    };
    return agent;
  }

  async #connect(origin: Origin): Promise<Duplex> {
    const { outbound, guard } = this.#options;
    const attempt = { origin, isOutbound: true, proxy: proxyFor(outbound.proxies, origin) };
    const stop = new AbortController();
    const timer = setTimeout(() => stop.abort(connectionTimeout(attempt, connectTimeoutMs)), connectTimeoutMs);
    this.#opening.add(stop);
    try {
      const options = { outbound, guard, signal: stop.signal };
      if (attempt.proxy !== undefined && !origin.secure && !this.#seesRequests)
        return await openPlainTunnel(origin, attempt.proxy, options);
      return await connectRoute(await openRoute(origin, options), stop.signal);
    } finally {
      clearTimeout(timer);
      this.#opening.delete(stop);
    }
  }

  /** A proxy that forwards plain HTTP needs the whole URL, and its credentials, in each request. */
  #addressToProxy(request: http.ClientRequest, origin: Origin): void {
    const proxy = proxyFor(this.#options.outbound.proxies, origin);
    if (proxy === undefined) return;
    request.path = `http://${formatAddress(origin).replace(/:80$/, "")}${request.path}`;
    for (const [name, value] of Object.entries(proxy.headers)) request.setHeader(name, value);
    request.prependOnceListener("response", ({ statusCode }) => {
      if (statusCode === 407) request.emit("error", proxyRefusal(statusCode, origin, proxy));
    });
  }
}

function originOfRequest({ host, port }: http.ClientRequestArgs, secure: boolean): Origin {
  return { secure, host: host ?? "localhost", port: Number(port) };
}
