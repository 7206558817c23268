/**
 * The AWS SDK client for one bucket, and signing for requests that bypass it. SDK retries are off, so that only
 * `under-store/requests/gate.ts` backs off. Bypassing requests use the endpoint that the SDK resolves from options,
 * environment, profile and AWS partition. Error responses can correct the region and the clock offset; the request is
 * then retryable.
 */

import { HeadObjectCommand, S3Client, type S3ClientConfig } from "@aws-sdk/client-s3";
import { SignatureV4 } from "@smithy/signature-v4";
import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { percentEncode } from "../../base/uri-encoding.ts";
import type { AddressGuard } from "../../io/address-guard.ts";
import type { Clock } from "../../io/clock.ts";
import { OutboundAgents } from "../../io/outbound/agents.ts";
import { readOutboundSettings } from "../../io/outbound/settings.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import { acceptedCoding, httpDateMs } from "../requests/http-headers.ts";
import { failureOfSdk, type S3Failure, type S3Place, s3Error } from "./errors.ts";
import type { S3Credentials, S3Settings } from "./settings.ts";

/** Send `target` exactly as signed; a URL object might normalize it. */
export type SignedRequest = {
  readonly url: string;
  readonly target: string;
  readonly headers: Readonly<Record<string, string>>;
};

/** The bucket's endpoint as resolved by the SDK. */
type BucketEndpoint = {
  /** Without a trailing slash. */
  readonly url: URL;
  readonly path: string;
  /** Absent for anonymous access. */
  readonly signer?: SignatureV4;
};

/** S3 refuses the encryption headers on other requests. */
const creatingCommands = new Set(["PutObjectCommand", "CreateMultipartUploadCommand", "CopyObjectCommand"]);
const regionDefault = "us-east-1";
/** S3 tolerates 15 minutes of clock skew. */
const clockErrorMsMax = 60_000;
/** For this long after a clock correction, rejections may concern requests that were signed earlier. */
const clockRetryWindowMs = 10_000;
/** Minimum time between reloads of expired credentials, and the time after a reload in which requests are retried. */
const credentialsGapMs = 60_000;
const credentialsRetryWindowMs = 3000;

export class S3Connection {
  readonly client: S3Client;
  readonly #settings: S3Settings;
  readonly #clock: Clock;
  readonly #agents: OutboundAgents;
  /** The bucket's region: configured, learned from a response, or else the SDK's default. */
  #region: string | undefined;
  #endpoint: Promise<BucketEndpoint> | undefined;
  #clockOffsetMs = 0;
  #clockSetMs = Number.NEGATIVE_INFINITY;
  #credentialsSetMs = Number.NEGATIVE_INFINITY;
  /** Requests wait for this, because the SDK hands out the expired credentials until it has new ones. */
  #credentialsReloaded = Promise.resolve();

  /** `guard` restricts the addresses that the SDK may connect to. */
  constructor(settings: S3Settings, clock: Clock, guard?: AddressGuard) {
    this.#settings = settings;
    this.#clock = clock;
    this.#region = settings.region;
    const { endpoint, pathStyle, credentials, anonymous, checksums } = settings;
    // The SDK calls this before each request, although its types allow only a boolean. A custom endpoint defaults to
    // path style, as in the AWS CLI (botocore, `_compute_endpoint_resolver_builtin_defaults`).
    const isPathStyle = async (): Promise<boolean> => {
      if (pathStyle !== undefined || endpoint !== undefined) return pathStyle ?? true;
      const { serviceConfiguredEndpoint } = this.client.config as ConfigOfSdk;
      return (await serviceConfiguredEndpoint?.()) !== undefined;
    };
    const { outbound = readOutboundSettings({}), requestsMax, requestTimeoutMs } = settings;
    this.#agents = new OutboundAgents({ outbound, guard, keptMax: requestsMax });
    const requestHandler = {
      requestTimeout: requestTimeoutMs,
      throwOnRequestTimeout: true,
      httpAgent: this.#agents.http,
      httpsAgent: this.#agents.https,
    };
    const config: S3ClientConfig & ConfigOfCredentials = {
      // Reread credential files when the store reports expired credentials.
      ignoreCache: true,
      region: async () => {
        this.#region ??= await regionOfSdk();
        return this.#region;
      },
      ...defined({ endpoint }),
      forcePathStyle: isPathStyle as unknown as boolean,
      maxAttempts: 1,
      requestChecksumCalculation: checksums ? "WHEN_SUPPORTED" : "WHEN_REQUIRED",
      responseChecksumValidation: checksums ? "WHEN_SUPPORTED" : "WHEN_REQUIRED",
      requestHandler,
      // For the credential chain's requests to STS and SSO.
      clientConfig: { requestHandler },
      // With this header Node fixes the request line before an agent can address it to a proxy.
      expectContinueHeader: false,
      ...(anonymous
        ? { credentials: { accessKeyId: "", secretAccessKey: "" }, signer: { sign: async (request) => request } }
        : credentials === undefined
          ? {}
          : { credentials: typeof credentials === "function" ? uncached(credentials) : credentials }),
    };
    this.client = new S3Client(config);
    this.client.middlewareStack.add(
      (next) => async (args) => {
        await this.#credentialsReloaded;
        return next(args);
      },
      { step: "initialize" },
    );
    this.client.middlewareStack.add(
      (next, { commandName = "" }) =>
        (args) => {
          const { headers } = args.request as { readonly headers: Record<string, string> };
          if (creatingCommands.has(commandName)) Object.assign(headers, settings.encryptionHeaders);
          return next(args);
        },
      { step: "build" },
    );
    this.client.middlewareStack.add(
      (next) => (args) => {
        const { request } = args as {
          readonly request: { readonly hostname: string; headers: Record<string, string> };
        };
        request.headers = { ...request.headers, "accept-encoding": acceptedCoding(request.hostname) };
        return next(args);
      },
      { step: "finalizeRequest", priority: "low" },
    );
    this.client.middlewareStack.add(
      (next) => async (args) => {
        const result = await next(args);
        makeDateReadable((result.response as { readonly headers: Record<string, string> }).headers);
        return result;
      },
      { step: "deserialize", priority: "low" },
    );
  }

  get sendsChecksums(): boolean {
    return this.#settings.checksums;
  }

  get requestTimeoutMs(): number {
    return this.#settings.requestTimeoutMs;
  }

  /** TLS and the checksum protect a part, so hashing it again for the signature is wasted. The AWS CLI does the same. */
  async signsParts(): Promise<boolean> {
    const { url, signer } = await this.#resolved();
    return signer !== undefined && !(url.protocol === "https:" && this.#settings.checksums);
  }

  /** For messages. */
  get place(): S3Place {
    const { bucket, endpoint = "AWS" } = this.#settings;
    return { bucket, endpoint, region: this.#region ?? regionDefault };
  }

  /** The object key for a key relative to the mount. */
  objectKey(key: string): string {
    const { prefix } = this.#settings;
    return prefix === "" ? key : key === "" ? prefix : `${prefix}/${key}`;
  }

  /** The key prefix of a directory's children. */
  childPrefix(directoryKey: string): string {
    const key = this.objectKey(directoryKey);
    return key === "" ? "" : `${key}/`;
  }

  /** A signed GET of the object; `headers` are signed too. */
  signedGet(key: string, headers: Readonly<Record<string, string>>): Promise<SignedRequest> {
    return this.signed("GET", key, headers);
  }

  /** Signs a request for the object. `bodySha256` is the hex digest of the body; by default the body is unsigned. */
  async signed(
    method: "GET" | "HEAD" | "PUT" | "DELETE",
    key: string,
    headers: Readonly<Record<string, string>>,
    bodySha256 = "UNSIGNED-PAYLOAD",
    query: Readonly<Record<string, string>> = {},
  ): Promise<SignedRequest> {
    const endpoint = await this.#resolved();
    const { protocol, hostname, host, port, origin } = endpoint.url;
    const path = `${endpoint.path}/${encodeKey(this.objectKey(key))}`;
    const parameters = Object.entries(query).map(([name, value]) => `${name}=${percentEncode(value)}`);
    const target = parameters.length === 0 ? path : `${path}?${parameters.join("&")}`;
    const url = `${origin}${target}`;
    // Google's front end rewrites this header, so it must not be signed.
    const unsigned = { "accept-encoding": acceptedCoding(hostname) };
    if (endpoint.signer === undefined) {
      return { url, target, headers: { ...headers, ...unsigned } };
    }
    await this.#credentialsReloaded;
    const signed = await endpoint.signer.sign(
      {
        method,
        protocol,
        hostname,
        ...(port === "" ? {} : { port: Number(port) }),
        path,
        query,
        headers: { ...headers, host, "x-amz-content-sha256": bodySha256 },
      },
      // Use the clock offset that the SDK has learned.
      { signingDate: new Date(this.#clock.wallMs() + this.client.config.systemClockOffset) },
    );
    return { url, target, headers: { ...signed.headers, ...unsigned } };
  }

  /** Translates an SDK error. */
  error(error: unknown, key: string): HeadpondError {
    return this.failure(failureOfSdk(error), key, error);
  }

  /** Translates a failure. It is retryable if the response corrected the region, the clock or the credentials. */
  failure(failure: S3Failure, key: string, cause?: unknown): HeadpondError {
    const ours = s3Error(failure, this.place, key, this.#clock, cause);
    const hasLearned = this.#learnRegion(failure) || this.#learnClock(failure) || this.#learnCredentials(failure);
    if (!hasLearned) return ours;
    return new HeadpondError("under-store", ours.message, { cause: ours });
  }

  close(): void {
    this.client.destroy();
    this.#agents.close();
  }

  #resolved(): Promise<BucketEndpoint> {
    if (this.#endpoint === undefined) {
      const endpoint = this.#resolve();
      this.#endpoint = endpoint;
      endpoint.catch(() => {
        if (this.#endpoint === endpoint) this.#endpoint = undefined;
      });
    }
    return this.#endpoint;
  }

  /** Has the SDK build a request for an object, without sending it. */
  async #resolve(): Promise<BucketEndpoint> {
    const command = new HeadObjectCommand({ Bucket: this.#settings.bucket, Key: "k" });
    const found = Promise.withResolvers<BucketEndpoint>();
    command.middlewareStack.add(
      (_next, context) => async (args) => {
        const { protocol, hostname, port, path } = args.request as Prepared;
        const url = new URL(`${protocol}//${hostname}${port === undefined ? "" : `:${port}`}`);
        const schemes = (context.endpointV2?.properties?.["authSchemes"] ?? []) as readonly SigningScheme[];
        const region = schemes.find(({ name }) => name === "sigv4")?.signingRegion ?? this.place.region;
        const signer = this.#settings.anonymous ? {} : { signer: this.#signer(region) };
        found.resolve({ url, path: path.slice(0, -"/k".length), ...signer });
        return { response: {}, output: { $metadata: {} } };
      },
      { step: "build", priority: "high" },
    );
    await this.client.send(command);
    return found.promise;
  }

  #signer(region: string): SignatureV4 {
    const { credentials, sha256 } = this.client.config;
    return new SignatureV4({ service: "s3", region, credentials, sha256, uriEscapePath: false, applyChecksum: false });
  }

  /**
   * Adopts the region named in a wrong-region error. Amazon sends `x-amz-bucket-region`, even without a body; other
   * servers name it in the body ("Redirection" and "Error responses" in the Amazon S3 documentation).
   */
  #learnRegion({ status, code, headers, region }: S3Failure): boolean {
    const isOfRegion = [301, 307, 400, 403].includes(status) && code !== "AccessDenied";
    const found = headers["x-amz-bucket-region"] ?? region;
    if (!isOfRegion || !found || found === this.place.region) return false;
    this.#region = found;
    this.#endpoint = undefined;
    return true;
  }

  /** Adopts the store's time after a clock skew error. For its own requests the SDK has already done so. */
  #learnClock({ status, code, headers }: S3Failure): boolean {
    // A HEAD response has no body, and so no error code.
    if (status !== 403 || (code !== "RequestTimeTooSkewed" && code !== "")) return false;
    const { config } = this.client;
    const storeMs = headers["age"] === undefined ? Date.parse(headers["date"] ?? "") : Number.NaN;
    if (!Number.isNaN(storeMs)) config.systemClockOffset = storeMs - this.#clock.wallMs();
    const nowMs = this.#clock.monotonicMs();
    if (Math.abs(config.systemClockOffset - this.#clockOffsetMs) > clockErrorMsMax) {
      this.#clockOffsetMs = config.systemClockOffset;
      this.#clockSetMs = nowMs;
    }
    return nowMs - this.#clockSetMs < clockRetryWindowMs;
  }

  /** Reloads expired credentials from the SDK's chain, where a file or the machine's role may have newer ones. */
  #learnCredentials({ status, code }: S3Failure): boolean {
    const { credentials, anonymous } = this.#settings;
    // A HEAD response has no error code.
    const mayHaveExpired = /^(ExpiredToken|TokenRefreshRequired)/.test(code) || (status === 400 && code === "");
    if (!mayHaveExpired || credentials !== undefined || anonymous) return false;
    const nowMs = this.#clock.monotonicMs();
    if (nowMs - this.#credentialsSetMs > credentialsGapMs) {
      this.#credentialsSetMs = nowMs;
      // A failure here surfaces on the next request.
      this.#credentialsReloaded = this.#reloadCredentials().catch(() => {});
    }
    return nowMs - this.#credentialsSetMs < credentialsRetryWindowMs;
  }

  async #reloadCredentials(): Promise<void> {
    using deadline = timeoutSignal(this.#clock, this.requestTimeoutMs, { message: "no new credentials arrived" });
    await untilAborted(this.client.config.credentials({ forceRefresh: true }), deadline.signal);
  }
}

/** Normalizes `Last-Modified`: the SDK rejects the non-standard formats that some servers send. */
function makeDateReadable(headers: Record<string, string>): void {
  const modified = headers["last-modified"];
  if (modified === undefined) return;
  const modifiedMs = httpDateMs(modified);
  if (modifiedMs === 0) delete headers["last-modified"];
  else headers["last-modified"] = new Date(modifiedMs).toUTCString();
}

/** Options of the SDK's credential chain, which receives the client's configuration. */
/** The SDK keeps credentials until they expire. */
function uncached(current: () => Promise<S3Credentials>): () => Promise<S3Credentials & { expiration: Date }> {
  return async () => ({ ...(await current()), expiration: new Date(0) });
}

type ConfigOfCredentials = { readonly ignoreCache: boolean; readonly clientConfig: object };
/** The endpoint from a profile or the environment; missing from the SDK's types. */
type ConfigOfSdk = { readonly serviceConfiguredEndpoint?: () => Promise<string | undefined> };
type Prepared = { readonly protocol: string; readonly hostname: string; readonly port?: number; readonly path: string };
type SigningScheme = { readonly name: string; readonly signingRegion?: string };

/** The region from the environment or the profile. */
function regionOfSdk(): Promise<string> {
  // Rejects if none is configured.
  return new S3Client().config.region().catch(() => regionDefault);
}

/** Percent-encodes everything but unreserved characters and slashes, as S3 requires in paths. */
export function encodeKey(key: string): string {
  return percentEncode(key).replaceAll("%2F", "/");
}
