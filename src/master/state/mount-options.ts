/**
 * Mount options that the master interprets. They are removed before a store is opened or a mount is sent to workers.
 */

import { internet, type PriceLocation } from "../../base/egress/prices.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { OriginRates } from "../../base/origin-lease.ts";
import { parseDurationMs, parseSizeBytes } from "../../base/units.ts";
import { locationOfStore } from "../../under-store/location.ts";

/** How soon external changes in the under store become visible. */
export type SyncPolicy =
  /** After the first access, only an explicit `sync` refreshes. */
  | { readonly kind: "never" }
  /** Every access checks the store. */
  | { readonly kind: "always" }
  /** Older metadata is refreshed before it is served. */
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

/** `verify=before-read` or `verify=on-completion`: whether readers wait for a file's digest. Throws `invalid`. */
export function verifiesBeforeRead({ verify = "on-completion" }: Readonly<Record<string, string>>): boolean {
  if (verify === "before-read" || verify === "on-completion") return verify === "before-read";
  throw new HeadpondError("invalid", `option verify is ${JSON.stringify(verify)}: write on-completion or before-read`);
}

/** `changes=refuse` or `changes=accept`: whether a published version may differ from its manifest. Throws `invalid`. */
export function refusesChanges({ changes = "accept" }: Readonly<Record<string, string>>): boolean {
  if (changes === "accept" || changes === "refuse") return changes === "refuse";
  throw new HeadpondError("invalid", `option changes is ${JSON.stringify(changes)}: write accept or refuse`);
}

/** With which files a mount's may share cached bytes (sharing-rule.ts). Undefined: the default. Throws `invalid`. */
export function sharingOf({ sharing }: Readonly<Record<string, string>>): "team" | "trusted" | "off" | undefined {
  if (sharing === undefined || sharing === "team" || sharing === "trusted" || sharing === "off") return sharing;
  throw new HeadpondError("invalid", `option sharing is ${JSON.stringify(sharing)}: write team, trusted or off`);
}

/** At a lower rate, a model would take days to load. */
const originRateMin = 64 * 1024;
const originCountMax = 1_000_000;

/**
 * Cluster-wide origin rate limits: `originRate=500MB/s`, `originRequests=64` (concurrent),
 * `originRequestsPerSecond=200`. Empty means unlimited. Throws `invalid`.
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
  throw new HeadpondError("invalid", `option originRate is ${bytes} bytes per second: the minimum is ${originRateMin}`);
}

function countOf(name: string, text: string): number {
  const value = Number(text);
  if (Number.isInteger(value) && value >= 1 && value <= originCountMax) return value;
  throw new HeadpondError(
    "invalid",
    `option ${name} is ${JSON.stringify(text)}: write a whole number from 1 to ${originCountMax}`,
  );
}

/** The location of a mount's under store: its option `place=aws/us-east-1`, or else derived from its address. */
export function locationOfMount(mount: {
  readonly uri: string;
  readonly options: Readonly<Record<string, string>>;
}): PriceLocation {
  try {
    return locationOfStore(mount);
  } catch {
    // `mount` validates the location; a value edited by hand must not stop a load.
    return internet;
  }
}

/** The options that belong to the under store. */
export function storeOptions(options: Readonly<Record<string, string>>): Readonly<Record<string, string>> {
  const {
    sync: _sync,
    verify: _verify,
    changes: _changes,
    sharing: _sharing,
    place: _place,
    archive: _archive,
    archiveBacklog: _backlog,
    originRate: _rate,
    originRequests: _requests,
    originRequestsPerSecond: _perSecond,
    ...rest
  } = options;
  return rest;
}
