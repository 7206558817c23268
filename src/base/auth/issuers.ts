/**
 * Settings of external token issuers, and the mapping from a token's claims to a caller. Each issuer owns the names
 * that begin with its prefix, except those that begin with another issuer's longer prefix. Pure.
 */

import { isLoopback } from "../address.ts";
import { HeadpondError } from "../errors.ts";
import { isPrintableName, isReservedName, type TokenIssuer } from "./access.ts";

/** The caller that a verified token names. */
export type TokenOwner = {
  readonly name: string;
  readonly groups: readonly string[];
  readonly expiresMs: number;
  readonly issuer: Pick<TokenIssuer, "issuer" | "prefix">;
};

type Claims = Readonly<Record<string, unknown>>;

/** Whether the prefix ends in a colon, which sets the issuer's names apart from those of local users and groups. */
export function hasOwnNames({ prefix }: Pick<TokenIssuer, "prefix">): boolean {
  return prefix.endsWith(":");
}

/** Whether keys from this URL can be trusted. An attacker who could replace them could forge tokens. */
export function isTrustedKeysUrl(url: string): boolean {
  const { protocol, hostname = "" } = URL.parse(url) ?? {};
  return (
    protocol === "https:" || (protocol === "http:" && isLoopback({ host: hostname.replace(/^\[|\]$/g, ""), port: 0 }))
  );
}

/** Throws `invalid` for settings that could never work, or that would let one issuer name another's users. */
export function checkIssuers(issuers: readonly TokenIssuer[]): void {
  for (const [index, { issuer, keys, keysFile, tokenFile, ca, prefix }] of issuers.entries()) {
    const refuse = (why: string): never => {
      throw new HeadpondError("invalid", `${issuer}: ${why}`);
    };
    if (keysFile !== undefined && (keys ?? tokenFile ?? ca) !== undefined) {
      refuse("keysFile replaces keys, tokenFile and ca: leave those out");
    }
    if (keysFile === undefined && !isTrustedKeysUrl(keys ?? issuer)) {
      refuse(`its keys must come from an https:// address, not from ${keys ?? issuer}`);
    }
    if (!isPrintableName(`${prefix}a`) || prefix.startsWith("group:")) {
      refuse(`a name cannot begin with the prefix ${JSON.stringify(prefix)}`);
    }
    for (const other of issuers.slice(0, index)) {
      if (other.issuer === issuer) refuse("it is listed twice");
      if (other.prefix === prefix) {
        refuse(`its users could pose as those of ${other.issuer}: give each issuer its own prefix, e.g. "sso:"`);
      }
    }
  }
}

/** A warning for each issuer whose names look like local ones. */
export function issuerWarnings(issuers: readonly TokenIssuer[]): string[] {
  return issuers
    .filter((issuer) => !hasOwnNames(issuer))
    .map(
      ({ issuer }) =>
        `access.issuers: ${issuer} has no prefix that ends in a colon, such as "sso:". Its users cannot take the names ` +
        "or groups of local tokens, but they can take the name of a client certificate",
    );
}

/** Maps the claims of a verified token. `all` lists the trusted issuers. Throws `unauthenticated`. */
export function ownerOf(claims: Claims, issuer: TokenIssuer, all: readonly TokenIssuer[]): TokenOwner {
  const refuse = (why: string): never => {
    throw new HeadpondError("unauthenticated", `the token of ${issuer.issuer} ${why}`);
  };
  const { prefix } = issuer;
  const isOwn = (name: string): boolean =>
    !all.some((other) => other.prefix.length > prefix.length && name.startsWith(other.prefix));
  const claimed = claimAt(claims, issuer.name);
  if (typeof claimed !== "string" || claimed === "") return refuse(`has no name: it lacks the claim ${issuer.name}`);
  // Entra ID omits the claim, and Cognito may send it as a string.
  const { email_verified: verified = true } = claims;
  if (issuer.name === "email" && verified !== true && verified !== "true") refuse("has an unverified email address");
  const name = prefix + claimed;
  if (!isPrintableName(name) || isReservedName(name) || !isOwn(name)) {
    refuse(`has the name ${JSON.stringify(name.slice(0, 100))}, which is malformed or reserved for others`);
  }
  // A single group may be a string. It is not split, because group names contain spaces and commas.
  const groups = [claimAt(claims, issuer.groups) ?? serviceAccountGroups(claims)]
    .flat()
    .flatMap((group) => (typeof group === "string" && isOwn(prefix + group) ? [prefix + group] : []));
  return { name, groups, expiresMs: Number(claims["exp"]) * 1000, issuer };
}

/** The groups that Kubernetes gives every service account. Its tokens do not list them. */
function serviceAccountGroups(claims: Claims): string[] {
  const namespace = claimAt(claims["kubernetes.io"], "namespace");
  return typeof namespace === "string" ? ["system:serviceaccounts", `system:serviceaccounts:${namespace}`] : [];
}

/**
 * Looks up a claim. A dot separates nested claims (`realm_access.roles`), but may also be part of a claim's name
 * (`https://example.com/groups`, `kubernetes.io.namespace`). The longest name that exists wins.
 */
function claimAt(claims: unknown, path: string): unknown {
  if (typeof claims !== "object" || claims === null) return undefined;
  if (Object.hasOwn(claims, path)) return (claims as Claims)[path];
  for (let dot = path.lastIndexOf("."); dot > 0; dot = path.lastIndexOf(".", dot - 1)) {
    const outer = path.slice(0, dot);
    const found = Object.hasOwn(claims, outer) ? claimAt((claims as Claims)[outer], path.slice(dot + 1)) : undefined;
    if (found !== undefined) return found;
  }
  return undefined;
}
