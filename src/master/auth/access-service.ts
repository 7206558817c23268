/**
 * Access control RPCs. An administrator may do everything, and the administrator of a path grants and revokes
 * permissions there. Any caller may create and revoke its own tokens, which never exceed the token that it presents.
 */

import { anonymousCaller, type Caller, contains, type Limit } from "../../base/auth/access.ts";
import { HeadpondError } from "../../base/errors.ts";
import { isWithin, parsePath, rootPath } from "../../base/path.ts";
import type { SecretKeys } from "../../io/crypto/seal.ts";
import type { ChangeAccess, NamedCredential } from "../../namespace/command.ts";
import type { StoredCredential } from "../../namespace/policy.ts";
import type { CredentialInfo, NewCredential } from "../../rpc/access-schemas.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { RequestContext } from "../../rpc/server.ts";
import { type Leadership, stampOf } from "../leader/leadership.ts";
import type { FeatureLevels } from "../state/feature-levels.ts";
import { type Access, accessKeyContext, type Requester } from "./access.ts";
import type { WorkerOwners } from "./worker-owners.ts";

type Request<K extends keyof MasterMethods> = RequestOf<MasterMethods[K]>;
type Reply<K extends keyof MasterMethods> = ReplyOf<MasterMethods[K]>;

/** Maximum workers named in one error. */
const workersNamedMax = 5;

export type AccessServiceDependencies = {
  readonly access: Access;
  readonly leadership: Leadership;
  readonly features: Pick<FeatureLevels, "allow">;
  readonly owners: Pick<WorkerOwners, "strangers" | "older">;
  readonly secrets: Pick<SecretKeys, "seal">;
};

export class AccessService {
  readonly #deps: AccessServiceDependencies;

  constructor(dependencies: AccessServiceDependencies) {
    this.#deps = dependencies;
  }

  identify(request: Request<"identify">, context: RequestContext): Reply<"identify"> | Promise<Reply<"identify">> {
    const { access } = this.#deps;
    const learnt = access.policy.isOn ? access.learn(request.token) : undefined;
    return learnt === undefined
      ? access.identify(request, context)
      : learnt.then(() => access.identify(request, context));
  }

  state(context: RequestContext): Reply<"access"> {
    const { access } = this.#deps;
    const { isOn, version, grants, credentials } = access.policy;
    const requester = isOn ? access.requesterOf(context) : undefined;
    const shown = [...credentials.values()].filter(
      (credential) => requester === undefined || mayManage(requester, credential),
    );
    return {
      isOn,
      version,
      grants: grants.filter(
        (grant) => requester === undefined || requester.may("admin", grant.path) || requester.grants.includes(grant),
      ),
      credentials: shown.map((credential) => infoOf(credential, access.usedMs(credential.id))),
    };
  }

  async change(request: Request<"changeAccess">, context: RequestContext): Promise<Reply<"changeAccess">> {
    const { access, leadership, features } = this.#deps;
    const { proposer } = leadership;
    const requester = access.policy.isOn ? access.requesterOf(context) : undefined;
    if (requester !== undefined) this.#check(request, requester);
    else if (request.isOn === true) this.#checkWorkers();
    const { isOn, addCredentials = [], removeCredentials = [], grant = [], revoke = [] } = request;
    const command: ChangeAccess = {
      kind: "change-access",
      ...(isOn === undefined ? {} : { isOn }),
      addCredentials: addCredentials.map((made) => this.#stored(made, requester?.caller.name ?? "anonymous")),
      removeCredentials,
      grant: grant.map(({ to, right, path }) => ({ to, right, path: parsePath(path) })),
      revoke: revoke.map(({ to, path }) => ({ to, path: parsePath(path) })),
      ...stampOf(request, proposer.nowMs()),
    };
    await features.allow(command, context.signal);
    const { version } = await proposer.propose(command);
    return { version };
  }

  #stored({ secret, within, ...made }: NewCredential, madeBy: string): NamedCredential {
    const { id, hash, groups = [] } = made;
    if ((hash === undefined) === (secret === undefined)) {
      throw new HeadpondError("invalid", `${id}: give the hash of a token's secret, or the secret of an access key`);
    }
    return {
      ...made,
      groups,
      ...(secret === undefined ? {} : { sealed: this.#deps.secrets.seal(secret, accessKeyContext(id)) }),
      ...(within === undefined ? {} : { within: within.map(({ right, path }) => ({ right, path: parsePath(path) })) }),
      madeBy,
    };
  }

  /** Refuses to turn access control on if it would lock out a worker, or if a worker is too old to enforce it. */
  #checkWorkers(): void {
    const { owners } = this.#deps;
    const strangers = owners.strangers();
    const named = (ids: readonly string[]): string => ids.slice(0, workersNamedMax).join(", ");
    const older = owners.older();
    if (older.length > 0) {
      throw new HeadpondError(
        "unsupported",
        `${older.length} workers are of an older release, which does not enforce access control (${named(older)}): update them first`,
      );
    }
    if (strangers.length === 0) return;
    throw new HeadpondError(
      "invalid",
      `${strangers.length} workers have not authenticated as nodes of this cluster (${named(strangers)}): give them certificates, or the same access.tokenFile as the masters`,
    );
  }

  #check(request: Request<"changeAccess">, requester: Requester): void {
    if (requester.may("admin", rootPath)) return;
    const { name } = requester.caller;
    const refuse = (what: string): never => {
      throw new HeadpondError("denied", `${name} may not ${what}`);
    };
    if (request.isOn !== undefined) refuse("turn access control on or off: that needs `admin` on /");
    for (const { to, path } of [...(request.grant ?? []), ...(request.revoke ?? [])]) {
      if (!requester.may("admin", path))
        refuse(`change the permissions of ${to} on ${path}: that needs \`admin\` there`);
    }
    for (const made of request.addCredentials ?? []) {
      if (!isOwn(made, requester)) refuse(`make token ${made.id}: it would allow more than the presented token`);
    }
    const { credentials } = this.#deps.access.policy;
    for (const id of request.removeCredentials ?? []) {
      const credential = credentials.get(id);
      if (credential === undefined || !mayManage(requester, credential)) refuse(`revoke token ${id}`);
    }
  }
}

/** Whether the caller may manage a token. A restricted token cannot manage its owner's other tokens. */
function mayManage(requester: Requester, { name, isPart }: StoredCredential): boolean {
  if (requester.may("admin", rootPath)) return true;
  return name === requester.caller.name && requester.caller.within === undefined && isPart !== true;
}

/** Whether a new token is for the caller, with no wider scope and no later expiry than the presented one. */
function isOwn(
  { name, groups = [], within, expiresMs, isPart }: NewCredential,
  { caller, ...shown }: Requester,
): boolean {
  const limits = within?.map(({ right, path }) => ({ right, path: parsePath(path) }));
  return (
    isPart !== true &&
    name === caller.name &&
    caller !== anonymousCaller &&
    groups.every((group) => caller.groups.includes(group)) &&
    (expiresMs ?? Number.POSITIVE_INFINITY) <= shown.expiresMs &&
    isWithinScope(limits, caller)
  );
}

function isWithinScope(limits: readonly Limit[] | undefined, { within }: Caller): boolean {
  if (within === undefined) return true;
  const isCovered = (limit: Limit): boolean =>
    within.some(({ right, path }) => contains(right, limit.right) && isWithin(limit.path, path));
  return limits?.every(isCovered) ?? false;
}

function infoOf(credential: StoredCredential, usedMs: number | undefined): CredentialInfo {
  const { id, hash, name, groups, isPart = false, within, expiresMs, madeMs, madeBy } = credential;
  return {
    id,
    kind: hash === undefined ? "key" : "token",
    name,
    groups,
    isPart,
    madeMs,
    madeBy,
    ...(within === undefined ? {} : { within }),
    ...(expiresMs === undefined ? {} : { expiresMs }),
    ...(usedMs === undefined ? {} : { usedMs }),
  };
}
