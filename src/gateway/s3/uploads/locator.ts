/**
 * Finds the worker that stages a multipart upload. The upload id names the worker that created it. If the upload has
 * moved since (handover.ts), that worker names the next one; if it cannot, all workers are asked.
 */

import { BoundedMap } from "../../../base/bounded-map.ts";
import { HeadpondError } from "../../../base/errors.ts";
import type { Clock } from "../../../io/clock.ts";
import type { HttpRequest } from "../../../io/http/request.ts";
import type { HttpResponse } from "../../../io/http/response.ts";
import type { UploadPeer, UploadPeers } from "./peers.ts";
import { type UploadStore, uploadRetentionMs } from "./store.ts";

/** The base64url of a worker id, or `-` for an unknown upload. */
const holderHeader = "x-headpond-upload-holder";
const holdersMax = 10_000;
const hopsMax = 4;
const replyBytesMax = 1024 * 1024;
/** `WORKER.TIME.RANDOM`. A stored id may lack the time. */
const idPattern = /^([A-Za-z0-9_-]+)\.(?:([0-9a-z]{1,9})\.)?[0-9a-f]{32}$/;

type Location = { readonly holder: string } | "unknown" | "unreachable";

export function isUploadId(text: string): boolean {
  return idPattern.test(text);
}

export class UploadLocator {
  readonly #peers: UploadPeers;
  readonly #store: UploadStore;
  readonly #clock: Clock;
  /** Last known holders. An entry outlives its upload, so that a retried completion reaches the worker with its result. */
  readonly #holders = new BoundedMap<string, string>({ entriesMax: holdersMax });

  constructor(parts: { readonly peers: UploadPeers; readonly store: UploadStore; readonly clock: Clock }) {
    this.#peers = parts.peers;
    this.#store = parts.store;
    this.#clock = parts.clock;
  }

  newId(): string {
    const begun = this.#clock.wallMs().toString(36);
    return `${encodeWorker(this.#peers.self)}.${begun}.${crypto.randomUUID().replaceAll("-", "")}`;
  }

  noteHolder(id: string, worker = this.#peers.self): void {
    this.#holders.set(id, worker);
  }

  /** Undefined if no other worker has the upload. Throws `unavailable` if its worker may come back. */
  async find(id: string, signal: AbortSignal): Promise<UploadPeer | undefined> {
    const [, creator, begun] = idPattern.exec(id) ?? [];
    const { self } = this.#peers;
    if (creator === undefined || this.#known(id) === self) return undefined;
    const peers = await this.#peers.all(signal);
    let worker = this.#known(id) ?? decodeWorker(creator);
    let location: Location = "unknown";
    for (let hop = 0; hop < hopsMax && worker !== self; hop++) {
      const peer = peers.find((each) => each.id === worker);
      location = peer === undefined ? "unreachable" : await this.#ask(peer, id, signal);
      if (typeof location === "string") break;
      if (location.holder === worker) return this.#found(id, peer);
      worker = location.holder;
    }
    const holds = await Promise.all(peers.map(async (peer) => peer.id !== worker && this.holds(peer, id, signal)));
    const holder = peers[holds.indexOf(true)];
    if (holder !== undefined) return this.#found(id, holder);
    // It may have moved here meanwhile.
    if (this.#store.has(id)) return undefined;
    // A restarted worker still has its uploads, and `NoSuchUpload` would make the client start over.
    const isRecent = begun === undefined || this.#clock.wallMs() - Number.parseInt(begun, 36) < uploadRetentionMs;
    if (location !== "unreachable" || !isRecent) return undefined;
    const message = `the worker ${worker}, which has the parts of this upload, is unavailable: try again`;
    throw new HeadpondError("unavailable", message);
  }

  async holds(peer: UploadPeer, id: string, signal: AbortSignal): Promise<boolean> {
    const location = await this.#ask(peer, id, signal);
    return typeof location !== "string" && location.holder === peer.id;
  }

  /** Serves `locate`. It needs no credentials: only a caller that knows the random id learns anything. */
  serve({ query }: HttpRequest, response: HttpResponse): void {
    const holder = this.#known(query.get("id") ?? "");
    response.empty(200, { [holderHeader]: holder === undefined ? "-" : encodeWorker(holder) });
  }

  async #ask(peer: UploadPeer, id: string, signal: AbortSignal): Promise<Location> {
    try {
      const reply = await this.#peers.send(peer, "locate", { id }, signal);
      await reply.text(replyBytesMax);
      const holder = reply.headers[holderHeader];
      if (holder === undefined) return "unreachable";
      return holder === "-" ? "unknown" : { holder: decodeWorker(holder) };
    } catch {
      return "unreachable";
    }
  }

  #known(id: string): string | undefined {
    return this.#store.has(id) ? this.#peers.self : this.#holders.get(id);
  }

  #found(id: string, peer: UploadPeer | undefined): UploadPeer | undefined {
    if (peer !== undefined && this.#known(id) !== this.#peers.self) this.noteHolder(id, peer.id);
    return peer;
  }
}

function encodeWorker(id: string): string {
  return Buffer.from(id).toString("base64url");
}

function decodeWorker(text: string): string {
  return Buffer.from(text, "base64url").toString("utf8");
}
