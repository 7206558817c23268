/**
 * Unencrypted block transfer inside a zone (`tls.blocksInZone: plain`), which more than halves the CPU time of a load.
 * A worker gets a short-lived token from its peer over TLS, and shows it on plain connections that can request blocks
 * and nothing else. The token keeps other clients out, but not anyone who can read or change traffic on the network.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { nearness, type Place } from "../../base/place.ts";
import type { Clock } from "../../io/clock.ts";
import { equalSecrets } from "../../io/hash/hash.ts";
import type { HttpClient, HttpClientRequest } from "../../io/http/client.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import type { Members } from "./members.ts";

export const plainBlocksPath = "/v1/plain-blocks/";
const tokenHeader = "x-headpond-plain-token";
/** A token is handed out for this long, and accepted for as long again. Clients keep one for half of that. */
const tokenMs = 600_000;
/** How long a peer that gave no token is not asked again. */
const refusedMs = 60_000;
const tokenTimeoutMs = 1000;
const knownPeersMax = 10_000;
/** Cloud, region and zone. */
const zoneParts = 3;

export type PlainBlocksDependencies = {
  readonly clock: Clock;
  readonly place: Place;
  readonly members: Pick<Members, "place">;
  /** Uses TLS. */
  readonly control: HttpClient;
  /** Uses neither TLS nor the cluster's token. `close` closes it. */
  readonly plain: HttpClient;
};

type Token = { readonly text: string; readonly madeMs: number };
type PeerToken = { readonly text: Promise<string | undefined>; untilMs: number };

export class PlainBlocks {
  readonly #deps: PlainBlocksDependencies;
  /** This worker's newest tokens, newest first. */
  #own: readonly Token[] = [];
  /** By address. */
  readonly #ofPeers = new BoundedMap<string, PeerToken>({ entriesMax: knownPeersMax });

  constructor(dependencies: PlainBlocksDependencies) {
    this.#deps = dependencies;
  }

  /** Sends a block request in plain text. Undefined if it must use TLS: the peer is in another zone or does not agree. */
  async request(worker: WorkerId, request: HttpClientRequest): Promise<HttpClientResponse | undefined> {
    if (!this.#isInZone(worker)) return undefined;
    const url = new URL(request.url);
    const token = await this.#tokenOf(url.host);
    if (token === undefined) return undefined;
    url.pathname = url.pathname.replace("/v1/blocks/", plainBlocksPath);
    const headers = { ...request.headers, [tokenHeader]: token };
    const response = await this.#deps.plain.request({ ...request, url, headers });
    // After a restart the peer has another token, and without the setting it refuses plain text.
    if (response.status !== 401 && response.status !== 400) return response;
    response.destroy();
    this.#ofPeers.delete(url.host);
    return undefined;
  }

  /** `GET /v1/plain-token`. */
  serveToken(request: HttpRequest, response: HttpResponse): void {
    if (request.certificate?.isNode !== true) {
      throw new HeadpondError("unauthenticated", "only workers of this cluster get a token, and only over TLS");
    }
    const nowMs = this.#deps.clock.monotonicMs();
    let [token] = this.#own;
    if (token === undefined || nowMs - token.madeMs >= tokenMs) {
      token = { text: Buffer.from(crypto.getRandomValues(new Uint8Array(32))).toString("base64url"), madeMs: nowMs };
      this.#own = [token, ...this.#own.slice(0, 1)];
    }
    response.text(200, token.text);
  }

  /** Throws `unauthenticated` unless the request has a valid token and names a worker of this zone. */
  check({ headers, query }: HttpRequest): void {
    const shown = headers[tokenHeader] ?? "";
    const sinceMs = this.#deps.clock.monotonicMs() - 2 * tokenMs;
    const isValid = this.#own.some(({ text, madeMs }) => madeMs > sinceMs && equalSecrets(shown, text));
    if (isValid && this.#isInZone((query.get("by") ?? "") as WorkerId)) return;
    throw new HeadpondError(
      "unauthenticated",
      "blocks are sent in plain text only to workers of this zone with a token",
    );
  }

  /** Makes all peers ask for a new token, which one with a revoked certificate does not get. */
  discardTokens(): void {
    this.#own = [];
  }

  close(): Promise<void> {
    return this.#deps.plain.close();
  }

  #isInZone(worker: WorkerId): boolean {
    const place = this.#deps.members.place(worker);
    return place !== undefined && nearness(place, this.#deps.place) >= zoneParts;
  }

  #tokenOf(address: string): Promise<string | undefined> {
    const nowMs = this.#deps.clock.monotonicMs();
    const known = this.#ofPeers.get(address);
    if (known !== undefined && known.untilMs > nowMs) return known.text;
    const token: PeerToken = { text: this.#fetchToken(address), untilMs: nowMs + refusedMs };
    void token.text.then((text) => {
      if (text !== undefined) token.untilMs = nowMs + tokenMs / 2;
    });
    this.#ofPeers.set(address, token);
    return token.text;
  }

  async #fetchToken(address: string): Promise<string | undefined> {
    try {
      const response = await this.#deps.control.request({
        method: "GET",
        url: `http://${address}/v1/plain-token`,
        connectTimeoutMs: tokenTimeoutMs,
        idleTimeoutMs: tokenTimeoutMs,
      });
      const text = await response.text(4096);
      return response.status === 200 ? text : undefined;
    } catch {
      return undefined;
    }
  }
}
