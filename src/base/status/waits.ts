/** Why a load or rollout is waiting. `headpond why`, the API, the console and the metrics all use these causes. */

import { Count, JobIdSchema, oneOf, PathSchema, type Static, TimeMs, Type, WorkerIdSchema } from "../schema.ts";

/** The causes of loads. Those that need an operator come first. */
export const loadCauses = [
  ...["no-space", "denied", "origin-error", "changed", "corrupt", "error", "worker-lost", "budget"],
  ...["worker-problem", "stalled", "origin-throttled", "origin-slow", "disk", "cpu", "network"],
  ...["queued", "planning", "transferring", "verifying"],
] as const;
export type LoadCause = (typeof loadCauses)[number];

/** Adds the causes that only rollouts have, and the two states of a model for which nothing waits. */
export const waitCauses = [
  ...["no-workers", "unreadable", "version-name", "alias-error", "upload-incomplete", "alias-held"],
  ...loadCauses,
  ...["not-requested", "ready"],
] as const;
export type WaitCause = (typeof waitCauses)[number];

export const Wait = Type.Object({
  /** `model`: no load is running for it, and the cause is `ready` or `not-requested`. */
  kind: oneOf("load", "rollout", "model"),
  path: PathSchema,
  cause: oneOf(...waitCauses),
  /** Names what waits, and why. */
  message: Type.String(),
  /** The error or reason behind the cause, if there is one. */
  detail: Type.Optional(Type.String()),
  /** Absent if there is nothing to do. */
  remedy: Type.Optional(Type.String()),
  /** When the load failed, or else when the current leader first saw this cause. Absent for a `model`. */
  sinceMs: Type.Optional(TimeMs),
  /** Until the load ends, or until its budget resets. Absent if unknown. */
  etaSeconds: Type.Optional(Type.Number()),
  job: Type.Optional(JobIdSchema),
  /** The number of the load's workers that have this cause, and the first few of them. */
  workerCount: Type.Optional(Count),
  workers: Type.Optional(Type.Array(WorkerIdSchema)),
  /** Summed over those workers. */
  bytesDone: Type.Optional(Count),
  bytesTotal: Type.Optional(Count),
  /** The name of the budget that stops the load. */
  budget: Type.Optional(Type.String()),
});
export type Wait = Static<typeof Wait>;

export const waitLimits = {
  /** Waits per reply, unless the request has a `limit`. */
  listedDefault: 200,
  /** Workers that one wait names. */
  workersNamedMax: 10,
} as const;
