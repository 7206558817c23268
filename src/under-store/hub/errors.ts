/**
 * Translates Hub error responses into errors that name the repository, the cause and the remedy. `details` preserves
 * `hubStatus`, `hubError` (`X-Error-Code`) and `hubMessage`, so that the Hub gateway can pass them on. Tokens are
 * masked.
 */

import { defined } from "../../base/defined.ts";
import type { ErrorDetails } from "../../base/error-details.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { HubRepository } from "../../base/models/hub-uri.ts";
import { retryAfterMs } from "../requests/http-headers.ts";
import type { HttpHeaders } from "../requests/range-reader.ts";

export type HubRefusal = {
  readonly status: number;
  readonly headers: HttpHeaders;
  /** Undefined if the request was not about a repository. */
  readonly repository: HubRepository | undefined;
  /** Without a trailing slash. */
  readonly endpoint: string;
  readonly hasToken: boolean;
  /** The request used the mount's token rather than a caller's, so the remedy is a mount option. */
  readonly isOfMount: boolean;
  readonly wallMs: number;
};

const messageLengthMax = 300;
export const tokenRemedy = "set HF_TOKEN to a token of that account, or give the cluster one with hub.tokenFile";

export function hubError(refusal: HubRefusal): HeadpondError {
  const { status, headers, hasToken, isOfMount } = refusal;
  const option = isOfMount ? " (option token)" : "";
  const code = /^[A-Za-z]{1,64}$/.exec(headers["x-error-code"] ?? "")?.[0];
  const message = shownMessage(headers["x-error-message"] ?? "");
  const details: ErrorDetails = {
    hubStatus: status,
    ...defined({ hubError: code }),
    ...(message === "" ? {} : { hubMessage: message }),
  };
  const what = nameOf(refusal);
  const page = pageOf(refusal);
  const detail = `${status}${message === "" ? "" : `: ${message}`}`;
  const make = (ours: HeadpondError["code"], text: string, retryable?: boolean): HeadpondError =>
    new HeadpondError(ours, `${what}${text}`, { details, retryable });
  if (status === 429 || (status === 503 && headers["retry-after"] !== undefined)) {
    const pauseMs = rateLimitPauseMs(headers) ?? retryAfterMs(headers, refusal.wallMs);
    const more = pauseMs === undefined ? {} : { retryAfterMs: pauseMs };
    const remedy = hasToken ? "" : `; with a token${option} it allows more`;
    return new HeadpondError("overloaded", `${what}: the Hub asks for fewer requests (${status})${remedy}`, {
      details: { ...details, ...more },
    });
  }
  if (code === "GatedRepo") {
    const remedy = hasToken
      ? ` is gated, and the account of the token has no access yet: ask for it at ${page}`
      : ` is gated: accept its conditions at ${page}, then ${isOfMount ? `${tokenRemedy}${option}` : "give a token of that account"}`;
    return make(status === 401 ? "unauthenticated" : "denied", remedy);
  }
  if (status === 401) {
    return make(
      "unauthenticated",
      hasToken
        ? `: the Hub does not know the token (${detail}): check ${isOfMount ? "option token" : "it"}`
        : `: not visible without a token: check the name, or ${isOfMount ? "give a token" : "set HF_TOKEN"} if it is private${option}`,
    );
  }
  if (status === 402) {
    return make(
      "denied",
      `: the account of the token may not download any more for now (${detail}): see its plan at the Hub`,
    );
  }
  if (status === 403 || status === 451) return make("denied", `: the Hub refuses access (${detail})`);
  if (code === "RevisionNotFound") return make("not-found", " has no such revision");
  if (code === "EntryNotFound") return make("not-found", " has no such file at this revision");
  if (status === 404 || status === 410) {
    return make(
      "not-found",
      hasToken ? " does not exist, or the account of the token may not see it" : " does not exist",
    );
  }
  if (status === 416) return make("invalid", ": the range is past the end");
  return make("under-store", `: the Hub answers ${detail}`, status === 408 || (status >= 500 && status !== 501));
}

/**
 * The wait implied by `RateLimit: "api";r=0;t=55` (Internet-Draft "RateLimit header fields for HTTP", which the Hub
 * follows): until the last exhausted quota resets.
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

/** The repository's web page, where users accept its conditions. */
function pageOf({ repository, endpoint }: HubRefusal): string {
  if (repository === undefined) return endpoint;
  return `${endpoint}/${repository.kind === "model" ? "" : `${repository.kind}s/`}${repository.name}`;
}

/** Reduces a server message to one line and masks anything that looks like a Hub token. */
function shownMessage(text: string): string {
  return text
    .replace(/[^\x20-\x7e]+/g, " ")
    .replace(/\b(hf|api_org)_\w+/g, "$1_***")
    .slice(0, messageLengthMax);
}
