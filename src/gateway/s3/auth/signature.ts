/**
 * Pure functions for the server side of AWS Signature Version 4 (AWS: "Authenticating Requests (AWS Signature Version
 * 4)"). `authentication.ts` applies them to requests.
 */

import { BoundedMap } from "../../../base/bounded-map.ts";
import { digestHex, hmacSha256 } from "../../../io/hash/hash.ts";

export const signatureAlgorithm = "AWS4-HMAC-SHA256";

/** The credential scope: `20130524/us-east-1/s3/aws4_request`. */
export type SignatureScope = { readonly date: string; readonly region: string; readonly service: string };

export function scopeText({ date, region, service }: SignatureScope): string {
  return `${date}/${region}/${service}/aws4_request`;
}

export type SignedRequest = {
  readonly method: string;
  /** Path and query are both in canonical form (uri-encoding.ts). */
  readonly path: string;
  readonly query: string;
  readonly headers: Readonly<Record<string, string | undefined>>;
  /** Names of the headers that were signed, in lower case, as the client lists them. */
  readonly signedHeaders: readonly string[];
  /** The body's SHA-256, or a keyword such as `UNSIGNED-PAYLOAD`. */
  readonly payload: string;
};

export function canonicalRequest(request: SignedRequest): string {
  const { method, path, query, headers, signedHeaders, payload } = request;
  let lines = "";
  for (const name of signedHeaders) lines += `${name}:${asSigned(trimmed(headers[name] ?? ""))}\n`;
  return `${method}\n${path}\n${query}\n${lines}\n${signedHeaders.join(";")}\n${payload}`;
}

/** `time`: `20130524T000000Z`. */
export function stringToSign(time: string, scope: SignatureScope, canonical: string): string {
  return `${signatureAlgorithm}\n${time}\n${scopeText(scope)}\n${digestHex("sha256", canonical)}`;
}

export function sign(signingKey: Uint8Array, text: string): string {
  return Buffer.from(hmacSha256(signingKey, text)).toString("hex");
}

export function deriveSigningKey(secretAccessKey: string, { date, region, service }: SignatureScope): Uint8Array {
  const ofDate = hmacSha256(`AWS4${secretAccessKey}`, date);
  return hmacSha256(hmacSha256(hmacSha256(ofDate, region), service), "aws4_request");
}

/** A signing key is valid for one caller, region and day. */
const signingKeysMax = 1000;

/** Caches derived keys. Deriving one costs four times as much as a signature. */
export class SigningKeys {
  readonly #keys = new BoundedMap<string, { readonly secret: string; readonly key: Uint8Array }>({
    entriesMax: signingKeysMax,
  });

  of(accessKeyId: string, secretAccessKey: string, scope: SignatureScope): Uint8Array {
    const name = `${accessKeyId}/${scope.date}/${scope.region}/${scope.service}`;
    const known = this.#keys.get(name);
    if (known?.secret === secretAccessKey) return known.key;
    const key = deriveSigningKey(secretAccessKey, scope);
    this.#keys.set(name, { secret: secretAccessKey, key });
    return key;
  }
}

const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** Headers arrive as one character per byte. Clients sign the text, and send it as UTF-8 or Latin-1. */
function asSigned(value: string): string {
  if (!/[\x80-\xff]/.test(value)) return value;
  try {
    return utf8.decode(Buffer.from(value, "latin1"));
  } catch {
    return value;
  }
}

/** Trims the value and collapses runs of spaces. */
function trimmed(value: string): string {
  const text = value.trim();
  return text.includes("  ") ? text.replace(/ {2,}/g, " ") : text;
}
