/** What is recorded of decisions that matter: who asked for what, from where, by which door, and what came of it. io/audit-log.ts keeps it. */

import type { ErrorCode } from "../errors.ts";

export type AuditEntry = {
  /** A name, as `Caller.name`; never a secret. */
  readonly caller: string;
  /** `host:port` of the other end. */
  readonly from: string;
  /** `master`, `s3`, `hf`, `files`. */
  readonly door: string;
  /** A method of a master, or of HTTP. */
  readonly action: string;
  /** A path, mostly. */
  readonly target: string;
  readonly outcome: "ok" | ErrorCode;
  /** Nothing was changed: of the same read by the same caller only the first in a while is recorded. */
  readonly isRead?: boolean;
};

export type RecordedEntry = Omit<AuditEntry, "isRead"> & {
  /** ISO 8601, UTC. */
  readonly time: string;
  /** False: he has no right to it, or has not said who he is. */
  readonly allowed: boolean;
};

export interface Audit {
  record(entry: AuditEntry): void;
}

export const noAudit: Audit = { record: () => {} };

/** What of the recorded is looked for; all of it if absent. */
export type AuditQuery = {
  readonly caller?: string;
  /** Targets that contain it. */
  readonly target?: string;
  readonly action?: string;
  readonly refused?: boolean;
  readonly sinceMs?: number;
};

export function isRefusal(outcome: AuditEntry["outcome"]): boolean {
  return outcome === "denied" || outcome === "unauthenticated";
}

export function matches(entry: RecordedEntry, { caller, target, action, refused, sinceMs }: AuditQuery): boolean {
  return (
    (caller === undefined || entry.caller === caller) &&
    (target === undefined || entry.target.includes(target)) &&
    (action === undefined || entry.action === action) &&
    (refused !== true || !entry.allowed) &&
    (sinceMs === undefined || Date.parse(entry.time) >= sinceMs)
  );
}
