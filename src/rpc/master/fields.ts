/** Request and reply fields that methods of several subjects share. */

import type { Static } from "typebox";
import { FileSelection } from "../../base/models/selection-schema.ts";
import { Count, oneOf, SessionIdSchema, Type } from "../../base/schema.ts";

export const PathText = Type.String({ minLength: 1, maxLength: 4096 });
export const Empty = Type.Object({});

/** Identifies a mutation by client session and sequence number. The state retains results above `acknowledged`. */
export const Origin = Type.Object({
  sessionId: SessionIdSchema,
  /** From 1, one per mutation, never reused with other arguments. */
  sequence: Count,
  /** Every result up to here has reached the client and may be forgotten. */
  acknowledged: Count,
});
export type Origin = Static<typeof Origin>;

export const mutation = {
  origin: Type.Optional(Origin),
  /** Unique for its caller, or in the cluster without access control; remembered for at least 10 minutes. */
  requestId: Type.Optional(Type.String({ minLength: 1, maxLength: 128 })),
};

/** Required freshness of the state that serves a read. See `ReadOptions`. */
export const Consistency = oneOf("linearizable", "stale", "local");
export type Consistency = Static<typeof Consistency>;
export const read = {
  consistency: Type.Optional(Consistency),
  /** For `stale`: the maximum age of the state. The masters have a default. */
  maxStaleMs: Type.Optional(Count),
};
export type ReadOptions = { readonly consistency?: Consistency; readonly maxStaleMs?: number };

/** Freshness of a read with relaxed consistency, which saw the state as of `appliedIndex`. */
export const ReadInfo = Type.Object({
  appliedIndex: Count,
  /** The state included every change acknowledged up to this long ago. Absent if unknown. */
  staleMs: Type.Optional(Count),
});
export type ReadInfo = Static<typeof ReadInfo>;
export const readInfo = { read: Type.Optional(ReadInfo) };

/** With access control on: the ticket that workers require from readers of this content (tickets.ts). */
export const ticket = { ticket: Type.Optional(Type.String()) };

/** The files of a model that a request refers to. Absent: all. */
export const selection = Type.Optional(FileSelection);

/** The reply can never become stale, so a client may repeat it while no master is reachable. */
export const immutable = { isImmutable: Type.Optional(Type.Boolean()) };

/** The limit has left out rows. */
export const truncated = { isTruncated: Type.Optional(Type.Boolean()) };
