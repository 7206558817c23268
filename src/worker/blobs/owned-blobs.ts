/** The blobs that this worker reads in order, and the route on which its peers and the leader ask for them. */

import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { Timer } from "../../io/clock.ts";
import { crc32 } from "../../io/hash/hash.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import { type BlobAnswer, type BlobRequest, blobChecksumHeader, parseBlobRequest } from "../../rpc/blob-owners.ts";
import { type ContentBlock, type Scratch } from "../cache/scratch-space.ts";
import { OwnedBlob, type OwnedBlobDependencies } from "./owned-blob.ts";

const sweepMs = 10_000;
/** A blob without requests for this long gives up its space to another. */
const yieldMs = 5000;
/** Beyond this, the blob that was used longest ago is dropped. */
const blobsMax = 10_000;

export class OwnedBlobs {
  readonly #deps: OwnedBlobDependencies;
  /** By mount too, because a manifest can name the digest of another repository's blob. The last one used comes last. */
  readonly #blobs = new Map<string, OwnedBlob>();
  #closing: Promise<unknown> = Promise.resolve();
  #timer: Timer | undefined;
  #isClosed = false;

  constructor(dependencies: OwnedBlobDependencies) {
    this.#deps = dependencies;
  }

  /** Throws only if this worker is stopping, so that the caller turns to another. */
  async answer(request: BlobRequest, signal: AbortSignal): Promise<BlobAnswer> {
    if (this.#isClosed) throw new HeadpondError("unavailable", "this worker is stopping");
    const { mountId, blob, range, index } = request;
    const key = [mountId, blob.sha256, blob.sizeBytes, blob.compression].join();
    if (range === undefined && index === undefined) return { kind: "presence", isPresent: this.#blobs.has(key) };
    const scratch: OwnedBlobDependencies["scratch"] = {
      blockSizeBytes: this.#deps.scratch.blockSizeBytes,
      offer: (...file) => this.#deps.scratch.offer(...file),
      store: (bytes, of) => this.#store(bytes, of),
    };
    const owned = this.#blobs.getOrInsertComputed(key, () => new OwnedBlob({ ...this.#deps, scratch }));
    this.#blobs.delete(key);
    this.#blobs.set(key, owned);
    this.#timer ??= this.#deps.clock.timer(sweepMs, () => this.#sweep());
    try {
      return await owned.answer(request, signal);
    } catch (error) {
      if (this.#isClosed) throw error;
      return { kind: "failed", error: toHeadpondError(error).toJSON() };
    }
  }

  async serve(request: HttpRequest, response: HttpResponse): Promise<void> {
    const answer = await this.answer(parseBlobRequest(request.query.get("request") ?? ""), request.signal);
    const body = answer.kind === "bytes" ? answer.bytes : Buffer.from(JSON.stringify(answer));
    response.bytes(answer.kind === "bytes" ? 206 : 200, body, { [blobChecksumHeader]: String(crc32(body)) });
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    this.#timer?.clear();
    this.#sweep();
    await this.#closing;
  }

  async #store(bytes: Uint8Array, of: ContentBlock | undefined): Promise<Scratch | undefined> {
    for (;;) {
      const stored = await this.#deps.scratch.store(bytes, of);
      const [key, oldest] =
        (stored === undefined && [...this.#blobs].find(([, blob]) => blob.isResting(yieldMs))) || [];
      if (key === undefined) return stored;
      this.#blobs.delete(key);
      await oldest?.close();
    }
  }

  #sweep(): void {
    for (const [key, blob] of this.#blobs) {
      if (!this.#isClosed && !blob.isExpired && this.#blobs.size <= blobsMax) continue;
      this.#blobs.delete(key);
      this.#closing = Promise.all([this.#closing, blob.close()]).then(() => {});
    }
    this.#timer = this.#blobs.size === 0 ? undefined : this.#deps.clock.timer(sweepMs, () => this.#sweep());
  }
}
