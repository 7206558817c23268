/**
 * Wire types for tickets: their headers, and the access state that masters send to workers. Separate from tickets.ts
 * because the SDK loads this file, and `require` cannot load a module with top-level await (io/hash/hash.ts has one).
 */

import { type Static, Type } from "../base/schema.ts";

/** Carries the ticket in requests to a worker. */
export const ticketHeader = "x-headpond-ticket";
/** Authenticates a master or worker in a cluster without certificates. */
export const nodeHeader = "x-headpond-part";
export const TicketKey = Type.Object({ id: Type.String({ maxLength: 64 }), secret: Type.String({ maxLength: 128 }) });
export type TicketKey = Static<typeof TicketKey>;

/** Tickets that rest on `basis` (a credential or a grant) and were issued before policy `version` are void. */
const Revocation = Type.Object({ basis: Type.String({ maxLength: 64 }), version: Type.Integer({ minimum: 0 }) });
export type Revocation = Static<typeof Revocation>;
/** The basis of a revocation that applies to all tickets. */
export const everyBasis = "*";

/** The access state that a master sends to workers. */
export const AccessUpdates = Type.Object({
  isOn: Type.Boolean(),
  /** Policy version. Workers ignore older updates. */
  version: Type.Integer({ minimum: 0 }),
  key: TicketKey,
  revoked: Type.Optional(Type.Array(Revocation)),
  /** The master has just started and its state may be outdated, so only `key` counts. */
  isBehind: Type.Optional(Type.Boolean()),
  /** It will replace `key`. */
  nextKey: Type.Optional(TicketKey),
});
export type AccessUpdates = Static<typeof AccessUpdates>;
