/**
 * Verifies JWTs from external issuers: OpenID Connect for users, Kubernetes for pods. Keys (JWKS, RFC 7517) come from
 * the configured URL or from OpenID Connect Discovery.
 *
 * A token is accepted only with an asymmetric signature of its issuer, for this cluster's audience, and until it
 * expires. Rotated keys are picked up within 30 s. While an issuer is unreachable, its cached keys remain in use.
 * Opaque and encrypted tokens are not supported.
 */

import type { JSONWebKeySet, JWTPayload } from "jose";
import type { TokenIssuer } from "../../base/auth/access.ts";
import { isTrustedKeysUrl, ownerOf, type TokenOwner } from "../../base/auth/issuers.ts";
import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { Clock } from "../clock.ts";
import { digestHex } from "../hash/hash.ts";
import type { HttpClientRequest } from "./client.ts";
import type { HttpClientResponse } from "./client-response.ts";

/** Normally an `HttpClient`. */
type Requester = {
  readonly request: (request: HttpClientRequest) => Promise<Pick<HttpClientResponse, "status" | "text">>;
};

type Keys = { readonly set: JSONWebKeySet; readonly atMs: number };

/** No symmetric algorithms: with a shared secret, any verifier could issue tokens. */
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
const keysTtlMs = 10 * 60_000;
/** Minimum time between refreshes for an unknown key id, so that forged tokens cannot flood the issuer. */
const keysRefreshMinMs = 30_000;
const documentBytesMax = 1024 * 1024;
const requestTimeoutMs = 5000;
const clockToleranceSeconds = 30;
const ownersMax = 10_000;
/** Google writes its `iss` with or without the scheme. */
const googleIssuer = "accounts.google.com";
/** The Kubernetes API server serves its keys only as the first type. */
const accept = "application/jwk-set+json, application/json";

export class TokenIssuers {
  readonly #issuers: Map<string, TokenIssuer>;
  readonly #http: Requester;
  readonly #clock: Clock;
  readonly #keys = new Map<string, Keys>();
  readonly #fetching = new Map<string, Promise<Keys>>();
  /** Verified tokens, by hash. */
  readonly #owners = new BoundedMap<string, TokenOwner>({ entriesMax: ownersMax });

  constructor(parts: { readonly issuers: readonly TokenIssuer[]; readonly http: Requester; readonly clock: Clock }) {
    this.#issuers = new Map(parts.issuers.map((issuer) => [issuer.issuer, issuer]));
    const google = this.#issuers.get(`https://${googleIssuer}`);
    if (google !== undefined) this.#issuers.set(googleIssuer, google);
    this.#http = parts.http;
    this.#clock = parts.clock;
  }

  /** The cached identity of a token that was verified earlier and has not expired. */
  known(token: string): TokenOwner | undefined {
    const owner = this.#owners.get(digestHex("sha256", token));
    return owner !== undefined && owner.expiresMs > this.#clock.wallMs() ? owner : undefined;
  }

  /** Throws `unauthenticated` (without quoting the token), or `unavailable` if the issuer's keys cannot be fetched. */
  async check(token: string): Promise<TokenOwner> {
    const { decodeJwt } = await import("jose");
    let unverified: JWTPayload;
    try {
      unverified = decodeJwt(token);
    } catch (error) {
      throw new HeadpondError("unauthenticated", "the token is malformed", { cause: error });
    }
    const issuer = this.#issuers.get(unverified.iss ?? "");
    if (issuer === undefined) {
      const whose = JSON.stringify(String(unverified.iss).slice(0, 200));
      throw new HeadpondError(
        "unauthenticated",
        `tokens of ${whose} are not accepted: access.issuers does not list this issuer`,
      );
    }
    const owner = ownerOf(await this.#verify(token, issuer), issuer, [...this.#issuers.values()]);
    // The clock tolerance is for `nbf`.
    if (owner.expiresMs <= this.#clock.wallMs()) {
      throw new HeadpondError("unauthenticated", `the token of ${issuer.issuer} has expired`);
    }
    this.#owners.set(digestHex("sha256", token), owner);
    return owner;
  }

  async #verify(token: string, issuer: TokenIssuer): Promise<JWTPayload> {
    const { createLocalJWKSet, errors, jwtVerify } = await import("jose");
    const verify = async (keys: Keys): Promise<JWTPayload> => {
      const { payload } = await jwtVerify(token, createLocalJWKSet(keys.set), {
        audience: issuer.audience,
        algorithms,
        requiredClaims: ["exp"],
        clockTolerance: clockToleranceSeconds,
        currentDate: new Date(this.#clock.wallMs()),
      });
      return payload;
    };
    try {
      return await verify(await this.#keysOf(issuer, keysTtlMs)).catch(async (error: unknown) => {
        if (!(error instanceof errors.JWKSNoMatchingKey)) throw error;
        return verify(await this.#keysOf(issuer, keysRefreshMinMs));
      });
    } catch (error) {
      if (isHeadpondError(error)) throw error;
      const message = `the token of ${issuer.issuer} is not accepted: ${(error as Error).message}`;
      throw new HeadpondError("unauthenticated", message, { cause: error });
    }
  }

  /** Keys no older than `ageMsMax`, or stale ones if the issuer is unreachable. */
  async #keysOf(issuer: TokenIssuer, ageMsMax: number): Promise<Keys> {
    const known = this.#keys.get(issuer.issuer);
    if (known !== undefined && this.#clock.monotonicMs() - known.atMs < ageMsMax) return known;
    const running = this.#fetching.get(issuer.issuer);
    const fetching = running ?? this.#fetchKeys(issuer).finally(() => this.#fetching.delete(issuer.issuer));
    this.#fetching.set(issuer.issuer, fetching);
    try {
      return await fetching;
    } catch (error) {
      if (known === undefined) throw error;
      return known;
    }
  }

  async #fetchKeys(issuer: TokenIssuer): Promise<Keys> {
    const atMs = this.#clock.monotonicMs();
    const discovery = `${issuer.issuer.replace(/\/$/, "")}/.well-known/openid-configuration`;
    const at = issuer.keys ?? String((await this.#read(discovery))["jwks_uri"]);
    const set = (await this.#read(at)) as unknown as JSONWebKeySet;
    if (!Array.isArray(set?.keys)) throw new HeadpondError("unavailable", `${at} is not a JSON Web Key Set`);
    const keys = { set, atMs };
    this.#keys.set(issuer.issuer, keys);
    return keys;
  }

  async #read(url: string): Promise<Readonly<Record<string, unknown>>> {
    const problem = (why: string, cause?: unknown): HeadpondError =>
      new HeadpondError("unavailable", `cannot fetch the token issuer's keys from ${url}: ${why}`, {
        cause,
      });
    if (!isTrustedKeysUrl(url)) throw problem("it must be an https:// address");
    try {
      const signal = AbortSignal.timeout(requestTimeoutMs);
      const answer = await this.#http.request({ method: "GET", url, headers: { accept }, signal });
      const text = await answer.text(documentBytesMax);
      if (answer.status === 200) return JSON.parse(text) as Readonly<Record<string, unknown>>;
      throw problem(`status ${answer.status}`);
    } catch (error) {
      throw isHeadpondError(error) && error.message.includes(url) ? error : problem((error as Error).message, error);
    }
  }
}
