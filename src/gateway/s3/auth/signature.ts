/**
 * Pure functions for the server side of AWS Signature Version 4 (AWS: "Authenticating Requests (AWS Signature Version
 * 4)"). `authentication.ts` applies them to requests.
 */

import { BoundedMap } from "../../../base/bounded-map.ts";
import { digestHex, hmacSha256, hmacSha256Hex } from "../../../io/hash/hash.ts";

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

/** Printable ASCII without spaces. */
const isCanonical = /^[!-~]*$/;

export function canonicalRequest(request: SignedRequest): string {
  const { method, path, query, headers, signedHeaders, payload } = request;
  let lines = "";
  let names = "";
  for (const name of signedHeaders) {
    const value = headers[name] ?? "";
    names += lines === "" ? name : `;${name}`;
    lines += `${name}:${isCanonical.test(value) ? value : asSigned(trimmed(value))}\n`;
  }
  return `${method}\n${path}\n${query}\n${lines}\n${names}\n${payload}`;
}

/** `time`: `20130524T000000Z`. */
export function stringToSign(time: string, scope: SignatureScope, canonical: string): string {
  return `${signatureAlgorithm}\n${time}\n${scopeText(scope)}\n${digestHex("sha256", canonical)}`;
}

export function sign(signingKey: Uint8Array, text: string): string {
  return hmacSha256Hex(signingKey, text);
}

export function deriveSigningKey(secretAccessKey: string, { date, region, service }: SignatureScope): Uint8Array {
  const ofDate = hmacSha256(`AWS4${secretAccessKey}`, date);
  return hmacSha256(hmacSha256(hmacSha256(ofDate, region), service), "aws4_request");
}

/** A signing key is valid for one caller, region and day. */
const signingKeysMax = 1000;

/** Caches derived keys. Deriving one costs four times as much as a signature. */
export class SigningKeys {
  readonly #keys = new BoundedMap<string, DerivedKey>({ entriesMax: signingKeysMax });
  /** Avoids building the name for a scope that is itself cached. */
  readonly #byScope = new WeakMap<SignatureScope, DerivedKey>();

  of(accessKeyId: string, secret: string, scope: SignatureScope): Uint8Array {
    let known = this.#byScope.get(scope);
    if (known?.secret === secret) return known.key;
    const name = `${accessKeyId}/${scopeText(scope)}`;
    known = this.#keys.get(name);
    if (known?.secret !== secret) {
      known = { secret, key: deriveSigningKey(secret, scope) };
      this.#keys.set(name, known);
    }
    this.#byScope.set(scope, known);
    return known.key;
  }
}

type DerivedKey = { readonly secret: string; readonly key: Uint8Array };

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
