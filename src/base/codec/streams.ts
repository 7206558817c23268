/** The lowest level of encoded blocks (docs/formats/encoded-blocks.md): byte streams, each compressed if that helps. */

import { HeadpondError } from "../errors.ts";

/** An entropy coder. `decompress` throws on invalid input, and rather than return more than `bytesMax`. */
export type Compression = {
  compress(bytes: Uint8Array): Uint8Array;
  decompress(bytes: Uint8Array, bytesMax: number): Uint8Array;
};

/** Shorter streams gain less than the coder's own header takes. */
const compressedBytesMin = 32;

/** The stream with its length before it. The result may alias `bytes`. */
export function writeStream(bytes: Uint8Array, compression: Compression | undefined): Uint8Array[] {
  const packed = bytes.length < compressedBytesMin ? undefined : compression?.compress(bytes);
  if (packed !== undefined && packed.length < bytes.length) return [uint32(2 * packed.length + 1), packed];
  return [uint32(2 * bytes.length), bytes];
}

/** Reads a payload that came from the network. Every method throws `corrupt` instead of reading past its end. */
export class PayloadReader {
  readonly #bytes: Uint8Array;
  #at = 0;

  constructor(bytes: Uint8Array) {
    this.#bytes = bytes;
  }

  bytes(length: number): Uint8Array {
    if (length > this.#bytes.length - this.#at) throw malformed("it ends early");
    this.#at += length;
    return this.#bytes.subarray(this.#at - length, this.#at);
  }

  /** An unsigned little-endian integer of at most 6 bytes. */
  uint(widthBytes: number): number {
    return this.bytes(widthBytes).reduceRight((value, byte) => value * 256 + byte, 0);
  }

  stream(bytesMax: number, compression: Compression): Uint8Array {
    const word = this.uint(4);
    let bytes = this.bytes(word >>> 1);
    try {
      if ((word & 1) === 1) bytes = compression.decompress(bytes, bytesMax);
    } catch (error) {
      throw malformed("a stream cannot be decompressed", error);
    }
    if (bytes.length > bytesMax) throw malformed("a stream is too long");
    return bytes;
  }

  end(): void {
    if (this.#at < this.#bytes.length) throw malformed("it has trailing bytes");
  }
}

export function malformed(why: string, cause?: unknown): HeadpondError {
  return new HeadpondError("corrupt", `an encoded frame is malformed: ${why}`, { cause });
}

/** The counterpart of `PayloadReader.uint`. */
export function uint(value: number, widthBytes: number): Uint8Array {
  return Uint8Array.from({ length: widthBytes }, (_, i) => Math.floor(value / 256 ** i) % 256);
}

export function uint32(value: number): Uint8Array {
  return uint(value, 4);
}
