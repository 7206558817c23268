/**
 * Relays multipart requests to the worker that stages the upload, whose id is part of the upload id. Clients behind a
 * load balancer may reach any worker. The request is forwarded unchanged, and its signature is checked again.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import type { Clock } from "../../io/clock.ts";
import type { HttpClient } from "../../io/http/client.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import { queryHeaders } from "./amz-headers.ts";

/** Marks a request that has already been relayed. */
const relayedHeader = "x-headpond-relayed";
/** Hop-by-hop headers. */
const hopByHopHeaders = new Set([
  "connection",
  "keep-alive",
  "transfer-encoding",
  "expect",
  "upgrade",
  "te",
  "proxy-connection",
]);
const bodyBytesMax = 16 * 1024 ** 3;
/** Completion takes as long as the under store needs, but the other worker sends a keep-alive every ten seconds. */
const idleTimeoutMs = 120_000;
/** Age after which an upload on an absent worker counts as lost. */
const uploadRetentionMs = 24 * 3600_000;

export class UploadRelay {
  readonly #client: HeadpondClient;
  readonly #http: HttpClient;
  readonly #self: string;
  readonly #clock: Clock;

  constructor(parts: {
    readonly client: HeadpondClient;
    readonly http: HttpClient;
    readonly self: string;
    readonly clock: Clock;
  }) {
    this.#client = parts.client;
    this.#clock = parts.clock;
    this.#http = parts.http;
    this.#self = parts.self;
  }

  newId(): string {
    const begun = this.#clock.wallMs().toString(36);
    return `${Buffer.from(this.#self).toString("base64url")}.${begun}.${crypto.randomUUID().replaceAll("-", "")}`;
  }

  /** Relays the request if another worker has the upload. Returns false if this worker should serve it. */
  async pass(uploadId: string, request: HttpRequest, response: HttpResponse): Promise<boolean> {
    const worker = Buffer.from(uploadId.split(".", 1)[0] ?? "", "base64url").toString("utf8");
    if (worker === this.#self || request.headers[relayedHeader] !== undefined) return false;
    const { workers } = await this.#client.workers({ signal: request.signal });
    const address = workers.find(({ id }) => id === worker)?.gateways["s3"];
    if (address === undefined) {
      if (!this.#mayComeBack(uploadId)) return false;
      const message = `the worker ${worker}, which has the parts of this upload, is unavailable: try again`;
      throw new HeadpondError("unavailable", message);
    }
    const reply = await this.#send(address, request, request.stream(bodyBytesMax));
    response.head(
      reply.status,
      Object.fromEntries(Object.entries(reply.headers).filter(([name]) => !hopByHopHeaders.has(name))),
    );
    await reply.consume((bytes) => response.write(bytes));
    response.end();
    return true;
  }

  /** A restarted worker still has its uploads, and `NoSuchUpload` would make the client start over. */
  #mayComeBack(uploadId: string): boolean {
    const match = /^[A-Za-z0-9_-]+\.(?:([0-9a-z]{1,9})\.)?[0-9a-f]{32}$/.exec(uploadId);
    if (match === null) return false;
    const [, begun] = match;
    return begun === undefined || this.#clock.wallMs() - Number.parseInt(begun, 36) < uploadRetentionMs;
  }

  /** Sends the request to all other workers and returns their successful responses. */
  async ask(request: HttpRequest, bytesMax: number): Promise<readonly string[]> {
    if (request.headers[relayedHeader] !== undefined) return [];
    const { workers } = await this.#client.workers({ signal: request.signal });
    const others = workers.flatMap(({ id, gateways }) => (id === this.#self ? [] : (gateways["s3"] ?? [])));
    const replies = await Promise.all(
      others.map(async (address) => {
        try {
          const reply = await this.#send(address, request, undefined);
          const text = await reply.text(bytesMax);
          return reply.status === 200 ? [text] : [];
        } catch {
          return [];
        }
      }),
    );
    return replies.flat();
  }

  async #send(
    address: string,
    request: HttpRequest,
    body: AsyncIterable<Uint8Array> | undefined,
  ): Promise<HttpClientResponse> {
    const headers: Record<string, string> = { [relayedHeader]: this.#self.replace(/[^!-~]/g, "?") };
    const moved = queryHeaders(request);
    for (const [name, value] of Object.entries(request.headers)) {
      // Skip headers that came from the query: as headers they would have to be signed.
      if (value !== undefined && !hopByHopHeaders.has(name) && value !== moved?.[name]) headers[name] = value;
    }
    const { method, target, signal } = request;
    const hasBody = method === "PUT" || method === "POST";
    try {
      return await this.#http.request({
        method,
        url: `http://${address}/`,
        target,
        headers,
        ...(hasBody && body !== undefined ? { body } : {}),
        signal,
        idleTimeoutMs,
      });
    } catch (error) {
      const message = `the worker at ${address}, which has the parts of this upload, cannot be reached`;
      throw new HeadpondError("unavailable", message, { cause: error });
    }
  }
}
