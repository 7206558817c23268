/**
 * Authenticates gateway callers against the masters. Results are cached, so most requests need no RPC, and are dropped
 * when the worker learns of a newer policy. While no master is reachable, the last result stays valid for as long as a
 * ticket would, unless the policy is known to have changed since.
 *
 * With access control off, one cached result covers all callers, and the local rule decides who is served.
 */

import {
  anonymousCaller,
  type Credential,
  type Grant,
  hiddenWithin,
  type Identification,
  mayDo,
  maySee,
  type Right,
  ticketMs,
} from "../base/auth/access.ts";
import type { CallerRates } from "../base/auth/caller-rates.ts";
import { teamOf } from "../base/auth/quotas.ts";
import { BoundedMap } from "../base/bounded-map.ts";
import { HeadpondError, isHeadpondError, isOutage, toHeadpondError } from "../base/errors.ts";
import type { MountId } from "../base/ids.ts";
import { mayHaveAlias } from "../base/models/aliases.ts";
import { isWithin, type Path, rootPath } from "../base/path.ts";
import { SingleFlight } from "../base/single-flight.ts";
import { hiddenLink } from "../base/symlinks.ts";
import { formatDuration } from "../base/units.ts";
import type { HeadpondClient } from "../client/connect.ts";
import { MetadataCache } from "../client/metadata-cache.ts";
import type { Clock } from "../io/clock.ts";
import { digestHex } from "../io/hash/hash.ts";
import type { HttpRequest } from "../io/http/request.ts";
import type { HttpHandler } from "../io/http/server.ts";
import { LocalRule } from "../io/local-rule.ts";
import {
  clientFor,
  clientForHub,
  type GatewayClient,
  type HubCheck,
  type Permissions,
  refused,
} from "./gateway-client.ts";
import { HubVerdicts } from "./hub/verdicts.ts";
import { type Authenticated, RunningRequests } from "./running-requests.ts";

/** How long a cached identity is trusted. */
export const knownMs = 10_000;
/** Age at which a cached identity is refreshed in the background. */
const freshMs = 5000;
/** How long a rejection is cached, so that a repeated bad credential does not reach the masters each time. */
const refusedMs = 1000;
const callersMax = 10_000;
/** A previously identified caller waits no longer than a leader election takes. */
const timeoutMs = 1500;
const firstTimeoutMs = 5000;

export type GatewayCallersParts = {
  /** The gateway's own client, which has all permissions. */
  readonly client: HeadpondClient;
  readonly clock: Clock;
  /** Per-caller rate limits. Default: none. */
  readonly rates?: CallerRates;
  /** The worker's knowledge of access control. Without it, a revocation takes effect within `knownMs`. */
  readonly access?: WorkerAccess;
  /** The wall time at which the worker last heard from a leader. Without it, callers outlast any outage, as volumes do. */
  readonly ledMs?: () => number | undefined;
  /** Default: that of a cluster that is not open. */
  readonly local?: LocalRule | undefined;
};

type WorkerAccess = {
  readonly isOn: boolean;
  /** `isOn` only because no master has answered the worker yet. */
  readonly isAssumed: boolean;
  /** The newest policy version that a master has reported. */
  readonly version: number;
  onChange(listener: () => void): void;
};

const unknownAccess: WorkerAccess = { isOn: false, isAssumed: false, version: 0, onChange: () => {} };

/** The parts that all callers of a gateway share. */
type Shared = {
  /** The gateway's own client. */
  readonly client: HeadpondClient;
  readonly hub: HubVerdicts;
  readonly running: RunningRequests;
  readonly rates: CallerRates | undefined;
  /** Asks the masters again. */
  identifyAfterLookup(credential: Credential): Promise<GatewayCaller>;
};

type Known = { readonly caller: GatewayCaller; readonly atMs: number };
type Refusal = { readonly error: HeadpondError; readonly atMs: number };

export class GatewayCallers {
  /** For each request of a caller that is not `isLimited`. */
  readonly local: LocalRule;
  readonly #parts: GatewayCallersParts;
  readonly #shared: Shared;
  readonly #access: WorkerAccess;
  readonly #fallback: MetadataCache;
  /** Separate cache for JWTs: a timeout may mean that their issuer is down, not the masters. */
  readonly #jwtFallback: MetadataCache;
  /** By credential. */
  readonly #known = new BoundedMap<string, Known | Refusal>({ entriesMax: callersMax });
  readonly #pending = new SingleFlight<string, GatewayCaller>();
  /** The entry for all callers while access control is off. */
  #sharedEntry: Known | undefined;
  /** When access control was last seen to be on. An older "off" response applies only to its own request. */
  #limitedMs = Number.NEGATIVE_INFINITY;
  /** The wall time at which a master last identified a caller with the leader's confirmation. */
  #confirmedMs = 0;

  constructor(parts: GatewayCallersParts) {
    this.#parts = parts;
    this.local = parts.local ?? new LocalRule();
    const { client, clock, rates, access = unknownAccess } = parts;
    const identify = async (credential: Credential) => (await this.find(credential)).identity;
    const running = new RunningRequests({ access, identify, clock });
    this.#access = access;
    const identifyAfterLookup = (credential: Credential) => this.#identify(keyOf(credential), credential, true);
    this.#shared = { client, hub: new HubVerdicts(parts), running, rates, identifyAfterLookup };
    access.onChange(() => {
      this.#known.clear();
      if (access.isOn) this.#sharedEntry = undefined;
      void running.check();
    });
    this.#fallback = new MetadataCache(parts);
    this.#jwtFallback = new MetadataCache(parts);
  }

  /** Wraps a gateway's handler, so that a request ends when its caller loses access. */
  revocable(handler: HttpHandler): HttpHandler {
    return this.#shared.running.track(handler);
  }

  /** Returns a cached caller synchronously. Rejects with `unauthenticated` if the credential is not valid. */
  find(credential: Credential): GatewayCaller | Promise<GatewayCaller> {
    const key = keyOf(credential);
    const known = this.#sharedEntry ?? this.#known.get(key);
    const ageMs = known === undefined ? Number.POSITIVE_INFINITY : this.#parts.clock.monotonicMs() - known.atMs;
    if (known === undefined || ageMs >= knownMs) return this.#refresh(key, credential);
    if ("error" in known) return ageMs < refusedMs ? Promise.reject(known.error) : this.#refresh(key, credential);
    // Refresh in the background. If that fails, a request after `knownMs` retries and gets the error.
    if (ageMs >= freshMs) this.#refresh(key, credential).catch(() => {});
    return known.caller;
  }

  #refresh(key: string, credential: Credential): Promise<GatewayCaller> {
    return this.#pending.run(key, () => this.#identify(key, credential));
  }

  async #identify(key: string, credential: Credential, isAfterLookup = false): Promise<GatewayCaller> {
    const { client, clock } = this.#parts;
    // An empty credential would identify the gateway itself, which has all permissions.
    const isNobody = credential.token === undefined && credential.accessKeyId === undefined;
    const isJwt = credential.token?.startsWith("eyJ") === true;
    const fallback = isJwt ? this.#jwtFallback : this.#fallback;
    const atMs = clock.monotonicMs();
    let identity: Identification;
    try {
      identity = await fallback.answer<Identification>(key, async (last) => {
        const isFirst = last === undefined && this.#sharedEntry === undefined;
        const options = { timeoutMs: isFirst ? firstTimeoutMs : timeoutMs };
        const request = isNobody ? { isNobody } : { ...credential, hidesLinks: true, isAfterLookup };
        const answer = await client.identify(request, options);
        if (!answer.isOn || !this.#isCutOff()) return answer;
        // A master that is cut off itself answers too, but cannot pass the barrier of `isAfterLookup`.
        const confirmed = await client.identify({ ...request, isAfterLookup: true }, options);
        this.#confirmedMs = clock.wallMs();
        return confirmed;
      });
      if (identity.isOn && this.#isCutOff()) {
        const message = `this worker has reached no leader for ${formatDuration(ticketMs)}, so it cannot tell who has access`;
        throw new HeadpondError("unavailable", message);
      }
      if (this.#isOutdated(identity)) {
        throw new HeadpondError(
          "unavailable",
          "no master has confirmed this credential since access control was changed",
        );
      }
      if ((identity.expiresMs ?? Number.POSITIVE_INFINITY) <= clock.wallMs()) {
        throw new HeadpondError("unauthenticated", `the credential of ${identity.caller.name} has expired`);
      }
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      // The masters last reported that access control is off, which applies to all callers.
      const isUnreachable = !isJwt && isOutage(error);
      if (isUnreachable && this.#sharedEntry !== undefined) return this.#allowAll(atMs);
      if (isHeadpondError(error, "unauthenticated")) this.#known.set(key, { error, atMs });
      throw error;
    }
    if (!identity.isOn) return this.#allowAll(atMs);
    this.#sharedEntry = undefined;
    this.#limitedMs = Math.max(this.#limitedMs, atMs);
    const now = isNobody ? { ...identity, caller: anonymousCaller } : identity;
    const before = this.#known.get(key);
    const isSame = before !== undefined && "caller" in before && before.caller.isAs(now);
    const caller = isSame ? before.caller : new GatewayCaller({ credential, identity: now }, this.#shared);
    this.#known.set(key, { caller, atMs });
    return caller;
  }

  /** Whether the response predates what the worker knows. It may come from the fallback cache or a lagging master. */
  #isOutdated(identity: Identification): boolean {
    const { isOn, isAssumed, version } = this.#access;
    return isOn && !isAssumed && (identity.isOn ? identity.version < version : identity.version <= version);
  }

  /** Whether a revocation may have gone unnoticed for too long. */
  #isCutOff(): boolean {
    const { clock, ledMs } = this.#parts;
    return ledMs !== undefined && clock.wallMs() - Math.max(this.#confirmedMs, ledMs() ?? 0) >= ticketMs;
  }

  #allowAll(atMs: number): GatewayCaller {
    const caller = this.#sharedEntry?.caller ?? new GatewayCaller(undefined, this.#shared);
    if (atMs < this.#limitedMs || this.#access.isOn) return caller;
    this.#sharedEntry = { caller, atMs };
    this.#known.clear();
    return caller;
  }
}

/** An authenticated caller. The instance is reused while its identity and permissions are unchanged. */
export class GatewayCaller implements Permissions {
  /** A client restricted to this caller's permissions. */
  readonly client: GatewayClient;
  /** Undefined if access control is off, in which case everything is allowed. */
  readonly #identity: Identification | undefined;
  readonly #authenticated: Authenticated | undefined;
  readonly #shared: Shared;

  constructor(authenticated: Authenticated | undefined, shared: Shared) {
    this.#authenticated = authenticated;
    this.#identity = authenticated?.identity;
    this.#shared = shared;
    this.client = this.clientWith(undefined);
  }

  /** Like `client`, for a caller that also presented a Hub token. */
  clientWith(hubToken: string | undefined): GatewayClient {
    const [{ client }, hub] = [this.#shared, this.#hubCheck(hubToken)];
    return this.#identity === undefined ? clientForHub(hub, client) : clientFor(this, hub, client);
  }

  /** Without access control, an administrator's mount of one repository is open to all, like any other mount. */
  #hubCheck(token: string | undefined): HubCheck {
    const { hub } = this.#shared;
    const user = this.isLimited && !this.isAnonymous ? this.name : undefined;
    return (path, to, mount) =>
      hub.require(path, { token, user, to }) ??
      (this.isLimited ? hub.requireMount(mount, path, { token, to }) : undefined);
  }

  get identity(): Identification | undefined {
    return this.#identity;
  }

  get name(): string {
    return this.#identity?.caller.name ?? anonymousCaller.name;
  }

  /** Attributes the request to this caller, for the rate limit, the audit log and revocation. Throws `overloaded`. */
  enter(request: Pick<HttpRequest, "caller">): void {
    this.#shared.running.enter(request, this.#authenticated);
    if (this.#identity === undefined) return;
    request.caller = this.name;
    this.#shared.rates?.take(this.#identity.caller);
  }

  /** An anonymous caller that may read what this one may below `path`, and nothing else. */
  readingOnly(path: Path | undefined): GatewayCaller {
    const { grants = [], version = 0 } = this.#identity ?? {};
    const all: readonly Grant[] =
      path === undefined
        ? []
        : this.mayDo("read", path)
          ? [{ to: "everyone", right: "read", path }]
          : grants.filter((grant) => isWithin(grant.path, path));
    const identity = { isOn: true, caller: anonymousCaller, grants: all, version };
    return new GatewayCaller({ credential: {}, identity }, this.#shared);
  }

  /** Declares the only permission that a request needs, so that it survives the loss of any other. */
  declare(request: Pick<HttpRequest, "caller" | "read">, right: Right, path: Path): void {
    if (request.read !== undefined) request.read.path = path;
    // An alias has the permissions of its target.
    if (!mayHaveAlias(path) && this.mayDo(right, path)) this.#shared.running.declare(request, { right, path });
  }

  /** Whether access control is on. */
  get isLimited(): boolean {
    return this.#identity !== undefined;
  }

  /** Whether access control is on and the caller presented no credential. */
  get isAnonymous(): boolean {
    return this.#identity?.caller === anonymousCaller;
  }

  /** An account name for clients that require one, even if the caller is anonymous. */
  get accountName(): string {
    return this.#identity === undefined || this.isAnonymous ? "headpond" : this.name;
  }

  /** The secret of the access key that identified this caller. */
  get secretAccessKey(): string | undefined {
    return this.#identity?.secretAccessKey;
  }

  isAs(identity: Identification): boolean {
    return this.#identity?.version === identity.version;
  }

  mayDo(right: Right, path: Path): boolean {
    return this.#identity === undefined || mayDo(this.#identity.caller, right, path, this.#identity.grants);
  }

  maySee(path: Path): boolean {
    return this.#identity === undefined || maySee(this.#identity.caller, path, this.#identity.grants);
  }

  get team(): string | undefined {
    return this.#identity && teamOf(this.#identity.caller, this.#identity.grants);
  }

  get isScoped(): boolean {
    return this.#identity?.caller.hidden !== undefined;
  }

  afterLookup(): Promise<GatewayCaller> | undefined {
    return this.isScoped ? this.#shared.identifyAfterLookup(this.#authenticated?.credential ?? {}) : undefined;
  }

  /** Throws `denied` if a link at or below the path is hidden from the caller. */
  async requireWhole(path: Path): Promise<void> {
    const caller = (await this.afterLookup())?.identity?.caller;
    const link = caller && hiddenWithin(caller, path);
    if (link !== undefined) throw hiddenLink(link);
  }

  /** Throws if the caller has no grant in this cluster. */
  requireMember(): void {
    if (this.maySee(rootPath)) return;
    throw this.isAnonymous ? needsToken("this resource") : refused("read", rootPath, this);
  }

  /** Requires `read`, and the Hub's permission for a file from there. The path need not have this file any more. */
  async requireBytes(path: Path, mount: MountId, hubToken: string | undefined): Promise<void> {
    ((await this.afterLookup()) ?? this).require("read", path);
    await this.#hubCheck(hubToken)(path, "bytes", mount);
  }

  /** Throws `unauthenticated` for an anonymous caller without the permission, and `denied` for any other. */
  require(right: Right, path: Path): void {
    if (this.mayDo(right, path)) return;
    throw this.isAnonymous ? needsToken(path) : refused(right, path, this);
  }
}

/** The same error for protected and for missing paths. */
export function needsToken(what: string): HeadpondError {
  return new HeadpondError(
    "unauthenticated",
    `${what} requires authentication or does not exist: send a token of this cluster`,
  );
}

/** Hashes tokens, so that the cache holds no secrets. */
function keyOf({ token, accessKeyId }: Credential): string {
  if (token !== undefined) return `token ${digestHex("sha256", token)}`;
  return accessKeyId === undefined ? "" : `key ${accessKeyId}`;
}
