/**
 * Applies changes to access control, atomically. Refuses to remove the last administrator, which would lock the
 * cluster.
 */

import { contains, type Grant, isCallerName, isFor, isGrantee, rights } from "../../base/auth/access.ts";
import { isWithin, rootPath } from "../../base/path.ts";
import { quote } from "../../base/quote.ts";
import type { CommandOf, Failed, NamedCredential, ResultOf } from "../command.ts";
import { fail, isFailed, pathProblem } from "../failure.ts";
import { grantName, type Policy, type StoredCredential } from "../policy.ts";
import type { Header } from "../state.ts";
import type { Tree } from "../tree.ts";

export const grantsMax = 10_000;
export const credentialsMax = 20_000;
const credentialIdPattern = /^[A-Za-z0-9][A-Za-z0-9-]{0,62}$/;
const credentialBytesMax = 16 * 1024;

export function applyChangeAccess(tree: Tree, command: CommandOf<"change-access">): ResultOf<"change-access"> {
  const { header } = tree.state;
  const before = tree.policies.current;
  const next = changed(before, command, header);
  if (isFailed(next)) return next;
  const isSafe = !next.isOn || hasAdmin(next, header.nowMs) || (before.isOn && !hasAdmin(before, header.nowMs));
  if (!isSafe) {
    return fail(
      "invalid",
      "nobody could change permissions any more: first give another user `admin` on / and a token without limits",
    );
  }
  tree.policies.replace(next);
  return { ok: true, version: next.version };
}

function changed(
  before: Policy,
  command: CommandOf<"change-access">,
  { version, nowMs }: Pick<Header, "version" | "nowMs">,
): Policy | Failed {
  const credentials = new Map(before.credentials);
  for (const id of command.removeCredentials ?? []) {
    if (!credentials.delete(id)) return fail("not-found", `there is no token or key ${quote(id)}`);
  }
  for (const credential of command.addCredentials ?? []) {
    const problem = credentialProblem(credential);
    if (problem !== undefined) return fail("invalid", problem);
    if (credentials.has(credential.id)) {
      return fail("already-exists", `there is a token or key ${quote(credential.id)} already`);
    }
    credentials.set(credential.id, { ...credential, madeMs: nowMs });
  }
  for (const [id, sealed] of Object.entries(command.sealAgain ?? {})) {
    const credential = credentials.get(id);
    if (credential?.sealed !== undefined) credentials.set(id, { ...credential, sealed });
  }
  const grants = new Map(before.grants.map((grant) => [grantName(grant), grant]));
  for (const revoked of command.revoke ?? []) {
    if (!grants.delete(grantName(revoked))) {
      return fail("not-found", `${quote(revoked.to)} has been given nothing on ${quote(revoked.path)} itself`);
    }
  }
  for (const grant of command.grant ?? []) {
    const problem = grantProblem(grant);
    if (problem !== undefined) return fail("invalid", problem);
    grants.set(grantName(grant), grant);
  }
  if (grants.size > grantsMax) return fail("overloaded", `more than ${grantsMax} grants: give them to groups`);
  if (credentials.size > credentialsMax) {
    return fail("overloaded", `more than ${credentialsMax} tokens and keys: revoke old ones`);
  }
  return { version, isOn: command.isOn ?? before.isOn, grants: [...grants.values()], credentials };
}

/** Whether some credential that has not expired gives full admin permissions. */
function hasAdmin({ grants, credentials }: Policy, nowMs: number): boolean {
  const admins = grants.filter(({ right, path }) => contains(right, "admin") && path === rootPath);
  // An S3 access key works only at the S3 gateway.
  const isWhole = ({ hash, within, expiresMs = Number.POSITIVE_INFINITY }: StoredCredential): boolean =>
    hash !== undefined &&
    expiresMs > nowMs &&
    (within?.some((limit) => contains(limit.right, "admin") && isWithin(rootPath, limit.path)) ?? true);
  return [...credentials.values()].some(
    (credential) =>
      credential.isPart !== true && isWhole(credential) && admins.some((grant) => isFor(grant, credential)),
  );
}

function credentialProblem(credential: NamedCredential): string | undefined {
  const { id, name, groups } = credential;
  if (!credentialIdPattern.test(id)) {
    return `${quote(id)} cannot be the id of a token or key: it has 1 to 63 letters, digits and -`;
  }
  if (!isCallerName(name)) return `${quote(name)} cannot be the name of a caller`;
  if (!groups.every((group) => isGrantee(`group:${group}`))) return `${quote(name)} has an invalid group name`;
  const bytes = Buffer.byteLength(JSON.stringify(credential));
  return bytes > credentialBytesMax ? `token ${id} has ${bytes} bytes, more than ${credentialBytesMax}` : undefined;
}

function grantProblem({ to, right, path }: Grant): string | undefined {
  if (!isGrantee(to)) return `${quote(to)} is not a valid grantee: use a name, group:NAME or everyone`;
  return rights.includes(right) ? pathProblem(path) : `${quote(right)} is no right: ${rights.join(", ")}`;
}
