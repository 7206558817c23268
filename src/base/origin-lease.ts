/**
 * What a worker and the leader say to each other about reads from an under store: the worker what it wants and does, the leader what
 * it may do until when. The sum of all leases of a mount never exceeds what its options allow (`master/origin/rate-limit.ts`).
 */

import type { Static } from "typebox";
import { Count, MountIdSchema, Type } from "./schema.ts";

/** How much at most; what is absent has no limit. */
export const OriginRates = Type.Object({
  bytesPerSecond: Type.Optional(Type.Number({ minimum: 0 })),
  /** Under way at once. */
  requests: Type.Optional(Type.Number({ minimum: 0 })),
  requestsPerSecond: Type.Optional(Type.Number({ minimum: 0 })),
});
export type OriginRates = Static<typeof OriginRates>;

export const originRateNames = ["bytesPerSecond", "requests", "requestsPerSecond"] as const;
export type OriginRateName = (typeof originRateNames)[number];

export const OriginDemand = Type.Object({
  mountId: MountIdSchema,
  /** Of the newest lease that it goes by: it does not go by older ones any more. 0: by none. */
  sequence: Count,
  /** Who gave that lease: a new leader counts anew. */
  grantor: Type.String(),
  /** What is left of that lease, and what it allows: a new leader lets workers keep what they have. */
  leftMs: Type.Number({ minimum: 0 }),
  held: OriginRates,
  /** Reads that run, and reads that wait for their turn. */
  active: Count,
  waiting: Count,
  /** As of late. */
  used: OriginRates,
  /** It would have read more of late, had it been allowed to. */
  isHeldBack: Type.Boolean(),
  /** The store has asked for less since the last demand, and for a pause of so long. */
  throttledMs: Type.Optional(Type.Number({ minimum: 0 })),
});
export type OriginDemand = Static<typeof OriginDemand>;

export const OriginLease = Type.Object({
  mountId: MountIdSchema,
  sequence: Count,
  grantor: Type.String(),
  /** Both from the moment at which the demand was sent. */
  leaseMs: Type.Number({ minimum: 0 }),
  renewMs: Type.Number({ minimum: 0 }),
  limits: OriginRates,
  /** What it may go on doing when the lease has run out and no leader is to be had, and for how long. */
  floor: OriginRates,
  floorMs: Type.Number({ minimum: 0 }),
  /** Nobody starts a request for so long: the store has asked somebody for a pause. */
  pauseMs: Type.Number({ minimum: 0 }),
});
export type OriginLease = Static<typeof OriginLease>;
