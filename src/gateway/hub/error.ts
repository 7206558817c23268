/** Errors in the Hub's format. Over plain HTTP, clients act on `X-Error-Code` rather than on the status. */

import { errorTable, HeadpondError } from "../../base/errors.ts";
import { hidesRepository } from "../../base/models/hub-errors.ts";
import type { HttpHeaders, HttpResponse } from "../../io/http/response.ts";

/** `RepoNotFound`, `RevisionNotFound`, `EntryNotFound`; the Hub has more, e.g. `GatedRepo`. */
export type HubErrorCode = string;

export class HubError extends Error {
  override readonly name = "HubError";
  readonly status: number;
  readonly code: HubErrorCode | undefined;
  /** Sent with `EntryNotFound`, because clients cache the absence for this commit. */
  readonly commit: string | undefined;
  /** The file existed, but its content has been replaced. */
  readonly isReplaced: boolean;

  constructor(status: number, message: string, code?: HubErrorCode, commit?: string, isReplaced = false) {
    super(message);
    this.isReplaced = isReplaced;
    this.status = status;
    this.code = code;
    this.commit = commit;
  }
}

/** A missing repository in one of the cluster's organizations. No Hub may answer for it. */
export class ReservedNameError extends HubError {}

export function repositoryNotFound(name: string): HubError {
  return new HubError(404, `Repository not found: ${name}`, "RepoNotFound");
}

/** The Hub's response to anonymous callers, also for missing repositories. Clients then suggest a token. */
export function repositoryNeedsToken(name: string): HubError {
  const message = `Repository not found: ${name}. If it exists, it requires authentication: set HF_TOKEN to a token of this cluster (hp_...)`;
  return new HubError(401, message, "RepoNotFound");
}

export function revisionNotFound(name: string, revision: string): HubError {
  return new HubError(404, `Revision not found: ${revision} of ${name}`, "RevisionNotFound");
}

/** The file's content at this revision is no longer available. */
export function fileReplaced(name: string, path: string, revision: string): HubError {
  const message = `Revision not found: ${path} of ${name} was replaced since ${revision}; download it again for the new one`;
  return new HubError(404, message, "RevisionNotFound", undefined, true);
}

export function entryNotFound(name: string, path: string, commit: string): HubError {
  return new HubError(404, `Entry not found: ${path} in ${name} at ${commit}`, "EntryNotFound", commit);
}

/**
 * Converts an error of the `hf://` store to the Hub's own response, in which hidden and missing repositories look the
 * same. Returns other errors unchanged.
 */
export function asHubAnswers(error: unknown, name: string): unknown {
  if (!(error instanceof HeadpondError) || error.retryable) return error;
  const { hubStatus, hubError, hubMessage = error.message } = error.details ?? {};
  if (typeof hubStatus !== "number") return error;
  if (error.details?.["isReserved"] === true) return new ReservedNameError(404, error.message, "RepoNotFound");
  if ((hubError === undefined && hubStatus === 404) || hidesRepository({ ...error.details, hubMessage })) {
    return repositoryNotFound(name);
  }
  return new HubError(hubStatus, String(hubMessage), hubError === undefined ? undefined : String(hubError));
}

/** Default `Retry-After` of a busy mirror. */
const retryAfterSecondsDefault = 2;

export function sendHubError(response: HttpResponse, error: HubError | HeadpondError, forBytes: boolean): void {
  const message = error.message;
  const headers: Record<string, string | number> = { "x-error-message": headerText(message) };
  if (error instanceof HubError) {
    if (error.code !== undefined) headers["x-error-code"] = error.code;
    if (error.commit !== undefined) headers["x-repo-commit"] = error.commit;
  } else {
    // Set by the `hf://` store.
    const code = error.details?.["hubError"];
    if (code !== undefined) headers["x-error-code"] = headerText(String(code));
  }
  if (!(error instanceof HubError) && error.retryable) {
    const afterMs = Number(error.details?.["retryAfterMs"] ?? retryAfterSecondsDefault * 1000);
    headers["retry-after"] = Math.max(1, Math.ceil(afterMs / 1000));
  }
  // Hub clients show this header in their errors.
  if (response.span !== undefined) headers["x-request-id"] = response.span.context.traceId;
  response.failure = error;
  const status = errorStatus(error, forBytes);
  if (status === 401) headers["www-authenticate"] = 'Bearer realm="headpond"';
  response.json(status, { error: message }, headers as HttpHeaders);
}

/**
 * On downloads, clients retry after 429 but abort on any 5xx. On metadata requests they fall back to their cache after
 * 503, which is right when no master is reachable.
 */
function errorStatus(error: HubError | HeadpondError, forBytes: boolean): number {
  if (error instanceof HubError) return error.status;
  if (forBytes && error.retryable) return 429;
  if (error.code === "timeout" || (error.code === "under-store" && error.retryable)) return 503;
  return errorTable[error.code].httpStatus;
}

/** Headers are Latin-1 on the wire, but names may contain any character. */
function headerText(text: string): string {
  return text.replace(/[^\x20-\x7e]/g, "?").slice(0, 500);
}

export const uploadRemedy = "To upload a model, run `headpond publish DIRECTORY org/name`";
