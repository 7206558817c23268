/**
 * Maps grants to and from their stored form, in ways that masters of earlier releases store unchanged.
 *
 * - The state machine accepts only plain names. Any other, such as `group:ML Team`, is stored under its hash, with the
 *   real name in `spelled`. To an earlier release, such a grant applies to no caller.
 * - `isLocal` marks the grants of a local user or group whose tokens were revoked, so that an issuer's user of the same
 *   name does not inherit them.
 */

import { anonymousCaller, type Grant, isGrantee, isPrintableName } from "../../base/auth/access.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { Policy, StoredCredential, StoredGrant } from "../../namespace/policy.ts";

/** A malformed name stays as it is, and the state machine rejects it. */
export function storedGrantee(to: string): string {
  const isEncoded = !isGrantee(to) && to !== anonymousCaller.name && isPrintableName(to.replace(/^group:/, ""));
  return isEncoded ? `_${digestHex("sha256", to)}` : to;
}

export function storedGrant(grant: Grant): StoredGrant {
  const to = storedGrantee(grant.to);
  return to === grant.to ? grant : { ...grant, to, spelled: grant.to };
}

export function decodePolicy(policy: Policy): Policy {
  return {
    ...policy,
    grants: policy.grants.map(({ to, spelled = to, right, path }) => ({ to: spelled, right, path })),
  };
}

/** The local users and groups (`group:NAME`) of a stored policy. An issuer cannot claim these names. */
export function localGrantees({ credentials, grants }: Policy): ReadonlySet<string> {
  return new Set([
    ...[...credentials.values()].flatMap(localGranteesOf),
    ...grants.filter(({ isLocal }) => isLocal === true).map(({ to }) => to),
  ]);
}

/** The grants to mark as local when `removed` are revoked. */
export function grantsLeftBy(removed: readonly StoredCredential[], { grants }: Policy): StoredGrant[] {
  const names = new Set(removed.flatMap(localGranteesOf));
  return grants
    .filter(({ to, isLocal }) => names.has(to) && isLocal !== true)
    .map((grant) => ({ ...grant, isLocal: true }));
}

function localGranteesOf({ name, groups, issuer, madeBy, expiresMs }: StoredCredential): string[] {
  // Earlier releases did not record `issuer`, but a token that an issuer's user created for itself had an expiry.
  const isExternal = issuer !== undefined || (madeBy === name && expiresMs !== undefined);
  return isExternal ? [] : [name, ...groups.map((group) => `group:${group}`)];
}
