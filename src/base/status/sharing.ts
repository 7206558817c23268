/** Cached files that teams share or have shared against the sharing rule, for `doctor`. */

import { Count, PathSchema, type Static, TimeMs, Type, WorkerIdSchema } from "../schema.ts";
import { formatCount } from "../units.ts";

export const mismatchLimits = { leasesMax: 20 } as const;

/** A file for which the cache had other bytes than its store. */
const Mismatch = Type.Object({
  path: PathSchema,
  /** When it got a cached copy of its own. */
  foundMs: TimeMs,
  /** The leases of its model from before then, and the first of them. */
  leaseCount: Count,
  leases: Type.Array(Type.Object({ id: Type.String(), worker: WorkerIdSchema, holder: Type.String() })),
});
export type Mismatch = Static<typeof Mismatch>;

export const SharingStatus = Type.Object({
  /** Always 0. Clients of 0.13.0 require it. */
  unseparated: Count,
  mismatches: Type.Array(Mismatch),
  /** The leader is checking the files of an upgraded cluster, and may yet find more mismatches. */
  isRepairing: Type.Optional(Type.Boolean()),
});
export type SharingStatus = Static<typeof SharingStatus>;

export function checkSharing({ mismatches, isRepairing }: SharingStatus) {
  const repairing = {
    code: "shared-files",
    check: "teams",
    state: "warning",
    message: "the leader is still checking the files that earlier releases have shared",
    remedy: "Run `headpond doctor` again in a few minutes.",
  } as const;
  return [...(isRepairing ? [repairing] : []), ...mismatches.map(checkMismatch)];
}

function checkMismatch({ path, foundMs, leaseCount, leases }: Mismatch) {
  const about = { code: "wrong-bytes", check: `file ${path}`, sinceMs: foundMs };
  const message = "it shared the cached bytes of a different file, because one of the two had a wrong digest";
  if (leaseCount === 0) {
    const remedy = "It is now read from its own store. Replace the copies that clients have downloaded.";
    return { ...about, state: "warning", message, remedy } as const;
  }
  const named = leases.map(({ id, worker, holder }) => `${id} (${holder} on ${worker})`).join(", ");
  const more = leaseCount > leases.length ? ` and ${leaseCount - leases.length} more` : "";
  return {
    ...about,
    state: "problem",
    message: `${message}; ${formatCount(leaseCount, "lease")} may have those bytes: ${named}${more}`,
    remedy: "Restart these engines. New ones get the file from its own store.",
  } as const;
}
