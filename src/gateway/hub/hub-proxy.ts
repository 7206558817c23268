/** Passes a request to the Hub unchanged, with the client's own token. A redirect would lose that token. */

import type { Clock } from "../../io/clock.ts";
import { HttpClient } from "../../io/http/client.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import type { OutboundSettings } from "../../io/outbound/settings.ts";
import { publicAddress } from "../public-address.ts";

/** These describe one connection (RFC 9110, 7.6.1), or the way to this mirror. */
const hopByHop =
  /^(?:host|connection|keep-alive|transfer-encoding|te|trailer|upgrade|expect|date|proxy-.*|x-forwarded-.*)$/;
/** The Hub takes minutes for a large commit. */
const idleTimeoutMs = 10 * 60_000;

export class HubProxy {
  readonly #endpoint: string;
  readonly #client: HttpClient;

  constructor(parts: {
    readonly endpoint: string;
    readonly outbound: OutboundSettings | undefined;
    readonly clock: Clock;
  }) {
    this.#endpoint = parts.endpoint.trim().replace(/\/+$/, "");
    this.#client = new HttpClient({ clock: parts.clock, outbound: parts.outbound });
  }

  /** `target` is the path and query below the endpoint. */
  async forward(target: string, request: HttpRequest, response: HttpResponse): Promise<void> {
    const url = this.#endpoint + target;
    const { method, signal } = request;
    const hasBody = request.lengthBytes !== undefined || request.headers["transfer-encoding"] !== undefined;
    const body = hasBody ? { body: request.stream(Number.POSITIVE_INFINITY) } : {};
    const headers = endToEnd(request.headers);
    const answer = await this.#client.request({ method, url, headers, signal, idleTimeoutMs, ...body });
    const { location } = answer.headers;
    const moved = location === undefined ? undefined : new URL(location, url).href;
    // The client sends its token only to the origin that it knows.
    const isAtHub = moved?.startsWith(`${this.#endpoint}/`) === true;
    const next = isAtHub ? publicAddress(request.headers) + moved?.slice(this.#endpoint.length) : moved;
    response.head(answer.status, { ...endToEnd(answer.headers), ...(next === undefined ? {} : { location: next }) });
    await answer.consume((bytes) => response.write(bytes));
    response.end();
  }

  async close(): Promise<void> {
    await this.#client.close();
  }
}

function endToEnd(headers: HttpRequest["headers"]): Record<string, string> {
  const entries = Object.entries(headers).flatMap(([name, value]) =>
    value === undefined || hopByHop.test(name) ? [] : [[name, value] as const],
  );
  return Object.fromEntries(entries);
}
