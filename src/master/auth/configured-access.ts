/**
 * Access control that the configuration declares: the first administrator's token, which turns it on, and grants. The
 * leader writes both to the journal, so a master that later starts without the settings never allows more.
 */

import { contains, type Grant } from "../../base/auth/access.ts";
import type { DeclaredSource } from "../../base/declared-state.ts";
import { HeadpondError } from "../../base/errors.ts";
import { rootPath } from "../../base/path.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { grantName, type StoredGrant } from "../../namespace/access-rows.ts";
import type { ChangeAccess } from "../../namespace/command.ts";
import type { Policy } from "../../namespace/policy.ts";
import { storedGrant } from "./stored-grants.ts";

export type ConfiguredAccess = {
  /** If set, access control must be on. */
  readonly initialToken?: { readonly id: string; readonly hash: string } | undefined;
  readonly grants: readonly Grant[];
};

type Change = Pick<ChangeAccess, "isOn" | "addCredentials" | "removeCredentials" | "grant" | "revoke">;

const administrator = "admin";

/** Throws `invalid`, without quoting the token. */
export function parseInitialToken(text: string): NonNullable<ConfiguredAccess["initialToken"]> {
  const [, id, secret] = /^hp_([A-Za-z0-9][A-Za-z0-9-]{0,62})_([A-Za-z0-9_-]{32,})$/.exec(text.trim()) ?? [];
  if (id !== undefined && secret !== undefined) return { id, hash: digestHex("sha256", secret) };
  throw new HeadpondError(
    "invalid",
    'it does not contain a token: create one with echo "hp_first_$(openssl rand -hex 32)"',
  );
}

/**
 * The change that makes the stored policy match the configuration, or undefined if it does. Nothing is revoked or raised
 * while the content of `declared.file` is unknown.
 */
export function changeToConfigured(
  policy: Policy,
  configured: ConfiguredAccess,
  declared?: DeclaredSource,
): Change | undefined {
  const { initialToken } = configured;
  const grants = [...configured.grants, ...(declared?.current?.grants ?? [])];
  const isComplete = declared === undefined || declared.current !== undefined;
  const wanted = new Map<string, StoredGrant>(
    grants.map(storedGrant).map((grant) => [grantName(grant), { ...grant, isConfigured: true }]),
  );
  const grant = [...wanted].flatMap(([name, each]) => {
    const present = policy.index.grant(name);
    if (!isComplete && present?.isConfigured === true && contains(each.right, present.right)) return [];
    return present?.right === each.right && present.isConfigured === true ? [] : [{ ...present, ...each }];
  });
  const revoke = policy.grants
    .filter((each) => isComplete && each.isConfigured === true && !wanted.has(grantName(each)))
    .map(({ to, path }) => ({ to, path }));
  // Only while access control is off, so that a revoked initial token stays revoked.
  if (initialToken === undefined || policy.isOn)
    return grant.length + revoke.length > 0 ? { grant, revoke } : undefined;
  return {
    isOn: true,
    removeCredentials: policy.credentials.has(initialToken.id) ? [initialToken.id] : [],
    addCredentials: [{ ...initialToken, name: administrator, groups: [], madeBy: "access.initialTokenFile" }],
    grant: [...grant, { to: administrator, right: "admin", path: rootPath }],
    revoke,
  };
}

/** The revocations and lowered rights of a change that leave the administrators as they are. Undefined if there are none. */
export function restrictionsOf(change: Change, policy: Policy): Change | undefined {
  const ordinary = policy.grants.filter(({ right, path }) => right !== "admin" || path !== rootPath);
  const rights = new Map(ordinary.map((each) => [grantName(each), each.right]));
  const revoke = (change.revoke ?? []).filter((each) => rights.has(grantName(each)));
  const grant = (change.grant ?? []).filter((each) => !contains(each.right, rights.get(grantName(each)) ?? each.right));
  return grant.length + revoke.length > 0 ? { grant, revoke } : undefined;
}

/** Throws `invalid` for a change that the leader would undo. */
export function refuseConfigured(
  change: Pick<Change, "grant" | "revoke"> & { readonly isOn: boolean | undefined },
  policy: Policy,
  { initialToken }: ConfiguredAccess,
): void {
  if (change.isOn === false && initialToken !== undefined) {
    throw new HeadpondError(
      "invalid",
      "access.initialTokenFile keeps access control on: remove that setting from all masters first",
    );
  }
  const changed = [...(change.grant ?? []), ...(change.revoke ?? [])].map((each) =>
    policy.index.grant(grantName(each)),
  );
  const owned = changed.find((grant) => grant?.isConfigured === true);
  if (owned === undefined) return;
  throw new HeadpondError(
    "invalid",
    `the grant to ${owned.spelled ?? owned.to} on ${owned.path} comes from access.grants or declared.file (\`grants\` in the Helm chart): change it there`,
  );
}
