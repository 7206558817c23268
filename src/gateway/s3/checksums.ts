/**
 * What a client says its bytes sum up to, in headers or trailers: `Content-MD5`, `x-amz-checksum-…`, and the SHA-256 that its signature
 * covers. Each is compared when all bytes are there, before anything of them is kept.
 */

import { Digest } from "../../io/hash/hash.ts";
import { type StreamingDigest, streamingDigest } from "../../io/hash/streaming-digest.ts";
import { S3Error } from "./s3-error.ts";

const algorithms = ["crc32", "crc32c", "crc64nvme", "sha1", "sha256"] as const;
export type ChecksumAlgorithm = (typeof algorithms)[number];

type Headers = Readonly<Record<string, string | undefined>>;

/** Names of sums that say what was summed, and are none. */
const notSums = new Set(["x-amz-checksum-algorithm", "x-amz-checksum-type", "x-amz-checksum-mode"]);

/** Of an upload in parts: the sum of all its bytes, or of the sums of its parts. */
export type SumKind = "FULL_OBJECT" | "COMPOSITE";

/** As the client says, or as S3 has it for the algorithm that it names. Throws `InvalidRequest`. */
export function sumKindOf(headers: Headers): SumKind | undefined {
  const kind = headers["x-amz-checksum-type"]?.toUpperCase();
  if (kind === "FULL_OBJECT" || kind === "COMPOSITE") return kind;
  if (kind !== undefined) throw new S3Error("InvalidRequest", "Value for x-amz-checksum-type header is invalid.");
  return headers["x-amz-checksum-algorithm"]?.toUpperCase() === "CRC64NVME" ? "FULL_OBJECT" : undefined;
}

export class BodyChecks {
  readonly #md5: { readonly digest: Digest; readonly wanted: string } | undefined;
  readonly #sha256: { readonly digest: Digest; readonly wanted: string } | undefined;
  readonly #sums = new Map<ChecksumAlgorithm, { readonly digest: StreamingDigest; wanted: string | undefined }>();

  /** `payload`: what the signature says of the body. Throws `InvalidDigest`, `NotImplemented`. */
  constructor(headers: Headers, payload: string) {
    const md5 = headers["content-md5"];
    if (md5 !== undefined) {
      if (Buffer.from(md5, "base64").length !== 16)
        throw new S3Error("InvalidDigest", "The Content-Md5 you specified is not valid.");
      this.#md5 = { digest: new Digest("md5"), wanted: md5 };
    }
    if (/^[0-9a-f]{64}$/i.test(payload)) this.#sha256 = { digest: new Digest("sha256"), wanted: payload.toLowerCase() };
    for (const name in headers) {
      if (name.startsWith("x-amz-checksum-") && !notSums.has(name)) this.#expect(name, headers[name]);
    }
    for (const name of (headers["x-amz-trailer"] ?? "").split(",")) {
      const trimmed = name.trim().toLowerCase();
      if (trimmed.startsWith("x-amz-checksum-")) this.#expect(trimmed, undefined);
    }
    if (this.#sums.size > 1) {
      const message = "Expecting a single x-amz-checksum- header. Multiple checksum Types are not allowed.";
      throw new S3Error("InvalidRequest", message);
    }
  }

  /** Of an object that was uploaded in parts: only a sum of the whole can be compared. `begun`: as its upload was. Throws `NotImplemented`. */
  static ofWhole(headers: Headers, begun: SumKind): BodyChecks {
    const isOfWhole = (sumKindOf(headers) ?? begun) === "FULL_OBJECT";
    const sums = Object.entries(headers).filter(([name]) => isOfWhole && name.startsWith("x-amz-checksum-"));
    return new BodyChecks(Object.fromEntries(sums), "");
  }

  update(bytes: Uint8Array): void {
    this.#md5?.digest.update(bytes);
    this.#sha256?.digest.update(bytes);
    for (const { digest } of this.#sums.values()) digest.update(bytes);
  }

  /** Sums that came behind the body. */
  trailers(trailers: Readonly<Record<string, string>>): void {
    for (const [algorithm, sum] of this.#sums) sum.wanted ??= trailers[headerOf(algorithm)];
  }

  /** Throws `BadDigest`, `XAmzContentSHA256Mismatch`; returns the headers that confirm the sums. */
  finish(): Readonly<Record<string, string>> {
    if (this.#sha256 !== undefined && this.#sha256.digest.hex() !== this.#sha256.wanted) {
      const message = "The provided 'x-amz-content-sha256' header does not match what was computed.";
      throw new S3Error("XAmzContentSHA256Mismatch", message);
    }
    if (this.#md5 !== undefined && base64(this.#md5.digest.hex()) !== this.#md5.wanted) {
      throw new S3Error("BadDigest", "The Content-MD5 you specified did not match what we received.");
    }
    const confirmed: Record<string, string> = {};
    for (const [algorithm, { digest, wanted }] of this.#sums) {
      const value = base64(digest.hex());
      if (wanted === undefined || wanted.length !== value.length || !/^[A-Za-z0-9+/]+=*$/.test(wanted)) {
        throw new S3Error("InvalidRequest", `Value for ${headerOf(algorithm)} header is invalid.`);
      }
      if (wanted !== value) {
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

  #expect(header: string, wanted: string | undefined): void {
    const algorithm = algorithms.find((each) => headerOf(each) === header);
    if (algorithm === undefined) {
      throw new S3Error("NotImplemented", `${header} is not known here: use one of ${algorithms.join(", ")}.`);
    }
    this.#sums.set(algorithm, { digest: digestOf(algorithm), wanted });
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
