/**
 * Refusals of the Hub in our words: which repository, why, and what cures it. `details` keep the Hub's own: `hubStatus`, `hubError` (`X-Error-Code`) and
 * `hubMessage`, so that whoever serves clients of the Hub can answer them as it would. A token never gets into any of them.
 */

import { HeadpondError } from "../../base/errors.ts";
import { retryAfterMs } from "../requests/http-headers.ts";
import type { HttpHeaders } from "../requests/range-reader.ts";
import type { HubRepository } from "./uri.ts";

export type HubRefusal = {
  readonly status: number;
  readonly headers: HttpHeaders;
  /** Whom the request was about; undefined: the Hub as such. */
  readonly repository: HubRepository | undefined;
  /** Without a slash at its end. */
  readonly endpoint: string;
  readonly hasToken: boolean;
  /** Whether the mount has asked for itself, not for a caller: then its options cure it. */
  readonly isOfMount: boolean;
  readonly wallMs: number;
};

const messageLengthMax = 300;

export function hubError(refusal: HubRefusal): HeadpondError {
  const { status, headers, hasToken, isOfMount } = refusal;
  const option = isOfMount ? " (option token)" : "";
  const code = /^[A-Za-z]{1,64}$/.exec(headers["x-error-code"] ?? "")?.[0];
  const message = shownMessage(headers["x-error-message"] ?? "");
  const details = {
    hubStatus: status,
    ...(code === undefined ? {} : { hubError: code }),
    ...(message === "" ? {} : { hubMessage: message }),
  };
  const what = nameOf(refusal);
  const page = pageOf(refusal);
  const said = `${status}${message === "" ? "" : `: ${message}`}`;
  const make = (ours: HeadpondError["code"], text: string, retryable?: boolean): HeadpondError =>
    new HeadpondError(ours, `${what}${text}`, { details, ...(retryable === undefined ? {} : { retryable }) });
  if (status === 429 || (status === 503 && headers["retry-after"] !== undefined)) {
    const pauseMs = rateLimitPauseMs(headers) ?? retryAfterMs(headers, refusal.wallMs);
    const more = pauseMs === undefined ? {} : { retryAfterMs: pauseMs };
    const cure = hasToken ? "" : `; with a token${option} it allows more`;
    return new HeadpondError("overloaded", `${what}: the Hub asks for fewer requests (${status})${cure}`, {
      details: { ...details, ...more },
    });
  }
  if (code === "GatedRepo") {
    const cure = hasToken
      ? ` is gated, and the account of the token has no access yet: ask for it at ${page}`
      : ` is gated: accept its conditions at ${page}, then give a token of that account${option}`;
    return make(status === 401 ? "unauthenticated" : "denied", cure);
  }
  if (status === 401) {
    return make(
      "unauthenticated",
      hasToken
        ? `: the Hub does not know the token (${said}): check ${isOfMount ? "option token" : "it"}`
        : `: the Hub shows it to nobody without a token: check the name, or give a token if it is private${option}`,
    );
  }
  if (status === 402) {
    return make(
      "denied",
      `: the account of the token may not download any more for now (${said}): see its plan at the Hub`,
    );
  }
  if (status === 403 || status === 451) return make("denied", `: the Hub refuses access (${said})`);
  if (code === "RevisionNotFound") return make("not-found", " has no such revision");
  if (code === "EntryNotFound") return make("not-found", " has no such file at this revision");
  if (status === 404 || status === 410) {
    return make(
      "not-found",
      hasToken ? " does not exist, or the account of the token may not see it" : " does not exist",
    );
  }
  if (status === 416) return make("invalid", ": the range lies behind the end");
  return make("under-store", `: the Hub answers ${said}`, status === 408 || (status >= 500 && status !== 501));
}

/**
 * How long a caller is to wait by `RateLimit: "api";r=0;t=55` ("RateLimit header fields for HTTP", an Internet-Draft that the Hub follows): until the
 * last budget that has run out is whole again.
 */
export function rateLimitPauseMs(headers: HttpHeaders): number | undefined {
  const budgets = (headers["ratelimit"] ?? "").split(",").flatMap((item) => {
    const left = /;\s*r=(\d{1,9})\b/.exec(item)?.[1];
    const seconds = /;\s*t=(\d{1,9})\b/.exec(item)?.[1];
    return left !== undefined && Number(left) === 0 && seconds !== undefined ? [Number(seconds) * 1000] : [];
  });
  return budgets.length === 0 ? undefined : Math.max(...budgets);
}

/** `dataset org/name on huggingface.co`. */
function nameOf({ repository, endpoint }: HubRefusal): string {
  const host = new URL(endpoint).host;
  return repository === undefined ? host : `${repository.kind} ${repository.name} on ${host}`;
}

/** Where people see a repository, and accept its conditions. */
function pageOf({ repository, endpoint }: HubRefusal): string {
  if (repository === undefined) return endpoint;
  return `${endpoint}/${repository.kind === "model" ? "" : `${repository.kind}s/`}${repository.name}`;
}

/** Text of a server's, on one line and without what looks like a token of the Hub's. */
function shownMessage(text: string): string {
  return text
    .replace(/[^\x20-\x7e]+/g, " ")
    .replace(/\b(hf|api_org)_\w+/g, "$1_***")
    .slice(0, messageLengthMax);
}
