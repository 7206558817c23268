/** Audit records: caller, origin address, endpoint, action and outcome. io/audit-log.ts stores them. */

import type { ErrorCode } from "../errors.ts";

export type AuditEntry = {
  /** `Caller.name`; never a secret. */
  readonly caller: string;
  /** `host:port` of the client. */
  readonly from: string;
  /** The endpoint: `master`, `s3`, `hf` or `files`. */
  readonly door: string;
  /** An RPC or HTTP method. */
  readonly action: string;
  /** Usually a path. */
  readonly target: string;
  readonly outcome: "ok" | ErrorCode;
  /** Marks a read. Repeats of a read by the same caller are recorded only once in a while. */
  readonly isRead?: boolean;
};

export type RecordedEntry = Omit<AuditEntry, "isRead"> & {
  /** ISO 8601, UTC. */
  readonly time: string;
  /** False if the request was denied or unauthenticated. */
  readonly allowed: boolean;
};

export interface Audit {
  record(entry: AuditEntry): void;
}

export const noAudit: Audit = { record: () => {} };

/** Filter for audit records. Absent fields match everything. */
export type AuditQuery = {
  readonly caller?: string;
  /** A substring of the target. */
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
