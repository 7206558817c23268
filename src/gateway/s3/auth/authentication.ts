/**
 * Verifies S3 request signatures, in the `Authorization` header or in the query (presigned). Every header that must be
 * signed is checked, and errors never contain a secret. Signature Version 2 is accepted only in presigned URLs,
 * and SigV4A not at all.
 */

import { BoundedMap } from "../../../base/bounded-map.ts";
import type { Clock } from "../../../io/clock.ts";
import { equalSignatures } from "../../../io/hash/hash.ts";
import type { HttpRequest } from "../../../io/http/request.ts";
import type { S3Target } from "../object-names.ts";
import { S3Error } from "../s3-error.ts";
import { canonicalQuery, encodeUriPath } from "../uri-encoding.ts";
import type { S3Caller, S3Key, S3Keys } from "./keys.ts";
import {
  canonicalRequest,
  type SignatureScope,
  SigningKeys,
  scopeText,
  sign,
  signatureAlgorithm,
  stringToSign,
} from "./signature.ts";
import { signV2, stringToSignV2 } from "./signature-v2.ts";

/** Maximum clock skew, as at AWS. */
const skewMsMax = 15 * 60_000;
const presignedSecondsMax = 7 * 24 * 3600;
/** Parsed `Authorization` headers. Clients repeat all but the signature for a day. */
const signersMax = 1000;
const signatureDigits = 64;
const unsignedPayload = "UNSIGNED-PAYLOAD";
const emptySha256 = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/** The part of an `HttpRequest` that is signed. */
export type RequestToCheck = Pick<HttpRequest, "method" | "target" | "path" | "query" | "headers">;

/** Inputs for verifying body chunks, each of which is signed over the previous signature. */
export type ChunkSigning = {
  readonly key: Uint8Array;
  readonly time: string;
  readonly scope: SignatureScope;
  readonly seedSignature: string;
};

export type CheckedRequest = {
  readonly caller: S3Caller;
  /** Absent without a signature. */
  readonly accessKeyId?: string;
  /** The signed payload hash: the body's SHA-256, or a keyword such as `UNSIGNED-PAYLOAD`. */
  readonly payload: string;
  /** Only with Signature Version 4. */
  readonly signing?: ChunkSigning;
};

/** The part of a signature that stays the same from request to request. */
type Signer = {
  readonly accessKeyId: string;
  readonly scope: SignatureScope;
  readonly signedHeaders: readonly string[];
};

type Claim = {
  readonly signer: Signer;
  /** The key under which `signer` is cached once the signature has matched. */
  readonly cacheAs: string | undefined;
  readonly signature: string;
  readonly time: string;
  readonly payload: string;
};

export class Authentication {
  readonly #keys: S3Keys;
  readonly #clock: Clock;
  readonly #signingKeys = new SigningKeys();
  /** By the `Authorization` header without its signature. */
  readonly #signers = new BoundedMap<string, Signer>({ entriesMax: signersMax });
  #lastTime: { readonly text: string | undefined; readonly ms: number | undefined } = {
    text: undefined,
    ms: undefined,
  };

  constructor(parts: { readonly keys: S3Keys; readonly clock: Clock }) {
    this.#keys = parts.keys;
    this.#clock = parts.clock;
  }

  /**
   * Throws an `S3Error`: `AccessDenied`, `InvalidAccessKeyId`, `SignatureDoesNotMatch`, `RequestTimeTooSkewed`, or a
   * code for malformed input.
   */
  async check(request: RequestToCheck, target: S3Target): Promise<CheckedRequest> {
    const claim = this.#claim(request);
    if (claim === undefined) {
      if (request.target.includes("AWSAccessKeyId=")) return this.#checkV2(request, target);
      const found = this.#keys.anonymous();
      const anonymous = found instanceof Promise ? await found : found;
      if (anonymous === undefined)
        throw new S3Error("AccessDenied", "Anonymous access is forbidden: sign the request.");
      return { caller: anonymous, payload: request.headers["x-amz-content-sha256"] ?? unsignedPayload };
    }
    // Most keys are cached, and an unneeded `await` costs a tick.
    const found = this.#keys.find(claim.signer.accessKeyId);
    const key = found instanceof Promise ? await found : found;
    if (key === undefined) throw unknownKey(claim.signer.accessKeyId);
    return this.#verify(request, target.canonicalPath, claim, key);
  }

  async #checkV2(request: RequestToCheck, target: S3Target): Promise<CheckedRequest> {
    const { query, headers } = request;
    const [accessKeyId, signature, expires] = ["AWSAccessKeyId", "Signature", "Expires"].map((name) => query.get(name));
    if (!accessKeyId || !signature || !/^[0-9]{1,12}$/.test(expires ?? "")) {
      const message = "A presigned request needs AWSAccessKeyId, Signature, and Expires in seconds since 1970.";
      throw new S3Error("AccessDenied", message);
    }
    requireUnexpired(Number(expires) * 1000, this.#clock.wallMs());
    const key = await this.#keys.find(accessKeyId);
    if (key === undefined) throw unknownKey(accessKeyId);
    const text = stringToSignV2(request, encodeUriPath(target.bucket === "" ? "/" : `/${target.bucket}/${target.key}`));
    if (!equalSignatures(signV2(key.secretAccessKey, text), signature)) {
      throw wrongSignature({ AWSAccessKeyId: accessKeyId, StringToSign: text });
    }
    return { caller: key.caller, accessKeyId, payload: headers["x-amz-content-sha256"] ?? unsignedPayload };
  }

  #claim(request: RequestToCheck): Claim | undefined {
    const { authorization } = request.headers;
    if (authorization !== undefined) return this.#headerClaim(authorization, request.headers);
    if (request.target.includes("X-Amz-Algorithm=")) return this.#queryClaim(request);
    return undefined;
  }

  #headerClaim(text: string, headers: RequestToCheck["headers"]): Claim {
    const start = text.slice(0, -signatureDigits);
    const end = text.slice(-signatureDigits);
    const time = headers["x-amz-date"] ?? compactTime(headers["date"]) ?? "";
    const payload = headers["x-amz-content-sha256"] ?? emptySha256;
    const known = this.#signers.get(start);
    if (known !== undefined && time.startsWith(known.scope.date) && /^[0-9a-f]+$/.test(end)) {
      this.#requireCurrent(time);
      return { signer: known, cacheAs: undefined, signature: end, time, payload };
    }
    if (!text.startsWith(`${signatureAlgorithm} `)) throw wrongVersion();
    const match = /Credential=([^\s,]+)\s*,\s*SignedHeaders=([^\s,]+)\s*,\s*Signature=([0-9a-f]{64})\s*$/.exec(text);
    if (match === null) {
      throw new S3Error("AuthorizationHeaderMalformed", "Authorization needs Credential, SignedHeaders and Signature.");
    }
    const [, credential = "", signedHeaders = "", signature = ""] = match;
    this.#requireCurrent(time);
    const signer = parseSigner(credential, signedHeaders, time, "AuthorizationHeaderMalformed");
    return { signer, cacheAs: signature === end ? start : undefined, signature, time, payload };
  }

  #requireCurrent(time: string): void {
    if (time !== this.#lastTime.text) this.#lastTime = { text: time, ms: parseTime(time) };
    const timeMs = this.#lastTime.ms;
    if (timeMs === undefined) {
      throw new S3Error("AccessDenied", "AWS authentication requires a valid Date or x-amz-date header.");
    }
    const nowMs = this.#clock.wallMs();
    if (Math.abs(nowMs - timeMs) > skewMsMax) throw skewed(time, nowMs);
  }

  #queryClaim({ query, headers }: RequestToCheck): Claim {
    const wanted = (name: string): string => {
      const value = query.get(name);
      if (value !== null && value !== "") return value;
      throw new S3Error("AuthorizationQueryParametersError", `A presigned request needs ${name}.`);
    };
    if (wanted("X-Amz-Algorithm") !== signatureAlgorithm) throw wrongVersion();
    const time = wanted("X-Amz-Date");
    const timeMs = parseTime(time);
    const seconds = Number(wanted("X-Amz-Expires"));
    if (timeMs === undefined || !Number.isInteger(seconds) || seconds < 1 || seconds > presignedSecondsMax) {
      const message = `X-Amz-Date is a time like 20130524T000000Z, and X-Amz-Expires from 1 to ${presignedSecondsMax} seconds.`;
      throw new S3Error("AuthorizationQueryParametersError", message);
    }
    const nowMs = this.#clock.wallMs();
    if (timeMs - nowMs > skewMsMax) throw new S3Error("AccessDenied", "Request is not yet valid.");
    requireUnexpired(timeMs + seconds * 1000, nowMs);
    const credential = wanted("X-Amz-Credential");
    const signedHeaders = wanted("X-Amz-SignedHeaders");
    return {
      signer: parseSigner(credential, signedHeaders, time, "AuthorizationQueryParametersError"),
      cacheAs: undefined,
      signature: wanted("X-Amz-Signature"),
      time,
      payload: query.get("X-Amz-Content-Sha256") ?? headers["x-amz-content-sha256"] ?? unsignedPayload,
    };
  }

  #verify(request: RequestToCheck, path: string, claim: Claim, { secretAccessKey, caller }: S3Key): CheckedRequest {
    const { signer, cacheAs, signature, time, payload } = claim;
    const { accessKeyId, scope, signedHeaders } = signer;
    requireSigned(request.headers, signedHeaders);
    const { method, headers } = request;
    const query = canonicalQuery(request.target.slice(request.path.length + 1));
    const canonical = canonicalRequest({ method, path, query, headers, signedHeaders, payload });
    const text = stringToSign(time, scope, canonical);
    const key = this.#signingKeys.of(accessKeyId, secretAccessKey, scope);
    if (!equalSignatures(sign(key, text), signature)) {
      throw wrongSignature({ AWSAccessKeyId: accessKeyId, StringToSign: text, CanonicalRequest: canonical });
    }
    if (cacheAs !== undefined) this.#signers.set(cacheAs, signer);
    return { caller, accessKeyId, payload, signing: { key, time, scope, seedSignature: signature } };
  }
}

/** Requires `host` to be signed (against replay on another server), and every header that affects the operation. */
function requireSigned(headers: RequestToCheck["headers"], signedHeaders: readonly string[]): void {
  for (const name in headers) {
    const mustBe = name === "host" || name.startsWith("x-amz-");
    if (!mustBe || signedHeaders.includes(name)) continue;
    const details = { HeadersNotSigned: name };
    throw new S3Error("AccessDenied", "There were headers present in the request which were not signed", { details });
  }
}

function parseSigner(
  credential: string,
  signedHeaders: string,
  time: string,
  code: "AuthorizationHeaderMalformed" | "AuthorizationQueryParametersError",
): Signer {
  const match = /^(.+)\/([0-9]{8})\/([^/]*)\/([^/]+)\/aws4_request$/.exec(credential);
  const [, accessKeyId = "", date = "", region = "", service = ""] = match ?? [];
  const scope = { date, region, service };
  if (match === null || service !== "s3" || !time.startsWith(date)) {
    const message = `Credential must be ACCESS-KEY-ID/${scopeText({ date: time.slice(0, 8), region: "REGION", service: "s3" })}.`;
    throw new S3Error(code, message);
  }
  return { accessKeyId, scope, signedHeaders: signedHeaders.split(";") };
}

function parseTime(text: string): number | undefined {
  const match = /^([0-9]{4})([0-9]{2})([0-9]{2})T([0-9]{2})([0-9]{2})([0-9]{2})Z$/.exec(text);
  if (match === null) return undefined;
  const [year = 0, month = 0, day = 0, hour = 0, minute = 0, second = 0] = match.slice(1).map(Number);
  return Date.UTC(year, month - 1, day, hour, minute, second);
}

/** Converts an HTTP date to the signature's time format. */
function compactTime(date: string | undefined): string | undefined {
  const timeMs = Date.parse(date ?? "");
  return Number.isNaN(timeMs) ? undefined : new Date(timeMs).toISOString().replace(/[-:]|\.[0-9]{3}/g, "");
}

function requireUnexpired(expiresMs: number, nowMs: number): void {
  if (nowMs <= expiresMs) return;
  const details = { Expires: new Date(expiresMs).toISOString(), ServerTime: new Date(nowMs).toISOString() };
  throw new S3Error("AccessDenied", "Request has expired.", { details });
}

function unknownKey(accessKeyId: string): S3Error {
  const message = "The AWS Access Key Id you provided does not exist in our records.";
  return new S3Error("InvalidAccessKeyId", message, { details: { AWSAccessKeyId: accessKeyId } });
}

/** `details` help to diagnose a proxy that rewrites the request. They contain only what the client sent. */
function wrongSignature(details: Readonly<Record<string, string>>): S3Error {
  const message =
    "The request signature we calculated does not match the signature you provided. Check your key and signing method.";
  return new S3Error("SignatureDoesNotMatch", message, { details });
}

function skewed(time: string, nowMs: number): S3Error {
  const details = {
    RequestTime: time,
    ServerTime: new Date(nowMs).toISOString(),
    MaxAllowedSkewMilliseconds: String(skewMsMax),
  };
  return new S3Error("RequestTimeTooSkewed", "The clocks of client and server are too far apart.", { details });
}

function wrongVersion(): S3Error {
  return new S3Error(
    "InvalidRequest",
    `The authorization mechanism is not supported. Please use ${signatureAlgorithm}.`,
  );
}
