/**
 * HTTP client for the Hub. The token is sent only to the configured endpoint. To prevent request forgery, redirects are
 * followed only to the same host (all loopback addresses count as one; never from https to http) and to https under
 * hf.co and huggingface.co, where the Hub stores files ("Downloading models" in its documentation).
 *
 * The Hub's rate limits are independent, so each has its own gate. Requests with a caller's token bypass the gates, so
 * that one caller's exhausted quota does not delay others.
 */

import { HeadpondError, isHeadpondError, throwIfCancelled } from "../../base/errors.ts";
import type { HubRepository } from "../../base/models/hub-uri.ts";
import { MiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import type { HttpClient } from "../../io/http/client.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";
import type { RequestGate } from "../requests/gate.ts";
import { type HttpHeaders, requested } from "../requests/range-reader.ts";
import { CallerTokens } from "./caller-tokens.ts";
import { hubError } from "./errors.ts";

export type HubGates = {
  /** API requests with the mount's token. */
  readonly apiRequests: RequestGate;
  /** API requests without a token. */
  readonly anonymous: RequestGate;
  /** Lookups of download locations. */
  readonly places: RequestGate;
  /** Downloads from the Hub itself: small files. */
  readonly files: RequestGate;
  /** Downloads from redirect targets, which the Hub does not rate-limit. */
  readonly bytes: RequestGate;
};

export type HubClientDependencies = {
  /** Without a trailing slash. */
  readonly endpoint: string;
  /** The mount's token. */
  readonly token?: string | undefined;
  /** Reloads the token after the Hub rejects it, in case it was rotated. */
  readonly renewToken: () => Promise<string | undefined>;
  /** Domains besides the Hub's own that redirects may lead to, over https. */
  readonly redirectHosts: readonly string[];
  /** Closed with the store. */
  readonly gates: HubGates;
  /** Closed with the store. */
  readonly http: HttpClient;
  readonly clock: Clock;
  readonly requestTimeoutMs: number;
};

export type HubCall = {
  readonly repository: HubRepository | undefined;
  readonly signal: AbortSignal | undefined;
  /** Overrides the mount's token; null sends none. */
  readonly token?: string | null;
  /** Use the mount's token even if a caller's is available for the repository. */
  readonly isOfMount?: boolean;
};

export type HubDocument = {
  readonly value: unknown;
  /** Path and query of the next page, for `getJson`. */
  readonly next?: string;
};

type HubText = { readonly text: string; readonly link: string | undefined };

const hubDomains: readonly string[] = ["hf.co", "huggingface.co"];
const redirectsMax = 5;
const documentBytesMax = 64 * MiB;
const redirectStatuses: readonly number[] = [301, 302, 303, 307, 308];

export class HubClient {
  readonly endpoint: string;
  readonly callerTokens: CallerTokens;
  /** See `UnderStore.responseCount`. */
  responseCount = 0;
  readonly #deps: HubClientDependencies;
  readonly #origin: URL;
  #token: string | undefined;

  constructor(dependencies: HubClientDependencies) {
    this.endpoint = dependencies.endpoint;
    this.callerTokens = new CallerTokens(dependencies.clock);
    this.#deps = dependencies;
    this.#origin = new URL(dependencies.endpoint);
    this.#token = dependencies.token;
  }

  get hasToken(): boolean {
    return this.#token !== undefined;
  }

  /** Fetches a JSON document from the API. `path` is encoded and starts with a slash. Throws as `hubError` maps. */
  async getJson(path: string, call: HubCall): Promise<HubDocument> {
    const { text, link } = await this.getText(path, call);
    const next = nextPage(link);
    return { value: parseJson(text, this.endpoint), ...(next === undefined ? {} : { next: this.#own(next) }) };
  }

  /** Like `getJson`, without parsing the body. */
  async getText(path: string, call: HubCall): Promise<HubText> {
    const { apiRequests, anonymous } = this.#deps.gates;
    if (call.token === undefined) return apiRequests.run("question", call.signal, () => this.#getOnce(path, call));
    if (call.token === null) return anonymous.run("question", call.signal, () => this.#getOnce(path, call));
    try {
      return await this.#getOnce(path, call);
    } catch (error) {
      throwIfCancelled(call.signal);
      if (!isHeadpondError(error, "under-store", "timeout") || !error.retryable) throw error;
      return this.#getOnce(path, call);
    }
  }

  /** Sends HEAD for a file. Throws only for throttling, quota and server errors; follows only repository moves. */
  head(path: string, call: HubCall): Promise<HttpClientResponse> {
    return this.#deps.gates.places.run("look", call.signal, async () => {
      const response = await this.#follow("HEAD", new URL(this.endpoint + path), {}, call);
      response.destroy();
      const { status } = response;
      if (status === 429 || status === 402 || (status >= 500 && status !== 501)) throw this.error(response, call);
      return response;
    });
  }

  /** The gate for downloads from a location that `head` returned. */
  gateOf(place: URL): RequestGate {
    return place.origin === this.#origin.origin ? this.#deps.gates.files : this.#deps.gates.bytes;
  }

  /** Downloads from a location that `head` returned. */
  async bytes(place: URL, headers: HttpHeaders, call: HubCall): Promise<HttpClientResponse> {
    let url = place;
    for (let redirects = 0; ; redirects++) {
      const response = await this.#send("GET", url, headers, call);
      const location = redirectOf(response);
      if (location === undefined) return response;
      response.destroy();
      if (redirects === redirectsMax) throw tooManyRedirects(place);
      url = this.target(url, location);
    }
  }

  /** Resolves a redirect. Throws if its target is not allowed. */
  target(from: URL, location: string): URL {
    const to = URL.parse(location, from.href);
    const isSameHost = to !== null && hostOf(to) === hostOf(this.#origin);
    const isAsSafe = to?.protocol === "https:" || (to?.protocol === "http:" && this.#origin.protocol === "http:");
    const domains = [...hubDomains, ...this.#deps.redirectHosts];
    const isOfTheHub = to?.protocol === "https:" && domains.some((domain) => `.${to.hostname}`.endsWith(`.${domain}`));
    if (to !== null && ((isSameHost && isAsSafe) || isOfTheHub)) return to;
    throw new HeadpondError(
      "under-store",
      `${this.#origin.host} redirects to ${to === null ? "no URL" : to.origin}, which is not the Hub's: to allow an https host, add it to the mount's option redirectHosts`,
      { retryable: false },
    );
  }

  error({ status, headers }: Pick<HttpClientResponse, "status" | "headers">, call: HubCall): HeadpondError {
    const { endpoint } = this;
    const hasToken = this.#tokenOf(call) !== undefined;
    return hubError({
      status,
      headers,
      repository: call.repository,
      endpoint,
      hasToken,
      isOfMount: call.token === undefined && this.#callerToken(call) === undefined,
      wallMs: this.#deps.clock.wallMs(),
    });
  }

  async close(): Promise<void> {
    for (const gate of Object.values(this.#deps.gates)) gate.close();
    await this.#deps.http.close();
  }

  async #getOnce(path: string, call: HubCall): Promise<HubText> {
    const response = await this.#follow("GET", new URL(this.endpoint + path), { accept: "application/json" }, call);
    try {
      if (response.status !== 200) throw this.error(response, call);
      return { text: await requested(() => response.text(documentBytesMax)), link: response.headers["link"] };
    } finally {
      response.destroy();
    }
  }

  /**
   * Follows redirects of moved repositories, and those of a mirror that passes the request on to another Hub (which
   * does not get the token). A response that names a commit is about a file, and is returned.
   */
  async #follow(method: string, first: URL, headers: HttpHeaders, call: HubCall): Promise<HttpClientResponse> {
    let url = first;
    for (let redirects = 0; ; redirects++) {
      const response = await this.#send(method, url, headers, call);
      const location = redirectOf(response);
      if (location === undefined || response.headers["x-repo-commit"] !== undefined) return response;
      const next = this.target(url, location);
      const isPassedOn = url.pathname.endsWith(next.pathname);
      if (next.origin !== url.origin && !isPassedOn) return response;
      response.destroy();
      if (redirects === redirectsMax) throw tooManyRedirects(first);
      url = next;
    }
  }

  async #send(method: string, url: URL, headers: HttpHeaders, call: HubCall): Promise<HttpClientResponse> {
    const token = url.origin === this.#origin.origin ? this.#tokenOf(call) : undefined;
    const response = await this.#sendWith(token, method, url, headers, call);
    if (token !== undefined && call.repository !== undefined && token === this.#callerToken(call)) {
      const isRevoked =
        response.status === 401 || /^(GatedRepo|RepoNotFound)$/.test(response.headers["x-error-code"] ?? "");
      if (!isRevoked) return response;
      response.destroy();
      this.callerTokens.delete(call.repository, token);
      return this.#send(method, url, headers, call);
    }
    const isRefused = response.status === 401 && token !== undefined && call.token === undefined;
    if (!isRefused || !(await this.#hasOtherToken(token))) return response;
    response.destroy();
    return this.#sendWith(this.#token, method, url, headers, call);
  }

  async #sendWith(
    token: string | undefined,
    method: string,
    url: URL,
    headers: HttpHeaders,
    { signal }: HubCall,
  ): Promise<HttpClientResponse> {
    const response = await requested(() =>
      this.#deps.http.request({
        method,
        url,
        headers: {
          "accept-encoding": "identity",
          "user-agent": "headpond",
          ...(token === undefined ? {} : { authorization: `Bearer ${token}` }),
          ...headers,
        },
        idleTimeoutMs: this.#deps.requestTimeoutMs,
        signal,
      }),
    );
    if (response.status < 500) this.responseCount++;
    return response;
  }

  async #hasOtherToken(refused: string): Promise<boolean> {
    const { renewToken } = this.#deps;
    // Keep the old token if the new one cannot be read.
    if (this.#token === refused) this.#token = (await renewToken().catch(() => undefined)) ?? refused;
    return this.#token !== refused;
  }

  #tokenOf(call: HubCall): string | undefined {
    return call.token === undefined ? (this.#callerToken(call) ?? this.#token) : (call.token ?? undefined);
  }

  #callerToken({ token, repository, isOfMount }: HubCall): string | undefined {
    const mayUse = token === undefined && repository !== undefined && isOfMount !== true;
    return mayUse ? this.callerTokens.get(repository) : undefined;
  }

  /** Makes a next-page link relative to the endpoint: the Hub names its own host even behind a proxy. */
  #own(next: URL): string {
    const path = next.pathname + next.search;
    const base = this.#origin.pathname.replace(/\/$/, "");
    return next.origin === this.#origin.origin && path.startsWith(base) ? path.slice(base.length) : path;
  }
}

function hostOf({ hostname }: URL): string {
  return /^(127\.[0-9.]+|localhost|\[::1\])$/.test(hostname) ? "loopback" : hostname;
}

function redirectOf({ status, headers }: HttpClientResponse): string | undefined {
  return redirectStatuses.includes(status) ? headers["location"] : undefined;
}

/** Parses `Link: <https://...>; rel="next"`. */
export function nextPage(link: string | undefined): URL | undefined {
  const target = /<([^<>]*)>\s*;\s*rel="?next"?/.exec(link ?? "")?.[1];
  return (target === undefined ? undefined : URL.parse(target, "http://relative.invalid")) ?? undefined;
}

function parseJson(text: string, endpoint: string): unknown {
  try {
    return JSON.parse(text);
  } catch (error) {
    throw new HeadpondError("under-store", `${new URL(endpoint).host} did not respond with JSON: is it a Hub?`, {
      cause: error,
      retryable: false,
    });
  }
}

function tooManyRedirects(url: URL): HeadpondError {
  return new HeadpondError("under-store", `${url.host}${url.pathname}: too many redirects`, { retryable: false });
}
