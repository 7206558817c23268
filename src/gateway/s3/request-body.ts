/** Decodes an S3 request body, and verifies every checksum and signature before the stream ends. */

import type { HttpRequest } from "../../io/http/request.ts";
import type { CheckedRequest } from "./auth/authentication.ts";
import { BodyChecks, type Checksum, type ChecksumAlgorithm } from "./checksums.ts";
import { decodeChunks } from "./chunked-body.ts";
import { S3Error } from "./s3-error.ts";

const streaming = "STREAMING-";
const payloads: Readonly<Record<string, { readonly isSigned: boolean; readonly hasTrailer: boolean }>> = {
  "STREAMING-AWS4-HMAC-SHA256-PAYLOAD": { isSigned: true, hasTrailer: false },
  "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER": { isSigned: true, hasTrailer: true },
  "STREAMING-UNSIGNED-PAYLOAD-TRAILER": { isSigned: false, hasTrailer: true },
};

export class RequestBody {
  /** Undefined if the client announces no size. */
  readonly sizeBytes: number | undefined;
  readonly #request: HttpRequest;
  readonly #checked: CheckedRequest;
  readonly #checks: BodyChecks;
  /** Response headers that confirm the checksums. Set once the body has been read. */
  confirmed: Readonly<Record<string, string>> = {};

  /**
   * For a `document`, checksum headers may describe the object instead of the body. `wanted`: see `BodyChecks`. Throws
   * on invalid headers.
   */
  constructor(
    request: HttpRequest,
    checked: CheckedRequest,
    of: "object" | "document" = "object",
    wanted?: ChecksumAlgorithm,
  ) {
    this.#request = request;
    this.#checked = checked;
    const { headers } = request;
    this.#checks = new BodyChecks(
      of === "object" ? headers : { "content-md5": headers["content-md5"] },
      checked.payload,
      wanted,
    );
    const decoded = request.headers["x-amz-decoded-content-length"];
    if (!checked.payload.startsWith(streaming)) this.sizeBytes = request.lengthBytes;
    else if (decoded !== undefined) {
      if (!/^[0-9]{1,15}$/.test(decoded))
        throw new S3Error("InvalidArgument", "x-amz-decoded-content-length is not a valid size.");
      this.sizeBytes = Number(decoded);
    }
  }

  /** The announced size, if any. Throws `EntityTooLarge`. */
  sizeWithin(bytesMax: number): number | undefined {
    if ((this.sizeBytes ?? 0) > bytesMax) throw tooLarge(bytesMax);
    return this.sizeBytes;
  }

  /** Set once the body has been read. */
  get checksum(): Checksum | undefined {
    return this.#checks.checksum;
  }

  /** Reads the body as UTF-8 text. */
  async text(bytesMax: number): Promise<string> {
    const chunks: Uint8Array[] = [];
    for await (const bytes of this.stream(bytesMax)) chunks.push(Buffer.from(bytes));
    return Buffer.concat(chunks).toString("utf8");
  }

  /** Ends without an error only if the size, checksums and signatures all match. A large body's chunks are borrowed. */
  async *stream(bytesMax: number): AsyncGenerator<Uint8Array, void, undefined> {
    this.sizeWithin(bytesMax);
    let count = 0;
    for await (const bytes of this.#checks.hashing(this.#decoded(bytesMax), this.#request.threads)) {
      count += bytes.length;
      if (count > bytesMax) throw tooLarge(bytesMax);
      // Small bodies are buffered on the strength of their announced size.
      if (count > (this.sizeBytes ?? count)) throw this.#otherSize(`more than ${this.sizeBytes}`);
      yield bytes;
    }
    if (this.sizeBytes !== undefined && count !== this.sizeBytes) {
      throw this.#otherSize(`${count}`);
    }
    this.confirmed = this.#checks.finish();
  }

  #otherSize(bytes: string): S3Error {
    return new S3Error("IncompleteBody", `The body has ${bytes} bytes, not ${this.sizeBytes} as announced.`);
  }

  #decoded(bytesMax: number): AsyncIterable<Uint8Array> {
    const { payload, signing } = this.#checked;
    if (!payload.startsWith(streaming)) return this.#request.borrowedStream(bytesMax);
    const kind = Object.hasOwn(payloads, payload) ? payloads[payload] : undefined;
    if (kind === undefined) throw new S3Error("InvalidRequest", `${JSON.stringify(payload)} is not supported.`);
    return decodeChunks({
      // Allows for framing: clients send chunks of at least 8 KiB, with a much shorter header.
      source: this.#request.stream(bytesMax * 2 + 1024 * 1024),
      signing: kind.isSigned ? signing : undefined,
      hasTrailer: kind.hasTrailer,
      onTrailers: (trailers) => this.#checks.trailers(trailers),
    });
  }
}

function tooLarge(bytesMax: number): S3Error {
  const details = { MaxSizeAllowed: String(bytesMax) };
  return new S3Error("EntityTooLarge", "Your proposed upload exceeds the maximum allowed size.", { details });
}
