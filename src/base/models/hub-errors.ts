/** Classifies errors that carry a response of the Hub, in the details `hubStatus`, `hubError` and `hubMessage`. */

import type { ErrorDetails } from "../error-details.ts";
import { type HeadpondError, isHeadpondError } from "../errors.ts";

/** Whether the Hub itself refused the caller or reported something missing. */
export function isHubRefusal(error: unknown): error is HeadpondError {
  return isHeadpondError(error, "unauthenticated", "denied", "not-found") && error.details?.["hubStatus"] !== undefined;
}

/**
 * Whether a 401 means that the repository is missing or private, which is how the Hub reports both to anonymous callers.
 * It differs from the 401 for an invalid token only in its message.
 */
export function hidesRepository({ hubStatus, hubError, hubMessage }: ErrorDetails = {}): boolean {
  return hubStatus === 401 && hubError === undefined && !/credentials/i.test(String(hubMessage));
}
