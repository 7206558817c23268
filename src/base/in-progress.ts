/** The answer to a request that needs long work first. Callers ask again for as long as that work advances. */

import { HeadpondError, isHeadpondError } from "./errors.ts";

export const inProgressRetryMs = 500;

/** `progress` is any number that changes while the work advances. */
export function inProgress(message: string, progress: number): HeadpondError {
  return new HeadpondError("overloaded", message, { details: { progress, retryAfterMs: inProgressRetryMs } });
}

export function isInProgress(error: unknown): boolean {
  return isHeadpondError(error, "overloaded") && error.details?.["progress"] !== undefined;
}
