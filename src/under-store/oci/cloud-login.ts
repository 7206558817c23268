/**
 * Credentials for ECR, Artifact Registry and Azure Container Registry from the identity of the machine or pod. They open
 * more than one repository, so they go only to the cloud's own registries, or to hosts that the machine's environment lists.
 */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { KiB } from "../../base/units.ts";
import type { AccessTokens } from "../object/access-tokens.ts";
import { requested } from "../requests/range-reader.ts";
import { type Answer, ResponseCache } from "../requests/response-cache.ts";
import type { Opening } from "../scheme.ts";
import { type Credentials, withPassword } from "./credentials.ts";
import { fieldsOf, parseFields, textOf } from "./json.ts";
import { failureOf, isRefusal, reasonOf, type Send, serverError } from "./transport.ts";

const clouds = {
  aws: {
    hosts:
      /^\d{12}\.(?:dkr\.ecr(?:-fips)?\.([a-z]+(?:-[a-z]+)+-\d+)\.amazonaws\.com(?:\.cn)?|dkr-ecr(?:-fips)?\.([a-z]+(?:-[a-z]+)+-\d+)\.on\.aws)$/,
    permission: "ecr:BatchGetImage, ecr:GetDownloadUrlForLayer and ecr:ListImages",
  },
  google: {
    hosts: /^(?:[a-z0-9-]+-docker\.pkg\.dev|(?:[a-z]+\.)?gcr\.io)$/,
    permission: "roles/artifactregistry.reader",
  },
  azure: { hosts: /^[a-z0-9.-]+\.azurecr\.(?:io|cn|us)$/, permission: "the role AcrPull" },
} as const;

type Cloud = keyof typeof clouds;
/** `isImplied`: only the registry's name suggests it, and the repository may be public. */
type Identity = { readonly cloud: Cloud; readonly isImplied: boolean };
type Dependencies = { readonly identity: Identity; readonly base: URL; readonly send: Send; readonly opening: Opening };

const hostsVariable = "HEADPOND_REGISTRY_IDENTITY_HOSTS";
const googleScope = "https://www.googleapis.com/auth/cloud-platform";
const azureScope = "https://containerregistry.azure.net/.default";
/** Azure's refresh tokens last three hours. */
const azureKeptMs = 3_600_000;
/** Google's library renews its token some minutes before it expires. A missing identity is looked for again as often. */
const recheckMs = 60_000;
/** Refused credentials are replaced at most this often, so that a missing permission does not flood the cloud. */
const renewalGapMs = 10_000;
const responseBytesMax = 256 * KiB;
const cacheKey = "credentials";

/** Undefined if the mount uses no cloud identity. Throws `invalid`. */
export function identityOf(
  { options, environment }: Pick<Opening, "options" | "environment">,
  base: URL,
): Identity | undefined {
  const named = options.text("identity")?.toLowerCase();
  const hasPassword = ["dockerConfig", "username", "password"].some((name) => options.text(name) !== undefined);
  const names = Object.keys(clouds) as Cloud[];
  const owner = base.protocol === "https:" ? names.find((name) => clouds[name].hosts.test(base.host)) : undefined;
  if (named === "none") return undefined;
  if (named === undefined) return hasPassword ? undefined : owner && { cloud: owner, isImplied: true };
  const cloud = names.find((name) => name === named);
  if (cloud === undefined) throw new HeadpondError("invalid", "option identity must be aws, google, azure or none");
  if (hasPassword)
    throw new HeadpondError("invalid", "option identity excludes dockerConfig, username and password: give one login");
  const listed = (environment[hostsVariable] ?? "").toLowerCase().split(/[\s,]+/);
  if (cloud === owner || listed.includes(base.host)) return { cloud, isImplied: false };
  const remedy = `to trust it with this machine's identity, add ${base.host} to ${hostsVariable} on all masters and workers`;
  throw new HeadpondError("invalid", `${base.origin} is not a registry of ${cloud}: ${remedy}`);
}

export class CloudLogin {
  readonly #deps: Dependencies;
  readonly #cache: ResponseCache<Credentials>;
  #tokens: AccessTokens | undefined;
  #lastToken = "";
  #renewedMs = Number.NEGATIVE_INFINITY;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    this.#cache = new ResponseCache(dependencies.opening.dependencies.clock, Number.POSITIVE_INFINITY);
  }

  /** For a registry that refuses the credentials. */
  get remedy(): string {
    const { cloud } = this.#deps.identity;
    return `give this machine's ${cloud} identity ${clouds[cloud].permission}`;
  }

  credentials(signal: AbortSignal): Promise<Credentials> {
    return this.#cache.get(cacheKey, signal, async (until): Promise<Answer<Credentials>> => {
      try {
        return await this.#fetch(until);
      } catch (error) {
        // They are renewed long before they expire, so they outlast an outage of the identity service.
        const last = this.#cache.last(cacheKey)?.value;
        if (last !== undefined && last.kind !== "none") return { value: last, ttlMs: renewalGapMs };
        if (!this.#deps.identity.isImplied || !isHeadpondError(error, "denied")) throw error;
        return { value: { kind: "none", remedy: `log in (${error.message})` }, ttlMs: recheckMs };
      }
    });
  }

  noteRefusal(): void {
    const nowMs = this.#deps.opening.dependencies.clock.monotonicMs();
    if (nowMs - this.#renewedMs < renewalGapMs) return;
    this.#renewedMs = nowMs;
    this.#cache.forget(cacheKey);
    this.#tokens?.renew(this.#lastToken);
  }

  async #fetch(signal: AbortSignal): Promise<Answer<Credentials>> {
    const { identity, base, opening } = this.#deps;
    if (identity.cloud === "aws") {
      const region = clouds.aws.hosts.exec(base.host)?.slice(1).find(Boolean);
      const { ecrPassword } = await import("./ecr.ts");
      const { basic, lifetimeMs } = await ecrPassword(
        opening,
        { region, isFips: base.host.includes("ecr-fips.") },
        signal,
      );
      return { value: { kind: "password", basic }, ttlMs: lifetimeMs / 2 };
    }
    this.#tokens ??= await this.#openTokens();
    this.#lastToken = await this.#tokens.get();
    if (identity.cloud === "google")
      return { value: withPassword(`oauth2accesstoken:${this.#lastToken}`), ttlMs: recheckMs };
    return {
      value: { kind: "refresh-token", token: await this.#exchangeAtAzure(this.#lastToken, signal) },
      ttlMs: azureKeptMs,
    };
  }

  async #openTokens(): Promise<AccessTokens> {
    const { options, dependencies } = this.#deps.opening;
    const outbound = await options.outbound();
    const remedy = "give every master and worker an identity, or set option dockerConfig";
    if (this.#deps.identity.cloud === "google")
      return (await import("../google/token.ts")).googleTokens(dependencies.clock, outbound, undefined, {
        scope: googleScope,
        remedy,
      });
    const { azureTokens } = await import("../azure/credentials.ts");
    return azureTokens(dependencies.clock, options.text("clientId"), outbound, { scope: azureScope, remedy });
  }

  /** Trades a Microsoft Entra ID token for a refresh token of the registry (azure.github.io/acr/AAD-OAuth.html). */
  async #exchangeAtAzure(token: string, signal: AbortSignal): Promise<string> {
    const { base, send, opening } = this.#deps;
    const form = new URLSearchParams([
      ["grant_type", "access_token"],
      ["service", base.host],
      ["access_token", token],
    ]);
    const headers = { "content-type": "application/x-www-form-urlencoded" };
    const response = await send({
      method: "POST",
      url: new URL("/oauth2/exchange", base),
      headers,
      body: Buffer.from(form.toString()),
      signal,
    });
    if (response.status !== 200) {
      const failure = await failureOf(response);
      if (!isRefusal(failure.status)) throw serverError(base.host, failure, opening.dependencies.clock.wallMs());
      throw new HeadpondError("denied", `${base.host} refuses the login (${reasonOf(failure)}): ${this.remedy}`);
    }
    const text = await requested(() => response.text(responseBytesMax)).finally(() => response.destroy());
    const refreshToken = textOf(fieldsOf(parseFields(text))["refresh_token"]);
    if (refreshToken === undefined) throw new HeadpondError("under-store", `${base.host} sent no refresh token`);
    return refreshToken;
  }
}
