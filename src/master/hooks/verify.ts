/**
 * Authenticates incoming webhook requests by the secret (in a header or the URL) or by a signature made with it. A
 * request with neither learns nothing, not even whether the webhook exists.
 *
 * A signature covers the body and a timestamp, so it is valid for a few minutes and, by its id, only once. A sender
 * that presents the secret itself could forge any timestamp, so its messages have no time limit.
 */

import { HeadpondError } from "../../base/errors.ts";
import { digestHex, equalSecrets, hmacSha256 } from "../../io/hash/hash.ts";
import { readSigned } from "../../io/http/webhook-signature.ts";
import type { HookStore, IncomingHook } from "./hook-store.ts";

export type ShownHeaders = Readonly<Record<string, string | undefined>>;

/** `id` identifies a signed message, which is processed only once. */
export type Proof = { readonly hook: IncomingHook; readonly id?: string };

/** As Standard Webhooks advises. */
const signedMsMax = 5 * 60_000;
/** Compared when there is no real secret, so that the check takes the same time. */
const dummyHash = digestHex("sha256", "");
const dummySecret = "nobody has this secret";

/** The secrets in a request, from every position that senders can be configured to use. */
export function shownSecrets(headers: ShownHeaders, query: URLSearchParams): readonly string[] {
  const { authorization = "", "x-webhook-secret": header } = headers;
  const [, scheme = "", value = authorization] = /^(basic|bearer)\s+(\S+)$/i.exec(authorization.trim()) ?? [];
  // The user name is ignored: some senders can carry a secret only as the URL's password.
  const password = (text: string): string =>
    Buffer.from(text, "base64")
      .toString("utf8")
      .replace(/^[^:]*:/, "");
  const shown = [header, query.get("secret"), scheme.toLowerCase() === "basic" ? password(value) : value];
  return shown.filter((secret): secret is string => typeof secret === "string" && secret !== "");
}

export function isSigned(headers: ShownHeaders): boolean {
  return headers["webhook-signature"] !== undefined || headers["x-hub-signature-256"] !== undefined;
}

export function proveBySecret(store: HookStore, name: string, shown: readonly string[]): Proof | undefined {
  const hook = incoming(store, name);
  const hash = hook?.hash ?? dummyHash;
  const secret = hook === undefined ? dummySecret : secretOf(store, name, hook);
  let isRight = false;
  for (const each of shown) {
    const isHashed = equalSecrets(digestHex("sha256", each), hash);
    const isPlain = equalSecrets(each, secret);
    if (isHashed || isPlain) isRight = true;
  }
  return hook !== undefined && isRight ? { hook } : undefined;
}

/** Throws `invalid` for a valid signature whose timestamp is too old or in the future. */
export function proveBySignature(
  store: HookStore,
  name: string,
  request: { readonly headers: ShownHeaders; readonly body: Uint8Array; readonly nowMs: number },
): Proof | undefined {
  const hook = incoming(store, name);
  const secret = hook === undefined ? dummySecret : secretOf(store, name, hook);
  const { headers, body, nowMs } = request;
  const signed = readSigned(secret, headers, body) ?? signedAsByGitHub(secret, headers, body);
  if (signed === undefined || hook === undefined || secret === dummySecret) return undefined;
  const ageMs = nowMs - signed.timestampSeconds * 1000;
  // Also rejects NaN.
  if (!(Math.abs(ageMs) <= signedMsMax)) {
    const when = new Date(nowMs).toISOString();
    throw new HeadpondError(
      "invalid",
      `the message was not signed within ${signedMsMax / 60_000} minutes of ${when}: it is too old, or the sender's clock is wrong`,
    );
  }
  return { hook, id: signed.id };
}

/**
 * `X-Hub-Signature-256` (https://docs.github.com/en/webhooks/using-webhooks/validating-webhook-deliveries) covers only
 * the body, so the body must contain `timestamp`, in ISO 8601 or Unix seconds. The signature is the message id.
 */
function signedAsByGitHub(
  secret: string,
  headers: ShownHeaders,
  body: Uint8Array,
): { readonly id: string; readonly timestampSeconds: number } | undefined {
  const shown = headers["x-hub-signature-256"];
  const wanted = `sha256=${Buffer.from(hmacSha256(secret, body)).toString("hex")}`;
  if (shown === undefined || !equalSecrets(shown, wanted)) return undefined;
  const [, text, seconds] = /"timestamp"\s*:\s*(?:"([^"]+)"|([0-9]{1,12}))/.exec(Buffer.from(body).toString()) ?? [];
  return { id: wanted, timestampSeconds: text === undefined ? Number(seconds) : Date.parse(text) / 1000 };
}

function incoming(store: HookStore, name: string): IncomingHook | undefined {
  const hook = store.get(name);
  return hook?.direction === "in" ? hook : undefined;
}

function secretOf(store: HookStore, name: string, { sealed }: IncomingHook): string {
  return sealed === undefined ? dummySecret : store.open(name, { sealed });
}
