/**
 * AWS Signature Version 4, the server's side (AWS: "Authenticating Requests (AWS Signature Version 4)"): what was signed, and what the
 * signature must be. Pure; `authentication.ts` knows requests and callers.
 */

import { digestHex, hmacSha256 } from "../../io/hash/hash.ts";

export const signatureAlgorithm = "AWS4-HMAC-SHA256";

/** What a signature holds for: `20130524/us-east-1/s3/aws4_request`. */
export type SignatureScope = { readonly date: string; readonly region: string; readonly service: string };

export function scopeText({ date, region, service }: SignatureScope): string {
  return `${date}/${region}/${service}/aws4_request`;
}

export type SignedRequest = {
  readonly method: string;
  /** In the canonical spelling, both (uri-encoding.ts). */
  readonly path: string;
  readonly query: string;
  readonly headers: Readonly<Record<string, string | undefined>>;
  /** Names of the headers that were signed, in lower case, as the client lists them. */
  readonly signedHeaders: readonly string[];
  /** SHA-256 of the body, or the word that stands for it. */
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

/** A key serves one region for one day: as many are kept as callers and regions can reasonably be. */
const signingKeysMax = 1000;

/** Derived keys: to derive one costs four times what a signature does. */
export class SigningKeys {
  /** Oldest first. */
  readonly #keys = new Map<string, { readonly secret: string; readonly key: Uint8Array }>();

  of(accessKeyId: string, secretAccessKey: string, scope: SignatureScope): Uint8Array {
    const name = `${accessKeyId}/${scope.date}/${scope.region}/${scope.service}`;
    const known = this.#keys.get(name);
    if (known?.secret === secretAccessKey) return known.key;
    const key = deriveSigningKey(secretAccessKey, scope);
    this.#keys.delete(name);
    this.#keys.set(name, { secret: secretAccessKey, key });
    for (const oldest of this.#keys.keys()) {
      if (this.#keys.size <= signingKeysMax) break;
      this.#keys.delete(oldest);
    }
    return key;
  }
}

const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** Headers arrive as bytes, one character each. Clients sign the text, and send it as UTF-8, or as Latin-1 where that has it. */
function asSigned(value: string): string {
  if (!/[\x80-\xff]/.test(value)) return value;
  try {
    return utf8.decode(Buffer.from(value, "latin1"));
  } catch {
    return value;
  }
}

/** One space in place of many. */
function trimmed(value: string): string {
  const text = value.trim();
  return text.includes("  ") ? text.replace(/ {2,}/g, " ") : text;
}
