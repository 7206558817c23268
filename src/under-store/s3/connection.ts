/**
 * One bucket as seen by the AWS SDK, and signatures for what does not go through it. The SDK signs, encodes and parses;
 * it never tries again by itself, so that there is one place that backs off (`under-store/requests/gate.ts`).
 *
 * What goes past the SDK goes to the very place that the SDK resolves, by option, environment, profile and partition of AWS. What an answer
 * tells of the bucket's region and of the time is learned, and the request may be made again.
 */

import { HeadObjectCommand, S3Client, type S3ClientConfig } from "@aws-sdk/client-s3";
import { SignatureV4 } from "@smithy/signature-v4";
import { HeadpondError } from "../../base/errors.ts";
import type { AddressGuard } from "../../io/address-guard.ts";
import type { Clock } from "../../io/clock.ts";
import { acceptedCoding, httpDateMs } from "../requests/http-headers.ts";
import { failureOfSdk, type S3Failure, type S3Place, s3Error } from "./errors.ts";
import type { S3Settings } from "./settings.ts";

/** `target` goes out as it was signed: a URL object might write it another way. */
export type SignedRequest = {
  readonly url: string;
  readonly target: string;
  readonly headers: Readonly<Record<string, string>>;
};

/** Where the SDK finds the bucket. */
type BucketEndpoint = {
  /** Without a slash at its end. */
  readonly url: URL;
  readonly path: string;
  /** Absent: nothing is signed. */
  readonly signer?: SignatureV4;
};

const connectTimeoutMs = 5000;
const regionDefault = "us-east-1";
/** S3 takes signatures that are up to 15 minutes off. */
const clockErrorMsMax = 60_000;
/** So long after the clock was corrected, refusals may be of requests that were signed before. */
const clockNewsMs = 10_000;
/** Credentials that the store calls expired are looked up again, not more often than this; so long after that, a request may be made again. */
const credentialsGapMs = 60_000;
const credentialsNewsMs = 3000;

export class S3Connection {
  readonly client: S3Client;
  readonly #settings: S3Settings;
  readonly #clock: Clock;
  /** Of the bucket, as it was said or has been learned; else what the SDK finds. */
  #region: string | undefined;
  #endpoint: Promise<BucketEndpoint> | undefined;
  #clockOffsetMs = 0;
  #clockSetMs = Number.NEGATIVE_INFINITY;
  #credentialsSetMs = Number.NEGATIVE_INFINITY;

  /** `guard`: where it must not go. */
  constructor(settings: S3Settings, clock: Clock, guard?: AddressGuard) {
    this.#settings = settings;
    this.#clock = clock;
    this.#region = settings.region;
    const { endpoint, pathStyle, credentials, anonymous, checksums } = settings;
    // The SDK asks this before each request, when it knows the endpoint; its types know only the boolean. A named endpoint gets the bucket in the path,
    // as from the AWS CLI (botocore, `_compute_endpoint_resolver_builtin_defaults`).
    const isPathStyle = async (): Promise<boolean> => {
      if (pathStyle !== undefined || endpoint !== undefined) return pathStyle ?? true;
      const { serviceConfiguredEndpoint } = this.client.config as ConfigOfSdk;
      return (await serviceConfiguredEndpoint?.()) !== undefined;
    };
    const agent = {
      keepAlive: true,
      maxSockets: settings.requestsMax,
      ...(guard === undefined ? {} : { lookup: guard.lookup }),
    };
    const config: S3ClientConfig & ConfigOfCredentials = {
      // Files of credentials are read again when the store calls those known expired.
      ignoreCache: true,
      region: async () => {
        this.#region ??= await regionOfSdk();
        return this.#region;
      },
      ...(endpoint === undefined ? {} : { endpoint }),
      forcePathStyle: isPathStyle as unknown as boolean,
      maxAttempts: 1,
      requestChecksumCalculation: checksums ? "WHEN_SUPPORTED" : "WHEN_REQUIRED",
      responseChecksumValidation: checksums ? "WHEN_SUPPORTED" : "WHEN_REQUIRED",
      requestHandler: {
        connectionTimeout: connectTimeoutMs,
        requestTimeout: settings.requestTimeoutMs,
        throwOnRequestTimeout: true,
        httpAgent: agent,
        httpsAgent: agent,
      },
      ...(anonymous
        ? { credentials: { accessKeyId: "", secretAccessKey: "" }, signer: { sign: async (request) => request } }
        : credentials === undefined
          ? {}
          : { credentials }),
    };
    this.client = new S3Client(config);
    this.client.middlewareStack.add(
      (next) => (args) => {
        const { request } = args as {
          readonly request: { readonly hostname: string; headers: Record<string, string> };
        };
        guard?.check(request.hostname);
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

  /** For messages. */
  get place(): S3Place {
    const { bucket, endpoint = "AWS" } = this.#settings;
    return { bucket, endpoint, region: this.#region ?? regionDefault };
  }

  /** Of a key relative to the mount. */
  objectKey(key: string): string {
    const { prefix } = this.#settings;
    return prefix === "" ? key : key === "" ? prefix : `${prefix}/${key}`;
  }

  /** What the keys of a directory's children begin with. */
  childPrefix(directoryKey: string): string {
    const key = this.objectKey(directoryKey);
    return key === "" ? "" : `${key}/`;
  }

  /** A signed GET of the object; `headers` are signed too. */
  signedGet(key: string, headers: Readonly<Record<string, string>>): Promise<SignedRequest> {
    return this.signed("GET", key, headers);
  }

  /** A signed request for the object. `bodySha256`: of the body that goes with it, hexadecimal; absent: the body is not signed. */
  async signed(
    method: "GET" | "HEAD" | "PUT" | "DELETE",
    key: string,
    headers: Readonly<Record<string, string>>,
    bodySha256 = "UNSIGNED-PAYLOAD",
  ): Promise<SignedRequest> {
    const endpoint = await this.#resolved();
    const { protocol, hostname, host, port, origin } = endpoint.url;
    const path = `${endpoint.path}/${encodeKey(this.objectKey(key))}`;
    const url = `${origin}${path}`;
    // Google's front end changes this header: it must not be signed.
    const unsigned = { "accept-encoding": acceptedCoding(hostname) };
    if (endpoint.signer === undefined) {
      return { url, target: path, headers: { ...headers, ...unsigned } };
    }
    const signed = await endpoint.signer.sign(
      {
        method,
        protocol,
        hostname,
        ...(port === "" ? {} : { port: Number(port) }),
        path,
        query: {},
        headers: { ...headers, host, "x-amz-content-sha256": bodySha256 },
      },
      // The SDK learns how far this machine's clock is off; signatures of ours follow it.
      { signingDate: new Date(this.#clock.wallMs() + this.client.config.systemClockOffset) },
    );
    return { url, target: path, headers: { ...signed.headers, ...unsigned } };
  }

  /** A failed call of the SDK in our words. */
  error(error: unknown, key: string): HeadpondError {
    return this.failure(failureOfSdk(error), key, error);
  }

  /** A failed request in our words; may be tried again if the answer has taught how to make it better. */
  failure(failure: S3Failure, key: string, cause?: unknown): HeadpondError {
    const ours = s3Error(failure, this.place, key, this.#clock, cause);
    const hasLearned = this.#learnRegion(failure) || this.#learnClock(failure) || this.#learnCredentials(failure);
    if (!hasLearned) return ours;
    return new HeadpondError("under-store", ours.message, { cause: ours });
  }

  close(): void {
    this.client.destroy();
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

  /** Has the SDK prepare a request for an object, and sends nothing. */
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
   * The region that the store names when it was asked in another one: Amazon in the header `x-amz-bucket-region`, also of answers without a
   * body, other servers in the body. ("Redirection", "Error responses" in the Amazon S3 documentation.)
   */
  #learnRegion({ status, code, headers, region }: S3Failure): boolean {
    const isOfRegion = [301, 307, 400, 403].includes(status) && code !== "AccessDenied";
    const found = headers["x-amz-bucket-region"] ?? region;
    if (!isOfRegion || !found || found === this.place.region) return false;
    this.#region = found;
    this.#endpoint = undefined;
    return true;
  }

  /** The time that the store names when it takes ours for wrong. The SDK has learned it already if the request was its own. */
  #learnClock({ status, code, headers }: S3Failure): boolean {
    // A HEAD has no body that could name the code.
    if (status !== 403 || (code !== "RequestTimeTooSkewed" && code !== "")) return false;
    const { config } = this.client;
    const storeMs = headers["age"] === undefined ? Date.parse(headers["date"] ?? "") : Number.NaN;
    if (!Number.isNaN(storeMs)) config.systemClockOffset = storeMs - this.#clock.wallMs();
    const nowMs = this.#clock.monotonicMs();
    if (Math.abs(config.systemClockOffset - this.#clockOffsetMs) > clockErrorMsMax) {
      this.#clockOffsetMs = config.systemClockOffset;
      this.#clockSetMs = nowMs;
    }
    return nowMs - this.#clockSetMs < clockNewsMs;
  }

  /** Those that the SDK finds may have been renewed where it found them: a file, the machine's role. */
  #learnCredentials({ code }: S3Failure): boolean {
    const { credentials, anonymous } = this.#settings;
    if (!/^(ExpiredToken|TokenRefreshRequired)/.test(code) || credentials !== undefined || anonymous) return false;
    const nowMs = this.#clock.monotonicMs();
    if (nowMs - this.#credentialsSetMs > credentialsGapMs) {
      this.#credentialsSetMs = nowMs;
      // Whoever finds none says so at the next request.
      this.client.config.credentials({ forceRefresh: true }).catch(() => {});
    }
    return nowMs - this.#credentialsSetMs < credentialsNewsMs;
  }
}

/** The SDK refuses an object whose `Last-Modified` is not written as HTTP wants it: other servers write it in other ways. */
function makeDateReadable(headers: Record<string, string>): void {
  const modified = headers["last-modified"];
  if (modified === undefined) return;
  const modifiedMs = httpDateMs(modified);
  if (modifiedMs === 0) delete headers["last-modified"];
  else headers["last-modified"] = new Date(modifiedMs).toUTCString();
}

/** An option of the SDK's chain of credentials, which gets what the client gets. */
type ConfigOfCredentials = { readonly ignoreCache: boolean };
/** What a profile or the environment names; absent from the SDK's types. */
type ConfigOfSdk = { readonly serviceConfiguredEndpoint?: () => Promise<string | undefined> };
type Prepared = { readonly protocol: string; readonly hostname: string; readonly port?: number; readonly path: string };
type SigningScheme = { readonly name: string; readonly signingRegion?: string };

/** As the environment and the profile have it. */
function regionOfSdk(): Promise<string> {
  // It fails where there is none.
  return new S3Client().config.region().catch(() => regionDefault);
}

/** As S3 wants keys in paths: everything but unreserved characters and slashes encoded. */
export function encodeKey(key: string): string {
  return encodeURIComponent(key)
    .replaceAll("%2F", "/")
    .replace(/[!'()*]/g, (character) => `%${character.charCodeAt(0).toString(16).toUpperCase()}`);
}
