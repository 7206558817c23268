/**
 * Verifies the checksums in a request's headers or trailers: `Content-MD5`, `x-amz-checksum-…` and the signed SHA-256.
 * Each is compared at the end of the body, before anything is committed.
 */

import { Digest } from "../../io/hash/hash.ts";
import { type StreamingDigest, streamingDigest } from "../../io/hash/streaming-digest.ts";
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

export class BodyChecks {
  readonly #md5: { readonly digest: Digest; readonly expected: string } | undefined;
  readonly #sha256: { readonly digest: Digest; readonly expected: string } | undefined;
  readonly #checksums = new Map<
    ChecksumAlgorithm,
    { readonly digest: StreamingDigest; expected: string | undefined }
  >();

  /** `payload` is the signed payload hash. Throws `InvalidDigest` or `NotImplemented`. */
  constructor(headers: Headers, payload: string) {
    const md5 = headers["content-md5"];
    if (md5 !== undefined) {
      if (Buffer.from(md5, "base64").length !== 16)
        throw new S3Error("InvalidDigest", "The Content-Md5 you specified is not valid.");
      this.#md5 = { digest: new Digest("md5"), expected: md5 };
    }
    if (/^[0-9a-f]{64}$/i.test(payload))
      this.#sha256 = { digest: new Digest("sha256"), expected: payload.toLowerCase() };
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
  }

  /**
   * Checks for a completed multipart upload. Only a full-object checksum can be verified. `begun` is the type given
   * when the upload was created. Throws `NotImplemented`.
   */
  static ofWhole(headers: Headers, begun: ChecksumType): BodyChecks {
    const isOfWhole = (checksumTypeOf(headers) ?? begun) === "FULL_OBJECT";
    const checksums = Object.entries(headers).filter(([name]) => isOfWhole && name.startsWith("x-amz-checksum-"));
    return new BodyChecks(Object.fromEntries(checksums), "");
  }

  update(bytes: Uint8Array): void {
    this.#md5?.digest.update(bytes);
    this.#sha256?.digest.update(bytes);
    for (const { digest } of this.#checksums.values()) digest.update(bytes);
  }

  /** Adds the checksums that followed the body. */
  trailers(trailers: Readonly<Record<string, string>>): void {
    for (const [algorithm, checksum] of this.#checksums) checksum.expected ??= trailers[headerOf(algorithm)];
  }

  /** Returns the response headers that confirm the checksums. Throws `BadDigest` or `XAmzContentSHA256Mismatch`. */
  finish(): Readonly<Record<string, string>> {
    if (this.#sha256 !== undefined && this.#sha256.digest.hex() !== this.#sha256.expected) {
      const message = "The provided 'x-amz-content-sha256' header does not match what was computed.";
      throw new S3Error("XAmzContentSHA256Mismatch", message);
    }
    if (this.#md5 !== undefined && base64(this.#md5.digest.hex()) !== this.#md5.expected) {
      throw new S3Error("BadDigest", "The Content-MD5 you specified did not match what we received.");
    }
    const confirmed: Record<string, string> = {};
    for (const [algorithm, { digest, expected }] of this.#checksums) {
      const value = base64(digest.hex());
      if (expected === undefined || expected.length !== value.length || !/^[A-Za-z0-9+/]+=*$/.test(expected)) {
        throw new S3Error("InvalidRequest", `Value for ${headerOf(algorithm)} header is invalid.`);
      }
      if (expected !== value) {
        throw new S3Error(
          "BadDigest",
          `The ${algorithm.toUpperCase()} you specified did not match the calculated checksum.`,
        );
      }
      confirmed[headerOf(algorithm)] = value;
      confirmed["x-amz-checksum-type"] = "FULL_OBJECT";
    }
    return confirmed;
  }

  #expect(header: string, expected: string | undefined): void {
    const algorithm = algorithms.find((each) => headerOf(each) === header);
    if (algorithm === undefined) {
      throw new S3Error("NotImplemented", `${header} is not supported: use one of ${algorithms.join(", ")}.`);
    }
    this.#checksums.set(algorithm, { digest: digestOf(algorithm), expected });
  }
}

function headerOf(algorithm: ChecksumAlgorithm): string {
  return `x-amz-checksum-${algorithm}`;
}

function digestOf(algorithm: ChecksumAlgorithm): StreamingDigest {
  if (algorithm !== "sha1") return streamingDigest(algorithm);
  const digest = new Digest("sha1");
  return { update: (bytes) => void digest.update(bytes), hex: () => digest.hex() };
}

function base64(hex: string): string {
  return Buffer.from(hex, "hex").toString("base64");
}
