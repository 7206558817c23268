/**
 * One master's view of all masters. It is sent to clients and workers when they connect and on every change, so they
 * need only one configured address and follow a new leader immediately.
 */

import type { Static } from "typebox";
import { Count, MasterIdSchema, Type } from "./schema.ts";

export const MasterList = Type.Object({
  /** The sender. */
  self: MasterIdSchema,
  /** The sender's Raft term or shared journal epoch. Of two leaders, the one with the higher term is current. */
  term: Count,
  leader: Type.Optional(MasterIdSchema),
  masters: Type.Array(
    Type.Object({
      id: MasterIdSchema,
      /** `host:port` for clients and workers. Absent if unknown, or if it is the address that the client used. */
      rpc: Type.Optional(Type.String()),
      voter: Type.Boolean(),
    }),
  ),
  /** The sender leads and has finished taking over. Until then, an elected leader asks clients to retry. */
  leads: Type.Optional(Type.Boolean()),
});
export type MasterList = Static<typeof MasterList>;

/** The master that serves a read: the leader, any master, or one with the given id. */
export type ReadFrom = "leader" | "any" | { readonly master: string };
