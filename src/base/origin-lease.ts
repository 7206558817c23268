/**
 * Messages for origin rate limiting: a worker reports its demand and usage, and the leader grants a time-limited quota.
 * A mount's leases never add up to more than its options allow (`master/origin/rate-limit.ts`).
 */

import type { Static } from "typebox";
import { Count, MountIdSchema, Type } from "./schema.ts";

/** Limits; an absent field is unlimited. */
export const OriginRates = Type.Object({
  bytesPerSecond: Type.Optional(Type.Number({ minimum: 0 })),
  /** Concurrent requests. */
  requests: Type.Optional(Type.Number({ minimum: 0 })),
  requestsPerSecond: Type.Optional(Type.Number({ minimum: 0 })),
});
export type OriginRates = Static<typeof OriginRates>;

export const originRateNames = ["bytesPerSecond", "requests", "requestsPerSecond"] as const;
export type OriginRateName = (typeof originRateNames)[number];

export const OriginDemand = Type.Object({
  mountId: MountIdSchema,
  /** The lease that the worker follows, which releases all older ones. 0 if it has none. */
  sequence: Count,
  /** The leader that granted it. Each leader has its own sequence. */
  grantor: Type.String(),
  /** Remaining time and limits of that lease, so that a new leader can let the worker keep it. */
  leftMs: Type.Number({ minimum: 0 }),
  held: OriginRates,
  /** Running and queued reads. */
  active: Count,
  waiting: Count,
  /** Recent usage. */
  used: OriginRates,
  /** The limit has recently slowed the worker down. */
  isHeldBack: Type.Boolean(),
  /** The store has throttled since the last demand, and asked for a pause of this length. */
  throttledMs: Type.Optional(Type.Number({ minimum: 0 })),
  /** Present while a reader or a start waits for some of the reads: their recent rate. */
  awaitedBytesPerSecond: Type.Optional(Type.Number({ minimum: 0 })),
});
export type OriginDemand = Static<typeof OriginDemand>;

export const OriginLease = Type.Object({
  mountId: MountIdSchema,
  sequence: Count,
  grantor: Type.String(),
  /** Both count from when the demand was sent. */
  leaseMs: Type.Number({ minimum: 0 }),
  renewMs: Type.Number({ minimum: 0 }),
  limits: OriginRates,
  /** The fallback quota for when the lease has expired and no leader is reachable, and its duration. */
  floor: OriginRates,
  floorMs: Type.Number({ minimum: 0 }),
  /** No request may start for this long, because the store asked some worker to pause. */
  pauseMs: Type.Number({ minimum: 0 }),
  /**
   * Present while other workers read the store for readers or starts: their bytes per second, divided among the workers
   * that slow their prefetches for them.
   */
  awaitedElsewhere: Type.Optional(Type.Number({ minimum: 0 })),
});
export type OriginLease = Static<typeof OriginLease>;
