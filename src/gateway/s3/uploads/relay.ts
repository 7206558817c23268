/**
 * Relays a client's multipart request to another worker. Clients behind a load balancer may reach any worker. The
 * request is forwarded unchanged, and its signature is checked again.
 */

import { HeadpondError } from "../../../base/errors.ts";
import type { HttpClientResponse } from "../../../io/http/client-response.ts";
import type { HttpRequest } from "../../../io/http/request.ts";
import type { HttpResponse } from "../../../io/http/response.ts";
import { queryHeaders } from "../amz-headers.ts";
import { peerIdleTimeoutMs, type UploadPeer, type UploadPeers } from "./peers.ts";

/** Marks a request that has already been relayed. */
const relayedHeader = "x-headpond-relayed";
const hopByHopHeaders = new Set([
  ...["connection", "keep-alive", "transfer-encoding", "expect", "upgrade", "te", "proxy-connection"],
]);
const bodyBytesMax = 16 * 1024 ** 3;

export class UploadRelay {
  readonly #peers: UploadPeers;

  constructor(peers: UploadPeers) {
    this.#peers = peers;
  }

  /** Lets `peer` serve the request. */
  async pass(peer: UploadPeer, request: HttpRequest, response: HttpResponse): Promise<void> {
    const reply = await this.#send(peer, request, request.stream(bodyBytesMax));
    const headers = Object.entries(reply.headers).filter(([name]) => !hopByHopHeaders.has(name));
    // After an early refusal, the rest of the body would be parsed as the next request.
    if (!request.complete) headers.push(["connection", "close"]);
    response.head(reply.status, Object.fromEntries(headers));
    await reply.consume((bytes) => response.write(bytes));
    response.end();
  }

  /** Lets a worker that is not draining serve the request. False if there is none. */
  async passToAny(request: HttpRequest, response: HttpResponse): Promise<boolean> {
    if (request.headers[relayedHeader] !== undefined) return false;
    const [peer] = await this.#peers.targets("cluster", request.signal);
    if (peer !== undefined) await this.pass(peer, request, response);
    return peer !== undefined;
  }

  /** Sends the request to all other workers and returns their successful responses. */
  async ask(request: HttpRequest, bytesMax: number): Promise<readonly string[]> {
    if (request.headers[relayedHeader] !== undefined) return [];
    const replies = await Promise.all(
      (await this.#peers.all(request.signal)).map(async (peer) => {
        try {
          const reply = await this.#send(peer, request, undefined);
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
    { id, address }: UploadPeer,
    request: HttpRequest,
    body: AsyncIterable<Uint8Array> | undefined,
  ): Promise<HttpClientResponse> {
    const headers: Record<string, string> = { [relayedHeader]: this.#peers.self.replace(/[^!-~]/g, "?") };
    const moved = queryHeaders(request);
    for (const [name, value] of Object.entries(request.headers)) {
      // Skip headers that came from the query: as headers they would have to be signed.
      if (value !== undefined && !hopByHopHeaders.has(name) && value !== moved?.[name]) headers[name] = value;
    }
    const { method, target, signal } = request;
    const hasBody = method === "PUT" || method === "POST";
    try {
      return await this.#peers.http.request({
        method,
        url: `http://${address}/`,
        target,
        headers,
        ...(hasBody && body !== undefined ? { body } : {}),
        signal,
        idleTimeoutMs: peerIdleTimeoutMs,
      });
    } catch (error) {
      const message = `the worker ${id}, which has the parts of this upload, cannot be reached: try again`;
      throw new HeadpondError("unavailable", message, { cause: error });
    }
  }
}
