/**
 * Passes a request to the Hub, with the client's own token. A redirect would lose that token. Addresses in the response
 * are translated, because the client takes this mirror for the Hub.
 */

import { MiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import { HttpClient } from "../../io/http/client.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import { parseAuthorization } from "../../io/http/shown-tokens.ts";
import type { OutboundSettings } from "../../io/outbound/settings.ts";
import { publicAddress } from "../public-address.ts";

/** These describe one connection (RFC 9110, 7.6.1), or the way to this mirror. */
const hopByHop =
  /^(?:host|connection|keep-alive|transfer-encoding|te|trailer|upgrade|expect|date|proxy-.*|x-forwarded-.*)$/;
/** The Hub takes minutes for a large commit. */
const idleTimeoutMs = 10 * 60_000;
/** The responses to these have the address of a repository, in `url` or `commitUrl`. */
const namesRepository = /^\/api\/(?:repos\/create|\w+\/[^?]+\/(?:duplicate|commit\/[^?]+))(?:\?|$)/;

type HubProxyParts = {
  readonly endpoint: string;
  /** Whether the endpoint may be a mirror of the cluster. No other gets a cluster token that is joined to the Hub's. */
  readonly mayBeMirror: boolean;
  readonly outbound: OutboundSettings | undefined;
  readonly clock: Clock;
};

export class HubProxy {
  readonly #endpoint: string;
  readonly #mayBeMirror: boolean;
  readonly #client: HttpClient;

  constructor(parts: HubProxyParts) {
    this.#endpoint = normalEndpoint(parts.endpoint);
    this.#mayBeMirror = parts.mayBeMirror;
    this.#client = new HttpClient({ clock: parts.clock, outbound: parts.outbound });
  }

  /** `target` is the path and query below the endpoint. */
  async forward(target: string, request: HttpRequest, response: HttpResponse): Promise<void> {
    const url = this.#endpoint + target;
    const { method, signal } = request;
    const hasBody = request.lengthBytes !== undefined || request.headers["transfer-encoding"] !== undefined;
    const body = hasBody ? { body: request.stream(Number.POSITIVE_INFINITY) } : {};
    const isPython = /\bhf_hub\//.test(request.headers["user-agent"] ?? "");
    const isTranslated = method === "POST" && isPython && namesRepository.test(target);
    const headers = endToEnd({
      ...request.headers,
      ...(this.#mayBeMirror ? {} : { authorization: hubAuthorization(request.headers) }),
      ...(isTranslated ? { "accept-encoding": "identity" } : {}),
    });
    const answer = await this.#client.request({ method, url, headers, signal, idleTimeoutMs, ...body });
    const { location } = answer.headers;
    const answered = { ...answer.headers, location: location && this.#locationHere(location, url, request) };
    if (isTranslated) {
      const translated = Buffer.from(this.#withRepositoryUris(await answer.text(MiB)));
      return response.bytes(answer.status, translated, endToEnd({ ...answered, "content-length": undefined }));
    }
    response.head(answer.status, endToEnd(answered));
    await answer.consume((bytes) => response.write(bytes));
    response.end();
  }

  async close(): Promise<void> {
    await this.#client.close();
  }

  /** Clients send their token only to the origin that they know, and after HEAD they follow only relative redirects. */
  #locationHere(location: string, url: string, request: HttpRequest): string {
    const moved = new URL(location, url).href;
    if (!moved.startsWith(`${this.#endpoint}/`)) return moved;
    const here = new URL(publicAddress(request.headers) + moved.slice(this.#endpoint.length));
    return URL.canParse(location) ? here.href : here.pathname + here.search;
  }

  /**
   * huggingface_hub parses these addresses. It refuses those of any endpoint but its own, and before 1.0 also those of
   * an endpoint with a path. Every version reads `hf://`, which also keeps this mirror's address out of logs.
   */
  #withRepositoryUris(json: string): string {
    return json.replaceAll(/("(?:url|commitUrl)"\s*:\s*")(https?:\/\/[^"]*)/g, (_, key: string, url: string) => {
      const isBelow = url.startsWith(`${this.#endpoint}/`);
      return `${key}hf://${isBelow ? url.slice(this.#endpoint.length + 1) : url.replace(/^\w+:\/\/[^/]*\//, "")}`;
    });
  }
}

/** Equal for all spellings of one endpoint. */
export function normalEndpoint(text: string): string {
  return (URL.parse(text.trim())?.href ?? text.trim()).replace(/\/+$/, "");
}

function hubAuthorization(headers: HttpRequest["headers"]): string | undefined {
  const { own, hub } = parseAuthorization(headers);
  return own === undefined ? headers["authorization"] : hub && `Bearer ${hub}`;
}

function endToEnd(headers: HttpRequest["headers"]): Record<string, string> {
  const entries = Object.entries(headers).flatMap(([name, value]) =>
    value === undefined || hopByHop.test(name) ? [] : [[name, value] as const],
  );
  return Object.fromEntries(entries);
}
