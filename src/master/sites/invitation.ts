/** The text form of an invitation (docs/formats/sites.md). It has no character that a shell or `helm --set` interprets. */

import { formatAddress, isDialable, parseAddress } from "../../base/address.ts";
import { HeadpondError } from "../../base/errors.ts";
import { siteNamePattern } from "../../base/status/site-membership.ts";
import { digestHex } from "../../io/hash/hash.ts";

export type Invitation = {
  readonly name: string;
  /** `host:port`. */
  readonly address: string;
  /** Home's CAs, as PEM. */
  readonly ca: string;
  /** The name that all certificates of home have, if any. */
  readonly serverName?: string;
  readonly secret: string;
};

/** Secret redaction recognizes `hp_`. */
const prefix = "hp_site1_";
const checksumLength = 8;

export function formatInvitation(invitation: Invitation): string {
  const body = Buffer.from(JSON.stringify(invitation)).toString("base64url");
  return `${prefix}${body}${checksumOf(body)}`;
}

/** Ignores white space, which mail and terminals insert. Throws `invalid`, without quoting the text. */
export function parseInvitation(text: string): Invitation {
  const bare = text.replace(/\s/g, "");
  const advice = "copy all that `headpond sites invite` printed";
  if (!bare.startsWith(prefix)) throw new HeadpondError("invalid", `an invitation begins with ${prefix}: ${advice}`);
  const body = bare.slice(prefix.length, -checksumLength);
  const invitation = bare.endsWith(checksumOf(body)) ? decode(body) : undefined;
  if (invitation !== undefined) return invitation;
  throw new HeadpondError("invalid", `the invitation is incomplete or damaged: ${advice}`);
}

/** Identifies an invitation without revealing its secret. */
export function idOf({ secret }: Pick<Invitation, "secret">): string {
  return digestHex("sha256", `invitation ${secret}`).slice(0, 16);
}

/** The normal form of home's address. Throws `invalid`. */
export function parseHomeAddress(text: string): string {
  const address = /^[\w.:[\]-]+:\d+$/.test(text) ? parseAddress(text) : undefined;
  if (address !== undefined && isDialable(address)) {
    return formatAddress(address);
  }
  throw new HeadpondError("invalid", `${JSON.stringify(text)} is not one HOST:PORT that a site can connect to`);
}

function decode(body: string): Invitation | undefined {
  try {
    const fields = JSON.parse(Buffer.from(body, "base64url").toString()) as Record<string, unknown>;
    const { name, address, ca, serverName, secret } = fields;
    if (typeof name !== "string" || typeof address !== "string" || typeof ca !== "string") return undefined;
    if (typeof secret !== "string" || !siteNamePattern.test(name) || !isPem(ca)) return undefined;
    return {
      name,
      address: parseHomeAddress(address),
      ca,
      secret,
      ...(typeof serverName === "string" && { serverName }),
    };
  } catch {
    return undefined;
  }
}

/** A mount would take any other text for the name of a local file. */
export function isPem(ca: string): boolean {
  return ca.startsWith("-----BEGIN CERTIFICATE-----");
}

function checksumOf(body: string): string {
  return digestHex("sha256", body).slice(0, checksumLength);
}
