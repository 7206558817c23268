/**
 * Who asks at a door, and what he may. The masters know; what they said is kept for a few seconds, so a request costs no question of its own, and whoever lost his
 * token or a right is refused within `knownMs`. While no master can be reached the last word holds.
 *
 * Where access is off, one answer stands for everybody.
 */

import {
  anonymousCaller,
  type Credential,
  type Identification,
  mayDo,
  maySee,
  type Right,
} from "../base/auth/access.ts";
import type { CallerRates } from "../base/auth/caller-rates.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../base/errors.ts";
import { type Path, rootPath } from "../base/path.ts";
import type { HeadpondClient } from "../client/connect.ts";
import { MetadataCache } from "../client/metadata-cache.ts";
import type { Clock } from "../io/clock.ts";
import { digestHex } from "../io/hash/hash.ts";
import type { HttpRequest } from "../io/http/request.ts";
import { clientFor, type GatewayClient, type Rights, refused } from "./gateway-client.ts";
import { HubConsents } from "./hub/consent.ts";

/** A door trusts what it was told for so long. */
export const knownMs = 10_000;
/** From then on it asks anew, while the caller goes on. */
const freshMs = 5000;
/** Who shows a wrong credential again and again does not reach the masters each time. */
const refusedMs = 1000;
const callersMax = 10_000;
/** Who was known before waits no longer than an election takes. */
const timeoutMs = 1500;
const firstTimeoutMs = 5000;

export type GatewayCallersParts = {
  /** The door's own: it may everything. */
  readonly client: HeadpondClient;
  readonly clock: Clock;
  /** How often each may ask; absent: as often as he likes. */
  readonly rates?: CallerRates;
};

type Known = { readonly caller: GatewayCaller; readonly atMs: number };
type Refusal = { readonly error: HeadpondError; readonly atMs: number };

export class GatewayCallers {
  readonly #parts: GatewayCallersParts;
  readonly #hub: HubConsents;
  readonly #lastAnswers: MetadataCache;
  /** About tokens of others: masters are silent on those when their issuer is, which says nothing of the masters. */
  readonly #lastOfIssuers: MetadataCache;
  /** By credential, the oldest answer first. */
  readonly #known = new Map<string, Known | Refusal>();
  readonly #asking = new Map<string, Promise<GatewayCaller>>();
  /** Everybody, as long as access is off. */
  #everybody: Known | undefined;
  /** Since when it is known to be on: an answer from before counts for its own request only. */
  #limitedMs = Number.NEGATIVE_INFINITY;

  constructor(parts: GatewayCallersParts) {
    this.#parts = parts;
    this.#hub = new HubConsents(parts);
    this.#lastAnswers = new MetadataCache(parts);
    this.#lastOfIssuers = new MetadataCache(parts);
  }

  /** Whether a master has ever said that access is on. */
  get haveBeenLimited(): boolean {
    return this.#limitedMs > Number.NEGATIVE_INFINITY;
  }

  /** At once, if he is known. Throws `unauthenticated`: the credential is worth nothing. */
  find(credential: Credential): GatewayCaller | Promise<GatewayCaller> {
    const key = keyOf(credential);
    const known = this.#everybody ?? this.#known.get(key);
    const ageMs = known === undefined ? Number.POSITIVE_INFINITY : this.#parts.clock.monotonicMs() - known.atMs;
    if (known === undefined || ageMs >= knownMs) return this.#ask(key, credential);
    if ("error" in known) return ageMs < refusedMs ? Promise.reject(known.error) : this.#ask(key, credential);
    // Nobody waits for this answer; whoever comes after `knownMs` asks again, and hears what is the matter.
    if (ageMs >= freshMs) this.#ask(key, credential).catch(() => {});
    return known.caller;
  }

  #ask(key: string, credential: Credential): Promise<GatewayCaller> {
    const running = this.#asking.get(key);
    if (running !== undefined) return running;
    const asking = this.#identify(key, credential).finally(() => this.#asking.delete(key));
    this.#asking.set(key, asking);
    return asking;
  }

  async #identify(key: string, credential: Credential): Promise<GatewayCaller> {
    const { client, clock } = this.#parts;
    // An empty credential would mean this door itself, which may everything.
    const isNobody = credential.token === undefined && credential.accessKeyId === undefined;
    const isOfIssuer = credential.token?.startsWith("eyJ") === true;
    const lastAnswers = isOfIssuer ? this.#lastOfIssuers : this.#lastAnswers;
    const atMs = clock.monotonicMs();
    let told: Identification;
    try {
      told = await lastAnswers.answer<Identification>(key, (last) => {
        const isFirst = last === undefined && this.#everybody === undefined;
        const options = { timeoutMs: isFirst ? firstTimeoutMs : timeoutMs };
        return client.identify(isNobody ? { isNobody } : credential, options);
      });
      if ((told.expiresMs ?? Number.POSITIVE_INFINITY) <= clock.wallMs()) {
        throw new HeadpondError("unauthenticated", `what ${told.caller.name} has shown has expired`);
      }
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      // Masters of a release that knows no callers. They say the same code of what they cannot open.
      if (error.details?.["missingMethod"] === "identify") return this.#letAllIn(atMs);
      // The last word was that access is off, and it was about everybody.
      const isAway = !isOfIssuer && isHeadpondError(error, "unavailable", "not-leader", "timeout");
      if (isAway && this.#everybody !== undefined) return this.#letAllIn(atMs);
      if (isHeadpondError(error, "unauthenticated")) this.#remember(key, { error, atMs });
      throw error;
    }
    if (!told.isOn) return this.#letAllIn(atMs);
    this.#everybody = undefined;
    this.#limitedMs = Math.max(this.#limitedMs, atMs);
    const now = isNobody ? { ...told, caller: anonymousCaller } : told;
    const before = this.#known.get(key);
    const isSame = before !== undefined && "caller" in before && before.caller.isAs(now);
    const caller = isSame ? before.caller : new GatewayCaller(now, client, this.#hub, this.#parts.rates);
    this.#remember(key, { caller, atMs });
    return caller;
  }

  #letAllIn(atMs: number): GatewayCaller {
    const caller = this.#everybody?.caller ?? new GatewayCaller(undefined, this.#parts.client, this.#hub);
    if (atMs < this.#limitedMs) return caller;
    this.#everybody = { caller, atMs };
    this.#known.clear();
    return caller;
  }

  #remember(key: string, known: Known | Refusal): void {
    this.#known.delete(key);
    this.#known.set(key, known);
    for (const oldest of this.#known.keys()) {
      if (this.#known.size <= callersMax) break;
      this.#known.delete(oldest);
    }
  }
}

/** The same object for as long as he and his rights are the same. */
export class GatewayCaller implements Rights {
  /** What he may have of the cluster. */
  readonly client: GatewayClient;
  readonly #told: Identification | undefined;
  readonly #own: HeadpondClient;
  readonly #hub: HubConsents;
  readonly #rates: CallerRates | undefined;

  /** `told`: undefined where access is off, and he may do everything. */
  constructor(told: Identification | undefined, own: HeadpondClient, hub: HubConsents, rates?: CallerRates) {
    this.#rates = rates;
    this.#told = told;
    this.#own = own;
    this.#hub = hub;
    this.client = this.clientWith(undefined);
  }

  /** As `client`, for who has also shown a token of the Hub. */
  clientWith(hubToken: string | undefined): GatewayClient {
    return this.#told === undefined ? this.#own : clientFor(this, this.#hub.of(hubToken), this.#own);
  }

  get name(): string {
    return this.#told?.caller.name ?? anonymousCaller.name;
  }

  /** The request is his: it counts as one of those that he may make, and the audit names him. Throws `overloaded`. */
  enter(request: Pick<HttpRequest, "caller">): void {
    if (this.#told === undefined) return;
    request.caller = this.name;
    this.#rates?.take(this.#told.caller);
  }

  /** Access is on: what he may do is limited. */
  get isLimited(): boolean {
    return this.#told !== undefined;
  }

  /** He has not said who he is, and would hear more if he did. */
  get isStranger(): boolean {
    return this.#told?.caller === anonymousCaller;
  }

  /** For clients that want to hear one, whoever asks. */
  get accountName(): string {
    return this.#told === undefined || this.isStranger ? "headpond" : this.name;
  }

  /** Of the access key that he was found by. */
  get secretAccessKey(): string | undefined {
    return this.#told?.secretAccessKey;
  }

  isAs(told: Identification): boolean {
    return this.#told?.version === told.version;
  }

  mayDo(right: Right, path: Path): boolean {
    return this.#told === undefined || mayDo(this.#told.caller, right, path, this.#told.grants);
  }

  maySee(path: Path): boolean {
    return this.#told === undefined || maySee(this.#told.caller, path, this.#told.grants);
  }

  /** Throws for who has been given nothing in this cluster. */
  requireMember(): void {
    if (this.maySee(rootPath)) return;
    throw this.isStranger ? needsToken("this") : refused("read", rootPath, this);
  }

  /** Throws `unauthenticated` for a stranger, else `denied`. */
  require(right: Right, path: Path): void {
    if (this.mayDo(right, path)) return;
    throw this.isStranger ? needsToken(path) : refused(right, path, this);
  }
}

/** Said of what is there and of what is not. */
export function needsToken(what: string): HeadpondError {
  return new HeadpondError(
    "unauthenticated",
    `${what} is not for everybody, or not there: show a token of this cluster`,
  );
}

/** Secrets are not kept. */
function keyOf({ token, accessKeyId }: Credential): string {
  if (token !== undefined) return `token ${digestHex("sha256", token)}`;
  return accessKeyId === undefined ? "" : `key ${accessKeyId}`;
}
