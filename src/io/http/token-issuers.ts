/**
 * Tokens that others have made and signed (JWT): OpenID Connect for people, Kubernetes for pods. Their issuers publish the keys to check them by (JWKS, RFC 7517), at the address
 * that OpenID Connect Discovery says, unless it is told.
 *
 * Promises: a token counts only with a signature of its own issuer by a pair of keys, for this cluster (`aud`), and until it expires; keys that were changed are found within
 * half a minute. While an issuer cannot be reached, the keys that it had go on. Leaves out: tokens that have to be shown to their issuer, and encrypted ones.
 */

import type { JSONWebKeySet, JWTPayload } from "jose";
import { isLoopback } from "../../base/address.ts";
import type { TokenIssuer } from "../../base/auth/access.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { Clock } from "../clock.ts";
import { digestHex } from "../hash/hash.ts";
import type { HttpClientRequest } from "./client.ts";
import type { HttpClientResponse } from "./client-response.ts";

/** Whose a token is. */
export type TokenOwner = { readonly name: string; readonly groups: readonly string[]; readonly expiresMs: number };

/** An `HttpClient`, mostly. */
type Requester = {
  readonly request: (request: HttpClientRequest) => Promise<Pick<HttpClientResponse, "status" | "text">>;
};

type Keys = { readonly set: JSONWebKeySet; readonly atMs: number };

/** Never a secret that both sides have: whoever checks could make tokens. */
const algorithms = [
  "RS256",
  "RS384",
  "RS512",
  "PS256",
  "PS384",
  "PS512",
  "ES256",
  "ES384",
  "ES512",
  "EdDSA",
  "Ed25519",
];
const keysKeptMs = 10 * 60_000;
/** For tokens with a key that is not known, so that strangers cannot make us ask all the time. */
const keysAgainMs = 30_000;
const documentBytesMax = 1024 * 1024;
const askTimeoutMs = 5000;
const clockToleranceSeconds = 30;
const ownersMax = 10_000;

export class TokenIssuers {
  readonly #issuers: ReadonlyMap<string, TokenIssuer>;
  readonly #http: Requester;
  readonly #clock: Clock;
  readonly #keys = new Map<string, Keys>();
  readonly #asking = new Map<string, Promise<Keys>>();
  /** By a digest of the token, the oldest first. */
  readonly #owners = new Map<string, TokenOwner>();

  constructor(parts: { readonly issuers: readonly TokenIssuer[]; readonly http: Requester; readonly clock: Clock }) {
    this.#issuers = new Map(parts.issuers.map((issuer) => [issuer.issuer, issuer]));
    this.#http = parts.http;
    this.#clock = parts.clock;
  }

  /** Of a token that was checked before and has not expired. */
  known(token: string): TokenOwner | undefined {
    const owner = this.#owners.get(digestHex("sha256", token));
    return owner !== undefined && owner.expiresMs > this.#clock.wallMs() ? owner : undefined;
  }

  /** Throws `unauthenticated`, with the reason and without the token; `unavailable` when its issuer's keys cannot be had. */
  async check(token: string): Promise<TokenOwner> {
    const { decodeJwt } = await import("jose");
    let told: JWTPayload;
    try {
      told = decodeJwt(token);
    } catch (error) {
      throw new HeadpondError("unauthenticated", "this is no token that can be read", { cause: error });
    }
    const issuer = this.#issuers.get(told.iss ?? "");
    if (issuer === undefined) {
      const whose = JSON.stringify(String(told.iss).slice(0, 200));
      throw new HeadpondError(
        "unauthenticated",
        `tokens of ${whose} are not taken here: access.issuers does not name it`,
      );
    }
    const owner = ownerOf(await this.#verify(token, issuer), issuer);
    this.#owners.set(digestHex("sha256", token), owner);
    for (const oldest of this.#owners.keys()) {
      if (this.#owners.size <= ownersMax) break;
      this.#owners.delete(oldest);
    }
    return owner;
  }

  async #verify(token: string, issuer: TokenIssuer): Promise<JWTPayload> {
    const { createLocalJWKSet, errors, jwtVerify } = await import("jose");
    const verify = async (keys: Keys): Promise<JWTPayload> => {
      const { payload } = await jwtVerify(token, createLocalJWKSet(keys.set), {
        issuer: issuer.issuer,
        audience: issuer.audience,
        algorithms,
        requiredClaims: ["exp"],
        clockTolerance: clockToleranceSeconds,
        currentDate: new Date(this.#clock.wallMs()),
      });
      return payload;
    };
    try {
      return await verify(await this.#keysOf(issuer, keysKeptMs)).catch(async (error: unknown) => {
        if (!(error instanceof errors.JWKSNoMatchingKey)) throw error;
        return verify(await this.#keysOf(issuer, keysAgainMs));
      });
    } catch (error) {
      if (isHeadpondError(error)) throw error;
      const message = `the token of ${issuer.issuer} is not taken: ${(error as Error).message}`;
      throw new HeadpondError("unauthenticated", message, { cause: error });
    }
  }

  /** No older than `ageMsMax`, if its issuer answers. */
  async #keysOf(issuer: TokenIssuer, ageMsMax: number): Promise<Keys> {
    const known = this.#keys.get(issuer.issuer);
    if (known !== undefined && this.#clock.monotonicMs() - known.atMs < ageMsMax) return known;
    const running = this.#asking.get(issuer.issuer);
    const asking = running ?? this.#ask(issuer).finally(() => this.#asking.delete(issuer.issuer));
    this.#asking.set(issuer.issuer, asking);
    try {
      return await asking;
    } catch (error) {
      if (known === undefined) throw error;
      return known;
    }
  }

  async #ask(issuer: TokenIssuer): Promise<Keys> {
    const atMs = this.#clock.monotonicMs();
    const discovery = `${issuer.issuer.replace(/\/$/, "")}/.well-known/openid-configuration`;
    const at = issuer.keys ?? String((await this.#read(discovery))["jwks_uri"]);
    const set = (await this.#read(at)) as unknown as JSONWebKeySet;
    const keys = { set, atMs };
    this.#keys.set(issuer.issuer, keys);
    return keys;
  }

  async #read(url: string): Promise<Readonly<Record<string, unknown>>> {
    const problem = (why: string, cause?: unknown): HeadpondError =>
      new HeadpondError("unavailable", `the keys that tokens are checked by cannot be had from ${url}: ${why}`, {
        cause,
      });
    const { protocol, hostname } = URL.canParse(url) ? new URL(url) : { protocol: "", hostname: "" };
    // Whoever answers here makes tokens.
    if (protocol !== "https:" && !isLoopback({ host: hostname, port: 0 }))
      throw problem("it must be an https:// address");
    try {
      const signal = AbortSignal.timeout(askTimeoutMs);
      const answer = await this.#http.request({ method: "GET", url, headers: { accept: "application/json" }, signal });
      const text = await answer.text(documentBytesMax);
      if (answer.status === 200) return JSON.parse(text) as Readonly<Record<string, unknown>>;
      throw problem(`status ${answer.status}`);
    } catch (error) {
      throw isHeadpondError(error) && error.message.includes(url) ? error : problem((error as Error).message, error);
    }
  }
}

function ownerOf(claims: JWTPayload, issuer: TokenIssuer): TokenOwner {
  const { prefix } = issuer;
  const name = claims[issuer.name];
  if (typeof name !== "string" || name === "") {
    throw new HeadpondError(
      "unauthenticated",
      `the token of ${issuer.issuer} has no name: it lacks the claim ${issuer.name}`,
    );
  }
  if (issuer.name === "email" && claims["email_verified"] === false) {
    throw new HeadpondError("unauthenticated", `the token of ${issuer.issuer} has an address that nobody has verified`);
  }
  const groups = [claims[issuer.groups] ?? []].flat().filter((group) => typeof group === "string");
  return { name: prefix + name, groups: groups.map((group) => prefix + group), expiresMs: Number(claims.exp) * 1000 };
}
