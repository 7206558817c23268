/** The answers of Google Cloud Storage in our words: "HTTP status and error codes for JSON" in its documentation. */

import { HeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import { retryAfterMs } from "../requests/http-headers.ts";
import { isOfOneName, oneNameError } from "./limit.ts";

/** What the store answers when it does not do what it was asked for. */
export type GoogleFailure = {
  readonly status: number;
  /** E.g. `rateLimitExceeded`; `""`: none was given. */
  readonly reason: string;
  readonly message: string;
  /** The store says that there is no such object, in a bucket that there is. */
  readonly isAbsentObject: boolean;
};

type ErrorBody = {
  readonly error?: { readonly message?: string; readonly errors?: readonly { readonly reason?: string }[] };
};

export function googleFailure(status: number, body: string): GoogleFailure {
  let parsed: ErrorBody = {};
  try {
    parsed = JSON.parse(body) as ErrorBody;
  } catch {
    // Not the store's own words, or a text for people.
  }
  const reason = parsed.error?.errors?.[0]?.reason ?? "";
  const message = (parsed.error?.message ?? body).slice(0, 300);
  const isAbsentObject = status === 404 && reason === "notFound" && !/bucket does not exist/i.test(message);
  return { status, reason, message, isAbsentObject };
}

/** The same in our words. `what` was asked for. */
export function googleError(
  { status, reason, message, isAbsentObject }: GoogleFailure,
  headers: Readonly<Record<string, string | undefined>>,
  what: string,
  clock: Clock,
): HeadpondError {
  const said = `${reason === "" ? "" : `${reason} `}(${status})${message === "" ? "" : `: ${message}`}`;
  const make = (code: HeadpondError["code"], text: string): HeadpondError =>
    new HeadpondError(code, `${what}: ${text}`);
  if (status === 429 && isOfOneName(message)) return oneNameError(`${what}: ${said}`);
  if (status === 429 || status === 503 || /rateLimitExceeded/i.test(reason)) {
    // "Retry strategy" in Google's documentation begins with a second.
    const pauseMs = retryAfterMs(headers, clock.wallMs()) ?? (status === 429 ? 1000 : undefined);
    return new HeadpondError("overloaded", `${what}: the store asks for fewer requests ${said}`, {
      ...(pauseMs === undefined ? {} : { details: { retryAfterMs: pauseMs } }),
    });
  }
  if (/quotaExceeded/i.test(reason)) return make("no-space", `the store takes no more ${said}`);
  if (/requester pays/i.test(message)) {
    return make("denied", `whoever reads this bucket pays for it ${said}: set option userProject to your project`);
  }
  if (status === 401 || status === 403) {
    return make(
      "denied",
      `access denied ${said}: the account must be able to get and list objects and, unless mounted read-only, to create and delete them`,
    );
  }
  if (status === 404 && message.startsWith("No such object")) return make("not-found", "does not exist");
  if (status === 404) {
    const absent = isAbsentObject ? "the object or the bucket" : "the bucket";
    return make("not-found", `${absent} does not exist, or something else than the store answers ${said}`);
  }
  if (status === 412 || status === 304) return make("version-mismatch", "the content is another one by now");
  if (status === 416) return make("invalid", "the range lies behind the end of the object");
  // A conflict is of another create of the same name: nothing was written by this one.
  const isTemporary = status >= 500 || status === 408 || status === 409;
  return new HeadpondError("under-store", `${what}: ${said}`, { retryable: isTemporary });
}
