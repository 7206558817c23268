/**
 * Tickets: signed capabilities that a master issues and any worker can verify offline. A ticket names a caller and an
 * expiry, with an HMAC-SHA-256 over both and over the content to read or write, which the request itself names. Each
 * master signs with its own key, which it replaces when a certificate is revoked. Workers receive the keys with
 * heartbeat replies and keep them for a ticket's lifetime, so reads continue when that master is gone.
 *
 * Tickets are bearer tokens: without TLS, an eavesdropper can use one until it expires.
 */

import type { Right } from "../base/auth/access.ts";
import { HeadpondError } from "../base/errors.ts";
import type { FileVersionId, MountId } from "../base/ids.ts";
import { equalSecrets, hmacSha256 } from "../io/hash/hash.ts";
import type { TicketKey } from "./access-updates.ts";
import type { WantedLogLevel } from "./diagnostics-schemas.ts";

/** Permission to read a content, to write one to a key of a mount, to lease the model at a path, or to measure or diagnose workers. */
export type TicketSubject =
  | { readonly read: FileVersionId }
  /** A pass for the site of this name. Workers never have its key. */
  | { readonly relay: string }
  | { readonly bench: true }
  | { readonly diagnose: WantedLogLevel | "read" }
  | { readonly lease: string; readonly isPermanent: boolean }
  | { readonly write: FileVersionId; readonly mountId: MountId; readonly key: string };

/** The permission that a ticket stands for. A permanent lease pins its files, so it needs the same one as `pin`. */
export function rightFor(subject: TicketSubject): Right {
  if ("bench" in subject || "diagnose" in subject) return "admin";
  if ("lease" in subject) return subject.isPermanent ? "load" : "read";
  return "read" in subject ? "read" : "write";
}

export function newTicketKey(): TicketKey {
  const random = (bytes: number): string =>
    Buffer.from(crypto.getRandomValues(new Uint8Array(bytes))).toString("base64url");
  return { id: random(9), secret: random(32) };
}

/** The holder of a ticket, and the credential and grant (`bases`) that entitled it under policy `version`. */
export type TicketHolder = {
  readonly name: string;
  readonly version: number;
  readonly bases: readonly string[];
  /** In a ticket for a lease: the team whose quota applies. */
  readonly team?: string | undefined;
  /** In the ticket of a site: its location, to which the bytes are charged. */
  readonly site?: string | undefined;
  /** In a ticket to read: the path at which the content was opened. */
  readonly path?: string | undefined;
  /** In a ticket for a lease: when the credential expires, and how many characters of the path its grant covers. */
  readonly lasts?: readonly [untilMs: number, reach?: number] | undefined;
};

/** What a worker keeps of the ticket of a lease, to admit its holder again while no master leads. */
export type Permission = Pick<TicketHolder, "name" | "version" | "bases" | "team"> & {
  /** The end of the ticket, and of its credential. */
  readonly expiresMs: number;
  readonly untilMs: number;
  /** It covers this path and everything below. */
  readonly within: string;
};

export type TicketTerms = Pick<TicketHolder, "team" | "site" | "path" | "lasts">;

/** Encodes a holder as the `caller` of a ticket. */
export function encodeHolder({ name, version, bases, team, site, path, lasts }: TicketHolder): string {
  return JSON.stringify([
    name,
    version,
    ...bases,
    ...((team ?? site ?? path ?? lasts) === undefined ? [] : [{ team, site, path, lasts }]),
  ]);
}

/** `caller` is that of a ticket, as `encodeHolder` wrote it. Any other text is a name that no revocation concerns. */
export function decodeHolder(caller: string): TicketHolder {
  const nameOnly = { name: caller, version: Number.POSITIVE_INFINITY, bases: [] };
  if (!caller.startsWith('["')) return nameOnly;
  try {
    const [name, version, ...rest] = JSON.parse(caller) as [string, number, ...(string | TicketTerms)[]];
    const bases = rest.filter((item) => typeof item === "string");
    return { name, version, bases, ...rest.find((item) => typeof item !== "string") };
  } catch {
    return nameOnly;
  }
}

export function signTicket(key: TicketKey, subject: TicketSubject, caller: string, expiresMs: number): string {
  const claims = `${key.id}.${Math.floor(expiresMs)}.${Buffer.from(caller).toString("base64url")}`;
  return `${claims}.${macOf(key, claims, subject)}`;
}

/**
 * Returns the signed `caller`. Throws `unauthenticated` with `details.ticket`, which means that a new ticket may help.
 */
export function checkTicket(
  ticket: string,
  subject: TicketSubject,
  keys: Pick<ReadonlyMap<string, TicketKey>, "get">,
  nowMs: number,
): string {
  const [id = "", expires = "", caller = "", mac = ""] = ticket.split(".");
  const key = keys.get(id);
  if (key === undefined) throw refusal("was issued by a master that this worker does not know yet");
  if (!equalSecrets(mac, macOf(key, `${id}.${expires}.${caller}`, subject)))
    throw refusal("is for something else, or was altered");
  if (Number(expires) <= nowMs) throw refusal("has expired");
  return Buffer.from(caller, "base64url").toString("utf8");
}

/** Only for a ticket that `checkTicket` has accepted for a lease of `path`. */
export function permissionOfTicket(ticket: string, path: string): Permission {
  const [, expires, caller = ""] = ticket.split(".");
  const { name, version, bases, team, lasts } = decodeHolder(Buffer.from(caller, "base64url").toString("utf8"));
  const [untilMs = Number(expires), reach] = lasts ?? [];
  return { name, version, bases, team, expiresMs: Number(expires), untilMs, within: path.slice(0, reach) };
}

/** Only for a ticket that `checkTicket` has accepted, or where none is needed. */
export function pathOfTicket(ticket: string): string | undefined {
  const { path } = decodeHolder(Buffer.from(ticket.split(".")[2] ?? "", "base64url").toString("utf8"));
  return typeof path === "string" ? path : undefined;
}

export function refusal(what: string): HeadpondError {
  return new HeadpondError("unauthenticated", `the ticket for these bytes ${what}: open the file again`, {
    details: { ticket: true },
  });
}

function macOf(key: TicketKey, claims: string, subject: TicketSubject): string {
  return Buffer.from(hmacSha256(key.secret, JSON.stringify([claims, subject]))).toString("base64url");
}
