/** Errors as Hub clients read them: over plain HTTP they go by `X-Error-Code`, not by the status. */

import { errorTable, HeadpondError } from "../../base/errors.ts";
import type { HttpHeaders, HttpResponse } from "../../io/http/response.ts";

/** `RepoNotFound`, `RevisionNotFound`, `EntryNotFound`; the Hub has more, e.g. `GatedRepo`. */
export type HubErrorCode = string;

export class HubError extends Error {
  override readonly name = "HubError";
  readonly status: number;
  readonly code: HubErrorCode | undefined;
  /** Told with `EntryNotFound`: clients remember the absence for this commit. */
  readonly commit: string | undefined;
  /** The bytes were there, and others have taken their place. */
  readonly isReplaced: boolean;

  constructor(status: number, message: string, code?: HubErrorCode, commit?: string, isReplaced = false) {
    super(message);
    this.isReplaced = isReplaced;
    this.status = status;
    this.code = code;
    this.commit = commit;
  }
}

export function repositoryNotFound(name: string): HubError {
  return new HubError(404, `Repository not found: ${name}`, "RepoNotFound");
}

/** Also of what is not there. As the Hub answers who shows no token: clients say then that one may help. */
export function repositoryNeedsToken(name: string): HubError {
  const message = `Repository not found: ${name}. If it is there, it is not for everybody: set HF_TOKEN to a token of this cluster (hp_...)`;
  return new HubError(401, message, "RepoNotFound");
}

export function revisionNotFound(name: string, revision: string): HubError {
  return new HubError(404, `Revision not found: ${revision} of ${name}`, "RevisionNotFound");
}

/** Bytes that the revision had are nowhere any more. */
export function fileReplaced(name: string, path: string, revision: string): HubError {
  const message = `Revision not found: ${path} of ${name} was replaced since ${revision}; download it again for the new one`;
  return new HubError(404, message, "RevisionNotFound", undefined, true);
}

export function entryNotFound(name: string, path: string, commit: string): HubError {
  return new HubError(404, `Entry not found: ${path} in ${name} at ${commit}`, "EntryNotFound", commit);
}

/**
 * An error of the store of `hf://` as the Hub itself answers a caller. What he may not see, and what is not there, look the same. Any other error is
 * returned as it is.
 */
export function asHubAnswers(error: unknown, name: string): unknown {
  if (!(error instanceof HeadpondError) || error.retryable) return error;
  const { hubStatus, hubError, hubMessage = error.message } = error.details ?? {};
  if (typeof hubStatus !== "number") return error;
  const isInvalidToken = hubStatus === 401 && /credentials/i.test(String(hubMessage));
  if (hubError === undefined && (hubStatus === 404 || (hubStatus === 401 && !isInvalidToken))) {
    return repositoryNotFound(name);
  }
  return new HubError(hubStatus, String(hubMessage), hubError === undefined ? undefined : String(hubError));
}

/** Seconds after which a client of a busy mirror should come back. */
const retryAfterSecondsDefault = 2;

export function sendHubError(response: HttpResponse, error: HubError | HeadpondError, forBytes: boolean): void {
  const message = error.message;
  const headers: Record<string, string | number> = { "x-error-message": headerText(message) };
  if (error instanceof HubError) {
    if (error.code !== undefined) headers["x-error-code"] = error.code;
    if (error.commit !== undefined) headers["x-repo-commit"] = error.commit;
  } else {
    // Of the store of `hf://`.
    const code = error.details?.["hubError"];
    if (code !== undefined) headers["x-error-code"] = headerText(String(code));
  }
  if (!(error instanceof HubError) && error.retryable) {
    const afterMs = Number(error.details?.["retryAfterMs"] ?? retryAfterSecondsDefault * 1000);
    headers["retry-after"] = Math.max(1, Math.ceil(afterMs / 1000));
  }
  const status = errorStatus(error, forBytes);
  if (status === 401) headers["www-authenticate"] = 'Bearer realm="headpond"';
  response.json(status, { error: message }, headers as HttpHeaders);
}

/**
 * A client that asks for bytes comes back after 429 and gives up at once on any 5xx; one that asks for metadata falls
 * back to its cache on 503, which is what it should do when no master can be reached.
 */
function errorStatus(error: HubError | HeadpondError, forBytes: boolean): number {
  if (error instanceof HubError) return error.status;
  if (forBytes && error.retryable) return 429;
  if (error.code === "timeout" || (error.code === "under-store" && error.retryable)) return 503;
  return errorTable[error.code].httpStatus;
}

/** Headers are Latin-1 on the wire, and names are anything. */
function headerText(text: string): string {
  return text.replace(/[^\x20-\x7e]/g, "?").slice(0, 500);
}
