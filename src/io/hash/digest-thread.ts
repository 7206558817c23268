/** The thread behind `digest-threads.ts`: hashes buffers in order and transfers them back. */

import { type MessagePort, parentPort } from "node:worker_threads";
import { present } from "../../base/assert.ts";
import type { ContentDigest } from "../../base/file.ts";
import { type StreamingDigest, streamingDigest } from "./streaming-digest.ts";

export type DigestRequest =
  | { readonly kind: "begin"; readonly id: number; readonly algorithm: ContentDigest["algorithm"] }
  /** Answered with the piece. */
  | {
      readonly kind: "update";
      readonly id: number;
      readonly piece: Uint8Array<ArrayBuffer>;
      readonly lengthBytes: number;
    }
  /** Answered with the digest. */
  | { readonly kind: "end"; readonly id: number }
  /** Discards the digest. */
  | { readonly kind: "drop"; readonly id: number };

/** Replies arrive in request order. */
export type DigestReply = Uint8Array<ArrayBuffer> | string;

const digests = new Map<number, StreamingDigest>();

function serve(port: MessagePort, request: DigestRequest): void {
  const { kind, id } = request;
  if (kind === "begin") digests.set(id, streamingDigest(request.algorithm));
  else if (kind === "drop") digests.delete(id);
  else if (kind === "update") {
    const { piece, lengthBytes } = request;
    present(digests.get(id), "a digest that was begun").update(piece.subarray(0, lengthBytes));
    port.postMessage(piece satisfies DigestReply, [piece.buffer]);
  } else {
    port.postMessage(present(digests.get(id), "a digest that was begun").hex() satisfies DigestReply);
    digests.delete(id);
  }
}

const port = present(parentPort, "the main thread");
port.on("message", (request: DigestRequest) => serve(port, request));
