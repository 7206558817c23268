/** The answer to a request whose time is up while its under store is silent. Callers treat it like any timeout. */

import { HeadpondError, isHeadpondError, type Outcome } from "./errors.ts";

type Store = { readonly uri: string; readonly options: Readonly<Record<string, string>> };

/** For the answer's way to the caller. */
const marginMs = 300;
/** A shorter attempt would probably end without the answer. */
export const silentStoreAttemptMinMs = 4 * marginMs;

/** When to answer a request that has `remainingMs`. */
export function answerWithinMs(remainingMs: number): number {
  return remainingMs - Math.min(marginMs, remainingMs / 4);
}

export function silentStore(subject: string, outcome: Outcome): HeadpondError {
  const remedy = "check that the masters can reach it: routes, firewalls, NetworkPolicies and HTTPS_PROXY";
  return new HeadpondError("timeout", `${subject} does not respond: ${remedy}`, {
    outcome,
    details: { storeSilent: true },
  });
}

export function isSilentStore(error: unknown): boolean {
  return isHeadpondError(error, "timeout", "unknown-outcome") && error.details?.["storeSilent"] === true;
}

/** Without credentials. */
export function describeStore({ uri, options }: Store): string {
  const host = URL.parse(options["endpoint"] ?? "")?.host;
  return host ? `${uri} (${host})` : uri;
}
