/**
 * Who asks this master for something, and what he may: by the token of his connection, else by its certificate. Who he is, is found out once, and again when the
 * policy has changed or his token has expired. Any master can tell: each has the policy in its state.
 */

import {
  anonymousCaller,
  type Caller,
  type Credential,
  type Grant,
  type Identification,
  isFor,
  mayDo,
  maySee,
  type Right,
  reachOf,
  recoveryPrefix,
} from "../../base/auth/access.ts";
import { HeadpondError } from "../../base/errors.ts";
import { parsePath, rootPath } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { SecretKeys } from "../../io/crypto/seal.ts";
import { digestHex, equalSecrets } from "../../io/hash/hash.ts";
import type { TokenIssuers } from "../../io/http/token-issuers.ts";
import type { Policy, StoredCredential } from "../../namespace/policy.ts";
import type { AccessUpdates } from "../../rpc/access-updates.ts";
import type { RequestContext } from "../../rpc/server.ts";
import { newTicketKey, signTicket, type TicketSubject, ticketMs } from "../../rpc/tickets.ts";

/** A caller as long as nothing changes, with the grants that are for him. */
export class Requester {
  readonly caller: Caller;
  readonly grants: readonly Grant[];
  /** By which he was known. */
  readonly policy: Policy;
  readonly expiresMs: number;
  /**
   * For each right, how paths begin on which he has it: `/a/` for all below `/a`. So most paths need not be parsed to be judged.
   */
  readonly #beginnings: { readonly [R in Right]: readonly string[] };
  /** He may read everything. */
  readonly seesAll: boolean;

  constructor(caller: Caller, policy: Policy, expiresMs = Number.POSITIVE_INFINITY) {
    this.caller = caller;
    this.policy = policy;
    this.expiresMs = expiresMs;
    this.grants = policy.grants.filter((grant) => isFor(grant, caller));
    const beginnings = (right: Right): string[] =>
      reachOf(caller, right, this.grants).map((path) => (path === rootPath ? "/" : `${path}/`));
    this.#beginnings = {
      read: beginnings("read"),
      load: beginnings("load"),
      write: beginnings("write"),
      admin: beginnings("admin"),
    };
    this.seesAll = mayDo(caller, "read", rootPath, this.grants);
  }

  /** `path`: as it came in. Throws `invalid` if it is none. */
  may(right: Right, path: string): boolean {
    return this.#isBelow(right, path) || mayDo(this.caller, right, parsePath(path), this.grants);
  }

  /** Whether a listing names the path to him. */
  sees(path: string): boolean {
    return this.#isBelow("read", path) || maySee(this.caller, parsePath(path), this.grants);
  }

  #isBelow(right: Right, path: string): boolean {
    const beginnings = this.#beginnings[right];
    for (let i = 0; i < beginnings.length; i++) if (isPlainlyBelow(path, beginnings[i] as string)) return true;
    return false;
  }
}

/**
 * Whether a path that came in lies below a directory (`/a/`) as far as its letters tell: one with a name that begins with a dot, which could be `..`, has to be parsed. Loops,
 * because paths are short, and `startsWith` and `includes` are calls into the engine: with them a `stat` took a tenth longer.
 */
function isPlainlyBelow(path: string, beginning: string): boolean {
  const first = beginning.length;
  if (path.length <= first) return false;
  for (let i = 0; i < first; i++) if (path.charCodeAt(i) !== beginning.charCodeAt(i)) return false;
  for (let i = first; i < path.length; i++) {
    if (path.charCodeAt(i) === dotCode && path.charCodeAt(i - 1) === slashCode) return false;
  }
  return true;
}

const slashCode = 0x2f;
const dotCode = 0x2e;

/** By its hash (SHA-256, hexadecimal): a token that was put into this master's own directory. */
export type RecoveryToken = { readonly hash: string; readonly untilMs: number };

export type AccessDependencies = {
  readonly namespace: { readonly policy: Policy };
  /** Open the secrets of access keys. */
  readonly secrets: Pick<SecretKeys, "open">;
  /** Who shows it is a part of this cluster, whatever the policy says. */
  readonly partToken?: string | undefined;
  /** Of tokens that others have made; absent: there are none. */
  readonly issuers?: Pick<TokenIssuers, "known" | "check"> | undefined;
  /** What lies in this master's directory; absent: nothing ever does. */
  readonly recovery?: (() => RecoveryToken | undefined) | undefined;
  readonly clock: Clock;
};

export class Access {
  readonly #deps: AccessDependencies;
  /** By what a connection has said about itself, which is one object for all of its requests. */
  readonly #requesters = new WeakMap<object, Requester>();
  #lastPeer: object | undefined;
  #lastRequester: Requester | undefined;
  readonly #ticketKey = newTicketKey();
  /** When each token or key was used last, as far as this process saw it. */
  readonly #usedMs = new Map<string, number>();

  constructor(dependencies: AccessDependencies) {
    this.#deps = dependencies;
  }

  get policy(): Policy {
    return this.#deps.namespace.policy;
  }

  /** Throws `unauthenticated`: the token is nobody's, has expired or was taken back. */
  requesterOf(context: RequestContext): Requester {
    const { peer } = context;
    // Requests of one connection come in rows.
    const known = peer === this.#lastPeer ? this.#lastRequester : this.#requesters.get(peer);
    if (known?.policy === this.policy && !this.#isOver(known.expiresMs)) {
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

  /** Of a token that somebody else has made, which takes a moment to check: undefined: there is nothing to wait for. Rejects with `unauthenticated`. */
  learn(token: string | undefined): Promise<unknown> | undefined {
    const { issuers } = this.#deps;
    if (issuers === undefined || token?.startsWith("eyJ") !== true || issuers.known(token) !== undefined)
      return undefined;
    return issuers.check(token);
  }

  /** Only parts of the cluster may ask for others; but whoever has a token may know what it is good for. */
  identify({ isNobody, token, accessKeyId }: Credential, context: RequestContext): Identification {
    if (!this.policy.isOn || isNobody === true)
      return this.#identification(new Requester(anonymousCaller, this.policy));
    if (token !== undefined) return this.#identification(this.#byToken(token));
    const self = this.requesterOf(context);
    if (accessKeyId === undefined) return this.#identification(self);
    if (!self.caller.isPart) {
      throw new HeadpondError("denied", "only masters and workers may ask whose an access key is");
    }
    return this.#byAccessKey(accessKeyId);
  }

  /** Whether whoever asks has shown that he is a master or worker of this cluster. */
  isPart(context: RequestContext): boolean {
    try {
      return this.requesterOf(context).caller.isPart;
    } catch {
      return false;
    }
  }

  /** For workers, with each of their heartbeats. */
  news(): AccessUpdates {
    const { isOn, version } = this.policy;
    return { isOn, version, key: this.#ticketKey };
  }

  /** What `asker` shows workers for these bytes. */
  ticket({ caller }: Requester, subject: TicketSubject): string {
    return signTicket(this.#ticketKey, subject, caller.name, this.#deps.clock.wallMs() + ticketMs);
  }

  usedMs(id: string): number | undefined {
    return this.#usedMs.get(id);
  }

  #identification({ caller, grants, policy, expiresMs }: Requester): Identification {
    const { isOn, version } = policy;
    return { isOn, caller, grants, version, ...(expiresMs === Number.POSITIVE_INFINITY ? {} : { expiresMs }) };
  }

  #byCertificate({ certificate }: RequestContext): Requester {
    if (certificate === undefined) return new Requester(anonymousCaller, this.policy);
    return new Requester({ ...certificate, groups: [] }, this.policy);
  }

  #byToken(token: string): Requester {
    const { partToken } = this.#deps;
    if (partToken !== undefined && equalSecrets(token, partToken)) {
      return new Requester({ name: "this process", groups: [], isPart: true }, this.policy);
    }
    if (token.startsWith(recoveryPrefix) && this.#isRecovery(token)) {
      return new Requester({ name: "recovery", groups: [], isPart: true }, this.policy, this.#deps.clock.wallMs());
    }
    const owner = this.#deps.issuers?.known(token);
    if (owner !== undefined) {
      const { name, groups, expiresMs } = owner;
      return new Requester({ name, groups, isPart: false }, this.policy, expiresMs);
    }
    const [, id = "", secret = ""] = /^hp_([A-Za-z0-9-]+)_([A-Za-z0-9_-]+)$/.exec(token) ?? [];
    const credential = this.policy.credentials.get(id);
    // The secret is random and long, so one round of a hash keeps it.
    if (credential?.hash === undefined || !equalSecrets(digestHex("sha256", secret), credential.hash)) {
      const which = id === "" ? "this is no token of a Headpond cluster" : `token ${id} is not known`;
      throw new HeadpondError("unauthenticated", `${which}: it is another cluster's, mistyped, or was taken back`);
    }
    return this.#used(credential);
  }

  #isRecovery(token: string): boolean {
    const known = this.#deps.recovery?.();
    return known !== undefined && !this.#isOver(known.untilMs) && equalSecrets(digestHex("sha256", token), known.hash);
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
    const { id, name, expiresMs = Number.POSITIVE_INFINITY } = credential;
    if (this.#isOver(expiresMs)) {
      throw new HeadpondError("unauthenticated", `${id} of ${name} expired at ${new Date(expiresMs).toISOString()}`);
    }
    this.#usedMs.set(id, this.#deps.clock.wallMs());
    return new Requester(callerOf(credential), this.policy, expiresMs);
  }

  /** What he has shown is good no more. */
  isOver({ expiresMs }: Pick<Requester, "expiresMs">): boolean {
    return this.#isOver(expiresMs);
  }

  #isOver(expiresMs: number): boolean {
    return expiresMs !== Number.POSITIVE_INFINITY && expiresMs <= this.#deps.clock.wallMs();
  }
}

/** What the secret of an access key is sealed as: in the place of another key's it opens nothing. */
export function accessKeyContext(id: string): string {
  return `access key ${id}`;
}

function callerOf({ name, groups, isPart = false, within }: StoredCredential): Caller {
  return { name, groups, isPart, ...(within === undefined ? {} : { within }) };
}
