/** Translates Google Cloud Storage error responses ("HTTP status and error codes for JSON" in its documentation). */

import { HeadpondError } from "../../base/errors.ts";
import { parseJson } from "../../base/lenient.ts";
import type { Clock } from "../../io/clock.ts";
import { retryAfterMs } from "../requests/http-headers.ts";
import { storeIsFull } from "../staging.ts";
import { isObjectRateLimit, objectRateLimitError } from "./limit.ts";

export type GoogleFailure = {
  readonly status: number;
  /** For example `rateLimitExceeded`; `""` if absent. */
  readonly reason: string;
  readonly message: string;
  /** The store reports that the bucket exists but the object does not. */
  readonly isAbsentObject: boolean;
};

type ErrorBody = {
  readonly error?: { readonly message?: string; readonly errors?: readonly { readonly reason?: string }[] };
};

export function googleFailure(status: number, body: string): GoogleFailure {
  // The body may be plain text, or come from a proxy.
  const parsed = (parseJson(body) ?? {}) as ErrorBody;
  const reason = parsed.error?.errors?.[0]?.reason ?? "";
  const message = (parsed.error?.message ?? body).slice(0, 300);
  const isAbsentObject = status === 404 && reason === "notFound" && !/bucket does not exist/i.test(message);
  return { status, reason, message, isAbsentObject };
}

/** `what` names the requested object in the message. */
export function googleError(
  { status, reason, message, isAbsentObject }: GoogleFailure,
  headers: Readonly<Record<string, string | undefined>>,
  what: string,
  clock: Clock,
): HeadpondError {
  const detail = `${reason === "" ? "" : `${reason} `}(${status})${message === "" ? "" : `: ${message}`}`;
  const make = (code: HeadpondError["code"], text: string): HeadpondError =>
    new HeadpondError(code, `${what}: ${text}`);
  if (status === 429 && isObjectRateLimit(message)) return objectRateLimitError(`${what}: ${detail}`);
  if (status === 429 || status === 503 || /rateLimitExceeded/i.test(reason)) {
    // Google's "Retry strategy" page starts with a delay of one second.
    const pauseMs = retryAfterMs(headers, clock.wallMs()) ?? (status === 429 ? 1000 : undefined);
    return new HeadpondError("overloaded", `${what}: the store asks for fewer requests ${detail}`, {
      ...(pauseMs === undefined ? {} : { details: { retryAfterMs: pauseMs } }),
    });
  }
  if (status === 507 || /quotaExceeded/i.test(reason)) return storeIsFull(what, detail);
  if (/requester pays/i.test(message)) {
    return make("denied", `this is a Requester Pays bucket ${detail}: set option userProject to your project`);
  }
  if (status === 401 || status === 403) {
    return make(
      "denied",
      `access denied ${detail}: the account must be able to get and list objects and, unless mounted read-only, to create and delete them`,
    );
  }
  if (status === 404 && message.startsWith("No such object")) return make("not-found", "does not exist");
  if (status === 404) {
    const absent = isAbsentObject ? "the object or the bucket" : "the bucket";
    return make("not-found", `${absent} does not exist, or the endpoint is not Cloud Storage ${detail}`);
  }
  if (status === 412 || status === 304) return make("version-mismatch", "the content has changed");
  if (status === 416) return make("invalid", "the range is past the end of the object");
  // A 409 is a conflict with a concurrent create of the same name; this request wrote nothing.
  const isTemporary = status >= 500 || status === 408 || status === 409;
  return new HeadpondError("under-store", `${what}: ${detail}`, { retryable: isTemporary });
}
