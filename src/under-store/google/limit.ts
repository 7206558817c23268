/**
 * Recognizes Google Cloud Storage's limit of about one mutation per object name and second ("Quotas & limits" in its
 * documentation). Both the JSON and the S3-compatible API report it as 429. Only requests for that name must wait.
 */

import { HeadpondError } from "../../base/errors.ts";

const objectRetryDelayMs = 1000;

export function isObjectRateLimit(message: string): boolean {
  return /rate limit for object mutation/i.test(message);
}

/** A retryable error whose delay applies to this request only. */
export function objectRateLimitError(message: string, cause?: unknown): HeadpondError {
  return new HeadpondError("under-store", message, { cause, details: { retryAfterMs: objectRetryDelayMs } });
}
