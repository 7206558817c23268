/**
 * Verifies the checksums in a request's headers or trailers: `Content-MD5`, `x-amz-checksum-…` and the signed SHA-256.
 * Each is compared at the end of the body, before anything is committed.
 */

import { present } from "../../base/assert.ts";
import { BodyDigests, bodyDigest } from "../../io/hash/body-digests.ts";
import type { IoThreads } from "../../io/io-threads.ts";
import { S3Error } from "./s3-error.ts";

const algorithms = ["crc32", "crc32c", "crc64nvme", "sha1", "sha256"] as const;
export type ChecksumAlgorithm = (typeof algorithms)[number];

type Headers = Readonly<Record<string, string | undefined>>;

/** Headers with the checksum prefix that carry no checksum. */
const nonChecksumHeaders = new Set(["x-amz-checksum-algorithm", "x-amz-checksum-type", "x-amz-checksum-mode"]);

/** Whether a multipart upload's checksum covers all bytes or the checksums of its parts. */
export type ChecksumType = "FULL_OBJECT" | "COMPOSITE";

/** Returns the client's checksum type, or S3's default for its algorithm. Throws `InvalidRequest`. */
export function checksumTypeOf(headers: Headers): ChecksumType | undefined {
  const kind = headers["x-amz-checksum-type"]?.toUpperCase();
  if (kind === "FULL_OBJECT" || kind === "COMPOSITE") return kind;
  if (kind !== undefined) throw new S3Error("InvalidRequest", "Value for x-amz-checksum-type header is invalid.");
  return headers["x-amz-checksum-algorithm"]?.toUpperCase() === "CRC64NVME" ? "FULL_OBJECT" : undefined;
}

/** `value` is base64. A composite one ends with `-PARTS`. */
export type Checksum = { readonly algorithm: ChecksumAlgorithm; readonly type: ChecksumType; readonly value: string };

export function isChecksumAlgorithm(name: string | undefined): name is ChecksumAlgorithm {
  return algorithms.some((each) => each === name);
}

/** The algorithm that a client requests for a copy or a multipart upload. Throws `NotImplemented`. */
export function checksumAlgorithmOf(headers: Headers): ChecksumAlgorithm | undefined {
  const name = headers["x-amz-checksum-algorithm"]?.toLowerCase();
  if (name === undefined || isChecksumAlgorithm(name)) return name;
  throw unsupported(name);
}

/** The checksum of the parts' checksums, verified against the client's if `headers` have one. Throws `BadDigest`. */
export function compositeChecksum(
  algorithm: ChecksumAlgorithm,
  ofParts: readonly string[],
  headers: Headers,
): Checksum {
  const digest = bodyDigest(algorithm);
  for (const part of ofParts) digest.update(Buffer.from(part, "base64"));
  const bare = base64(digest.hex());
  const value = `${bare}-${ofParts.length}`;
  for (const other of algorithms) {
    const expected = headers[headerOf(other)];
    if (expected !== undefined && (other !== algorithm || (expected !== value && expected !== bare)))
      throw badDigest(other);
  }
  return { algorithm, type: "COMPOSITE", value };
}

export class BodyChecks {
  /** Set by `finish`: the checksum in the wanted algorithm, or else the one that the client sent. */
  checksum: Checksum | undefined;
  readonly #wanted: ChecksumAlgorithm | undefined;
  /** The expected values. */
  readonly #md5: string | undefined;
  readonly #sha256: string | undefined;
  readonly #checksums = new Map<ChecksumAlgorithm, { expected: string | undefined }>();
  #digests: BodyDigests | undefined;

  /**
   * `payload` is the signed payload hash. The checksum in the `wanted` algorithm is computed even if the client sends
   * none. Throws `InvalidDigest` or `NotImplemented`.
   */
  constructor(headers: Headers, payload: string, wanted?: ChecksumAlgorithm) {
    const md5 = headers["content-md5"];
    if (md5 !== undefined) {
      if (Buffer.from(md5, "base64").length !== 16)
        throw new S3Error("InvalidDigest", "The Content-Md5 you specified is not valid.");
      this.#md5 = md5;
    }
    if (/^[0-9a-f]{64}$/i.test(payload)) this.#sha256 = payload.toLowerCase();
    for (const name in headers) {
      if (name.startsWith("x-amz-checksum-") && !nonChecksumHeaders.has(name)) this.#expect(name, headers[name]);
    }
    for (const name of (headers["x-amz-trailer"] ?? "").split(",")) {
      const trimmed = name.trim().toLowerCase();
      if (trimmed.startsWith("x-amz-checksum-")) this.#expect(trimmed, undefined);
    }
    if (this.#checksums.size > 1) {
      const message = "Expecting a single x-amz-checksum- header. Multiple checksum Types are not allowed.";
      throw new S3Error("InvalidRequest", message);
    }
    if (wanted !== undefined && !this.#checksums.has(wanted)) {
      this.#wanted = wanted;
    }
  }

  /** Checks for the full-object checksum of a completed multipart upload. Throws `NotImplemented`. */
  static ofWhole(headers: Headers, wanted: ChecksumAlgorithm | undefined): BodyChecks {
    const checksums = Object.entries(headers).filter(([name]) => name.startsWith("x-amz-checksum-"));
    return new BodyChecks(Object.fromEntries(checksums), "", wanted);
  }

  /** Yields the bytes of `body`. `finish` must follow. */
  hashing(body: AsyncIterable<Uint8Array>, threads?: IoThreads): AsyncIterable<Uint8Array> {
    const others = [this.#md5 && "md5", this.#sha256 && "sha256", this.#wanted] as const;
    this.#digests = new BodyDigests([...this.#checksums.keys(), ...others.flatMap((each) => each || [])], threads);
    return this.#digests.through(body);
  }

  /** Yields the bytes of `body`, and calls `finish` at their end. */
  async *through(body: AsyncIterable<Uint8Array>, threads?: IoThreads): AsyncGenerator<Uint8Array, void, undefined> {
    yield* this.hashing(body, threads);
    this.finish();
  }

  /** Adds the checksums that followed the body. */
  trailers(trailers: Readonly<Record<string, string>>): void {
    for (const [algorithm, checksum] of this.#checksums) checksum.expected ??= trailers[headerOf(algorithm)];
  }

  /** Returns the response headers that confirm the checksums. Throws `BadDigest` or `XAmzContentSHA256Mismatch`. */
  finish(): Readonly<Record<string, string>> {
    const digests = present(this.#digests, "the body");
    if (this.#sha256 !== undefined && digests.hex("sha256") !== this.#sha256) {
      const message = "The provided 'x-amz-content-sha256' header does not match what was computed.";
      throw new S3Error("XAmzContentSHA256Mismatch", message);
    }
    if (this.#md5 !== undefined && base64(digests.hex("md5")) !== this.#md5) {
      throw new S3Error("BadDigest", "The Content-MD5 you specified did not match what we received.");
    }
    const confirmed: Record<string, string> = {};
    for (const [algorithm, { expected }] of this.#checksums) {
      const value = base64(digests.hex(algorithm));
      if (expected === undefined || expected.length !== value.length || !/^[A-Za-z0-9+/]+=*$/.test(expected)) {
        throw new S3Error("InvalidRequest", `Value for ${headerOf(algorithm)} header is invalid.`);
      }
      if (expected !== value) throw badDigest(algorithm);
      confirmed[headerOf(algorithm)] = value;
      confirmed["x-amz-checksum-type"] = "FULL_OBJECT";
      this.checksum = { algorithm, type: "FULL_OBJECT", value };
    }
    if (this.#wanted !== undefined) {
      const algorithm = this.#wanted;
      this.checksum = { algorithm, type: "FULL_OBJECT", value: base64(digests.hex(algorithm)) };
      confirmed[headerOf(algorithm)] = this.checksum.value;
    }
    return confirmed;
  }

  #expect(header: string, expected: string | undefined): void {
    const algorithm = algorithms.find((each) => headerOf(each) === header);
    if (algorithm === undefined) throw unsupported(header);
    this.#checksums.set(algorithm, { expected });
  }
}

function unsupported(name: string): S3Error {
  return new S3Error("NotImplemented", `${name} is not supported: use one of ${algorithms.join(", ")}.`);
}

function badDigest(algorithm: ChecksumAlgorithm): S3Error {
  return new S3Error(
    "BadDigest",
    `The ${algorithm.toUpperCase()} you specified did not match the calculated checksum.`,
  );
}

function headerOf(algorithm: ChecksumAlgorithm): string {
  return `x-amz-checksum-${algorithm}`;
}

function base64(hex: string): string {
  return Buffer.from(hex, "hex").toString("base64");
}
