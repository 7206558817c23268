/**
 * Authenticates callers by their connection's token, or else its certificate, and finds their grants. The result is
 * cached until the policy changes or the token expires. Any master can do this, because the policy is replicated.
 */

import {
  anonymousCaller,
  type Caller,
  type Credential,
  type Grant,
  hiddenWithin,
  type Identification,
  mayDo,
  maySee,
  type Right,
  reachOf,
  recoveryPrefix,
  ticketMs,
} from "../../base/auth/access.ts";
import { hasOwnNames, type TokenOwner } from "../../base/auth/issuers.ts";
import { expiryOf, lineageOf } from "../../base/auth/lineage.ts";
import { teamOf } from "../../base/auth/quotas.ts";
import type { Visibility } from "../../base/auth/redaction.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import { orUndefined } from "../../base/lenient.ts";
import { isWithin, parsePath, pathsOverlap, rootPath } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { SecretKeys } from "../../io/crypto/seal.ts";
import { digestHex, equalSecrets } from "../../io/hash/hash.ts";
import type { TokenIssuers } from "../../io/http/token-issuers.ts";
import { type Arrival, LocalRule, refusalOf } from "../../io/local-rule.ts";
import type { Logger } from "../../io/logger.ts";
import type { StoredCredential } from "../../namespace/access-rows.ts";
import type { Policy } from "../../namespace/policy.ts";
import type { AccessUpdates } from "../../rpc/access-updates.ts";
import type { RequestContext } from "../../rpc/server.ts";
import { encodeHolder, rightFor, signTicket, type TicketSubject, type TicketTerms } from "../../rpc/tickets.ts";
import { hiddenLinksOf } from "../state/hidden-links.ts";
import { type AccessMemory, EnforcedPolicy } from "./enforced-policy.ts";
import { credentialBasis, grantBasis, Revocations } from "./revocations.ts";
import { grantsFor, isLocalGrantee } from "./stored-grants.ts";
import { TicketKeys } from "./ticket-keys.ts";

/** The stored token or key that a caller presented, and the external issuer that vouches for its name. */
type CallerSource = { readonly credentialId?: string; readonly issuer?: string | undefined };

/** A caller and its grants under one version of the policy. */
export class Requester {
  readonly caller: Caller;
  readonly grants: readonly Grant[];
  /** The policy that authenticated the caller. */
  readonly policy: Policy;
  readonly expiresMs: number;
  readonly source: CallerSource;
  /** Permitted path prefixes per right (`/a/` for all below `/a`), so that most paths need no parsing. */
  readonly #prefixes: { readonly [R in Right]: readonly string[] };
  /** The caller may read everything. */
  readonly seesAll: boolean;

  constructor(caller: Caller, policy: Policy, expiresMs = Number.POSITIVE_INFINITY, source: CallerSource = {}) {
    this.caller = caller;
    this.source = source;
    this.policy = policy;
    this.expiresMs = expiresMs;
    this.grants = grantsFor(caller, policy).filter((grant) => isInScope(grant, caller));
    const hasHidden = hiddenWithin(caller, rootPath) !== undefined;
    const prefixes = (right: Right): string[] =>
      (hasHidden ? [] : reachOf(caller, right, this.grants)).map((path) => (path === rootPath ? "/" : `${path}/`));
    this.#prefixes = {
      read: prefixes("read"),
      load: prefixes("load"),
      write: prefixes("write"),
      admin: prefixes("admin"),
    };
    this.seesAll = !hasHidden && mayDo(caller, "read", rootPath, this.grants);
  }

  /** `path` is unparsed. Throws `invalid` if it is malformed. */
  may(right: Right, path: string): boolean {
    return this.#isBelow(right, path) || mayDo(this.caller, right, parsePath(path), this.grants);
  }

  /** For requests that take a tree as a whole: a link at or below the path that the caller may not follow. */
  hiddenWithin(path: string): string | undefined {
    return this.caller.hidden && hiddenWithin(this.caller, parsePath(path));
  }

  /** Whether listings show the path to the caller. */
  sees(path: string): boolean {
    return this.#isBelow("read", path) || maySee(this.caller, parsePath(path), this.grants);
  }

  /** The paths that messages to the caller may name. `sent` are those of its request. */
  visibility(sent: readonly string[] = []): Visibility {
    return { sees: (path) => this.sees(path), known: [...sent, ...reachOf(this.caller, "read", this.grants)] };
  }

  #isBelow(right: Right, path: string): boolean {
    const prefixes = this.#prefixes[right];
    for (let i = 0; i < prefixes.length; i++) if (isPlainlyBelow(path, prefixes[i] as string)) return true;
    return false;
  }
}

/** A grant outside a token's scope gives it nothing, and would only reveal a path. */
function isInScope({ path }: Grant, { within }: Caller): boolean {
  return within?.some((limit) => pathsOverlap(path, limit.path)) ?? true;
}

/**
 * Whether an unparsed path is textually below a directory (`/a/`). False if a name begins with a dot, because it could
 * be `..`. Uses loops: with `startsWith` and `includes`, which call into the engine, `stat` took 10 % longer.
 */
function isPlainlyBelow(path: string, prefix: string): boolean {
  const first = prefix.length;
  if (path.length <= first) return false;
  for (let i = 0; i < first; i++) if (path.charCodeAt(i) !== prefix.charCodeAt(i)) return false;
  for (let i = first; i < path.length; i++) {
    if (path.charCodeAt(i) === dotCode && path.charCodeAt(i - 1) === slashCode) return false;
  }
  return true;
}

/** A refused worker tries again sooner than this. */
const refusedWorkerMs = 60_000;
const slashCode = 0x2f;
const dotCode = 0x2e;

/** A token placed in this master's directory, identified by its hexadecimal SHA-256. */
export type RecoveryToken = { readonly hash: string; readonly untilMs: number };

export type AccessDependencies = {
  readonly namespace: { readonly policy: Policy };
  /** Decrypts the secrets of access keys. */
  readonly secrets: Pick<SecretKeys, "open">;
  /** Authenticates a cluster node regardless of the policy. */
  readonly nodeToken?: string | undefined;
  /** `cluster.open`. */
  readonly isOpen?: boolean | undefined;
  /** External token issuers, if any. */
  readonly issuers?: Pick<TokenIssuers, "known" | "check"> | undefined;
  /** Returns the recovery token in this master's directory, if any. */
  readonly recovery?: (() => RecoveryToken | undefined) | undefined;
  readonly memory?: AccessMemory | undefined;
  /** The settings require access control to be on. */
  readonly isRequired?: boolean;
  /** Whether the state has included all acknowledged changes at some time since the start. */
  readonly hasCaughtUp: () => boolean;
  /** Returns this master's id and address. Throws `not-leader` unless it leads. */
  readonly asLeader: () => string;
  readonly clock: Clock;
  readonly logger: Logger;
};

export class Access {
  readonly #deps: AccessDependencies;
  /** Keyed by a connection's peer info, which is the same object for all its requests. */
  readonly #requesters = new WeakMap<object, Requester>();
  #lastPeer: object | undefined;
  #lastRequester: Requester | undefined;
  readonly ticketKeys: TicketKeys;
  /** Last use of each token or key in this process. */
  readonly #usedMs = new Map<string, number>();
  readonly #enforced: EnforcedPolicy;
  readonly #local: LocalRule;
  readonly #revocations: Revocations;
  readonly #watchers = new Set<() => void>();
  /** The policy up to which revocations were noted. */
  #noted: Policy;
  #refusedWorker: { readonly context: Arrival; readonly atMs: number } | undefined;

  constructor(dependencies: AccessDependencies) {
    this.#deps = dependencies;
    this.#enforced = new EnforcedPolicy(dependencies);
    this.#local = new LocalRule(dependencies);
    this.#revocations = new Revocations(dependencies.clock);
    this.ticketKeys = new TicketKeys(dependencies.clock);
    this.#noted = this.policy;
  }

  get policy(): Policy {
    return this.#enforced.current;
  }

  /** Whether access control is off, and the caller is one of those that may then do everything. */
  admitsFully(context: RequestContext): boolean {
    if (this.policy.isOn) return false;
    if (this.#local.admits(context, context.peer.token)) return true;
    if (context.peer.role === "worker") this.#refusedWorker = { context, atMs: this.#deps.clock.monotonicMs() };
    return false;
  }

  /** Describes a worker that the local rule has just refused. */
  refusedWorker(): string | undefined {
    const { context, atMs = Number.NEGATIVE_INFINITY } = this.#refusedWorker ?? {};
    if (context === undefined || this.#deps.clock.monotonicMs() - atMs > refusedWorkerMs) return undefined;
    return `a worker is being refused: ${refusalOf(context).message}`;
  }

  /** The policy in the form that commands change. */
  get storedPolicy(): Policy {
    return this.#enforced.stored;
  }

  /** Throws `unavailable` while access control is on only as a precaution. */
  requireKnownSetting(): void {
    if (!this.storedPolicy.isOn) this.#requireCurrent();
  }

  /** Throws `unavailable` while this master cannot tell which callers to admit. */
  #requireCurrent(): void {
    if (!this.#enforced.isBehind) return;
    throw new HeadpondError(
      "unavailable",
      "this master admits only masters and workers until it has caught up with a leader: access control may be on, and its own state may be outdated",
    );
  }

  /** Called before a request is refused. Throws a more helpful error if the cause is not a missing permission. */
  explainRefusal({ peer }: RequestContext): void {
    if (peer.token?.startsWith(recoveryPrefix) === true) {
      throw new HeadpondError(
        "unauthenticated",
        `the leader is ${this.#deps.asLeader()}, and that directory is not its master.dir: run \`headpond access recover\` on its machine`,
      );
    }
    this.#requireCurrent();
  }

  /** Calls `check` whenever a caller may have lost access. Returns a function that unsubscribes. */
  watch(check: () => void): () => void {
    this.#watchers.add(check);
    return () => void this.#watchers.delete(check);
  }

  /** Applies policy changes and expiries to open streams and tickets. Resolves when the setting is on disk. */
  refresh(): Promise<void> {
    this.#noteRevocations();
    for (const check of this.#watchers) check();
    return this.#enforced.save();
  }

  #noteRevocations(): void {
    const { policy } = this;
    if (policy !== this.#noted) this.#revocations.note(this.#noted, policy);
    this.#noted = policy;
  }

  /** Throws `unauthenticated` if the token is unknown, expired or revoked. */
  requesterOf(context: RequestContext): Requester {
    const { peer } = context;
    // Requests of one connection arrive in runs.
    const known = peer === this.#lastPeer ? this.#lastRequester : this.#requesters.get(peer);
    if (known?.policy === this.policy && !this.#isExpired(known.expiresMs)) {
      this.#lastPeer = peer;
      this.#lastRequester = known;
      return known;
    }
    const { token } = peer;
    const requester = token === undefined ? this.#byCertificate(context) : this.#byToken(token);
    this.#requesters.set(peer, requester);
    this.#lastPeer = undefined;
    return requester;
  }

  /** Verifies an external issuer's token. Undefined if there is nothing to wait for. Rejects with `unauthenticated`. */
  learn(token: string | undefined): Promise<unknown> | undefined {
    const { issuers } = this.#deps;
    if (issuers === undefined || token?.startsWith("eyJ") !== true || issuers.known(token) !== undefined)
      return undefined;
    return issuers.check(token);
  }

  /** Only cluster nodes may look up access keys. Any holder of a token may look that token up. */
  identify({ isNobody, token, accessKeyId }: Credential, context: RequestContext): Identification {
    this.#requireCurrent();
    if (!this.policy.isOn || isNobody === true)
      return this.#identification(new Requester(anonymousCaller, this.policy));
    if (token !== undefined) return this.#identification(this.#byToken(token));
    const self = this.requesterOf(context);
    if (accessKeyId === undefined) return this.#identification(self);
    if (!self.caller.isPart) {
      throw new HeadpondError("denied", "only masters and workers may look up access keys");
    }
    return this.#byAccessKey(accessKeyId);
  }

  /** Whether the caller has authenticated as a master or worker of this cluster. */
  isNode(context: RequestContext): boolean {
    return orUndefined(() => this.requesterOf(context).caller.isPart) ?? false;
  }

  /** The caller's name for records and messages. Without access control it is the name that the client gives itself. */
  nameOf(context: RequestContext): string {
    return this.policy.isOn ? this.requesterOf(context).caller.name : context.peer.name;
  }

  /** The team whose quota applies to a request. Without access control there is none. */
  teamOf(context: RequestContext): string | undefined {
    if (!this.policy.isOn) return undefined;
    const { caller, grants } = this.requesterOf(context);
    return teamOf(caller, grants);
  }

  /** Sent to workers with each heartbeat reply. */
  updates(): AccessUpdates {
    const { isOn, version } = this.storedPolicy;
    const update = { isOn, version, ...this.ticketKeys.announced() };
    if (this.#enforced.isBehind) return { ...update, isBehind: true };
    this.#noteRevocations();
    const revoked = this.#revocations.list();
    return revoked.length === 0 ? update : { ...update, revoked };
  }

  /** The ticket that the caller presents to workers for the bytes of `path`. It ends with its credential and grant. */
  ticket(requester: Requester, subject: TicketSubject, path: string, terms?: TicketTerms): string {
    const { caller, grants, policy, source } = requester;
    // The policy that the ticket rests on must be known in order to detect its revocations.
    this.#noteRevocations();
    const right = rightFor(subject);
    const at = parsePath(path);
    const grant = caller.isPart ? undefined : grants.find((each) => mayDo(caller, right, at, [each]));
    const bases = [
      ...(source.credentialId === undefined ? [] : [credentialBasis(source.credentialId)]),
      ...(grant === undefined ? [] : [grantBasis(grant)]),
    ];
    const lasts = "lease" in subject ? lastingTerms(requester, subject, grant) : undefined;
    const holder = encodeHolder({ name: caller.name, version: policy.version, bases, lasts, ...terms });
    const expiresMs = Math.min(requester.expiresMs, this.#deps.clock.wallMs() + ticketMs);
    return signTicket(this.ticketKeys.current, subject, holder, expiresMs);
  }

  usedMs(id: string): number | undefined {
    return this.#usedMs.get(id);
  }

  #identification({ caller, grants, policy, expiresMs }: Requester): Identification {
    const { isOn, version } = policy;
    return { isOn, caller, grants, version, ...(expiresMs === Number.POSITIVE_INFINITY ? {} : { expiresMs }) };
  }

  #byCertificate({ certificate, peer }: RequestContext): Requester {
    if (certificate === undefined || peer.relayedFor !== undefined) return new Requester(anonymousCaller, this.policy);
    return new Requester({ name: certificate.name, isPart: certificate.isNode, groups: [] }, this.policy);
  }

  #byToken(token: string): Requester {
    const { nodeToken } = this.#deps;
    if (nodeToken !== undefined && equalSecrets(token, nodeToken)) {
      return new Requester({ name: "this process", groups: [], isPart: true }, this.policy);
    }
    if (token.startsWith(recoveryPrefix)) return this.#byRecoveryToken(token);
    // The credentials are not known yet. Anything but finding the leader is refused by `explainRefusal`.
    if (this.#enforced.isBehind) return new Requester(anonymousCaller, this.policy);
    const owner = this.#deps.issuers?.known(token);
    if (owner !== undefined) return this.#byIssuer(owner);
    const [, id = "", secret = ""] = /^hp_([A-Za-z0-9-]+)_([A-Za-z0-9_-]+)$/.exec(token) ?? [];
    const credential = this.policy.credentials.get(id);
    // The secret is long and random, so one round of hashing protects it.
    if (credential?.hash === undefined || !equalSecrets(digestHex("sha256", secret), credential.hash)) {
      const which = id === "" ? "this is not a Headpond token" : `token ${id} is not known`;
      throw new HeadpondError(
        "unauthenticated",
        `${which}: it belongs to another cluster, is mistyped, or was revoked`,
      );
    }
    return this.#used(credential);
  }

  #byRecoveryToken(token: string): Requester {
    const { recovery, clock } = this.#deps;
    const known = recovery?.();
    if (
      known !== undefined &&
      !this.#isExpired(known.untilMs) &&
      equalSecrets(digestHex("sha256", token), known.hash)
    ) {
      return new Requester({ name: "recovery", groups: [], isPart: true }, this.policy, clock.wallMs());
    }
    // The client must still be able to find the leader. `explainRefusal` says why it can do nothing else.
    return new Requester(anonymousCaller, this.policy);
  }

  /** Local users and groups take precedence over an issuer whose names look like theirs. */
  #byIssuer({ name, groups, expiresMs, issuer }: TokenOwner): Requester {
    const isLocal = (grantee: string): boolean => !hasOwnNames(issuer) && isLocalGrantee(grantee, this.storedPolicy);
    if (isLocal(name)) {
      throw new HeadpondError(
        "unauthenticated",
        `${name} is a local user, so the user ${name} of ${issuer.issuer} is refused: give the issuer a prefix such as "sso:" in access.issuers`,
      );
    }
    const caller = { name, groups: groups.filter((group) => !isLocal(`group:${group}`)), isPart: false };
    return new Requester(caller, this.policy, expiresMs, { issuer: issuer.issuer });
  }

  #byAccessKey(id: string): Identification {
    const credential = this.policy.credentials.get(id);
    if (credential?.sealed === undefined) {
      throw new HeadpondError("unauthenticated", `there is no access key ${JSON.stringify(id)}`);
    }
    const secretAccessKey = this.#deps.secrets.open(credential.sealed, accessKeyContext(id));
    return { ...this.#identification(this.#used(credential)), secretAccessKey };
  }

  #used(credential: StoredCredential): Requester {
    const { id, name, issuer } = credential;
    const lineage = lineageOf(credential, this.policy.credentials);
    // A stored token may have outlived its creator: earlier releases revoked no descendants.
    if (lineage === undefined) {
      throw new HeadpondError("unauthenticated", `${id} of ${name} was revoked with the token that created it`);
    }
    const expiresMs = expiryOf(lineage);
    if (this.#isExpired(expiresMs)) {
      throw new HeadpondError("unauthenticated", `${id} of ${name} expired at ${new Date(expiresMs).toISOString()}`);
    }
    const nowMs = this.#deps.clock.wallMs();
    this.#usedMs.set(id, nowMs);
    const caller = { ...callerOf(credential), ...defined({ hidden: hiddenLinksOf(lineage, this.policy, nowMs) }) };
    return new Requester(caller, this.policy, expiresMs, { credentialId: id, issuer });
  }

  /** Whether the caller's credential has expired. */
  isOver({ expiresMs }: Pick<Requester, "expiresMs">): boolean {
    return this.#isExpired(expiresMs);
  }

  #isExpired(expiresMs: number): boolean {
    return expiresMs !== Number.POSITIVE_INFINITY && expiresMs <= this.#deps.clock.wallMs();
  }
}

/** Encryption context of an access key's secret, so that the ciphertext cannot be reused for another key. */
export function accessKeyContext(id: string): string {
  return `access key ${id}`;
}

function callerOf({ name, groups, isPart = false, within }: StoredCredential): Caller {
  return { name, groups, isPart, ...(within === undefined ? {} : { within }) };
}

/** Another version of a model may have a link that is hidden from a scoped token, so its ticket reaches no further. */
function lastingTerms(
  { caller, expiresMs }: Requester,
  subject: Extract<TicketSubject, { readonly lease: string }>,
  grant: Grant | undefined,
): TicketTerms["lasts"] {
  const untilMs = Math.min(expiresMs, Number.MAX_SAFE_INTEGER);
  const paths = grant === undefined || caller.hidden !== undefined ? [] : reachOf(caller, rightFor(subject), [grant]);
  const reach = paths.find((path) => isWithin(parsePath(subject.lease), path));
  return reach === undefined ? [untilMs] : [untilMs, reach.length];
}
