/**
 * Applies changes to access control, atomically. Refuses to remove the last administrator, which would lock the
 * cluster.
 */

import { contains, type Grant, isCallerName, isFor, isGrantee, rights } from "../../base/auth/access.ts";
import { isWithin, type Path, rootPath } from "../../base/path.ts";
import { quote } from "../../base/quote.ts";
import { grantName, type NotedLink, type StoredCredential, type StoredGrant } from "../access-rows.ts";
import type { CommandOf, Failed, NamedCredential, ResultOf } from "../command.ts";
import { fail, isFailed, pathProblem } from "../failure.ts";
import { customersLevel } from "../feature-level.ts";
import type { Policy } from "../policy.ts";
import type { Header } from "../state.ts";
import type { Tree } from "../tree.ts";

export const grantsMax = 50_000;
export const credentialsMax = 50_000;
export const notedLinksMax = 200_000;
/** Below `customersLevel`. */
const earlierLimits = { grantsMax: 10_000, credentialsMax: 20_000 };
const credentialIdPattern = /^[A-Za-z0-9][A-Za-z0-9-]{0,62}$/;
const credentialBytesMax = 16 * 1024;

/** What a command changes, by grant name and by id. Undefined removes it. */
type Draft = {
  readonly grants: Map<string, StoredGrant | undefined>;
  readonly credentials: Map<string, StoredCredential | undefined>;
};

export function applyChangeAccess(tree: Tree, command: CommandOf<"change-access">): ResultOf<"change-access"> {
  const { version, nowMs, featureLevel } = tree.state.header;
  const before = tree.policies.current;
  const { index } = before;
  const draft = drafted(before, command, tree.state.header);
  if (isFailed(draft)) return draft;
  const grants = Array.from(draft.grants, ([name, after]) => ({ before: index.grant(name), after }));
  const credentials = Array.from(draft.credentials, ([id, after]) => ({ before: index.credentials.get(id), after }));
  const links = new Map<Path, NotedLink | undefined>(command.forgetLinks?.map((path) => [path, undefined]));
  for (const link of command.noteLinks ?? []) links.set(link.path, link);
  const limits = featureLevel >= customersLevel ? { grantsMax, credentialsMax } : earlierLimits;
  if (index.grantCount + growthBy(grants) > limits.grantsMax)
    return fail("overloaded", `more than ${limits.grantsMax} grants: give them to groups`);
  if (index.credentials.size + growthBy(credentials) > limits.credentialsMax)
    return fail("overloaded", `more than ${limits.credentialsMax} tokens and keys: revoke old ones`);
  const linkGrowth = growthBy(Array.from(links, ([path, after]) => ({ before: index.links.get(path), after })));
  if (index.links.size + linkGrowth > notedLinksMax)
    return fail("overloaded", `more than ${notedLinksMax} symbolic links are hidden: replace some with copies`);
  const isOn = command.isOn ?? before.isOn;
  const unchanged: Draft = { grants: new Map(), credentials: new Map() };
  const isSafe = !isOn || hasAdmin(before, draft, nowMs) || (before.isOn && !hasAdmin(before, unchanged, nowMs));
  if (!isSafe) {
    return fail(
      "invalid",
      "nobody could change permissions any more: first give another user `admin` on / and a token without limits",
    );
  }
  tree.policies.apply({ version, isSwitched: isOn !== before.isOn, grants, credentials }, isOn, links);
  return { ok: true, version };
}

function drafted({ index }: Policy, command: CommandOf<"change-access">, { nowMs }: Header): Draft | Failed {
  const { grants, credentials }: Draft = { grants: new Map(), credentials: new Map() };
  const credentialOf = (id: string) => (credentials.has(id) ? credentials : index.credentials).get(id);
  for (const id of command.removeCredentials ?? []) {
    if (credentialOf(id) === undefined) return fail("not-found", `there is no token or key ${quote(id)}`);
    credentials.set(id, undefined);
  }
  for (const credential of command.addCredentials ?? []) {
    const problem = credentialProblem(credential);
    if (problem !== undefined) return fail("invalid", problem);
    if (credentialOf(credential.id) !== undefined) {
      return fail("already-exists", `there is a token or key ${quote(credential.id)} already`);
    }
    credentials.set(credential.id, { ...credential, madeMs: nowMs });
  }
  for (const [id, sealed] of Object.entries(command.sealAgain ?? {})) {
    const credential = credentialOf(id);
    if (credential?.sealed !== undefined) credentials.set(id, { ...credential, sealed });
  }
  for (const revoked of command.revoke ?? []) {
    const name = grantName(revoked);
    if (grants.has(name) || index.grant(name) === undefined) {
      return fail("not-found", `${quote(revoked.to)} has been given nothing on ${quote(revoked.path)} itself`);
    }
    grants.set(name, undefined);
  }
  for (const grant of command.grant ?? []) {
    const problem = grantProblem(grant);
    if (problem !== undefined) return fail("invalid", problem);
    grants.set(grantName(grant), grant);
  }
  return { grants, credentials };
}

function growthBy(changes: readonly { readonly before: unknown; readonly after: unknown }[]): number {
  return changes.reduce(
    (sum, { before, after }) => sum + Number(after !== undefined) - Number(before !== undefined),
    0,
  );
}

/** Whether, after the change, some credential that has not expired gives full admin permissions. */
function hasAdmin({ index }: Policy, { grants, credentials }: Draft, nowMs: number): boolean {
  // An S3 access key works only at the S3 gateway.
  const isWhole = ({ hash, within, isPart, expiresMs = Number.POSITIVE_INFINITY }: StoredCredential): boolean =>
    isPart !== true &&
    hash !== undefined &&
    expiresMs > nowMs &&
    (within?.some((limit) => contains(limit.right, "admin") && isWithin(rootPath, limit.path)) ?? true);
  const isUsable = (grant: StoredGrant | undefined): boolean =>
    grant?.path === rootPath &&
    contains(grant.right, "admin") &&
    (Iterator.from(index.credentialsOf(grant.to)).some((kept) => !credentials.has(kept.id) && isWhole(kept)) ||
      credentials.values().some((added) => added !== undefined && isFor(grant, added) && isWhole(added)));
  return (
    Iterator.from(index.grantsByPath.eachAt(rootPath)).some((kept) => !grants.has(grantName(kept)) && isUsable(kept)) ||
    grants.values().some(isUsable)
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
