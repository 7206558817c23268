/**
 * What a master gives a caller who may have some bytes, and what every worker can check without asking: who may read or write which content, until when. It is a text
 * with an HMAC (SHA-256) over all of it and over the content, which the request names anyway. Each master signs by a key of its own that lives as long as its process;
 * workers hear it with their heartbeats, and keep it, so that readers go on when that master is gone.
 *
 * Whoever has a ticket can use it: without TLS whoever listens on the network, until it expires.
 */

import { HeadpondError } from "../base/errors.ts";
import type { FileVersionId, MountId } from "../base/ids.ts";
import { equalSecrets, hmacSha256 } from "../io/hash/hash.ts";
import type { TicketKey } from "./access-updates.ts";

/** So long may a right to bytes last that was taken back. */
export const ticketMs = 10 * 60_000;

/** To read a content, or to write one to a place. */
export type TicketSubject =
  | { readonly read: FileVersionId }
  | { readonly write: FileVersionId; readonly mountId: MountId; readonly key: string };

export function newTicketKey(): TicketKey {
  const random = (bytes: number): string =>
    Buffer.from(crypto.getRandomValues(new Uint8Array(bytes))).toString("base64url");
  return { id: random(9), secret: random(32) };
}

/** `caller`: his name, for logs. */
export function signTicket(key: TicketKey, subject: TicketSubject, caller: string, expiresMs: number): string {
  const said = `${key.id}.${Math.floor(expiresMs)}.${Buffer.from(caller).toString("base64url")}`;
  return `${said}.${macOf(key, said, subject)}`;
}

/** Returns the name of the caller that it was given to. Throws `unauthenticated`, with `details.ticket`: a new one may help. */
export function checkTicket(
  ticket: string,
  subject: TicketSubject,
  keys: ReadonlyMap<string, TicketKey>,
  nowMs: number,
): string {
  const [id = "", expires = "", caller = "", mac = ""] = ticket.split(".");
  const key = keys.get(id);
  if (key === undefined) throw refusal("was given by a master that this worker has not heard of yet");
  if (!equalSecrets(mac, macOf(key, `${id}.${expires}.${caller}`, subject)))
    throw refusal("is for something else, or was altered");
  if (Number(expires) <= nowMs) throw refusal("has expired");
  return Buffer.from(caller, "base64url").toString("utf8");
}

export function refusal(what: string): HeadpondError {
  return new HeadpondError("unauthenticated", `the ticket for these bytes ${what}: open the file again`, {
    details: { ticket: true },
  });
}

function macOf(key: TicketKey, said: string, subject: TicketSubject): string {
  return Buffer.from(hmacSha256(key.secret, JSON.stringify([said, subject]))).toString("base64url");
}
