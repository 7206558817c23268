/**
 * Decodes `aws-chunked` bodies: sized chunks, optionally each signed over the previous signature, then trailers (AWS:
 * "Signature Calculations for the Authorization Header: Transferring Payload in Multiple Chunks", "… including trailing
 * headers"). Data is yielded before its chunk is verified, so commit it only after the body has ended cleanly.
 */

import { Digest, digestHex, equalSignatures } from "../../io/hash/hash.ts";
import type { ChunkSigning } from "./auth/authentication.ts";
import { scopeText, sign } from "./auth/signature.ts";
import { S3Error } from "./s3-error.ts";

const lineBytesMax = 1024;
const trailerBytesMax = 8 * 1024;
const emptySha256 = digestHex("sha256", "");

export type ChunkedBody = {
  readonly source: AsyncIterable<Uint8Array>;
  /** Undefined if the chunks are not signed. */
  readonly signing: ChunkSigning | undefined;
  readonly hasTrailer: boolean;
  /** Called with the trailers (lower-case names) before the body ends. */
  readonly onTrailers: (trailers: Readonly<Record<string, string>>) => void;
};

/** Yields the decoded bytes. Throws `IncompleteBody`, `InvalidRequest` or `SignatureDoesNotMatch`. */
export async function* decodeChunks(body: ChunkedBody): AsyncGenerator<Uint8Array, void, undefined> {
  const reader = new LineReader(body.source);
  const chain = body.signing === undefined ? undefined : new SignatureChain(body.signing);
  for (;;) {
    const line = await reader.line(lineBytesMax);
    const match = /^([0-9a-fA-F]{1,10})(?:;chunk-signature=([0-9a-f]{64}))?$/.exec(line);
    if (match === null)
      throw new S3Error("InvalidRequest", `${JSON.stringify(line.slice(0, 40))} is not a chunk header.`);
    const sizeBytes = Number.parseInt(match[1] ?? "", 16);
    const digest = chain === undefined ? undefined : new Digest("sha256");
    for (let left = sizeBytes; left > 0;) {
      const piece = await reader.piece(left);
      left -= piece.length;
      digest?.update(piece);
      yield piece;
    }
    chain?.verify("PAYLOAD", `${emptySha256}\n${digest?.hex()}`, match[2]);
    if (sizeBytes === 0) break;
    if ((await reader.line(0)) !== "") throw new S3Error("InvalidRequest", "A chunk is longer than its size.");
  }
  if (body.hasTrailer) body.onTrailers(await readTrailers(reader, chain));
  else if (!(await reader.atEnd())) await reader.line(0);
  if (!(await reader.atEnd())) throw new S3Error("InvalidRequest", "Unexpected data follows the last chunk.");
}

async function readTrailers(
  reader: LineReader,
  chain: SignatureChain | undefined,
): Promise<Readonly<Record<string, string>>> {
  const trailers: Record<string, string> = {};
  let signed = "";
  let signature: string | undefined;
  let bytes = 0;
  while (!(await reader.atEnd())) {
    // Some clients end trailers with bare newlines, and put empty lines between them.
    const line = await reader.line(lineBytesMax, true);
    if (line === "") continue;
    bytes += line.length;
    const match = /^([A-Za-z0-9-]+)\s*:\s*(.*?)\s*$/.exec(line);
    if (match === null || bytes > trailerBytesMax) throw new S3Error("InvalidRequest", "The trailers are malformed.");
    const name = (match[1] ?? "").toLowerCase();
    const value = match[2] ?? "";
    if (name === "x-amz-trailer-signature") signature = value;
    else {
      trailers[name] = value;
      signed += `${name}:${value}\n`;
    }
  }
  chain?.verify("TRAILER", digestHex("sha256", signed), signature);
  return trailers;
}

class SignatureChain {
  readonly #signing: ChunkSigning;
  #previous: string;

  constructor(signing: ChunkSigning) {
    this.#signing = signing;
    this.#previous = signing.seedSignature;
  }

  verify(of: "PAYLOAD" | "TRAILER", digests: string, signature: string | undefined): void {
    const { key, time, scope } = this.#signing;
    const text = `AWS4-HMAC-SHA256-${of}\n${time}\n${scopeText(scope)}\n${this.#previous}\n${digests}`;
    const right = sign(key, text);
    if (signature === undefined || !equalSignatures(right, signature)) {
      const what = of === "TRAILER" ? "the trailers" : "a chunk of the body";
      throw new S3Error("SignatureDoesNotMatch", `The signature of ${what} does not match.`);
    }
    this.#previous = right;
  }
}

/** Reads lines and byte runs from a stream. Runs are views of the received buffers. */
class LineReader {
  readonly #source: AsyncIterator<Uint8Array>;
  #rest: Uint8Array = new Uint8Array(0);
  #at = 0;

  constructor(source: AsyncIterable<Uint8Array>) {
    this.#source = source[Symbol.asyncIterator]();
  }

  async atEnd(): Promise<boolean> {
    while (this.#at === this.#rest.length) {
      const next = await this.#source.next();
      if (next.done === true) return true;
      this.#rest = next.value;
      this.#at = 0;
    }
    return false;
  }

  /** At most `bytesMax` bytes, at least one. */
  async piece(bytesMax: number): Promise<Uint8Array> {
    if (await this.atEnd()) throw new S3Error("IncompleteBody", "The body ended in the middle of a chunk.");
    const piece = this.#rest.subarray(this.#at, this.#at + bytesMax);
    this.#at += piece.length;
    return piece;
  }

  /** Reads a line, without its CR LF. */
  async line(bytesMax: number, mayBeBare = false): Promise<string> {
    let text = "";
    for (;;) {
      const left = bytesMax + 2 - text.length;
      if (left <= 0) throw new S3Error("InvalidRequest", "A line between the chunks of the body is too long.");
      const piece = await this.piece(left);
      const newline = piece.indexOf(10);
      // Unread the bytes after the line.
      if (newline !== -1) this.#at -= piece.length - newline - 1;
      text += Buffer.from(newline === -1 ? piece : piece.subarray(0, newline + 1)).toString("latin1");
      if (newline === -1) continue;
      if (text.endsWith("\r\n")) return text.slice(0, -2);
      if (mayBeBare) return text.slice(0, -1);
      throw new S3Error("InvalidRequest", "A line between the chunks of the body ends without a carriage return.");
    }
  }
}
