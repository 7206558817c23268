/**
 * Options of a mount that are the master's own business; the others are the under store's. They are taken out before a
 * store is opened or a worker is told of the mount.
 */

import { internet, type PriceLocation } from "../../base/egress/prices.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { OriginRates } from "../../base/origin-lease.ts";
import { parseDurationMs, parseSizeBytes } from "../../base/units.ts";
import { locationOfStore } from "../../under-store/location.ts";

/** How soon changes that others make in the under store are seen. */
export type SyncPolicy =
  /** After the first access only by `sync` on demand. */
  | { readonly kind: "never" }
  /** Every access asks the store. */
  | { readonly kind: "always" }
  /** What is older is looked at anew before it is served. */
  | { readonly kind: "interval"; readonly intervalMs: number };

export const syncPolicyDefault: SyncPolicy = { kind: "interval", intervalMs: 300_000 };

/** `sync=never`, `sync=always`, `sync=5m`. Throws `invalid`. */
export function syncPolicy(options: Readonly<Record<string, string>>): SyncPolicy {
  const text = options["sync"];
  if (text === undefined) return syncPolicyDefault;
  if (text === "never" || text === "always") return { kind: text };
  let intervalMs: number;
  try {
    intervalMs = parseDurationMs(text);
  } catch (error) {
    throw new HeadpondError("invalid", `option sync is ${JSON.stringify(text)}: write never, always, or e.g. 5m`, {
      cause: error,
    });
  }
  return intervalMs === 0 ? { kind: "always" } : { kind: "interval", intervalMs };
}

/** The least rates that make sense: less would take days for a model. */
const originRateMin = 64 * 1024;
const originCountMax = 1_000_000;

/**
 * What all workers of the cluster together may ask of the under store: `originRate=500MB/s`, `originRequests=64` (under way at once),
 * `originRequestsPerSecond=200`. Empty: as much as they like. Throws `invalid`.
 */
export function originBudget(options: Readonly<Record<string, string>>): OriginRates {
  const { originRate, originRequests, originRequestsPerSecond } = options;
  return {
    ...(originRate === undefined ? {} : { bytesPerSecond: rateOf(originRate) }),
    ...(originRequests === undefined ? {} : { requests: countOf("originRequests", originRequests) }),
    ...(originRequestsPerSecond === undefined
      ? {}
      : { requestsPerSecond: countOf("originRequestsPerSecond", originRequestsPerSecond) }),
  };
}

function rateOf(text: string): number {
  let bytes: number;
  try {
    bytes = parseSizeBytes(text.replace(/\/s$/, ""));
  } catch (error) {
    throw new HeadpondError("invalid", `option originRate is ${JSON.stringify(text)}: write e.g. 500MB/s or 1GiB/s`, {
      cause: error,
    });
  }
  if (bytes >= originRateMin) return bytes;
  throw new HeadpondError(
    "invalid",
    `option originRate is ${bytes} bytes per second: give it ${originRateMin} at least`,
  );
}

function countOf(name: string, text: string): number {
  const value = Number(text);
  if (Number.isInteger(value) && value >= 1 && value <= originCountMax) return value;
  throw new HeadpondError(
    "invalid",
    `option ${name} is ${JSON.stringify(text)}: write a whole number from 1 to ${originCountMax}`,
  );
}

/** Where the under store of a mount is: `place=aws/us-east-1`, else as its address says. */
export function locationOfMount(mount: {
  readonly uri: string;
  readonly options: Readonly<Record<string, string>>;
}): PriceLocation {
  try {
    return locationOfStore(mount);
  } catch {
    // A place was refused when it was mounted; an option that has been changed by hand stops no load.
    return internet;
  }
}

/** The options without the master's own. */
export function storeOptions(options: Readonly<Record<string, string>>): Readonly<Record<string, string>> {
  const {
    sync: _sync,
    place: _place,
    originRate: _rate,
    originRequests: _requests,
    originRequestsPerSecond: _perSecond,
    ...rest
  } = options;
  return rest;
}
