/**
 * Checksums and digests. xxh64 (for blocks; WebAssembly, about 15 GB/s per core) is synchronous, because its module is
 * compiled on import. Cryptographic digests run on the calling thread at 0.8 to 2 GB/s; hash whole files with
 * `scan-blocks.ts`.
 */

import { createHash, createHmac, type Hash, hash, timingSafeEqual } from "node:crypto";
import { crc32 as zlibCrc32 } from "node:zlib";
import { createXXHash64, type IHasher } from "hash-wasm";
import { canHashInPlace, InPlaceHash } from "../system/in-place-hash.ts";

/** Below this size, copying is cheaper than setting up an in-place hash. */
const inPlaceBytesMin = 64 * 1024;
const engine: IHasher = await createXXHash64();

/** xxh64 with seed 0, 8 bytes, big-endian (the canonical form). */
export function xxh64(bytes: Uint8Array): Uint8Array {
  if (bytes.length >= inPlaceBytesMin && canHashInPlace(bytes)) return new InPlaceHash(bytes).digest(bytes.length);
  return hashWhole(bytes).digest("binary");
}

/** As `xxh64`, in 16 hexadecimal digits. */
export function xxh64Hex(bytes: Uint8Array): string {
  return hashWhole(bytes).digest("hex");
}

/** Streaming xxh64. Any number may be open; they share one WebAssembly instance. */
export class Xxh64 {
  readonly #stream: EngineStream = { saved: undefined };

  update(bytes: Uint8Array): this {
    takeEngine(this.#stream);
    engine.update(bytes);
    return this;
  }

  /** The hash so far. Further updates are allowed. */
  hex(): string {
    return Buffer.from(this.bytes()).toString("hex");
  }

  bytes(): Uint8Array {
    takeEngine(this.#stream);
    // Digesting resets the engine, so save the state first.
    leaveEngine();
    return engine.digest("binary");
  }
}

/** `saved` holds the state while another stream uses the engine; absent before the first update. */
type EngineStream = { saved: Uint8Array | undefined };

/** The stream whose state is in the engine now. */
let engineUser: EngineStream | undefined;

function takeEngine(stream: EngineStream): void {
  if (engineUser === stream) return;
  leaveEngine();
  if (stream.saved === undefined) engine.init();
  else engine.load(stream.saved);
  engineUser = stream;
}

function leaveEngine(): void {
  if (engineUser !== undefined) engineUser.saved = engine.save();
  engineUser = undefined;
}

function hashWhole(bytes: Uint8Array): IHasher {
  leaveEngine();
  return engine.init().update(bytes);
}

export type DigestAlgorithm = "sha256" | "sha1" | "md5";

/** A streaming cryptographic digest. It cannot be updated after it has been read. */
export class Digest {
  readonly algorithm: DigestAlgorithm;
  readonly #hash: Hash;

  constructor(algorithm: DigestAlgorithm) {
    this.algorithm = algorithm;
    this.#hash = createHash(algorithm);
  }

  update(bytes: Uint8Array | string): this {
    this.#hash.update(bytes);
    return this;
  }

  hex(): string {
    return this.#hash.digest("hex");
  }

  bytes(): Uint8Array {
    return this.#hash.digest();
  }
}

/** The hexadecimal digest of a small input. */
export function digestHex(algorithm: DigestAlgorithm, bytes: Uint8Array | string): string {
  return hash(algorithm, bytes, "hex");
}

export function hmacSha256(key: Uint8Array | string, bytes: Uint8Array | string): Uint8Array {
  return createHmac("sha256", key).update(bytes).digest();
}

const sha256BlockBytes = 64;
/** The padded key followed by the text, and the padded key followed by the inner hash. */
const innerInput = Buffer.allocUnsafeSlow(1024);
const outerInput = Buffer.allocUnsafeSlow(sha256BlockBytes + 32);

/** `hmacSha256` in hexadecimal. For short inputs, two one-shot hashes (RFC 2104) cost a third of an `Hmac` object. */
export function hmacSha256Hex(key: Uint8Array, text: string): string {
  if (key.length > sha256BlockBytes || sha256BlockBytes + text.length * 3 > innerInput.length) {
    return createHmac("sha256", key).update(text).digest("hex");
  }
  for (let i = 0; i < sha256BlockBytes; i++) {
    const byte = i < key.length ? (key[i] as number) : 0;
    innerInput[i] = byte ^ 0x36;
    outerInput[i] = byte ^ 0x5c;
  }
  const end = sha256BlockBytes + innerInput.write(text, sha256BlockBytes);
  outerInput.write(hash("sha256", innerInput.subarray(0, end), "binary"), sha256BlockBytes, "latin1");
  return hash("sha256", outerInput, "hex");
}

export function hmacSha1(key: Uint8Array | string, bytes: Uint8Array | string): Uint8Array {
  return createHmac("sha1", key).update(bytes).digest();
}

/** Constant-time comparison. */
export function equalSecrets(a: string, b: string): boolean {
  return timingSafeEqual(hash("sha256", a, "buffer"), hash("sha256", b, "buffer"));
}

/** Constant-time comparison of values whose length is public, such as signatures. */
export function equalSignatures(a: string, b: string): boolean {
  if (a.length !== b.length) return false;
  let difference = 0;
  for (let i = 0; i < a.length; i++) difference |= a.charCodeAt(i) ^ b.charCodeAt(i);
  return difference === 0;
}

/** CRC-32 as in zlib and PNG; `previous` continues one. */
export function crc32(bytes: Uint8Array | string, previous = 0): number {
  return zlibCrc32(bytes, previous);
}

/**
 * Like `crc32`, for bytes `start` to `end` of a buffer. Computes short ranges in JavaScript, because a native call
 * costs as much as 200 bytes do here (92 bytes: 112 ns against 212).
 */
export function crc32Of(bytes: Uint8Array, view: DataView, start: number, end: number, previous: number): number {
  if (end - start > shortCrcBytes) return zlibCrc32(bytes.subarray(start, end), previous);
  const t = crcTables;
  let crc = ~previous;
  let at = start;
  // Slicing-by-8: the tables give a byte's effect on the CRC when 0 to 7 bytes follow it.
  for (const last = end - 8; at <= last; at += 8) {
    const low = crc ^ view.getInt32(at, true);
    const high = view.getInt32(at + 4, true);
    crc =
      (t[1792 + (low & 255)] as number) ^
      (t[1536 + ((low >>> 8) & 255)] as number) ^
      (t[1280 + ((low >>> 16) & 255)] as number) ^
      (t[1024 + (low >>> 24)] as number) ^
      (t[768 + (high & 255)] as number) ^
      (t[512 + ((high >>> 8) & 255)] as number) ^
      (t[256 + ((high >>> 16) & 255)] as number) ^
      (t[high >>> 24] as number);
  }
  for (; at < end; at++) crc = (crc >>> 8) ^ (t[(crc ^ view.getUint8(at)) & 255] as number);
  return ~crc >>> 0;
}

const shortCrcBytes = 200;
const crcTables = makeCrcTables();

function makeCrcTables(): Int32Array {
  const tables = new Int32Array(8 * 256);
  for (let byte = 0; byte < 256; byte++) {
    let crc = byte;
    for (let bit = 0; bit < 8; bit++) crc = (crc & 1) === 0 ? crc >>> 1 : (crc >>> 1) ^ 0xedb88320;
    tables[byte] = crc;
  }
  for (let at = 256; at < tables.length; at++) {
    const before = tables[at - 256] as number;
    tables[at] = (before >>> 8) ^ (tables[before & 255] as number);
  }
  return tables;
}
