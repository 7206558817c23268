/**
 * Maps grants to and from their stored form.
 *
 * - The state machine accepts only plain names. Any other, such as `group:ML Team`, is stored under its hash, with the
 *   real name in `spelled`.
 * - `isLocal` marks the grants of a local user or group whose tokens were revoked, so that an issuer's user of the same
 *   name does not inherit them.
 */

import {
  anonymousCaller,
  type Caller,
  type Grant,
  granteesOf,
  isFor,
  isGrantee,
  isPrintableName,
} from "../../base/auth/access.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { StoredCredential, StoredGrant } from "../../namespace/access-rows.ts";
import type { Policy } from "../../namespace/policy.ts";

/** A malformed name stays as it is, and the state machine rejects it. */
export function storedGrantee(to: string): string {
  const isEncoded = !isGrantee(to) && to !== anonymousCaller.name && isPrintableName(to.replace(/^group:/, ""));
  return isEncoded ? `_${digestHex("sha256", to)}` : to;
}

export function storedGrant(grant: Grant): StoredGrant {
  const to = storedGrantee(grant.to);
  return to === grant.to ? grant : { ...grant, to, spelled: grant.to };
}

export function decodeGrant({ to, spelled = to, right, path }: StoredGrant): Grant {
  return { to: spelled, right, path };
}

/** The grants for a caller, the oldest first. */
export function grantsFor(caller: Pick<Caller, "name" | "groups">, { index }: Policy): Grant[] {
  const stored = index.grantsTo(granteesOf(caller).map(storedGrantee));
  return stored.map(decodeGrant).filter((grant) => isFor(grant, caller));
}

/** Whether it is a local user or group (`group:NAME`). An issuer cannot claim these names. */
export function isLocalGrantee(to: string, { index }: Policy): boolean {
  return (
    Iterator.from(index.credentialsOf(to)).some((credential) => localGranteesOf(credential).includes(to)) ||
    index.grantsTo([to]).some(({ isLocal }) => isLocal === true)
  );
}

/** The grants to mark as local when `removed` are revoked. */
export function grantsLeftBy(removed: readonly StoredCredential[], { index }: Policy): StoredGrant[] {
  return index
    .grantsTo(removed.flatMap(localGranteesOf))
    .filter(({ isLocal }) => isLocal !== true)
    .map((grant) => ({ ...grant, isLocal: true }));
}

function localGranteesOf({ name, groups, issuer, madeBy, expiresMs }: StoredCredential): string[] {
  // Earlier releases did not record `issuer`, but a token that an issuer's user created for itself had an expiry.
  const isExternal = issuer !== undefined || (madeBy === name && expiresMs !== undefined);
  return isExternal ? [] : [name, ...groups.map((group) => `group:${group}`)];
}
