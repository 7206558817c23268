/**
 * What goes over the wire for tickets (tickets.ts): the headers that carry them, and what masters tell workers of access. Apart from what signs and checks them, because
 * programs load this with the SDK, and `require` takes no module that waits for another (io/hash/hash.ts does).
 */

import { type Static, Type } from "../base/schema.ts";

/** Goes with a request to a worker. */
export const ticketHeader = "x-headpond-ticket";
/** By which a master or worker of a cluster without certificates shows that it is one. */
export const partHeader = "x-headpond-part";
export const TicketKey = Type.Object({ id: Type.String({ maxLength: 64 }), secret: Type.String({ maxLength: 128 }) });
export type TicketKey = Static<typeof TicketKey>;

/** What a master tells workers of access. */
export const AccessUpdates = Type.Object({
  isOn: Type.Boolean(),
  /** Of the policy: what is older does not count. */
  version: Type.Integer({ minimum: 0 }),
  key: TicketKey,
});
export type AccessUpdates = Static<typeof AccessUpdates>;
