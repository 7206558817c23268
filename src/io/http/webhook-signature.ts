/**
 * Standard Webhooks signatures: HMAC-SHA256 over id, timestamp and body, sent in headers. Secrets are `whsec_` plus
 * base64. See https://github.com/standard-webhooks/standard-webhooks/blob/main/spec/standard-webhooks.md.
 */

import { equalSecrets, hmacSha256 } from "../hash/hash.ts";

export type SignedMessage = { readonly id: string; readonly timestampSeconds: number; readonly body: Uint8Array };

type Headers = Readonly<Record<string, string | undefined>>;

const secretPrefix = "whsec_";
const version = "v1";
const signaturesMax = 10;

/** 256 random bits. */
export function newWebhookSecret(): string {
  return `${secretPrefix}${Buffer.from(crypto.getRandomValues(new Uint8Array(32))).toString("base64")}`;
}

export function webhookHeaders(secret: string, message: SignedMessage): Record<string, string> {
  return {
    "webhook-id": message.id,
    "webhook-timestamp": String(message.timestampSeconds),
    "webhook-signature": `${version},${signatureOf(secret, message)}`,
  };
}

/** Undefined if the headers are missing or no signature matches. The caller must check the timestamp. */
export function readSigned(secret: string, headers: Headers, body: Uint8Array): SignedMessage | undefined {
  const { "webhook-id": id, "webhook-timestamp": time = "", "webhook-signature": signatures = "" } = headers;
  if (id === undefined || !/^[^.\s]{1,256}$/.test(id) || !/^[0-9]{1,12}$/.test(time)) return undefined;
  const message = { id, timestampSeconds: Number(time), body };
  const wanted = `${version},${signatureOf(secret, message)}`;
  const isGood = signatures.split(" ", signaturesMax).some((signature) => equalSecrets(signature, wanted));
  return isGood ? message : undefined;
}

function signatureOf(secret: string, { id, timestampSeconds, body }: SignedMessage): string {
  const key = secret.startsWith(secretPrefix) ? Buffer.from(secret.slice(secretPrefix.length), "base64") : secret;
  const text = Buffer.concat([Buffer.from(`${id}.${timestampSeconds}.`), body]);
  return Buffer.from(hmacSha256(key, text)).toString("base64");
}
