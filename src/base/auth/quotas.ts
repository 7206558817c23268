/**
 * Teams, and their quotas on the cache space that they protect on each worker. A team is a Kubernetes namespace or a
 * user. It always comes from an authenticated identity, never from a text that the caller chose. Pure.
 */

import type { Static } from "typebox";
import { HeadpondError } from "../errors.ts";
import { rootPath } from "../path.ts";
import { Count, FileVersionIdSchema, oneOf, PathSchema, Type, WorkerIdSchema } from "../schema.ts";
import { formatBytes, parseSizeSetting } from "../units.ts";
import { type Caller, type Grant, isPrintableName, mayDo } from "./access.ts";

/** The name under which the quota of all teams without their own is set. */
export const everyTeam = "*";
const userPrefix = "user:";
const unlimited = "unlimited";
const namespacePattern = /^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$/;

export const TeamName = Type.String({ minLength: 1, maxLength: 1024 });

export const SizedFile = Type.Object({ id: FileVersionIdSchema, sizeBytes: Count });
export type SizedFile = Static<typeof SizedFile>;

/** A model directory that a team leases on a worker. */
export const TeamLease = Type.Object({ team: TeamName, path: PathSchema, files: Type.Array(SizedFile) });
export type TeamLease = Static<typeof TeamLease>;

/** One reason why a team protects space. The files of several may overlap. */
export const Protection = Type.Object({
  kind: oneOf("lease", "pin", "policy", "load"),
  path: PathSchema,
  bytes: Count,
  /** Narrows `kind`: `alias` for a `policy`, and `replica` for a `pin` of `workers://` files. */
  reason: Type.Optional(Type.String()),
});
export type Protection = Static<typeof Protection>;

export const QuotaStatus = Type.Object({
  team: TeamName,
  /** A size, a percentage of each worker's cache, or `unlimited`. */
  limit: Type.String(),
  /** `default`: the team has no quota of its own. */
  source: oneOf("command", "settings", "default"),
  /** The worker on which the team is nearest to its quota. Absent if it protects nothing. */
  worker: Type.Optional(WorkerIdSchema),
  /** On that worker, like the following. Each file counts once. */
  protectedBytes: Count,
  limitBytes: Type.Optional(Count),
  /** The largest first. */
  protections: Type.Array(Protection),
  /** Smaller protections are left out. They count in `protectedBytes`. */
  isTruncated: Type.Optional(Type.Boolean()),
  /** Cached files of its pins and aliases that are beyond the quota, and so not protected. */
  evictableBytes: Type.Optional(Count),
});
export type QuotaStatus = Static<typeof QuotaStatus>;

/** Undefined for cluster nodes and administrators, which no quota limits. */
export function teamOf(caller: Caller, grants: readonly Grant[]): string | undefined {
  const [, namespace] = /^pod:system:serviceaccount:([a-z0-9-]+):/.exec(caller.name) ?? [];
  return namespace ?? (mayDo(caller, "admin", rootPath, grants) ? undefined : userPrefix + caller.name);
}

/** The team that a grant to this user or group stands for. Other groups have no single one. */
export function teamOfGrantee(to: string, grants: readonly Grant[]): string | undefined {
  if (to === "everyone" || to.startsWith("group:"))
    return /^group:pod:system:serviceaccounts:([a-z0-9-]+)$/.exec(to)?.[1];
  return teamOf({ name: to, groups: [], isPart: false }, grants);
}

/** Follows the name of a team. */
export function describeOverflow(evictableBytes: number): string {
  return `has outgrown its quota: the newest ${formatBytes(evictableBytes)} of its pins and aliases can be evicted`;
}

export function isNamespace(team: string): boolean {
  return namespacePattern.test(team);
}

export function isTeam(team: string): boolean {
  return isNamespace(team) || (team.startsWith(userPrefix) && isPrintableName(team.slice(userPrefix.length)));
}

/** Throws `invalid`. */
export function checkTeam(team: string): string {
  if (team === everyTeam || isTeam(team)) return team;
  const remedy = `write a Kubernetes namespace, ${userPrefix}NAME, or '${everyTeam}' for the default`;
  throw new HeadpondError("invalid", `${JSON.stringify(team.slice(0, 128))} is not a team: ${remedy}`);
}

/** The bytes that a limit allows in a cache of this size; undefined if it is unlimited. Throws `invalid`. */
export function quotaBytes(limit: string, capacityBytes: number): number | undefined {
  if (limit.toLowerCase() === unlimited) return undefined;
  if (!limit.includes("%")) return parseSizeSetting(limit);
  const percent = Number(/^(\d{1,3}(?:\.\d+)?) ?%$/.exec(limit)?.[1]);
  if (percent <= 100) return Math.floor((capacityBytes * percent) / 100);
  throw new HeadpondError("invalid", `${JSON.stringify(limit.slice(0, 64))} is not a percentage from 0% to 100%`);
}

/** The total size, in which each file counts once. */
export function distinctBytes(...groups: readonly Iterable<SizedFile>[]): number {
  const sizes = new Map<string, number>();
  for (const files of groups) for (const { id, sizeBytes } of files) sizes.set(id, sizeBytes);
  return [...sizes.values()].reduce((sum, bytes) => sum + bytes, 0);
}

/**
 * A request that adds nothing is always allowed, so a lowered quota never blocks a team's access to what it already
 * has.
 */
export function exceedsQuota(heldBytes: number, totalBytes: number, limitBytes: number | undefined): boolean {
  return limitBytes !== undefined && totalBytes > heldBytes && totalBytes > limitBytes;
}
