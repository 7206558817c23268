/**
 * Public schemas of leases. A lease keeps one exported model directory on one worker: eviction, `free`, policies and
 * the expiry of replaced commits leave it alone until the lease ends (docs/formats/leases.md).
 */

import type { Static } from "typebox";
import { Count, oneOf, PathSchema, TimeMs, Type, WorkerIdSchema } from "../schema.ts";

/** Leases on one worker. */
export const workerLeasesMax = 4096;
/** Longest duration of a timed or renewed lease. */
export const leaseDurationMaxMs = 30 * 86_400_000;
/** Longest description of a lease's holder. */
export const holderLengthMax = 512;

/**
 * - `timed`: ends after its duration.
 * - `renewed`: ends when its holder has not renewed it for its duration.
 * - `permanent`: ends only when it is released.
 */
export const LeaseKind = oneOf("timed", "renewed", "permanent");
export type LeaseKind = Static<typeof LeaseKind>;

export const LeaseIdSchema = Type.String({ pattern: "^[0-9a-f]{16}$" });

/** A lease on a model directory of a worker. */
export const LeaseStatus = Type.Object({
  id: LeaseIdSchema,
  worker: WorkerIdSchema,
  /** The model's namespace path. */
  path: PathSchema,
  commit: Type.String(),
  /** On the worker's machine. */
  directory: Type.String(),
  /** Size of the leased files. */
  bytes: Count,
  kind: LeaseKind,
  /** The holder's description of itself, e.g. `pod team/chat-0`. */
  holder: Type.String(),
  createdMs: TimeMs,
  /** The end of a timed lease. */
  expiresMs: Type.Optional(TimeMs),
  /** The authenticated caller that acquired it. Absent without access control, and for cluster nodes. */
  owner: Type.Optional(Type.String()),
  /** The team whose quota it counts against. */
  team: Type.Optional(Type.String()),
  /** It only keeps its version from being pruned, and `directory` may be gone. Set for replaced adapters. */
  isEvictable: Type.Optional(Type.Boolean()),
});
export type LeaseStatus = Static<typeof LeaseStatus>;

/** Whether a lease keeps its files on its worker. */
export function protectsFiles({ isEvictable }: Pick<LeaseStatus, "isEvictable">): boolean {
  return isEvictable !== true;
}
