/**
 * Callers, grants and permission checks. Each gateway authenticates in its own way (token, signature, certificate), and
 * all check here whether the caller has a right on a path. Grants are additive: nothing revokes a right further down
 * the tree, so each grant can be understood by itself. Only a link can be hidden from a scoped token. Pure.
 */

import { isWithin, type Path, rootPath } from "../path.ts";

/**
 * Each right includes the earlier ones. `read`: list and read. `load`: have workers fetch, pin and free data, which
 * costs money. `write`: change files. `admin`: change mounts, grants and the cluster.
 */
export const rights = ["read", "load", "write", "admin"] as const;
export type Right = (typeof rights)[number];

/** `everyone` includes anonymous callers. */
export type Grant = {
  /** `alice`, `group:research`, or `everyone`. */
  readonly to: string;
  readonly right: Right;
  readonly path: Path;
};

/** A right on a path and everything below it. */
export type Limit = Pick<Grant, "right" | "path">;

export type Caller = {
  /** Shown in logs, audit records and errors; never a secret. */
  readonly name: string;
  readonly groups: readonly string[];
  /** A master or worker of this cluster, acting for its users or for itself. */
  readonly isPart: boolean;
  /** The token's scope, which can be narrower than its owner's grants. Absent: unrestricted. */
  readonly within?: readonly Limit[];
  /**
   * The known symbolic links of `file://` stores that lead out of the token's scope. It can neither see nor read them.
   * Present, even if empty, for every token that can have such links: any lookup may find another.
   */
  readonly hidden?: readonly Path[];
};

export const anonymousCaller: Caller = { name: "anonymous", groups: [], isPart: false };

/** A credential that a gateway forwards to a master. Empty: identify the sender itself. */
export type Credential = {
  /** The gateway's client presented nothing. It is `anonymousCaller`, never the node that forwards for it. */
  readonly isNobody?: boolean;
  /** A token of this cluster (`hp_…`), or a JWT of a trusted issuer. */
  readonly token?: string;
  readonly accessKeyId?: string;
  /** The sender enforces `Caller.hidden`. */
  readonly hidesLinks?: boolean;
  /** The reply must have the links that earlier requests have found, so no lagging master may give it. */
  readonly isAfterLookup?: boolean;
};

/** A trusted external issuer of tokens (JWT). */
export type TokenIssuer = {
  /** The `iss` claim of its tokens, e.g. `https://login.example`. */
  readonly issuer: string;
  /** The audience that identifies this cluster. */
  readonly audience: string;
  /** URL of its keys. Default: from the issuer's discovery document. */
  readonly keys?: string;
  /** A local file with its keys, instead of a URL. */
  readonly keysFile?: string;
  /** A file with a bearer token for fetching its keys. */
  readonly tokenFile?: string;
  /** A file with more CAs to trust when fetching its keys. */
  readonly ca?: string;
  /** The claim that holds the caller's name. */
  readonly name: string;
  /** The claim that holds the caller's groups, if present. */
  readonly groups: string;
  /** Prepended to names and groups, so that a name chosen at the issuer cannot impersonate another user. */
  readonly prefix: string;
};

/** A master's reply to a credential. An unknown, expired or revoked one gets `unauthenticated` instead. */
export type Identification = {
  /** False: access control is off, and everything is allowed. */
  readonly isOn: boolean;
  readonly caller: Caller;
  /** The caller's grants, including those for `everyone`. */
  readonly grants: readonly Grant[];
  /** Version of the access policy; increases with each change. */
  readonly version: number;
  /** When the credential expires, if it does. */
  readonly expiresMs?: number;
  /** An access key's secret, for verifying signatures. Sent only to cluster nodes. */
  readonly secretAccessKey?: string;
};

/** Prefix of a token that a master accepts because its hash is in the master's directory. */
export const recoveryPrefix = "hp_recovery_";

export function contains(right: Right, wanted: Right): boolean {
  return rights.indexOf(right) >= rights.indexOf(wanted);
}

export function mayDo(caller: Caller, right: Right, path: Path, grants: readonly Grant[]): boolean {
  if (caller.isPart) return true;
  if (!contains(right, "write") && isHidden(caller, path)) return false;
  const covers = (grant: Limit): boolean => contains(grant.right, right) && isWithin(path, grant.path);
  return grants.some((grant) => isFor(grant, caller) && covers(grant)) && (caller.within?.some(covers) ?? true);
}

/** The paths at and below which the caller has the right. */
export function reachOf(caller: Caller, right: Right, grants: readonly Grant[]): Path[] {
  if (caller.isPart) return [rootPath];
  const limits = caller.within?.filter((limit) => contains(limit.right, right)).map(({ path }) => path) ?? [rootPath];
  return grants
    .filter((grant) => isFor(grant, caller) && contains(grant.right, right))
    .flatMap(({ path }) => limits.map((limit) => deeper(path, limit)).filter((both) => both !== undefined));
}

/** Whether listings show the path: the caller may read it or something below it. */
export function maySee(caller: Caller, path: Path, grants: readonly Grant[]): boolean {
  if (caller.isPart || mayDo(caller, "read", path, grants)) return true;
  if (isHidden(caller, path)) return false;
  return grants.some((grant) => {
    if (!isFor(grant, caller)) return false;
    // The intersection of a grant and a token scope is the deeper of the two paths.
    const reached = caller.within?.map((limit) => deeper(grant.path, limit.path)) ?? [grant.path];
    return reached.some((below) => below !== undefined && isWithin(below, path));
  });
}

export function isFor({ to }: Pick<Grant, "to">, { name, groups }: Pick<Caller, "name" | "groups">): boolean {
  // Caller names are untrusted and must not match a group.
  return to.startsWith("group:") ? groups.includes(to.slice("group:".length)) : to === "everyone" || to === name;
}

/** The grantees whose grants may be for this caller. */
export function granteesOf({ name, groups }: Pick<Caller, "name" | "groups">): string[] {
  return ["everyone", name, ...groups.map((group) => `group:${group}`)];
}

/** Whether the path is, or lies behind, a link that the caller may not follow. */
function isHidden({ hidden }: Caller, path: Path): boolean {
  return hidden?.some((link) => isWithin(path, link)) === true;
}

/** A link at or below the path that the caller may not follow. */
export function hiddenWithin({ hidden }: Caller, path: Path): Path | undefined {
  return hidden?.find((link) => isWithin(link, path));
}

/** Names appear in lists and logs, so they have no spaces or control characters, and cannot look like a group. */
export function isCallerName(name: string): boolean {
  return isWord(name) && !isReservedName(name);
}

export function isReservedName(name: string): boolean {
  return name === "everyone" || name === anonymousCaller.name || name.startsWith("group:");
}

/** The wider rule for users and groups of issuers, such as `auth0|5f7c`, `ML Team` or `/research/vision`. */
export function isPrintableName(name: string): boolean {
  return name === name.trim() && /^[^\p{C}\p{Zl}\p{Zp}]+$/u.test(name);
}

/** Whether a grant can be stored under this name. */
export function isGrantee(to: string): boolean {
  return to === "everyone" || isCallerName(to) || (to.startsWith("group:") && isWord(to.slice("group:".length)));
}

function isWord(text: string): boolean {
  return /^[\p{L}\p{N}_][\p{L}\p{N}_.@:/+=-]{0,254}$/u.test(text);
}

function deeper(one: Path, other: Path): Path | undefined {
  if (isWithin(one, other)) return one;
  return isWithin(other, one) ? other : undefined;
}

/** How long a ticket is valid, and how long a worker without a leader admits the callers that it knows. */
export const ticketMs = 10 * 60_000;
