/**
 * Access control RPCs. An administrator may do everything, and the administrator of a path grants and revokes
 * permissions there. Any caller may create and revoke its own tokens, which never exceed the token that it presents
 * and end with it.
 */

import { anonymousCaller, type Caller, contains, type Limit, type Right, reachOf } from "../../base/auth/access.ts";
import { descendantsOf, expiryOf, generationsMax, lineageOf } from "../../base/auth/lineage.ts";
import type { DeclaredSource } from "../../base/declared-state.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import { Mutex } from "../../base/mutex.ts";
import { isWithin, parsePath, rootPath } from "../../base/path.ts";
import { lostLinksWarning, uncheckedLinksWarning } from "../../base/symlinks.ts";
import type { SecretKeys } from "../../io/crypto/seal.ts";
import { grantName, type StoredCredential } from "../../namespace/access-rows.ts";
import { type ChangeAccess, type NamedCredential } from "../../namespace/command.ts";
import type { CredentialInfo, NewCredential } from "../../rpc/access-schemas.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { RequestContext } from "../../rpc/server.ts";
import { type Leadership, stampOf } from "../leader/leadership.ts";
import type { LinkReview } from "../sync/link-review.ts";
import { type Access, accessKeyContext, type Requester } from "./access.ts";
import { type ConfiguredAccess, changeToConfigured, refuseConfigured, restrictionsOf } from "./configured-access.ts";
import { decodeGrant, grantsLeftBy, storedGrant, storedGrantee } from "./stored-grants.ts";
import type { WorkerOwners } from "./worker-owners.ts";

type Request<K extends keyof MasterMethods> = RequestOf<MasterMethods[K]>;
type Reply<K extends keyof MasterMethods> = ReplyOf<MasterMethods[K]>;

/** Maximum workers named in one error. */
const workersNamedMax = 5;

export type AccessServiceDependencies = {
  readonly access: Access;
  readonly leadership: Leadership;
  readonly owners: Pick<WorkerOwners, "unauthenticated">;
  readonly links: Pick<LinkReview, "beforeScopes" | "lostWithin" | "uncheckedWithin">;
  readonly secrets: Pick<SecretKeys, "seal">;
  readonly configured?: ConfiguredAccess | undefined;
  readonly declared?: DeclaredSource | undefined;
};

export class AccessService {
  readonly #deps: AccessServiceDependencies;
  /** A command is derived from the current policy, so changes run one at a time. */
  readonly #changing = new Mutex();
  /** The last policy and declarations that were found to match. */
  #matching: readonly unknown[] = [];

  constructor(dependencies: AccessServiceDependencies) {
    this.#deps = dependencies;
  }

  identify(request: Request<"identify">, context: RequestContext): Reply<"identify"> | Promise<Reply<"identify">> {
    const { access, leadership } = this.#deps;
    const learnt = access.policy.isOn ? access.learn(request.token) : undefined;
    const before = learnt ?? (request.isAfterLookup === true ? leadership.barrier({}) : undefined);
    return before === undefined
      ? access.identify(request, context)
      : before.then(() => access.identify(request, context));
  }

  may(context: RequestContext, right: Right, path: string): boolean {
    const { access } = this.#deps;
    return !access.policy.isOn || access.requesterOf(context).may(right, path);
  }

  state(context: RequestContext): Reply<"access"> {
    const { access } = this.#deps;
    access.requireKnownSetting();
    const { policy } = access;
    const { isOn, version, index, credentials } = policy;
    const requester = isOn ? access.requesterOf(context) : undefined;
    const limited = requester?.may("admin", rootPath) === false ? requester : undefined;
    const shown = [...(limited ? index.credentialsOf(limited.caller.name) : credentials.values())].filter(
      (credential) => limited === undefined || mayManage(limited, credential),
    );
    const grants =
      limited &&
      index.sorted([
        ...limited.grants.map(storedGrant),
        ...reachOf(limited.caller, "admin", limited.grants).flatMap((path) => index.grantsByPath.within(path)),
      ]);
    return {
      isOn,
      version,
      grants: (grants ?? policy.grants).map(decodeGrant),
      credentials: shown.map((credential) => infoOf(credential, credentials, access.usedMs(credential.id))),
    };
  }

  async change(request: Request<"changeAccess">, context: RequestContext): Promise<Reply<"changeAccess">> {
    const { access, links } = this.#deps;
    const admit = (): Requester | undefined => {
      const asking = access.policy.isOn ? access.requesterOf(context) : undefined;
      if (asking !== undefined) this.#check(request, asking);
      else if (request.isOn === true) this.#checkWorkers();
      return asking;
    };
    const scopes = (request.addCredentials ?? [])
      .flatMap(({ within = [] }) => within)
      .flatMap(({ right, path }) => (contains(right, "write") ? parsePath(path) : []));
    if (scopes.length > 0) admit();
    const { version, requester } = await links.beforeScopes(scopes, context.signal, () =>
      this.#changing.run(async () => {
        const asking = admit();
        return { version: await this.#propose(this.#commandOf(request, asking)), requester: asking };
      }),
    );
    const lost = await links.lostWithin((request.grant ?? []).map(({ path }) => parsePath(path)));
    const unchecked = links.uncheckedWithin(scopes).find((path) => requester?.sees(path) !== false);
    const warning =
      lostLinksWarning(lost.filter((path) => requester?.may("admin", path) !== false)) ??
      (unchecked && uncheckedLinksWarning(unchecked));
    return { version, ...defined({ warning }) };
  }

  /** Returns the new version. */
  async #propose(command: ChangeAccess): Promise<number> {
    const { access, leadership } = this.#deps;
    const { version } = await leadership.proposer.propose(command);
    await access.refresh();
    return version;
  }

  /** Makes the stored policy match the settings. For a leader that has caught up. */
  applyConfigured(): Promise<void> {
    const { access, leadership, configured } = this.#deps;
    return this.#changing.run(async () => {
      const { declared } = this.#deps;
      const inputs = [access.storedPolicy, declared?.current];
      if (configured === undefined || inputs.every((input, at) => input === this.#matching[at])) return;
      const change = changeToConfigured(access.storedPolicy, configured, declared);
      if (change === undefined) {
        this.#matching = inputs;
        return;
      }
      const apply = (part: typeof change): Promise<number> =>
        this.#propose({ kind: "change-access", ...part, timeMs: leadership.proposer.nowMs() });
      await apply(change).catch(async (error: unknown) => {
        // A change is refused as a whole, for example if it removes the last administrator.
        const restrictions = restrictionsOf(change, access.storedPolicy);
        if (restrictions !== undefined) await apply(restrictions);
        throw error;
      });
    });
  }

  /** The command spells out every consequence, so that the state machine needs no rule for them. */
  #commandOf(request: Request<"changeAccess">, requester: Requester | undefined): ChangeAccess {
    const { access, leadership, configured } = this.#deps;
    const { isOn, addCredentials = [], removeCredentials = [], grant = [] } = request;
    const { ended, kept } = this.#createdWith(request, requester);
    const removed = [...removeCredentials, ...ended];
    const revoke = (request.revoke ?? []).map(({ to, path }) => ({ to: storedGrantee(to), path: parsePath(path) }));
    const granted = grant.map(({ to, right, path }) => storedGrant({ to, right, path: parsePath(path) }));
    if (configured !== undefined) refuseConfigured({ isOn, grant: granted, revoke }, access.storedPolicy, configured);
    const revoked = new Set(revoke.map(grantName));
    const left = grantsLeftBy(
      removed.flatMap((id) => access.policy.credentials.get(id) ?? []),
      access.storedPolicy,
    );
    return {
      kind: "change-access",
      ...defined({ isOn }),
      // A kept credential is replaced by a copy without its parent.
      removeCredentials: [...removed, ...kept.map(({ id }) => id)],
      addCredentials: [
        ...kept.map(({ madeWith: _parent, madeMs: _madeMs, ...credential }) => credential),
        ...addCredentials.map((made) => this.#stored(made, requester, removed)),
      ],
      grant: [...left.filter((each) => !revoked.has(grantName(each))), ...granted],
      revoke,
      ...stampOf(request, leadership.proposer.nowMs()),
    };
  }

  /**
   * The ids that end with the removed tokens, and the credentials that outlive their parent. An administrator keeps the
   * token that it presents, so that it can replace its own.
   */
  #createdWith(
    { removeCredentials = [], keepCreated }: Request<"changeAccess">,
    requester: Requester | undefined,
  ): { readonly ended: readonly string[]; readonly kept: readonly StoredCredential[] } {
    const presented = requester?.may("admin", rootPath) === true ? requester.source.credentialId : undefined;
    const kept: StoredCredential[] = [];
    const childrenOf = (id: string) => this.#deps.access.policy.index.childrenOf(id);
    const ended = descendantsOf(removeCredentials, childrenOf, (child) => {
      const isKept = keepCreated === true || child.id === presented;
      if (isKept) kept.push(child);
      return isKept;
    });
    return { ended: ended.map(({ id }) => id), kept };
  }

  /** The fields that tie a new credential to the caller. */
  #originOf(
    name: string,
    requester: Requester | undefined,
    removed: readonly string[],
  ): Pick<NamedCredential, "madeBy" | "madeWith" | "issuer"> {
    if (requester === undefined) return { madeBy: anonymousCaller.name };
    const { credentials } = this.#deps.access.policy;
    const { caller, source } = requester;
    const { credentialId = "", issuer } = source;
    const origin = { madeBy: caller.name, ...(issuer !== undefined && name === caller.name ? { issuer } : {}) };
    const parent = credentials.get(credentialId);
    if (parent === undefined) return origin;
    if (removed.includes(parent.id)) {
      if (requester.may("admin", rootPath)) return origin;
      throw new HeadpondError("denied", `${caller.name} may not create a token with a token that it revokes`);
    }
    if ((lineageOf(parent, credentials)?.length ?? 0) >= generationsMax) {
      throw new HeadpondError(
        "invalid",
        `token ${parent.id} ends a chain of ${generationsMax} tokens that created each other: use an earlier one`,
      );
    }
    return { ...origin, madeWith: parent.id };
  }

  #stored(
    { secret, within, ...made }: NewCredential,
    requester: Requester | undefined,
    removed: readonly string[],
  ): NamedCredential {
    const { id, name, hash, groups = [], expiresMs, isPart } = made;
    if ((hash === undefined) === (secret === undefined)) {
      throw new HeadpondError("invalid", `${id}: give the hash of a token's secret, or the secret of an access key`);
    }
    return {
      // A JSON request can carry additional fields, which must not reach the state.
      id,
      name,
      groups,
      ...defined({ hash, expiresMs, isPart }),
      ...(secret === undefined ? {} : { sealed: this.#deps.secrets.seal(secret, accessKeyContext(id)) }),
      ...(within === undefined ? {} : { within: within.map(({ right, path }) => ({ right, path: parsePath(path) })) }),
      ...this.#originOf(name, requester, removed),
    };
  }

  /** Refuses to turn access control on if it would lock out a worker. */
  #checkWorkers(): void {
    const { owners } = this.#deps;
    const unauthenticated = owners.unauthenticated();
    if (unauthenticated.length === 0) return;
    throw new HeadpondError(
      "invalid",
      `${unauthenticated.length} workers have not authenticated as nodes of this cluster (${unauthenticated.slice(0, workersNamedMax).join(", ")}): give them certificates, or the same access.tokenFile as the masters`,
    );
  }

  #check(request: Request<"changeAccess">, requester: Requester): void {
    if (requester.may("admin", rootPath)) return;
    const { name } = requester.caller;
    const refuse = (what: string): never => {
      throw new HeadpondError("denied", `${name} may not ${what}`);
    };
    if (request.isOn !== undefined) refuse("turn access control on or off: that needs `admin` on /");
    if (request.keepCreated === true) refuse("keep the tokens that a revoked token created: that needs `admin` on /");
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

function infoOf(
  credential: StoredCredential,
  all: ReadonlyMap<string, StoredCredential>,
  usedMs: number | undefined,
): CredentialInfo {
  const { id, hash, name, groups, isPart = false, within, madeMs, madeBy, madeWith } = credential;
  const lineage = lineageOf(credential, all);
  const expiresMs = lineage === undefined ? madeMs : expiryOf(lineage);
  return {
    id,
    kind: hash === undefined ? "key" : "token",
    name,
    groups,
    isPart,
    madeMs,
    madeBy,
    ...defined({ within }),
    ...(expiresMs === Number.POSITIVE_INFINITY ? {} : { expiresMs }),
    ...defined({ madeWith, usedMs }),
  };
}
