/**
 * Verifies JWTs from external issuers: OpenID Connect for users, Kubernetes for pods. Keys (JWKS, RFC 7517) come from
 * the configured URL or file, or from OpenID Connect Discovery.
 *
 * A token is accepted only with an asymmetric signature of its issuer, for this cluster's audience, and until it
 * expires. Rotated keys are picked up within 30 s. While an issuer is unreachable, its cached keys remain in use.
 * Opaque and encrypted tokens are not supported.
 */

import { readFile } from "node:fs/promises";
import type { JSONWebKeySet, JWTPayload } from "jose";
import type { TokenIssuer } from "../../base/auth/access.ts";
import { isTrustedKeysUrl, ownerOf, type TokenOwner } from "../../base/auth/issuers.ts";
import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { SingleFlight } from "../../base/single-flight.ts";
import { decodeTextFile } from "../../base/text-file.ts";
import type { Clock } from "../clock.ts";
import { digestHex } from "../hash/hash.ts";
import { timeoutSignal } from "../timeout-signal.ts";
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
  readonly #httpFor: (issuer: TokenIssuer) => Requester;
  readonly #clock: Clock;
  readonly #keys = new Map<string, Keys>();
  readonly #fetching = new SingleFlight<string, Keys>();
  /** Verified tokens, by hash. */
  readonly #owners = new BoundedMap<string, TokenOwner>({ entriesMax: ownersMax });

  /** `httpFor` returns a client that trusts the issuer's `ca`. */
  constructor(parts: {
    readonly issuers: readonly TokenIssuer[];
    readonly httpFor: (issuer: TokenIssuer) => Requester;
    readonly clock: Clock;
  }) {
    this.#issuers = new Map(parts.issuers.map((issuer) => [issuer.issuer, issuer]));
    const google = this.#issuers.get(`https://${googleIssuer}`);
    if (google !== undefined) this.#issuers.set(googleIssuer, google);
    this.#httpFor = parts.httpFor;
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
      const quotedIssuer = JSON.stringify(String(unverified.iss).slice(0, 200));
      throw new HeadpondError(
        "unauthenticated",
        `tokens of ${quotedIssuer} are not accepted: access.issuers does not list this issuer`,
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
    try {
      return await this.#fetching.run(issuer.issuer, () => this.#fetchKeys(issuer));
    } catch (error) {
      if (known === undefined) throw error;
      return known;
    }
  }

  async #fetchKeys(issuer: TokenIssuer): Promise<Keys> {
    const atMs = this.#clock.monotonicMs();
    const discovery = `${issuer.issuer.replace(/\/$/, "")}/.well-known/openid-configuration`;
    const at = issuer.keysFile ?? issuer.keys ?? String((await this.#read(discovery, issuer))["jwks_uri"]);
    const set = (await this.#read(at, issuer)) as unknown as JSONWebKeySet;
    if (!Array.isArray(set?.keys)) throw new HeadpondError("unavailable", `${at} is not a JSON Web Key Set`);
    const keys = { set, atMs };
    this.#keys.set(issuer.issuer, keys);
    return keys;
  }

  /** `source` is a URL or the issuer's `keysFile`. */
  async #read(source: string, issuer: TokenIssuer): Promise<Readonly<Record<string, unknown>>> {
    try {
      const text = issuer.keysFile === undefined ? await this.#download(source, issuer) : await readText(source);
      return parseDocument(text);
    } catch (error) {
      const message = `cannot fetch the token issuer's keys from ${source}: ${(error as Error).message}`;
      throw new HeadpondError("unavailable", message, { cause: error });
    }
  }

  async #download(url: string, issuer: TokenIssuer): Promise<string> {
    if (!isTrustedKeysUrl(url)) throw new Error("it must be an https:// address");
    const { tokenFile } = issuer;
    // Read each time, because the kubelet replaces the token.
    const login = tokenFile === undefined ? {} : { authorization: `Bearer ${await readText(tokenFile)}` };
    using timeout = timeoutSignal(this.#clock, requestTimeoutMs);
    const { signal } = timeout;
    const response = await this.#httpFor(issuer).request({ method: "GET", url, headers: { accept, ...login }, signal });
    const text = await response.text(documentBytesMax);
    if (response.status === 200) return text;
    const remedy = tokenFile === undefined ? "give the issuer a tokenFile" : `check the token in ${tokenFile}`;
    throw new Error(`status ${response.status}${[401, 403].includes(response.status) ? `: ${remedy}` : ""}`);
  }
}

async function readText(path: string): Promise<string> {
  return decodeTextFile(await readFile(path), path).trim();
}

/** The parser's own message would quote the text to unauthenticated callers. */
function parseDocument(text: string): Readonly<Record<string, unknown>> {
  try {
    return { ...(JSON.parse(text) as object) };
  } catch {
    throw new Error("it is not JSON");
  }
}
