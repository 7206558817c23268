/**
 * The `Authorization` header for one repository. Nothing is sent until the registry asks for Basic, or names a token
 * service. Concurrent requests share one login, and each login reads the credentials again, so that they can rotate.
 */

import { defined } from "../../base/defined.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import { KiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";
import { requested } from "../requests/range-reader.ts";
import { type Answer, ResponseCache } from "../requests/response-cache.ts";
import { secretAgeMaxMs } from "../rereading.ts";
import { type BearerChallenge, type Challenge, parseChallenge } from "./challenge.ts";
import { type CloudLogin } from "./cloud-login.ts";
import type { Credentials } from "./credentials.ts";
import { fieldsOf, parseFields, textOf } from "./json.ts";
import { failureOf, followRedirects, isRefusal, nextUrl, reasonOf, type Send, serverError } from "./transport.ts";

export type LoginDependencies = {
  /** See `repositoryUrl`. */
  readonly base: URL;
  readonly repository: string;
  /** As they were when the store was opened. */
  readonly credentials: Credentials;
  readonly readCredentials: () => Promise<Credentials>;
  /** Replaces the two above. */
  readonly cloud: CloudLogin | undefined;
  readonly send: Send;
  readonly clock: Clock;
  /** Counts a request that passes no gate of its own. */
  readonly countRequest: (operation: string, outcome: string) => void;
};

const tokenResponseBytesMax = 256 * KiB;
/** The token protocol's lifetime for a token without `expires_in`. */
const tokenSecondsDefault = 60;
/** A token is replaced after this part of its lifetime. */
const tokenLifetimeShare = 0.9;
const cacheKey = "authorization";

export class RegistryLogin {
  readonly #deps: LoginDependencies;
  readonly #header: ResponseCache<string>;
  #credentials: Credentials;
  #challenge: Challenge | undefined;

  constructor(dependencies: LoginDependencies) {
    this.#deps = dependencies;
    this.#header = new ResponseCache(dependencies.clock, Number.POSITIVE_INFINITY);
    this.#credentials = dependencies.credentials;
  }

  /** Undefined while the registry has not asked for a login. */
  async authorization(signal: AbortSignal | undefined): Promise<string | undefined> {
    const challenge = this.#challenge;
    if (challenge === undefined) return undefined;
    try {
      return await this.#header.get(cacheKey, signal, (until) => this.#logIn(challenge, until));
    } catch (error) {
      // The token service may have moved, or the repository may have become public. Only the registry can say so.
      if (!signal?.aborted) this.#challenge = undefined;
      throw error;
    }
  }

  /** Only for responses of the registry itself: a redirect's target must not choose where credentials are sent. */
  noteRefusal(sent: string | undefined, { headers }: HttpClientResponse): void {
    const offered = parseChallenge(headers["www-authenticate"] ?? "") ?? this.#challenge;
    // For an expired token, nvcr.io names a service that issues no new one. A request without a token gets the right one.
    const isDoubtful = sent !== undefined && realmOf(offered) !== realmOf(this.#challenge);
    this.#challenge = isDoubtful ? undefined : offered;
    if (sent?.startsWith("Basic ") === true && sent === this.#header.last(cacheKey)?.value)
      this.#deps.cloud?.noteRefusal();
    if (sent !== undefined) this.#header.forget(cacheKey, sent);
  }

  /** Registries refuse unknown repositories as they do private ones. */
  denial(host: string, reason: string): HeadpondError {
    const credentials = this.#credentials;
    const remedy =
      credentials.kind === "none"
        ? credentials.remedy
        : (this.#deps.cloud?.remedy ?? "check that the mount's credentials may pull it");
    const what = `${host} denies access to ${this.#deps.repository} (${reason})`;
    return new HeadpondError("denied", `${what}: if the repository exists, ${remedy}`);
  }

  async #logIn(challenge: Challenge, signal: AbortSignal): Promise<Answer<string>> {
    const { base, countRequest } = this.#deps;
    await this.#reloadCredentials(signal);
    const credentials = this.#credentials;
    if (challenge.scheme === "basic") {
      if (credentials.kind !== "password") throw this.denial(base.host, "it requires a password");
      return { value: `Basic ${credentials.basic}`, ttlMs: secretAgeMaxMs };
    }
    try {
      const token = await this.#fetchToken(challenge, signal);
      countRequest("token", "ok");
      return token;
    } catch (error) {
      countRequest("token", toHeadpondError(error).code);
      if (isHeadpondError(error, "denied")) this.#deps.cloud?.noteRefusal();
      const isOutdated = isHeadpondError(error, "denied") && (await this.#reloadCredentials(signal));
      if (!isOutdated) throw error;
      throw new HeadpondError("under-store", `the credentials for ${base.host} changed during the login`, {
        cause: error,
      });
    }
  }

  /** Returns whether they have changed. A file may be missing or half written while it is replaced. */
  async #reloadCredentials(signal: AbortSignal): Promise<boolean> {
    const previous = this.#credentials;
    this.#credentials = await (this.#deps.cloud?.credentials(signal) ??
      this.#deps.readCredentials().catch(() => previous));
    return JSON.stringify(this.#credentials) !== JSON.stringify(previous);
  }

  async #fetchToken(challenge: BearerChallenge, signal: AbortSignal): Promise<Answer<string>> {
    const realm = nextUrl(this.#deps.base, challenge.realm);
    const server = `the token service ${realm.host}`;
    const response = await this.#requestToken(realm, challenge, signal);
    if (response.status !== 200) {
      const failure = await failureOf(response);
      // OAuth 2 reports an expired refresh token with 400.
      if (isRefusal(failure.status) || failure.status === 400) throw this.denial(server, reasonOf(failure));
      throw serverError(server, failure, this.#deps.clock.wallMs());
    }
    const text = await requested(() => response.text(tokenResponseBytesMax)).finally(() => response.destroy());
    const fields = fieldsOf(parseFields(text));
    const token = textOf(fields["token"]) ?? textOf(fields["access_token"]) ?? "";
    if (!/^[!-~]+$/.test(token)) throw new HeadpondError("under-store", `${server} sent no valid token`);
    const stated = fields["expires_in"];
    const seconds = typeof stated === "number" && stated > 0 ? stated : tokenSecondsDefault;
    return { value: `Bearer ${token}`, ttlMs: seconds * 1000 * tokenLifetimeShare };
  }

  async #requestToken(realm: URL, challenge: BearerChallenge, signal: AbortSignal): Promise<HttpClientResponse> {
    const { send, repository } = this.#deps;
    const credentials = this.#credentials;
    const { service } = challenge;
    const scope = challenge.scope || `repository:${repository}:pull`;
    if (credentials.kind === "refresh-token") {
      const form = new URLSearchParams({ scope });
      form.set("grant_type", "refresh_token");
      form.set("refresh_token", credentials.token);
      form.set("client_id", "headpond");
      if (service !== undefined) form.set("service", service);
      const headers = { "content-type": "application/x-www-form-urlencoded" };
      return send({ method: "POST", url: realm, headers, body: Buffer.from(form.toString()), signal });
    }
    const first = new URL(realm.href);
    if (service !== undefined) first.searchParams.set("service", service);
    for (const each of scope.split(" ")) first.searchParams.append("scope", each);
    const authorization = credentials.kind === "password" ? `Basic ${credentials.basic}` : undefined;
    const { response } = await followRedirects(first, (url) =>
      send({ method: "GET", url, headers: url.origin === realm.origin ? defined({ authorization }) : {}, signal }),
    );
    return response;
  }
}

function realmOf(challenge: Challenge | undefined): string | undefined {
  return challenge?.scheme === "bearer" ? challenge.realm : undefined;
}
