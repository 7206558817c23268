/**
 * The S3 gateways of the other workers, and the requests about multipart uploads that gateways send each other
 * (docs/formats/uploads.md). A gateway only ever dials addresses that the masters list.
 */

import type { WorkerAddress } from "../../../base/cluster.ts";
import { egressDomain, nearness } from "../../../base/place.ts";
import type { HeadpondClient } from "../../../client/connect.ts";
import type { HttpClient } from "../../../io/http/client.ts";
import type { HttpClientResponse } from "../../../io/http/client-response.ts";

/** Names the operation of a request between gateways. */
export const peerHeader = "x-headpond-upload";
export type PeerOperation = "locate" | "offer" | "manifest" | "part";

/** Workers that are tried for one upload. */
const targetsMax = 16;
/** `locate` is answered from memory. Other operations send data or a keep-alive every ten seconds. */
const locateTimeoutMs = 5000;
export const peerIdleTimeoutMs = 120_000;

export type UploadPeer = { readonly id: string; readonly address: string };

export class UploadPeers {
  readonly self: string;
  readonly http: HttpClient;
  readonly #client: HeadpondClient;

  constructor(parts: { readonly client: HeadpondClient; readonly http: HttpClient; readonly self: string }) {
    this.#client = parts.client;
    this.http = parts.http;
    this.self = parts.self;
  }

  async all(signal: AbortSignal): Promise<readonly UploadPeer[]> {
    return this.#peersOf((await this.#client.workers({ signal })).workers);
  }

  /** Workers that may take an upload: the nearest first, and equally near ones in random order. */
  async targets(within: "region" | "cluster", signal: AbortSignal): Promise<readonly UploadPeer[]> {
    const { workers } = await this.#client.workers({ signal });
    const here = workers.find(({ id }) => id === this.self)?.place;
    if (here === undefined) return [];
    const ranked = workers
      .filter(({ draining }) => draining !== true)
      .filter(({ place }) => within === "cluster" || egressDomain(place) === egressDomain(here))
      .map((worker) => ({ worker, near: nearness(worker.place, here), order: crypto.randomUUID() }))
      .sort((a, b) => b.near - a.near || (a.order < b.order ? -1 : 1));
    return this.#peersOf(ranked.map(({ worker }) => worker)).slice(0, targetsMax);
  }

  send(
    { address }: UploadPeer,
    operation: PeerOperation,
    query: Readonly<Record<string, string>>,
    signal: AbortSignal,
  ): Promise<HttpClientResponse> {
    return this.http.request({
      method: operation === "offer" ? "POST" : "GET",
      url: `http://${address}/?${new URLSearchParams(query).toString()}`,
      headers: { [peerHeader]: operation },
      signal,
      idleTimeoutMs: operation === "locate" ? locateTimeoutMs : peerIdleTimeoutMs,
    });
  }

  #peersOf(workers: readonly WorkerAddress[]): readonly UploadPeer[] {
    return workers.flatMap(({ id, gateways }) => {
      const address = gateways["s3"];
      return id === this.self || address === undefined ? [] : [{ id, address }];
    });
  }
}
