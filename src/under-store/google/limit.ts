/**
 * Google Cloud Storage takes about one create, update or delete of one object name a second ("Quotas & limits" in its documentation), and says so with 429,
 * by its own interface as by the one that resembles S3. This is not a busy store: only the request for that name has to wait.
 */

import { HeadpondError } from "../../base/errors.ts";

const oneNamePauseMs = 1000;

export function isOfOneName(message: string): boolean {
  return /rate limit for object mutation/i.test(message);
}

/** It may be tried again, after a pause of its own. */
export function oneNameError(message: string, cause?: unknown): HeadpondError {
  return new HeadpondError("under-store", message, { cause, details: { retryAfterMs: oneNamePauseMs } });
}
