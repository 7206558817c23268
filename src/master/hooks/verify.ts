/**
 * By what a request of a webhook proves that it is one: the secret, shown in a header or in the URL, or a signature made with it. Whoever has neither learns nothing, not even
 * whether there is a webhook of that name.
 *
 * A signature holds for the body and a moment, so it is good for some minutes and, with its id, once. Who shows the secret itself could say anything, so his messages are not timed.
 */

import { HeadpondError } from "../../base/errors.ts";
import { digestHex, equalSecrets, hmacSha256 } from "../../io/hash/hash.ts";
import { readSigned } from "../../io/http/webhook-signature.ts";
import type { HookStore, IncomingHook } from "./hook-store.ts";

export type ShownHeaders = Readonly<Record<string, string | undefined>>;

/** `id`: of a signed message, which counts once. */
export type Proof = { readonly hook: IncomingHook; readonly id?: string };

/** As Standard Webhooks advises. */
const signedMsMax = 5 * 60_000;
/** What is compared where there is nothing to compare, so that it takes as long. */
const nobodysHash = digestHex("sha256", "");
const nobodysSecret = "nobody has this secret";

/** Secrets that a request shows: as senders let their owners configure them. */
export function shownSecrets(headers: ShownHeaders, query: URLSearchParams): readonly string[] {
  const { authorization = "", "x-webhook-secret": header } = headers;
  const [, scheme = "", value = authorization] = /^(basic|bearer)\s+(\S+)$/i.exec(authorization.trim()) ?? [];
  // The user's name may be anything: some senders know URLs with a password only.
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

export function proveBySecret(book: HookStore, name: string, shown: readonly string[]): Proof | undefined {
  const hook = incoming(book, name);
  const hash = hook?.hash ?? nobodysHash;
  const secret = hook === undefined ? nobodysSecret : secretOf(book, name, hook);
  let isRight = false;
  for (const each of shown) {
    const isHashed = equalSecrets(digestHex("sha256", each), hash);
    const isPlain = equalSecrets(each, secret);
    if (isHashed || isPlain) isRight = true;
  }
  return hook !== undefined && isRight ? { hook } : undefined;
}

/** Throws `invalid` for a good signature that is too old, or of a time that is still to come. */
export function proveBySignature(
  book: HookStore,
  name: string,
  request: { readonly headers: ShownHeaders; readonly body: Uint8Array; readonly nowMs: number },
): Proof | undefined {
  const hook = incoming(book, name);
  const secret = hook === undefined ? nobodysSecret : secretOf(book, name, hook);
  const { headers, body, nowMs } = request;
  const signed = readSigned(secret, headers, body) ?? signedAsByGitHub(secret, headers, body);
  if (signed === undefined || hook === undefined || secret === nobodysSecret) return undefined;
  const ageMs = nowMs - signed.timestampSeconds * 1000;
  // Also of a time that is none.
  if (!(Math.abs(ageMs) <= signedMsMax)) {
    const when = new Date(nowMs).toISOString();
    throw new HeadpondError(
      "invalid",
      `the message was not signed within ${signedMsMax / 60_000} minutes of ${when}: it is an old one, or the clock of its sender is wrong`,
    );
  }
  return { hook, id: signed.id };
}

/**
 * `X-Hub-Signature-256` (https://docs.github.com/en/webhooks/using-webhooks/validating-webhook-deliveries) holds for the body alone, so the time has to be in there:
 * `timestamp`, ISO 8601 or seconds since 1970. The signature is what names the message.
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

function incoming(book: HookStore, name: string): IncomingHook | undefined {
  const hook = book.get(name);
  return hook?.direction === "in" ? hook : undefined;
}

function secretOf(book: HookStore, name: string, { sealed }: IncomingHook): string {
  return sealed === undefined ? nobodysSecret : book.open(name, { sealed });
}
