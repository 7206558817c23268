/**
 * Moves a multipart upload to another worker, when its own worker is draining or has no space for the next part.
 *
 * The source offers the upload together with a one-time secret. The target pulls the manifest and the parts with that
 * secret, and the source then deletes its copy. Each side dials only the address that the masters list for the other,
 * so a forged offer can neither plant nor read an upload. Requests for the upload wait while it moves.
 */

import { HeadpondError } from "../../../base/errors.ts";
import { SingleFlight } from "../../../base/single-flight.ts";
import type { Clock } from "../../../io/clock.ts";
import { equalSecrets } from "../../../io/hash/hash.ts";
import type { HttpClientResponse } from "../../../io/http/client-response.ts";
import type { HttpRequest } from "../../../io/http/request.ts";
import type { HttpResponse } from "../../../io/http/response.ts";
import type { Logger } from "../../../io/logger.ts";
import { answerSlowly } from "../slow-answer.ts";
import { xmlDocument } from "../xml-writing.ts";
import { isUploadId, type UploadLocator } from "./locator.ts";
import { type PeerOperation, peerHeader, type UploadPeer, type UploadPeers } from "./peers.ts";
import { noSuchUpload, type UploadPart, type UploadStore } from "./store.ts";

const drainCheckMs = 500;
/** Pause after a failed attempt during a drain, since each attempt delays the upload's requests. */
const drainRetryMs = 5000;
const documentBytesMax = 8 * 1024 * 1024;
const pieceBytes = 1024 * 1024;
const adopted = "UploadAdopted";

type Manifest = Parameters<UploadStore["adopt"]>[1];

export type UploadHandoverParts = {
  readonly store: UploadStore;
  readonly peers: UploadPeers;
  readonly locator: UploadLocator;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly isDraining: () => boolean;
};

export class UploadHandover {
  readonly #parts: UploadHandoverParts;
  readonly #moves = new SingleFlight<string, boolean>();
  /** Open offers, by upload. */
  readonly #offers = new Map<string, { readonly secret: string; readonly manifest: Manifest }>();
  readonly #closing = new AbortController();
  readonly #draining: Promise<void>;

  constructor(parts: UploadHandoverParts) {
    this.#parts = parts;
    this.#draining = this.#followDrains();
  }

  /** The running move of an upload, if any. */
  moving(id: string): Promise<boolean> | undefined {
    return this.#moves.get(id);
  }

  /** Moves the upload to a worker that also has `spareBytes` free. False if it stays here. Never rejects. */
  async move(id: string, spareBytes: number): Promise<boolean> {
    const { peers, store, isDraining } = this.#parts;
    // Only a drain justifies the egress cost of another region.
    const targets = await peers.targets(isDraining() ? "cluster" : "region", this.#closing.signal).catch(() => []);
    if (targets.length === 0 && !this.#moves.has(id)) return !store.has(id);
    return this.#moves.run(id, () => this.#moveTo(targets, id, spareBytes));
  }

  /** Serves `offer`, `manifest` and `part`. */
  async serve(request: HttpRequest, response: HttpResponse): Promise<void> {
    const { store, clock } = this.#parts;
    const [id = "", secret = ""] = ["id", "secret"].map((name) => request.query.get(name) ?? "");
    const operation = request.headers[peerHeader];
    if (operation === "offer") return answerSlowly(response, clock, this.#pull(id, secret, request));
    const offer = this.#offers.get(id);
    if (offer === undefined || !equalSecrets(offer.secret, secret)) throw noSuchUpload();
    if (operation === "manifest") return response.json(200, offer.manifest);
    const part = offer.manifest.parts.find(({ number }) => String(number) === request.query.get("number"));
    if (part === undefined) throw noSuchUpload();
    response.head(200, { "content-length": part.sizeBytes });
    for await (const bytes of store.read(id, [part])) await response.write(bytes);
    response.end();
  }

  async close(): Promise<void> {
    this.#closing.abort();
    await Promise.all([this.#draining, ...this.#moves.values()]);
  }

  async #followDrains(): Promise<void> {
    const { store, clock, isDraining } = this.#parts;
    const { signal } = this.#closing;
    while (!signal.aborted) {
      let pauseMs = drainCheckMs;
      for (const { id } of isDraining() ? store.list() : []) {
        if (isDraining() && !(await this.move(id, 0))) pauseMs = drainRetryMs;
      }
      await clock.sleep(pauseMs, signal).catch(() => {});
    }
  }

  async #moveTo(targets: readonly UploadPeer[], id: string, spareBytes: number): Promise<boolean> {
    const { store, locator, logger } = this.#parts;
    await store.whenIdle(id);
    for (const target of targets) {
      // A request may have completed or aborted it.
      if (!store.has(id)) break;
      if (!(await this.#offer(target, id, { about: store.about(id), parts: store.parts(id), spareBytes }))) continue;
      locator.noteHolder(id, target.id);
      logger.info("moved a multipart upload to another worker", { to: target.id });
      await store.remove(id).catch((error: unknown) => logger.warn("failed to delete a moved upload", { id, error }));
    }
    return !store.has(id);
  }

  /** Whether the target has the upload now. */
  async #offer(target: UploadPeer, id: string, manifest: Manifest): Promise<boolean> {
    const { peers, locator, logger } = this.#parts;
    const { signal } = this.#closing;
    const secret = crypto.randomUUID();
    this.#offers.set(id, { secret, manifest });
    try {
      const reply = await peers.send(target, "offer", { id, secret, from: peers.self }, signal);
      return (await reply.text(documentBytesMax)).includes(`<${adopted}`);
    } catch (error) {
      logger.warn("failed to move a multipart upload to another worker", { to: target.id, error });
    } finally {
      this.#offers.delete(id);
    }
    // Only the response may have been lost.
    return locator.holds(target, id, signal);
  }

  async #pull(id: string, secret: string, { query, signal }: HttpRequest): Promise<string> {
    const { peers, store, locator, isDraining } = this.#parts;
    // An offer has no credentials, so all refusals before the manifest look the same.
    if (!isUploadId(id) || isDraining() || this.#moves.has(id)) throw noSuchUpload();
    const source = (await peers.all(signal).catch(() => [])).find((peer) => peer.id === query.get("from"));
    if (source === undefined) throw noSuchUpload();
    const get = async (operation: PeerOperation, more = {}): Promise<HttpClientResponse> => {
      const reply = await peers.send(source, operation, { id, secret, ...more }, signal);
      if (reply.status === 200) return reply;
      await reply.text(documentBytesMax);
      throw new HeadpondError("unavailable", `the worker ${source.id} has withdrawn its offer of an upload`);
    };
    const manifest = await get("manifest")
      .then(async (reply) => JSON.parse(await reply.text(documentBytesMax)) as Manifest)
      .catch(() => Promise.reject(noSuchUpload()));
    await store.adopt(id, manifest, async function* ({ number }: UploadPart) {
      const reply = await get("part", { number: String(number) });
      const buffer = new Uint8Array(pieceBytes);
      try {
        for (let count = await reply.readInto(buffer); count > 0; count = await reply.readInto(buffer)) {
          yield buffer.subarray(0, count);
        }
      } finally {
        reply.destroy();
      }
    });
    locator.noteHolder(id);
    return xmlDocument(adopted);
  }
}
