/**
 * Who asks, and what they may. Every door finds out who its caller is in its own way (a token, a signature, a certificate), and all of them ask the same
 * question here: has this caller this right on this path? Grants only add: there is nothing that takes a right away further down, so that whoever reads one
 * grant knows that it holds. Pure.
 */

import { isWithin, type Path, rootPath } from "../path.ts";

/**
 * Each contains those before it: to see and read; to have workers fetch, keep and free bytes, which costs money; to change files; to change mounts, grants
 * and the cluster itself.
 */
export const rights = ["read", "load", "write", "admin"] as const;
export type Right = (typeof rights)[number];

/** `everyone` also stands for callers that say nothing about themselves. */
export type Grant = {
  /** `alice`, `group:research`, or `everyone`. */
  readonly to: string;
  readonly right: Right;
  readonly path: Path;
};

/** A right on what is at or below a path. */
export type Limit = Pick<Grant, "right" | "path">;

export type Caller = {
  /** For logs, the audit and messages; never a secret. */
  readonly name: string;
  readonly groups: readonly string[];
  /** A master or worker of this cluster, by its certificate: it asks for others, or for the cluster's own work. */
  readonly isPart: boolean;
  /** At most this, however much its name may: a token can be good for less than its owner. Absent: no limit. */
  readonly within?: readonly Limit[];
};

export const anonymousCaller: Caller = { name: "anonymous", groups: [], isPart: false };

/** What a caller shows at a door that is no master, which asks a master whose it is. Empty: whoever asks the master means himself. */
export type Credential = {
  /** Somebody came to the door and showed nothing: he is `anonymousCaller`, and never the part of the cluster that asks for him. */
  readonly isNobody?: boolean;
  /** Of this cluster (`hp_…`), or a JWT of an issuer that the masters trust. */
  readonly token?: string;
  readonly accessKeyId?: string;
};

/** Who else makes tokens (JWT) that are taken here. */
export type TokenIssuer = {
  /** As it stands in its tokens: `https://login.example`. */
  readonly issuer: string;
  /** What this cluster is called in them. */
  readonly audience: string;
  /** Where its keys are; absent: as it says itself. */
  readonly keys?: string;
  /** Claim that has the caller's name. */
  readonly name: string;
  /** Claim that has his groups, if there is one. */
  readonly groups: string;
  /** Put before names and groups: so nobody gets the name of somebody else by choosing it there. */
  readonly prefix: string;
};

/** What a master answers; `unauthenticated`: the credential is nobody's, has expired, or was revoked. */
export type Identification = {
  /** False: access is off, and everybody may everything. */
  readonly isOn: boolean;
  readonly caller: Caller;
  /** Those that are for this caller, the ones for everyone included. */
  readonly grants: readonly Grant[];
  /** Of what all may do: grows with each change of it. */
  readonly version: number;
  /** When the credential expires, if it does. */
  readonly expiresMs?: number;
  /** Of an access key, for its signatures. Told to parts of the cluster only. */
  readonly secretAccessKey?: string;
};

/** How a token begins that a master takes because its hash was put into its own directory. */
export const recoveryPrefix = "hp_recovery_";

export function contains(right: Right, wanted: Right): boolean {
  return rights.indexOf(right) >= rights.indexOf(wanted);
}

export function mayDo(caller: Caller, right: Right, path: Path, grants: readonly Grant[]): boolean {
  if (caller.isPart) return true;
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

/** Whether a listing names the path: the caller may read it, or something below it. */
export function maySee(caller: Caller, path: Path, grants: readonly Grant[]): boolean {
  if (caller.isPart || mayDo(caller, "read", path, grants)) return true;
  return grants.some((grant) => {
    if (!isFor(grant, caller)) return false;
    // What both the grant and the token's own limits reach is below the deeper one of the two.
    const reached = caller.within?.map((limit) => deeper(grant.path, limit.path)) ?? [grant.path];
    return reached.some((below) => below !== undefined && isWithin(below, path));
  });
}

export function isFor({ to }: Pick<Grant, "to">, { name, groups }: Pick<Caller, "name" | "groups">): boolean {
  // A caller's name comes from outside, too: it must not pass for a group.
  return to.startsWith("group:") ? groups.includes(to.slice("group:".length)) : to === "everyone" || to === name;
}

/** Names stand in lists and logs, and a person's is no group's: no spaces, no control characters. */
export function isCallerName(name: string): boolean {
  return isWord(name) && name !== "everyone" && name !== anonymousCaller.name && !name.startsWith("group:");
}

/** Whether something can be given to `to`. */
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
