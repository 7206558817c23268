/** Summaries that the master computes for the console and the API, so that their size does not grow with the fleet. */

import { ModelUse } from "../models/model-status.ts";
import { Count, oneOf, PathSchema, type Static, TimeMs, Type, WorkerIdSchema } from "../schema.ts";

export const ModelSummary = Type.Object({
  path: PathSchema,
  /** The commit of its content. */
  version: Type.String(),
  bytes: Count,
  files: Count,
  /** Serving workers by state. `arriving`: a load is bringing the model. `partial`: some bytes, and no load. */
  regions: Type.Array(
    Type.Object({ region: Type.String(), workers: Count, ready: Count, arriving: Count, partial: Count }),
  ),
  aliases: Type.Optional(Type.Array(Type.String())),
  policy: Type.Optional(Type.String()),
  /** If requested: the arriving and partial workers with the fewest bytes. */
  behind: Type.Optional(Type.Array(Type.Object({ worker: WorkerIdSchema, bytes: Count, isArriving: Type.Boolean() }))),
  /** The first three workers that cache some of it, or all if requested. Those with the fewest bytes come first. */
  copies: Type.Optional(
    Type.Array(
      Type.Object({
        worker: WorkerIdSchema,
        state: oneOf("ready", "arriving", "partial"),
        bytes: Count,
        use: ModelUse,
      }),
    ),
  ),
  /** `combinedUse` of all its copies. */
  use: Type.Optional(ModelUse),
});
export type ModelSummary = Static<typeof ModelSummary>;

/** Bytes per second that all workers together receive. */
export const ThroughputSample = Type.Object({
  timeMs: TimeMs,
  originRate: Type.Number(),
  peerRate: Type.Number(),
  /** The share of the bytes served to readers that were cache hits, from 0 to 1. Absent while nothing is read. */
  hitRatio: Type.Optional(Type.Number()),
  /** The longest current wait of a pod for a model volume. Absent without a current report from the controller. */
  podWaitMs: Type.Optional(Count),
});
export type ThroughputSample = Static<typeof ThroughputSample>;

/** Files of one Hub repository or directory that a worker has evicted together. */
export const Eviction = Type.Object({
  path: PathSchema,
  /** By the worker's clock. With the path, it identifies the eviction in repeated reports. */
  timeMs: TimeMs,
  bytes: Count,
  /** For how long none of the files had been read. */
  idleMs: Count,
});
export type Eviction = Static<typeof Eviction>;

export const ClusterEvent = Type.Object({
  timeMs: TimeMs,
  kind: oneOf("leader", "worker", "model", "load", "budget"),
  level: oneOf("info", "good", "warning", "error"),
  message: Type.String(),
  /** A caller needs `read` on it to see the event. */
  path: Type.Optional(PathSchema),
  /** Free text that may name any path. */
  detail: Type.Optional(Type.String()),
  /** Set for an eviction: the workers, at most 100. */
  evictedOn: Type.Optional(Type.Array(WorkerIdSchema)),
});
export type ClusterEvent = Static<typeof ClusterEvent>;
