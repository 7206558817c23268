/** Why a reader, load or rollout is waiting. `why`, the API, the console, metrics and pod events all use this. */

import { Count, JobIdSchema, oneOf, PathSchema, type Static, TimeMs, Type, WorkerIdSchema } from "../schema.ts";

export const waitCauses = [
  "not-requested",
  "queued",
  "budget",
  "no-space",
  "origin-slow",
  "origin-throttled",
  "origin-error",
  "denied",
  "peer",
  "network",
  "disk",
  "cpu",
  "verifying",
  "no-leader",
] as const;
export const WaitCause = oneOf(...waitCauses);
export type WaitCause = Static<typeof WaitCause>;

export const Wait = Type.Object({
  kind: oneOf("reader", "load", "rollout"),
  /** The model, or the file if it belongs to none. */
  path: PathSchema,
  cause: WaitCause,
  /** When this cause began. */
  sinceMs: TimeMs,
  /** One sentence that names who waits, for what, and why. */
  message: Type.String(),
  /** What an operator can do, as a sentence. */
  remedy: Type.String(),
  bytesDone: Count,
  bytesTotal: Count,
  /** Absent while nothing moves. */
  etaSeconds: Type.Optional(Type.Number()),
  worker: Type.Optional(WorkerIdSchema),
  job: Type.Optional(JobIdSchema),
  /** Of a reader: its identity and its address. */
  caller: Type.Optional(Type.String()),
  address: Type.Optional(Type.String()),
  /** For the cause `budget`: its name. */
  budget: Type.Optional(Type.String()),
});
export type Wait = Static<typeof Wait>;
